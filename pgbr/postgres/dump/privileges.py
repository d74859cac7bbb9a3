"""Detection of privileges that a dump needs and the connected role lacks."""

from __future__ import annotations

import re
from collections.abc import Sequence

from pgbr.postgres.client.connection.session import Session, fetch_value, read_only_transaction
from pgbr.postgres.client.error_messages import GRANT_HINT, LARGE_OBJECT_HINT, ROW_SECURITY_HINT
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.selected_objects import FROM, Condition, dumped_relations, relations_with_rows
from pgbr.util.text import first_of

NAME = "pg_catalog.quote_ident(n.nspname) || '.' || pg_catalog.quote_ident(c.relname)"
HAS_SCHEMA_USAGE = "pg_catalog.has_schema_privilege(n.oid, 'USAGE')"
# has_largeobject_privilege is not used because it requires version 18. From 19 on, pg_read_all_data
# includes large objects.
LARGE_OBJECTS = """
    SELECT count(*) FROM pg_catalog.pg_largeobject_metadata m
    WHERE NOT pg_catalog.pg_has_role(m.lomowner, 'USAGE')
    AND NOT pg_catalog.current_setting('lo_compat_privileges')::bool
    AND NOT CASE WHEN pg_catalog.current_setting('server_version_num')::int < 190000 THEN false
        ELSE pg_catalog.pg_has_role('pg_read_all_data', 'USAGE') END
    AND NOT EXISTS (
        SELECT 1 FROM pg_catalog.aclexplode(m.lomacl) a WHERE a.privilege_type = 'SELECT'
        AND CASE WHEN a.grantee = 0 THEN true ELSE pg_catalog.pg_has_role(a.grantee, 'USAGE') END
    )"""
SUBSCRIPTIONS = """
    SELECT count(*) FROM pg_catalog.pg_subscription s JOIN pg_catalog.pg_database d ON d.oid = s.subdbid
    WHERE d.datname = pg_catalog.current_database()"""
SUPERUSER = "SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user"
MAX_NAMES_SHOWN = 20
MAX_BLOCKERS_SHOWN = 3
# How the phrases of `missing_privileges` begin, and the remedy for each. The phrases are stored as text.
ADVICE = (
    (r"USAGE on schema |SELECT on (?:table|sequence) ", GRANT_HINT),
    (r"BYPASSRLS ", ROW_SECURITY_HINT),
    (r"SELECT on \d+ large objects", LARGE_OBJECT_HINT),
    (r"superuser, ", "Only a PostgreSQL superuser can back up subscriptions."),
)


def missing_privileges(conn: Session, flags: DumpFlags) -> list[str]:
    """Return a phrase for each missing privilege, such as "SELECT on table public.orders".

    Each would make the dump fail or omit something. pg_dump locks every table that it dumps, which requires
    SELECT even for a schema-only dump. At most 20 names of each kind are listed, followed by a count. Raise
    `QueryFailed` on a database error.
    """
    with read_only_transaction(conn):
        if fetch_value(conn, SUPERUSER):
            return []
        found = _describe_denied(conn, "USAGE on schema {}", _denied_schemas(flags))
        found += _describe_denied(conn, "SELECT on table {}", _denied_tables(flags))
        found += _describe_denied(conn, "SELECT on sequence {}", _denied_sequences(flags))
        if not flags.enable_row_security:
            phrase = "BYPASSRLS for table {}, which has row security"
            found += _describe_denied(conn, phrase, _row_security_tables(flags))
        if flags.dumps_large_objects() and (count := fetch_value(conn, LARGE_OBJECTS)):
            found.append(f"SELECT on {count} large objects")
        if not flags.no_subscriptions and (count := fetch_value(conn, SUBSCRIPTIONS)):
            found.append(f"superuser, for {count} subscriptions that would otherwise be omitted")
    return found


def describe_blockers(conn: Session, flags: DumpFlags) -> str:
    """Return sentences on the missing privileges that would make a dump fail, with the remedies, or ""."""
    # pg_dump only warns about subscriptions that it cannot read.
    missing = [one for one in missing_privileges(conn, flags) if not one.startswith("superuser")]
    if not missing:
        return ""
    more = ", and more" if len(missing) > MAX_BLOCKERS_SHOWN else ""
    return f"The role lacks {'; '.join(missing[:MAX_BLOCKERS_SHOWN])}{more}. {privileges_advice(missing)}"


def privileges_advice(missing: Sequence[str]) -> str:
    """Return a sentence for each kind of privilege in `missing` that says how to obtain it."""
    return " ".join(text for start, text in ADVICE if any(re.match(start, phrase) for phrase in missing))


def _denied_schemas(flags: DumpFlags) -> Condition:
    where, values = dumped_relations(flags)
    query = f"SELECT DISTINCT pg_catalog.quote_ident(n.nspname) {FROM} WHERE c.relkind IN ('r', 'p', 'S')"
    return f"{query} AND NOT {HAS_SCHEMA_USAGE} AND {where} ORDER BY 1", values


def _denied_tables(flags: DumpFlags) -> Condition:
    where, values = dumped_relations(flags)
    denied = f"{HAS_SCHEMA_USAGE} AND NOT pg_catalog.has_table_privilege(c.oid, 'SELECT')"
    return f"SELECT {NAME} {FROM} WHERE c.relkind IN ('r', 'p') AND {denied} AND {where} ORDER BY 1", values


def _denied_sequences(flags: DumpFlags) -> Condition:
    where, values = relations_with_rows(flags)
    denied = f"{HAS_SCHEMA_USAGE} AND NOT pg_catalog.has_sequence_privilege(c.oid, 'SELECT')"
    # CASE forces the evaluation order, because has_sequence_privilege raises an error for a table.
    is_denied = f"CASE WHEN c.relkind = 'S' THEN {denied} ELSE false END"
    return f"SELECT {NAME} {FROM} WHERE {is_denied} AND {where} ORDER BY 1", values


def _row_security_tables(flags: DumpFlags) -> Condition:
    where, values = relations_with_rows(flags)
    hidden = "c.relkind = 'r' AND pg_catalog.row_security_active(c.oid)"
    return f"SELECT {NAME} {FROM} WHERE {hidden} AND {where} ORDER BY 1", values


def _describe_denied(conn: Session, phrase: str, query: Condition) -> list[str]:
    names = [name for (name,) in conn.execute(*query)]
    return [phrase.format(name) for name in first_of(names, MAX_NAMES_SHOWN, "… and {} more")]
