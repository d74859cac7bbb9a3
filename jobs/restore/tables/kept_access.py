"""Who may read the tables that are kept for Undo.

pg_dump fails on a table that its role cannot read, or whose rows are filtered for that role. A kept table
therefore gets the readers of the table that its rows came from, and row security only if that table has it.
"""

from __future__ import annotations

import re
from collections.abc import Collection

from psycopg import sql

from jobs.restore.tables.queries import Table
from jobs.restore.target_server.sessions import Session
from pgbr.postgres.client import undo_names
from pgbr.postgres.dumpfiles.archive.relations import RelationKey

# Followed by the schema and name of the source table. `jobs.undo.hazards` finds that table by the comment.
COMMENT = "Rows that pgbr keeps for Undo, from "
GRANTEES = """
SELECT DISTINCT CASE a.grantee WHEN 0 THEN 'PUBLIC' ELSE a.grantee::regrole::text END
FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace, aclexplode(c.relacl) a
WHERE n.nspname = %s AND c.relname = %s AND a.grantee <> c.relowner
"""
# The roles that can read all of some relations. One that inherits from another reader is left out, so that
# its access still ends with its membership.
READERS = """
WITH roles(oid, name) AS (
    SELECT oid, rolname FROM pg_roles WHERE NOT rolsuper UNION ALL SELECT 0::oid, 'public'::name
), readers AS (
    SELECT r.oid, r.name FROM roles r, pg_class c WHERE c.oid = ANY (%s::oid[]) GROUP BY r.oid, r.name
    HAVING bool_and(
        has_table_privilege(r.name, c.oid, 'SELECT') AND has_schema_privilege(r.name, c.relnamespace, 'USAGE')
    )
)
SELECT name::text FROM readers r WHERE name <> 'pg_read_all_data' AND NOT EXISTS (
    SELECT FROM pg_auth_members m JOIN readers parent ON parent.oid = m.roleid
    WHERE m.member = r.oid AND pg_has_role(m.member, m.roleid, 'USAGE'))
"""
ROW_SECURITY = "SELECT relrowsecurity, relforcerowsecurity FROM pg_class WHERE oid = %s"
MAY_OWN = "SELECT current_setting('is_superuser')::bool OR has_schema_privilege(%s, %s, 'CREATE')"
# Privileges stop neither pg_write_all_data nor a later GRANT ... ON ALL TABLES, and Undo trusts what it
# reads. This built-in function raises an error in any statement trigger, so we need not create one.
FORBID_WRITES = """
CREATE TRIGGER pgbr_read_only BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON {}
EXECUTE FUNCTION pg_catalog.suppress_redundant_updates_trigger()
"""


def share_rows(
    session: Session, kept: Collection[RelationKey], source: Table, *, to_owner: bool = False
) -> None:
    """Make complete undo tables read-only, and readable for the roles that can read `source`.

    With `to_owner`, they always pass to the owner of `source`.
    """
    ((has_row_security, is_forced),) = session.execute(ROW_SECURITY, [source.oid])
    set_readers(session, kept, [source])
    for key in kept:
        table = sql.Identifier(*key)
        forbid_writes(session, key)
        comment = f"{COMMENT}{source.schema}.{source.name}"
        session.execute(sql.SQL("COMMENT ON TABLE {} IS {}").format(table, comment))
        if has_row_security:
            session.execute(sql.SQL("ALTER TABLE {} ENABLE ROW LEVEL SECURITY").format(table))
        # An owner is exempt from row security, and no privilege can give it the same exemption here.
        if to_owner or (has_row_security and not is_forced):
            _set_owner(session, key, source.owner)


def set_readers(session: Session, kept: Collection[RelationKey], sources: Collection[Table]) -> None:
    """Grant SELECT to the roles that can read all `sources`, and revoke the rest, such as default grants."""
    readers = [name for (name,) in session.execute(READERS, [[source.oid for source in sources]])]
    if "public" in readers:
        readers = ["public"]
    roles = sql.SQL(", ").join(map(sql.Identifier, readers))
    for key in kept:
        table = sql.Identifier(*key)
        for (grantee,) in session.execute(GRANTEES, key).fetchall():
            session.execute(sql.SQL("REVOKE ALL ON {} FROM {} CASCADE").format(table, sql.SQL(grantee)))
        if not readers:
            continue
        session.execute(sql.SQL("GRANT SELECT ON {} TO {}").format(table, roles))
        if _is_in_undo_schema(key):
            session.execute(sql.SQL("GRANT USAGE ON SCHEMA {} TO {}").format(sql.Identifier(key[0]), roles))


def forbid_writes(session: Session, table: RelationKey) -> None:
    session.execute(sql.SQL(FORBID_WRITES).format(sql.Identifier(*table)))


def allow_writes(session: Session, table: RelationKey) -> None:
    session.execute(sql.SQL("DROP TRIGGER IF EXISTS pgbr_read_only ON {}").format(sql.Identifier(*table)))


def _set_owner(session: Session, table: RelationKey, owner: str) -> None:
    """Change an undo table's owner, if that role has or can be lent CREATE on the table's schema."""
    if session.execute("SELECT current_user = %s", [owner]).fetchone() == (True,):
        return
    schema, _ = table
    statement = "ALTER TABLE {table} OWNER TO {owner}"
    if _is_in_undo_schema(table):
        statement = f"""GRANT USAGE, CREATE ON SCHEMA {{schema}} TO {{owner}}; {statement};
            REVOKE CREATE ON SCHEMA {{schema}} FROM {{owner}}"""
    elif session.execute(MAY_OWN, [owner, schema]).fetchone() != (True,):
        return
    session.execute(
        sql.SQL(statement).format(
            table=sql.Identifier(*table), schema=sql.Identifier(schema), owner=sql.Identifier(owner)
        )
    )


def _is_in_undo_schema(table: RelationKey) -> bool:
    schema, _ = table
    return re.fullmatch(undo_names.NAME, schema) is not None
