"""Who may read the tables that are kept for Undo.

pg_dump fails on a table that its role cannot read, or whose rows are filtered for that role. A kept table
therefore gets the readers of the table that its rows came from, and row security only if that table has it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Sequence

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
WHERE n.nspname = %s AND c.relname = ANY (%s::name[]) AND a.grantee <> c.relowner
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
FORBID_WRITES = sql.SQL("""
CREATE TRIGGER pgbr_read_only BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON {}
EXECUTE FUNCTION pg_catalog.suppress_redundant_updates_trigger()
""")
ALLOW_WRITES = sql.SQL("DROP TRIGGER IF EXISTS pgbr_read_only ON {}")


def share_rows(
    session: Session, kept: Sequence[RelationKey], source: Table, *, to_owner: bool = False
) -> None:
    """Make complete undo tables read-only, and readable for the roles that can read `source`.

    With `to_owner`, they always pass to the owner of `source`.
    """
    ((has_row_security, is_forced),) = session.execute(ROW_SECURITY, [source.oid])
    comment = f"{COMMENT}{source.schema}.{source.name}"
    statements = _grants(session, kept, [source])
    for key in kept:
        table = sql.Identifier(*key)
        statements.append(FORBID_WRITES.format(table))
        statements.append(sql.SQL("COMMENT ON TABLE {} IS {}").format(table, comment))
        if has_row_security:
            statements.append(sql.SQL("ALTER TABLE {} ENABLE ROW LEVEL SECURITY").format(table))
    run_together(session, statements)
    # An owner is exempt from row security, and no privilege can give it the same exemption here.
    if to_owner or (has_row_security and not is_forced):
        for key in kept:
            _set_owner(session, key, source.owner)


def set_readers(session: Session, table: RelationKey, sources: Collection[Table]) -> None:
    """Make a table readable for the roles that can read all `sources`, and for no others."""
    run_together(session, _grants(session, [table], sources))


def run_together(session: Session, statements: Iterable[sql.Composed]) -> None:
    """Run statements in one round trip, because the user's tables are locked meanwhile."""
    session.execute(sql.SQL("; ").join(statements))


def _grants(session: Session, kept: Sequence[RelationKey], sources: Collection[Table]) -> list[sql.Composed]:
    """Return the statements that replace the privileges of tables in one schema, such as default ones."""
    schema, names = kept[0][0], [name for _, name in kept]
    tables = sql.SQL(", ").join(sql.Identifier(*key) for key in kept)
    statements = []
    for (grantee,) in session.execute(GRANTEES, [schema, names]):
        statements.append(sql.SQL("REVOKE ALL ON {} FROM {} CASCADE").format(tables, sql.SQL(grantee)))
    source_oids = [source.oid for source in sources]
    readers = [name for (name,) in session.execute(READERS, [source_oids])]
    if "public" in readers:
        readers = ["public"]
    if readers:
        roles = sql.SQL(", ").join(map(sql.Identifier, readers))
        statements.append(sql.SQL("GRANT SELECT ON {} TO {}").format(tables, roles))
        if _is_undo_schema(schema):
            statements.append(sql.SQL("GRANT USAGE ON SCHEMA {} TO {}").format(sql.Identifier(schema), roles))
    return statements


def _set_owner(session: Session, table: RelationKey, owner: str) -> None:
    """Change an undo table's owner, if that role has or can be lent CREATE on the table's schema."""
    if session.execute("SELECT current_user = %s", [owner]).fetchone() == (True,):
        return
    schema, _ = table
    statement = "ALTER TABLE {table} OWNER TO {owner}"
    if _is_undo_schema(schema):
        statement = f"""GRANT USAGE, CREATE ON SCHEMA {{schema}} TO {{owner}}; {statement};
            REVOKE CREATE ON SCHEMA {{schema}} FROM {{owner}}"""
    elif session.execute(MAY_OWN, [owner, schema]).fetchone() != (True,):
        return
    session.execute(
        sql.SQL(statement).format(
            table=sql.Identifier(*table), schema=sql.Identifier(schema), owner=sql.Identifier(owner)
        )
    )


def _is_undo_schema(schema: str) -> bool:
    return re.fullmatch(undo_names.NAME, schema) is not None
