"""The GRANT and REVOKE statements of a restore that does not require all of them to succeed."""

from __future__ import annotations

import re
from collections.abc import Iterator
from itertools import islice

import psycopg

from pgbr.postgres.dumpfiles.archive.grants import parse_grantees
from pgbr.postgres.dumpfiles.script.lexer import iter_words
from pgbr.postgres.dumpfiles.script.superuser import INCONCLUSIVE, MAX_WORDS, UNDEFINED, is_missing_role
from pgbr.util.text import format_names, pluralize

MAX_SHOWN = 10
MAX_SHOWN_CHARS = 300
MAX_ROLES = 1000
_PRIVILEGE = re.compile(rb"(?:GRANT|REVOKE|ALTER\s+DEFAULT\s+PRIVILEGES)\s", re.IGNORECASE)
# PUBLIC has these privileges on every new object, and on the schema public.
_BUILT_IN = (
    rb"\s+(?:ALL|EXECUTE|USAGE)\s+ON\s+((?:FUNCTION|PROCEDURE|ROUTINE|TYPE|LANGUAGE)\s.*|SCHEMA public)\s"
)
_CLOSES = re.compile(rb"REVOKE" + _BUILT_IN + rb"FROM\s+PUBLIC;?", re.IGNORECASE | re.DOTALL)
_OPENS = re.compile(rb"GRANT" + _BUILT_IN + rb"TO\s+PUBLIC;?", re.IGNORECASE | re.DOTALL)
_SEVERAL_ROLES = re.compile(rb",\s*PUBLIC\b|\bPUBLIC\s*,", re.IGNORECASE)
KEEP_PRIVILEGES = (
    "To restore the privileges of the roles that the server has, use `--no-owner --skip-unavailable-grants` "
    "instead of `--no-privileges`, `--preset other` or `--missing-roles skip`."
)


def is_privilege_statement(statement: bytes) -> bool:
    return bool(_PRIVILEGE.match(statement))


class OptionalGrants:
    """A filter for one restore's privilege statements, and a record of those that had no effect.

    If `restores_all` is set, each statement on an object is tried. Otherwise none is, and `opened` collects
    the objects that were closed to PUBLIC in the source.
    """

    def __init__(self, *, restores_all: bool) -> None:
        self._restores_all = restores_all
        self._roles: set[str] = set()
        self.opened: set[str] = set()
        self._failed: list[str] = []
        self._failures = 0

    def accepts(self, statement: bytes) -> bool:
        """Return whether to try a privilege statement. Call this once for each, in order."""
        if self._restores_all:
            if any(word.key == "ON" for word in islice(iter_words(statement), MAX_WORDS)):
                return True
            self.add_failure(statement, "memberships apply to the whole server")
        elif found := _CLOSES.fullmatch(statement):
            self.opened.add(_shown(found[1]))
        elif found := _OPENS.fullmatch(statement):
            self.opened.discard(_shown(found[1]))
        return False

    def record(self, statement: bytes, error: psycopg.Error) -> None:
        """Record a statement that failed. Raise the error again if it says nothing about the statement."""
        if error.sqlstate is None or error.sqlstate.startswith(INCONCLUSIVE):
            raise error
        if is_missing_role(error):
            roles = parse_grantees("ACL", statement.decode("utf-8", "replace"))
            if len(roles) == 1 and not _SEVERAL_ROLES.search(statement) and len(self._roles) < MAX_ROLES:
                self._roles |= roles
                return
        elif error.sqlstate in UNDEFINED and statement.isascii() and b"\\x" not in statement:
            return  # The object was not restored. Any other name may have been converted wrongly.
        self.add_failure(statement, error.diag.message_primary or "")

    def add_failure(self, statement: bytes, reason: str) -> None:
        self._failures += 1
        if len(self._failed) < MAX_SHOWN:
            self._failed.append(f"{_shown(statement).rstrip(';')} ({reason[:MAX_SHOWN_CHARS]})")

    def warnings(self, *, about_roles: bool = True) -> Iterator[str]:
        if self._roles and about_roles:
            yield (
                f"The privileges of {pluralize(len(self._roles), 'role')} that the server lacks were not "
                f"restored: {format_names(self._roles)}."
            )
        if self._failures:
            more = f", and {self._failures - MAX_SHOWN:,} more" if self._failures > MAX_SHOWN else ""
            yield (
                f"Privileges may differ from the source, because {pluralize(self._failures, 'statement')} "
                f"could not run: {'; '.join(self._failed)}{more}."
            )
        if self.opened:
            yield (
                f"Without privileges, PUBLIC can use {format_names(self.opened)}. It could not in the "
                f"source. {KEEP_PRIVILEGES}"
            )


def _shown(text: bytes) -> str:
    return " ".join(text[:MAX_SHOWN_CHARS].decode("utf-8", "replace").split())
