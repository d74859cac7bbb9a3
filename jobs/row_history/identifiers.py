"""Recognizing a searched text as a UUID or a network address, which PostgreSQL stores as bytes."""

from __future__ import annotations

import ipaddress
import re
import socket
from dataclasses import dataclass
from os.path import commonprefix

from jobs.row_history.layouts import Row

UUID = re.compile(r"(?:\{|urn:uuid:)?(H{8})-?(H{4})-?(H{4})-?(H{4})-?(H{12})\}?".replace("H", "[0-9a-f]"))
MAC_ADDRESS = re.compile(r"[0-9a-f]{2}([:-][0-9a-f]{2}){5}")


@dataclass(frozen=True, repr=False)
class Identifier:
    """A value that is `stored` as these bytes, also within an array, and that PostgreSQL prints as `printed`.

    `pattern` matches its spellings in a text in lower case, and each of them contains `word`. `fixed_type`
    is its type, if that has a fixed length. Such a column has exactly the stored bytes.
    """

    stored: bytes
    printed: str
    pattern: str
    word: str
    fixed_type: str = ""

    def column_in(self, row: Row) -> str | None:
        """Return the name of a column of the fixed type that has this value."""
        for name, (_, codec, _) in row.layout.fields.items():
            if codec and codec.type_name == self.fixed_type and row.value(name) == self.stored:
                return name
        return None


def read_identifier(text: str) -> Identifier | None:
    """Return the identifier that a whole text spells, if any."""
    text = text.lower()
    if found := UUID.fullmatch(text):
        parts = found.groups()
        return Identifier(bytes.fromhex("".join(parts)), "-".join(parts), "-?".join(parts), parts[0], "uuid")
    if MAC_ADDRESS.fullmatch(text):
        parts = tuple(re.split("[:-]", text))
        stored = bytes.fromhex("".join(parts))
        return Identifier(stored, ":".join(parts), "[:-]".join(parts), parts[-1], "macaddr")
    return _read_address(text) if text.isascii() else None


def _read_address(text: str) -> Identifier | None:
    """Read an IP address. Without a prefix length, it stands for that address with any length."""
    try:
        address = ipaddress.ip_interface(text)
    except ValueError:
        return None
    stored = address.packed
    # Unlike ipaddress, this abbreviates as PostgreSQL does, as in ::ffff:10.1.0.5.
    printed = socket.inet_ntop(socket.AF_INET if address.version == 4 else socket.AF_INET6, stored)
    suffix = ""
    if "/" in text:
        length = address.network.prefixlen
        stored = bytes([length]) + stored
        is_host = length == address.max_prefixlen  # An inet is then printed without its length.
        suffix = f"(/{length})?(?!/)" if is_host else f"/{length}"
    # The typed text matches anywhere, like any other. PostgreSQL's spelling must be a whole address.
    pattern = rf"{re.escape(text)}|(?<![\w:]){re.escape(printed)}{suffix}(?![\w:])"
    return Identifier(stored, printed, pattern, commonprefix([text, printed]))  # noqa: RUF071  # not paths
