"""Parsing of the psql meta-commands in a script.

Only the meta-commands that pg_dump writes are accepted, and all others are rejected. The syntax follows
psql's psqlscanslash.l.
"""

from __future__ import annotations

import re

from jobs.pgtools.script.errors import ScriptError
from jobs.pgtools.script.items import Connect

_END = rb"[ \t]*\r?(?:\n|\Z)"
# pg_dump writes \encoding before a \connect to a name that has characters other than letters and digits.
_IGNORED = re.compile(rb"\\(?:(?:un)?restrict[ \t]+[A-Za-z0-9]+|encoding[ \t]+SQL_ASCII)" + _END)
_QUOTED = rb'"(?:[^"\r\n]|"")+"'
_CONNECT = re.compile(
    rb"\\c(?:onnect)?[ \t]+(?:-reuse-previous=on[ \t]+(?P<conninfo>" + _QUOTED + rb")|"
    rb"(?P<quoted>" + _QUOTED + rb")|(?P<bare>[A-Za-z_\x80-\xff][A-Za-z0-9_$\x80-\xff]*))" + _END
)
_DBNAME = re.compile(rb"dbname=(?:'((?:[^'\\]|\\.)*)'|([A-Za-z0-9_.]+))")


def parse_meta_command(text: bytes, line: int) -> Connect | None:
    """Parse a psql meta-command into a `Connect`, or return None if it can be ignored.

    `text` runs from the backslash to the end of the line or input. Raise `ScriptError` for an unsupported
    command.
    """
    if _IGNORED.fullmatch(text):
        return None
    found = _CONNECT.fullmatch(text)
    name = _connect_dbname(found) if found else None
    if name is None:
        raise meta_command_error(text, line)
    return Connect(line, name.decode("utf-8", "surrogateescape"))


def meta_command_error(text: bytes, line: int) -> ScriptError:
    """Return the error for an unsupported meta-command at the start of `text`."""
    command = re.match(rb"\\(?:[A-Za-z_]{1,20}|[!-~])?", text)
    name = command.group().decode("ascii") if command else "\\"
    if name == "\\.":
        return ScriptError(line, "the end marker \\. appears outside the data of a COPY.")
    return ScriptError(
        line,
        f"the psql command {name} is not supported. Remove psql meta-commands from the file.",
    )


def _connect_dbname(found: re.Match[bytes]) -> bytes | None:
    bare, quoted, conninfo = found.group("bare", "quoted", "conninfo")
    if bare:
        return bytes(bare).lower()  # bytes.lower() folds only ASCII, as psql does
    text = bytes(quoted or conninfo)[1:-1].replace(b'""', b'"')
    if quoted:
        return None if b"=" in text or b"://" in text else text
    dbname = _DBNAME.fullmatch(text)
    return re.sub(rb"\\(.)", rb"\1", dbname.group(1) or dbname.group(2) or b"") if dbname else None
