"""Identification of the reason why a restore failed, from an SQLSTATE or from a tool's text.

`pgbr.postgres.restore.diagnosis` covers pg_restore's errors from servers that do not speak English.
"""

from __future__ import annotations

import re
from enum import Enum, auto

from pgbr.postgres.client.error_messages import MAX_SEARCHED_CHARS
from pgbr.postgres.client.server_errors import ErrorFacts, quoted_names


class Cause(Enum):
    CORRUPT = auto()
    TRUNCATED = auto()
    OBJECT_EXISTS = auto()
    DEPENDENTS = auto()
    DUPLICATE_KEY = auto()
    DUPLICATE_ROWS = auto()  # found when a unique index is built
    NOT_IMMUTABLE = auto()
    FOREIGN_KEY = auto()
    ORPHANED_ROWS = auto()  # found when a foreign key is created
    CHECK = auto()
    EXTENSION = auto()
    EXTENSION_COMMENT = auto()
    NOT_OWNER = auto()
    VIEW_OWNER_DENIED = auto()  # A materialized view is refreshed with its owner's privileges.
    CANNOT_ASSIGN = auto()  # an owner or a privilege
    MISSING_ROLE = auto()
    CANNOT_CREATE = auto()
    CHANGES_ROLES = auto()
    NEEDS_SUPERUSER = auto()
    OUT_OF_LOCKS = auto()
    SHARED_MEMORY = auto()  # the operating system's, which parallel workers use
    DISK_FULL = auto()
    ENCODING = auto()
    DISCONNECTED = auto()
    SEARCH_PATH = auto()
    MISSING_OBJECT = auto()
    UNLOGGED_PARTITIONED = auto()


INSUFFICIENT_PRIVILEGE = "42501"
UNDEFINED_OBJECT = "42704"
# undefined_table, undefined_column, undefined_function, invalid_schema_name
UNDEFINED = frozenset({UNDEFINED_OBJECT, "42P01", "42703", "42883", "3F000"})
BY_SQLSTATE = {
    **dict.fromkeys(UNDEFINED, Cause.MISSING_OBJECT),
    **dict.fromkeys(("42P06", "42P07", "42701", "42710", "42723"), Cause.OBJECT_EXISTS),  # duplicate_*
    **dict.fromkeys(("22021", "22P05"), Cause.ENCODING),  # invalid and untranslatable characters
    **dict.fromkeys(("57P01", "57P02", "08006"), Cause.DISCONNECTED),
    "2BP01": Cause.DEPENDENTS,
    "23503": Cause.FOREIGN_KEY,
    "23505": Cause.DUPLICATE_KEY,
    "53100": Cause.DISK_FULL,
}
# What a denied statement means. The first match counts.
BY_DENIED_STATEMENT = (
    (r"COMMENT ON EXTENSION ", Cause.EXTENSION_COMMENT),
    (r"CREATE EXTENSION ", Cause.EXTENSION),
    (r"(?:CREATE|ALTER|DROP) (?:ROLE|USER(?! MAPPING)|GROUP) |GRANT \S+ TO ", Cause.CHANGES_ROLES),
    (r"GRANT |REVOKE |ALTER DEFAULT |SET (?:ROLE|SESSION AUTH)|ALTER .* OWNER TO ", Cause.CANNOT_ASSIGN),
    (r"(?:CREATE|ALTER) (?:PUBLICATION|SUBSCRIPTION|EVENT TRIGGER) ", Cause.NEEDS_SUPERUSER),
    (r"CREATE (?:UNIQUE )?(?:INDEX|TRIGGER|POLICY|RULE) ", Cause.NOT_OWNER),
    (r"(?:ALTER|COMMENT|COPY|DELETE|DROP|INSERT|REFRESH|SELECT|TRUNCATE|UPDATE)\b", Cause.NOT_OWNER),
)
# The words of the tools and of English servers, and those parts of messages that no translation changes.
BY_TEXT = (
    (
        r"could not read from input file|could not (?:un|de)compress|input file is too short"
        r"|input file does not appear|found unexpected|corrupt",
        Cause.CORRUPT,
    ),
    (r"is truncated", Cause.TRUNCATED),
    (r"partitioned tables cannot be unlogged", Cause.UNLOGGED_PARTITIONED),
    (r"duplicate key value|violates unique constraint", Cause.DUPLICATE_KEY),  # Its key "already exists".
    (r'(?<!database) "[^"]*"[^"]* already exists|multiple primary keys', Cause.OBJECT_EXISTS),
    (r"other objects depend on it|DROP ?\.\.\. ?CASCADE", Cause.DEPENDENTS),
    (r"could not create unique index", Cause.DUPLICATE_ROWS),
    (r"must be marked IMMUTABLE", Cause.NOT_IMMUTABLE),
    (r"violates foreign key constraint", Cause.FOREIGN_KEY),
    (r"violates check constraint", Cause.CHECK),
    (r"must be owner of extension", Cause.EXTENSION_COMMENT),
    (r"must be owner of|permission denied for (?:table|sequence)", Cause.NOT_OWNER),
    (r"must be member of role|must be able to SET ROLE|permission denied to set role", Cause.CANNOT_ASSIGN),
    (r'role "[^"]*" does not exist', Cause.MISSING_ROLE),
    (
        r"permission denied to create extension|could not open extension control"
        r"|extension .* is not available",
        Cause.EXTENSION,
    ),
    (r"permission denied for (?:schema|database)", Cause.CANNOT_CREATE),
    (r"permission denied to (?:create|alter|grant) role", Cause.CHANGES_ROLES),
    (r"[Mm]ust be superuser|permission denied to create (?!database)", Cause.NEEDS_SUPERUSER),
    (r"permission denied", Cause.CANNOT_ASSIGN),
    (r"out of shared memory|max_locks_per_transaction", Cause.OUT_OF_LOCKS),
    (r"/PostgreSQL\.\d+|could not resize shared memory segment", Cause.SHARED_MEMORY),
    (r"No space left on device|could not extend file|disk full|DiskFull", Cause.DISK_FULL),
    (r"has no equivalent in encoding|invalid byte sequence for encoding|0x[0-9a-f]{2} 0x", Cause.ENCODING),
    (
        r"terminating connection|server closed the connection|connection to server was lost",
        Cause.DISCONNECTED,
    ),
    (r"(?:relation|schema|type|function|operator|column) .*does not exist", Cause.MISSING_OBJECT),
)
# Statements that run the functions in a view, an index, a constraint or a trigger.
RUNS_FUNCTIONS = re.compile(
    r"(?:REFRESH|COPY|INSERT|ALTER TABLE|CREATE (?:UNIQUE )?(?:INDEX|TABLE|MATERIALIZED))\b", re.IGNORECASE
)
REFRESHED_VIEW = re.compile(r'REFRESH MATERIALIZED VIEW (?:.*\.)?"?(.*?)"?;?')
QUALIFIED_NAME = re.compile(r"\w\.\w")


