"""Advice for definitions in an older server's dump that a newer major version rejects."""

from __future__ import annotations

import re

from pgbr.postgres.client.server_errors import ErrorFacts, quoted_names
from pgbr.util.text import quote_identifier

IDENTIFIER = r'(?:(?:"[^"]*+")++|[\w$]++)'
# pg_restore's error has only the statement's first line, which ends after the name.
ADDS_CONSTRAINT = re.compile(
    rf"ALTER (TABLE|DOMAIN) (?:ONLY )?({IDENTIFIER}\.{IDENTIFIER})(?:$|\s+ADD CONSTRAINT )"
)
NOT_NULL_SUFFIX = "_not_null"

NAME_TAKEN = "PostgreSQL gives such names to NOT NULL constraints since version 18, and for domains since 17."
NEW_DUMP = "Then take a new backup, or run the migration again."
# ALTER TABLE ... SET LOGGED silently ignores a partitioned table. pg_dump 18 omits the keyword.
MAKE_LOGGED = (
    "Migrate the source database instead, which makes such tables logged. Or, in the source, have a "
    "PostgreSQL superuser run: UPDATE pg_catalog.pg_class SET relpersistence = 'p' WHERE relkind = 'p' AND "
    "relpersistence = 'u'; Then take a new backup. The partitions and their rows do not change."
)
STANDARD_STRINGS = "standard_conforming_strings"
STANDARD_STRINGS_SINCE = 19  # It is always on from this version on.
BACKSLASH_ADVICE = (
    "A backslash in a string is then an ordinary character. In functions and in the application, write "
    "strings with backslash escapes as E'...'."
)


def is_unsupported_setting(name: str, value: str, major: int) -> bool:
    """Return whether a server of this major version rejects a setting that concerns backslash escapes."""
    if major < STANDARD_STRINGS_SINCE:
        return False
    if name.lower() == STANDARD_STRINGS:
        return value.lower().startswith(("of", "f", "n", "0"))  # PostgreSQL accepts any prefix of a Boolean.
    return name.lower() == "escape_string_warning"


def rename_statement(statement: str, constraint: str) -> str:
    """Return SQL that renames the constraint that `statement` adds, or "" for any other statement."""
    match = ADDS_CONSTRAINT.match(statement)
    if match is None:
        return ""
    kind, name = match.groups()
    renamed = quote_identifier(constraint.removesuffix(NOT_NULL_SUFFIX) + "_notnull")
    return f"ALTER {kind} {name} RENAME CONSTRAINT {quote_identifier(constraint)} TO {renamed};"


def name_conflict_advice(facts: ErrorFacts) -> str:
    """Return advice if an object that already exists is probably a NOT NULL constraint, or else ""."""
    for name in quoted_names(facts.message):
        statement = rename_statement(facts.statement, name)
        if statement and name.endswith(NOT_NULL_SUFFIX):
            return f"{NAME_TAKEN} If the source is older, connect to it and run: {statement} {NEW_DUMP}"
    return ""
