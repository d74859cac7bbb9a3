"""Parsing of a script's ALTER DATABASE ... SET and ALTER ROLE ... IN DATABASE ... SET."""

from __future__ import annotations

import re
from typing import NamedTuple

from pgbr.postgres.dumpfiles.archive.entry import PYTHON_CODECS
from pgbr.postgres.dumpfiles.script.items import Statement
from pgbr.util.text import unquote_identifier

NAME = r'(?:(?:"[^"]*+")++|[\w$]++)'
# An escape string may only double backslashes, as pg_dump's do.
VALUE = rf"""(?:E(?:'(?:[^'\\]|\\\\)*+')++|(?:'[^']*+')++|(?!DEFAULT\b){NAME})"""
SETS_DEFAULT = re.compile(
    rf"ALTER\s+(?:(?:ROLE|USER)\s+(?!(?:ALL|CURRENT_ROLE|CURRENT_USER|SESSION_USER)\b)({NAME})\s+IN\s+)?"
    rf"DATABASE\s+{NAME}\s+SET\s+({NAME}(?:\.{NAME})*+)\s*(?:TO\b|=)\s*({VALUE}(?:\s*,\s*{VALUE})*+)\s*",
    re.IGNORECASE,
)


class ScriptSetting(NamedTuple):
    """A setting for `role`, or for all roles if that is "". `values` is SQL."""

    role: str
    name: str
    values: str


def parse_setting(item: Statement) -> ScriptSetting | None:
    if item.text[:5].upper() != b"ALTER":
        return None
    text = item.text.decode(PYTHON_CODECS.get(item.encoding, "utf-8"), "surrogateescape")
    if (found := SETS_DEFAULT.fullmatch(text)) is None:
        return None
    role, name, values = found.groups("")
    parts = map(unquote_identifier, re.findall(NAME, name))
    return ScriptSetting(unquote_identifier(role), ".".join(parts), values)