def find_cause(text: str, facts: ErrorFacts) -> Cause | None:
    """Return the cause of a restore's error, or None. The text is searched only if there is no SQLSTATE."""
    if _lacks_search_path(facts):
        return Cause.SEARCH_PATH
    if facts.sqlstate:
        cause = _from_sqlstate(facts)
    else:
        searched = text[:MAX_SEARCHED_CHARS]
        cause = next((cause for pattern, cause in BY_TEXT if re.search(pattern, searched)), None)
    if cause is Cause.FOREIGN_KEY and facts.statement.upper().startswith("ALTER TABLE"):
        return Cause.ORPHANED_ROWS
    if cause is Cause.CANNOT_CREATE and facts.statement.startswith("COPY"):  # The role lacks USAGE.
        return Cause.NOT_OWNER
    if cause in (Cause.NOT_OWNER, Cause.CANNOT_ASSIGN, Cause.CANNOT_CREATE) and _is_denied_in_view(facts):
        return Cause.VIEW_OWNER_DENIED
    return cause


def cause_of_denial(statement: str) -> Cause | None:
    """Return what it means that the role may not run this statement, or None if that depends on more."""
    found = (cause for pattern, cause in BY_DENIED_STATEMENT if re.match(pattern, statement, re.IGNORECASE))
    return next(found, None)


def _is_denied_in_view(facts: ErrorFacts) -> bool:
    """Return whether a REFRESH was denied for another object than the view itself."""
    view = REFRESHED_VIEW.fullmatch(facts.statement)
    if view is None or facts.source_file not in ("", "aclchk.c"):
        return False
    return not facts.message.endswith(f" {view[1]}") and view[1] not in quoted_names(facts.message)


def _lacks_search_path(facts: ErrorFacts) -> bool:
    """Return whether a function failed on an unqualified name. Dumps run with an empty search_path."""
    return (
        facts.in_function
        and (not facts.sqlstate or facts.sqlstate in UNDEFINED)
        and bool(RUNS_FUNCTIONS.match(facts.statement))
        and not QUALIFIED_NAME.search(facts.message)
    )


def _from_sqlstate(facts: ErrorFacts) -> Cause | None:
    code, source, statement = facts.sqlstate, facts.source_file, facts.statement.upper()
    if code == INSUFFICIENT_PRIVILEGE:
        # aclchk.c checks the privileges that can be granted.
        other = Cause.CANNOT_CREATE if source == "aclchk.c" else Cause.NEEDS_SUPERUSER
        return (cause_of_denial(statement) or other) if statement else None
    if (code, source) == (UNDEFINED_OBJECT, "acl.c") or (
        code == "22023" and statement.startswith(("SET ROLE", "SET SESSION AUTHORIZATION"))
    ):
        return Cause.MISSING_ROLE
    if code in ("0A000", "58P01") and statement.startswith("CREATE EXTENSION"):
        return Cause.EXTENSION
    if (code, source) == ("0A000", "tablecmds.c") and statement.startswith("CREATE UNLOGGED TABLE"):
        return Cause.UNLOGGED_PARTITIONED
    if code == "23505" and statement.startswith(("CREATE UNIQUE INDEX", "ALTER TABLE")):
        return Cause.DUPLICATE_ROWS
    if code == "42P17" and "IMMUTABLE" in facts.message:  # No translation changes the keyword.
        return Cause.NOT_IMMUTABLE
    if code == "23514" and facts.constraint:
        return Cause.CHECK
    if (code, source) == ("42P16", "index.c"):  # a second primary key
        return Cause.OBJECT_EXISTS
    if code == "53200" and source in ("lock.c", "shmem.c", "dynahash.c"):
        return Cause.OUT_OF_LOCKS
    if source == "dsm_impl.c":  # A full /dev/shm has the SQLSTATE of a full disk.
        return Cause.SHARED_MEMORY
    if code == UNDEFINED_OBJECT and source in ("guc.c", "tablespace.c"):  # not objects of a dump
        return None
    return BY_SQLSTATE.get(code)
