"""Diagnosis of a pg_restore error in any language, from the failed entry and the target's catalogs."""

from __future__ import annotations

from pgbr.postgres.client.connection.session import Session, fetch_value, read_only_transaction
from pgbr.postgres.client.server_errors import ErrorFacts, quoted_names
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.grants import parse_grantees
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.restore.causes import Cause, cause_of_denial
from pgbr.postgres.restore.flags import RestoreFlags

IS_SUPERUSER = "SELECT rolsuper FROM pg_roles WHERE rolname = current_user"
ROLE_EXISTS = "SELECT true FROM pg_roles WHERE rolname = %s"
MAY_CREATE_SCHEMAS = "SELECT has_database_privilege(current_database(), 'CREATE')"
MAY_CREATE_IN_SCHEMA = "SELECT has_schema_privilege(oid, 'CREATE') FROM pg_namespace WHERE nspname = %s"
RELATION = "FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace WHERE nspname = %s AND relname = %s"
MAY_INSERT = f"SELECT has_table_privilege(c.oid, 'INSERT') {RELATION}"
# NULL if the object does not exist.
OWNS_OBJECT = """
    SELECT bool_or(pg_has_role(owner, 'USAGE')) FROM (
        SELECT relnamespace, relname, relowner FROM pg_class
        UNION ALL SELECT typnamespace, typname, typowner FROM pg_type
        UNION ALL SELECT pronamespace, proname, proowner FROM pg_proc
        UNION ALL SELECT 0, nspname, nspowner FROM pg_namespace
    ) AS o (namespace, name, owner) LEFT JOIN pg_namespace n ON n.oid = namespace
    WHERE coalesce(nspname, '') = %s AND name = %s"""
CONSTRAINT_TYPE = f"""
    WITH t AS (SELECT c.oid {RELATION})
    SELECT type FROM (
        SELECT conrelid, conname, contype::text FROM pg_constraint
        UNION ALL SELECT indrelid, relname, 'u' FROM pg_index JOIN pg_class ON oid = indexrelid
        WHERE indisunique
    ) AS k (relation, name, type) JOIN t ON t.oid = relation WHERE name = ANY (%s)"""  # noqa: S608  # nosec B608
BY_CONSTRAINT_TYPE = {
    "p": Cause.DUPLICATE_KEY,
    "u": Cause.DUPLICATE_KEY,
    "f": Cause.FOREIGN_KEY,
    "c": Cause.CHECK,
}


def diagnose(conn: Session, toc: Toc, entry: Entry, facts: ErrorFacts, flags: RestoreFlags) -> Cause | None:
    """Return why the server rejected `entry`, or None if the catalogs show no reason.

    `conn` is a session in the database after pg_restore has exited. Raise `QueryFailed` on a database error.
    """
    with read_only_transaction(conn):
        if flags.role:
            conn.execute("SELECT set_config('role', %s, true)", [flags.role])
        names = quoted_names(facts.message)
        roles = {entry.owner, *parse_grantees(entry.kind, entry.definition)} & set(names)
        if any(not fetch_value(conn, ROLE_EXISTS, role) for role in roles):
            return Cause.MISSING_ROLE
        denial = cause_of_denial(facts.statement)
        if denial is Cause.EXTENSION:
            return denial
        if denial not in (None, Cause.NOT_OWNER):
            return None if fetch_value(conn, IS_SUPERUSER) else denial
        if entry.kind == "TABLE DATA":
            return _diagnose_rows(conn, entry, names, flags)
        tables = [toc.by_id[one] for one in entry.depends_on if one in toc.by_id]
        owned = [entry, *(table for table in tables if table.kind == "TABLE")]
        if denial is Cause.NOT_OWNER and any(_owns(conn, one) is False for one in owned):
            return denial
        return _diagnose_definition(conn, entry, facts, flags)


def _diagnose_rows(conn: Session, entry: Entry, names: list[str], flags: RestoreFlags) -> Cause | None:
    may_insert = fetch_value(conn, MAY_INSERT, entry.schema, entry.name)
    if may_insert is None:  # A table that the restore created may have been rolled back.
        return None if flags.restores_definitions else Cause.MISSING_OBJECT
    if not may_insert:
        return Cause.NOT_OWNER
    return BY_CONSTRAINT_TYPE.get(fetch_value(conn, CONSTRAINT_TYPE, entry.schema, entry.name, names))


def _diagnose_definition(conn: Session, entry: Entry, facts: ErrorFacts, flags: RestoreFlags) -> Cause | None:
    names = quoted_names(facts.message)
    if entry.kind == "FK CONSTRAINT" and facts.detail and entry.name.rpartition(" ")[2] in names:
        return Cause.ORPHANED_ROWS
    if facts.statement.startswith("CREATE"):
        # A rollback brings back what `--clean` dropped.
        if not flags.clean and _bare_name(entry) in names and _owns(conn, entry) is not None:
            return Cause.OBJECT_EXISTS
        if entry.kind == "SCHEMA" and not fetch_value(conn, MAY_CREATE_SCHEMAS):
            return Cause.CANNOT_CREATE
        may_create = fetch_value(conn, MAY_CREATE_IN_SCHEMA, entry.schema)
        if may_create is False:
            return Cause.CANNOT_CREATE
        if may_create is None and entry.schema in names:
            return Cause.MISSING_OBJECT
    qualified = [name for name in names if "." in name and name in entry.definition]
    if any(fetch_value(conn, OWNS_OBJECT, *name.split(".", 1)) is None for name in qualified):
        return Cause.MISSING_OBJECT
    return None


def _owns(conn: Session, entry: Entry) -> bool | None:
    """Return whether the role owns the entry's object, or None if there is no such object."""
    owns: bool | None = fetch_value(conn, OWNS_OBJECT, entry.schema, _bare_name(entry))
    return owns


def _bare_name(entry: Entry) -> str:
    """Return an object's name, without the argument types of a routine."""
    is_routine = entry.kind in ("FUNCTION", "PROCEDURE", "AGGREGATE")
    return entry.name.partition("(")[0] if is_routine else entry.name
