"""Who may read the tables that are kept for Undo.

pg_dump fails on a table that its role cannot read, or whose rows are filtered for that role. A kept table
therefore gets the readers of the table that its rows came from, and row security only if that table has it.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import NamedTuple

from psycopg import sql

from jobs.target.tables.batches import fetch_each, run_together
from jobs.target.tables.queries import Table, with_partitions
from pgbr.postgres.client import undo_names
from pgbr.postgres.client.connection.session import Session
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
ROW_SECURITY = "SELECT oid::bigint FROM pg_class WHERE relrowsecurity AND oid = ANY (%s::oid[])"
MAY_OWN = "SELECT current_setting('is_superuser')::bool OR has_schema_privilege(%s, %s, 'CREATE')"
# Privileges stop neither pg_write_all_data nor a later GRANT ... ON ALL TABLES, and Undo trusts what it
# reads. This built-in function raises an error in any statement trigger, so we need not create one.
# Only the owner has the grant option. It is exempt, so that pgbr and a data-only restore can load rows.
FORBID_WRITES = sql.SQL("""
CREATE OR REPLACE TRIGGER pgbr_read_only BEFORE INSERT OR UPDATE OR DELETE OR TRUNCATE ON {}
WHEN (NOT pg_catalog.has_table_privilege({}::pg_catalog.regclass, 'INSERT WITH GRANT OPTION'))
EXECUTE FUNCTION pg_catalog.suppress_redundant_updates_trigger()
""")


class _Sharing(NamedTuple):
    """Tables in one schema, which are for the roles that can read all `sources`."""

    kept: Sequence[RelationKey]
    sources: Collection[Table]


def share_rows(
    session: Session, kept: Mapping[Table, Sequence[RelationKey]], *, to_owner: bool = False
) -> None:
    """Make complete undo tables read-only, and readable for the roles that can read all rows of their source.

    `kept` has the undo tables of each source. With `to_owner`, they pass to its owner, unless row security
    binds that role. Look up the sources before suspending forced row security.
    """
    secured = _with_row_security(session, kept)
    sharings = []
    statements = []
    for source, keys in kept.items():
        sources = [source]
        if source.oid in secured and source.kind == "p":
            # pg_dump reads the partitions, to which the policies of their parent do not apply.
            leaves = [table for table in with_partitions(session, [source]) if table.kind != "p"]
            if leaves and not _with_row_security(session, leaves):
                sources = leaves
                secured.remove(source.oid)
        sharings.append(_Sharing(keys, sources))
        for key in keys:
            statements += _protections(key, source, has_row_security=source.oid in secured)
    run_together(session, _grants(session, sharings) + statements)
    ((role,),) = session.execute("SELECT current_user::text")
    for source, keys in kept.items():
        # An owner is exempt from row security, and no privilege can give it the same exemption here.
        passes_to_owner = not source.forces_row_security if source.oid in secured else to_owner
        if passes_to_owner and source.owner != role:
            for key in keys:
                _set_owner(session, key, source.owner)


def _with_row_security(session: Session, tables: Iterable[Table]) -> set[int]:
    oids = [table.oid for table in tables]
    return {oid for (oid,) in session.execute(ROW_SECURITY, [oids])}


def _protections(key: RelationKey, source: Table, *, has_row_security: bool) -> list[sql.Composed]:
    table = sql.Identifier(*key)
    comment = f"{COMMENT}{source.schema}.{source.name}"
    statements = [forbid_writes(table), sql.SQL("COMMENT ON TABLE {} IS {}").format(table, comment)]
    if has_row_security:
        statements.append(sql.SQL("ALTER TABLE {} ENABLE ROW LEVEL SECURITY").format(table))
    return statements


def forbid_writes(table: sql.Identifier) -> sql.Composed:
    return FORBID_WRITES.format(table, table.as_string())


def revoke_readers(session: Session, kept: Sequence[RelationKey], names: Iterable[str]) -> None:
    """Take all privileges on the tables of one job from these roles."""
    roles = sql.SQL(", ").join(map(sql.Identifier, names))
    tables = sql.SQL(", ").join(sql.Identifier(*key) for key in kept)
    session.execute(sql.SQL("REVOKE ALL ON {} FROM {}").format(tables, roles))
    schema, _ = kept[0]
    if is_undo_schema(schema):
        session.execute(sql.SQL("REVOKE ALL ON SCHEMA {} FROM {}").format(sql.Identifier(schema), roles))


def set_readers(session: Session, table: RelationKey, sources: Collection[Table]) -> None:
    """Make a table readable for the roles that can read all `sources`, and for no others."""
    run_together(session, _grants(session, [_Sharing([table], sources)]))


def _grants(session: Session, sharings: Sequence[_Sharing]) -> list[sql.Composed]:
    """Return the statements that replace the privileges of kept tables, such as default ones."""
    kept_names = []
    source_oids = []
    for kept, sources in sharings:
        schema, _ = kept[0]
        kept_names.append((schema, [name for _, name in kept]))
        source_oids.append([[source.oid for source in sources]])
    grantees = fetch_each(session, GRANTEES, kept_names)
    readers = fetch_each(session, READERS, source_oids)
    statements = []
    for sharing, present, wanted in zip(sharings, grantees, readers, strict=True):
        statements += _replacing_grants(
            sharing.kept, [name for (name,) in present], [name for (name,) in wanted]
        )
    return statements


def _replacing_grants(
    kept: Sequence[RelationKey], grantees: list[str], readers: list[str]
) -> list[sql.Composed]:
    """Return the statements that put `readers` in the place of `grantees`, whose names are already quoted."""
    schema, _ = kept[0]
    tables = sql.SQL(", ").join(sql.Identifier(*key) for key in kept)
    statements = []
    for grantee in grantees:
        statements.append(sql.SQL("REVOKE ALL ON {} FROM {} CASCADE").format(tables, sql.SQL(grantee)))
    if "public" in readers:
        readers = ["public"]
    if readers:
        roles = sql.SQL(", ").join(map(sql.Identifier, readers))
        statements.append(sql.SQL("GRANT SELECT ON {} TO {}").format(tables, roles))
        if is_undo_schema(schema):
            statements.append(sql.SQL("GRANT USAGE ON SCHEMA {} TO {}").format(sql.Identifier(schema), roles))
    return statements


def _set_owner(session: Session, table: RelationKey, owner: str) -> None:
    """Change an undo table's owner, if that role has or can be lent CREATE on the table's schema."""
    schema, _ = table
    statement = "ALTER TABLE {table} OWNER TO {owner}"
    if is_undo_schema(schema):
        statement = f"""GRANT USAGE, CREATE ON SCHEMA {{schema}} TO {{owner}}; {statement};
            REVOKE CREATE ON SCHEMA {{schema}} FROM {{owner}}"""
    elif session.execute(MAY_OWN, [owner, schema]).fetchone() != (True,):
        return
    session.execute(
        sql.SQL(statement).format(
            table=sql.Identifier(*table), schema=sql.Identifier(schema), owner=sql.Identifier(owner)
        )
    )


def is_undo_schema(schema: str) -> bool:
    return re.fullmatch(undo_names.NAME, schema) is not None
