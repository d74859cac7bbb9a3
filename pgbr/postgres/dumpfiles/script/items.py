"""The items that make up an SQL script."""

from __future__ import annotations

from dataclasses import dataclass, field


@dataclass(frozen=True)
class Statement:
    """One statement without its semicolon. `line` is its first line, starting at 1.

    If `takes_data` is true, it is a COPY that is followed by any number of `CopyData` items and one
    `CopyEnd`. `standard_strings` (standard_conforming_strings) and `encoding` (client_encoding) are the
    settings in effect for it, which determine where its string literals end. `is_empty_copy` marks
    the COPY that pg_dump writes for a table without rows.
    """

    line: int
    text: bytes
    takes_data: bool = False
    standard_strings: bool = field(default=True, compare=False)
    encoding: str = field(default="UTF8", compare=False)
    is_empty_copy: bool = field(default=False, compare=False)


@dataclass(frozen=True)
class CopyData:
    """A piece of COPY data that starts on `line`. It need not end at a row boundary."""

    line: int
    data: bytes


@dataclass(frozen=True)
class CopyEnd:
    """The end of the data of the preceding COPY."""


@dataclass(frozen=True)
class Connect:
    r"""A \connect to the database `name` on the same server. An empty `name` or `user` is unchanged."""

    line: int
    name: str
    user: str = ""


@dataclass(frozen=True)
class StopOnError:
    """A change of psql's variable ON_ERROR_STOP."""

    enabled: bool


@dataclass(frozen=True)
class DumpStart:
    """The opening comment of a dump from pg_dump or pg_restore."""


@dataclass(frozen=True)
class Truncated:
    """A sign on `line` that a dump lacks its end. `place` says what is on that line."""

    line: int
    place: str
    reason: str


@dataclass(frozen=True)
class Restrict:
    r"""A \restrict or \unrestrict. The scanner handles it."""

    key: bytes
    begins: bool


@dataclass(frozen=True)
class Quit:
    r"""A \quit. The scanner handles it."""


Item = Statement | CopyData | CopyEnd | Connect | StopOnError | DumpStart | Truncated
