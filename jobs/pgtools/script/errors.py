"""Errors that occur while loading an SQL script."""

from __future__ import annotations

import psycopg

from ..errors import PgToolsError


class ScriptError(PgToolsError):
    """A script is truncated or contains something that pgbr does not run. `line` starts at 1."""

    def __init__(self, line: int, reason: str) -> None:
        self.line = line
        super().__init__(f"Line {line}: {reason}")


class ScriptFailed(PgToolsError):
    """The server rejected a statement, or the connection was lost.

    `line` is the line in the script, or 0 for one of pgbr's own statements. `head` is the start of the
    statement without its literals, and `reason` is the server's message.
    """

    def __init__(self, line: int, head: str, reason: str) -> None:
        self.line = line
        self.head = head
        self.reason = reason
        super().__init__(described(line, head, reason))

    @property
    def refused(self) -> bool:
        """Return whether the server replied with an error, so the statement certainly had no effect."""
        cause = self.__cause__
        return isinstance(cause, psycopg.Error) and cause.diag.severity_nonlocalized == "ERROR"


class Interrupted(Exception):
    """The load was stopped on request. The query was cancelled and any open transaction rolled back."""


def described(line: int, head: str, reason: str) -> str:
    """Format an error as one line with its line number, statement and reason."""
    return f"{f'line {line}: ' if line else ''}{head}: {reason}"
