"""Finding a text in the values of changed rows, in any letter case.

Texts, JSON and arrays of text have their characters in their stored bytes, which rules out most values
quickly. The temporary server prints the others, and the compressed ones, and its text decides.
"""

from __future__ import annotations

import re
import unicodedata
from bisect import bisect_left
from collections import defaultdict
from collections.abc import Iterable

from jobs.repair.decoding.decoder import Codec
from jobs.row_history.display import excerpt
from pgbr.postgres.dumpfiles.archive.entry import PYTHON_CODECS
from pgbr.postgres.wal.rows import content_of, is_compressed, plain_size

MAX_PRINTED_BYTES = 16 * 2**20  # at a time
ESCAPE = re.compile(r'\\u([0-9a-fA-F]{4})|\\(["/\\])')  # as in JSON: \u00f8, \" or \/
# People type neither the Turkish forms of "i", nor the spaces and apostrophes that editors put in.
ALIKE = {"i\u0307": "i", "\u0131": "i", "\u00a0": " ", "\u2019": "'"}

StoredValue = tuple[Codec, bytes]


def fold(text: str) -> str:
    """Return a form that is equal for texts which differ only in letter case or in JSON's escapes."""
    if "\\" in text:
        text = ESCAPE.sub(lambda found: found[2] or chr(int(found[1], 16)), text)
        # JSON escapes an emoji as two halves.
        text = text.encode("utf-16", "surrogatepass").decode("utf-16", "replace")
    if text.isascii():
        return text.lower()
    text = unicodedata.normalize("NFC", text.casefold())
    for special, plain in ALIKE.items():
        text = text.replace(special, plain)
    return text


class TextTest:
    """`encoding` is PostgreSQL's name for that of the database."""

    def __init__(self, text: str, encoding: str) -> None:
        self._text = fold(text)
        self._encoding = "utf-8" if encoding == "SQL_ASCII" else PYTHON_CODECS.get(encoding)

    def may_be_in(self, datum: bytes) -> bool:
        if is_compressed(datum) or self._encoding is None:
            return True
        return self._text in fold(content_of(datum).decode(self._encoding, "replace"))

    def find_unprinted(self, datum: bytes) -> str:
        """Return the part around the text in a value whose type the temporary server lacks, or ""."""
        if is_compressed(datum) or self._encoding is None:
            return ""
        text = content_of(datum).decode(self._encoding, "replace")
        position = fold(text).find(self._text)
        return _around(text, position) if position >= 0 and "\0" not in text else ""

    def find(self, values: Iterable[StoredValue]) -> dict[StoredValue, str]:
        """Return the part around the text for each value that contains it."""
        batches: dict[tuple[Codec, int], list[bytes]] = defaultdict(list)
        size = 0
        for codec, datum in set(values):
            size += plain_size(datum)
            batches[codec, size // MAX_PRINTED_BYTES].append(datum)
        found = {}
        for (codec, _), datums in batches.items():
            for datum, text in codec.texts(datums).items():
                position = fold(text).find(self._text)
                if position >= 0:
                    found[codec, datum] = _around(text, position)
        return found


def _around(text: str, position: int) -> str:
    """`position` is in the folded text, whose length can differ."""
    if len(fold(text)) != len(text):
        position = bisect_left(range(len(text)), position, key=lambda end: len(fold(text[:end])))
    return excerpt(text, position).with_marks
