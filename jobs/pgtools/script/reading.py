"""Splitting of small scripts of known origin, such as the roles saved with a backup."""

from __future__ import annotations

import re
from collections.abc import Iterator

from .items import Statement
from .scanner import Scanner

_STRINGS = re.compile(
    rb"SET\s+(?:SESSION\s+|LOCAL\s+)?standard_conforming_strings\s*(?:=|\sTO\s)\s*'?(?P<value>on|off)\b",
    re.IGNORECASE,
)


def statements(sql: bytes) -> Iterator[Statement]:
    r"""Yield the statements of a UTF-8 script, without \connect lines and COPY data.

    Changes to standard_conforming_strings are followed if they are made with SET. Raise `ScriptError` for a
    malformed script.
    """
    scanner = Scanner([sql])
    for item in scanner:
        if isinstance(item, Statement):
            said = _STRINGS.match(item.text)
            if said:
                scanner.standard_strings = said["value"].lower() == b"on"
            yield item
