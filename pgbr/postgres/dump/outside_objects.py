"""Find the objects that depend on a dump's schemas from outside, which pg_dump leaves out.

An example is a trigger on a provider's table of users that calls a function in the schema public.
"""

from __future__ import annotations

from typing import NamedTuple

from pgbr.postgres.client.connection.session import Session, read_rows
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.selected_objects import USER_SCHEMAS, dumped_schemas

# ruff: noqa: S608  the queries are built from constants

OUTSIDE_KEY = "outside_objects"  # in a manifest: a list, or that list as JSON with age and base64
# The kinds and names are those of an archive's entries. `host` is the object's table, or the view itself.
PARTS = """
SELECT class, parts.oid, kind, host, n.oid AS namespace, n.nspname::text AS schema,
    concat_ws(' ', c.relname, part) AS name
FROM (
    SELECT tableoid, oid, 'TRIGGER', tgrelid, tgname FROM pg_trigger
    WHERE NOT tgisinternal AND tgparentid = 0 AND tgenabled <> 'D'
    UNION ALL SELECT tableoid, oid, 'POLICY', polrelid, polname FROM pg_policy
    UNION ALL SELECT tableoid, oid, CASE contype WHEN 'f' THEN 'FK' ELSE 'CHECK' END || ' CONSTRAINT',
        conrelid, conname FROM pg_constraint WHERE contype IN ('f', 'c') AND conislocal
    UNION ALL SELECT d.tableoid, d.oid, 'DEFAULT', adrelid, attname
    FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE attgenerated = ''
    UNION ALL SELECT r.tableoid, r.oid, CASE relkind WHEN 'v' THEN 'VIEW' ELSE 'MATERIALIZED VIEW' END,
        ev_class, NULL FROM pg_rewrite r JOIN pg_class v ON v.oid = ev_class WHERE rulename = '_RETURN'
) AS parts (class, oid, kind, host, part)
JOIN pg_class c ON c.oid = host JOIN pg_namespace n ON n.oid = c.relnamespace
"""
EXISTING = f"""
SELECT kind, schema, name FROM ({PARTS}) AS parts
UNION ALL SELECT 'TABLE', nspname::text, relname::text
FROM pg_class JOIN pg_namespace n ON n.oid = relnamespace WHERE relkind IN ('r', 'p')
"""
DEPENDENTS = """
WITH dumped AS MATERIALIZED (SELECT oid, nspname FROM pg_namespace n WHERE {dumped}),
parts AS MATERIALIZED ({parts} WHERE {user_schemas} AND n.oid NOT IN (SELECT oid FROM dumped)),
needed (class, oid, namespace, name) AS (
    SELECT tableoid, oid, relnamespace, relname FROM pg_class
    UNION ALL SELECT tableoid, oid, pronamespace, proname FROM pg_proc
    UNION ALL SELECT tableoid, oid, typnamespace, typname FROM pg_type
), dependents AS MATERIALIZED (
    SELECT p.oid, kind, host, schema, p.name, array_agg(DISTINCT nspname || '.' || needed.name) AS needs
    FROM parts p JOIN pg_depend d ON (d.classid, d.objid) = (p.class, p.oid)
    JOIN needed ON (needed.class, needed.oid) = (d.refclassid, d.refobjid)
    JOIN dumped ON dumped.oid = needed.namespace GROUP BY 1, 2, 3, 4, 5
)
SELECT kind, schema, name, needs, CASE
    WHEN kind = 'TRIGGER' THEN pg_get_triggerdef(o.oid)
    WHEN kind = 'POLICY' THEN (
        SELECT concat(
            'CREATE POLICY ', quote_ident(polname), ' ON ', host::regclass, ' AS ', permissive, ' FOR ', cmd,
            ' TO ', (SELECT string_agg(quote_ident(role), ', ') FROM unnest(roles) AS role),
            ' USING (' || qual || ')', ' WITH CHECK (' || with_check || ')')
        FROM pg_policy p JOIN pg_class c ON c.oid = polrelid
        JOIN pg_policies ON (schemaname, tablename, policyname) = (schema, relname, polname)
        WHERE p.oid = o.oid)
    WHEN kind = 'DEFAULT' THEN (
        SELECT concat('ALTER TABLE ONLY ', host::regclass, ' ALTER ', quote_ident(attname), ' SET DEFAULT ',
            pg_get_expr(adbin, adrelid))
        FROM pg_attrdef d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum) WHERE d.oid = o.oid)
    WHEN kind ~ 'CONSTRAINT' THEN (
        SELECT concat('ALTER TABLE ', host::regclass, ' ADD CONSTRAINT ', quote_ident(conname), ' ',
            pg_get_constraintdef(c.oid))
        FROM pg_constraint c WHERE c.oid = o.oid)
    ELSE (
        SELECT concat('CREATE ', kind, ' ', host::regclass,
            ' WITH (' || array_to_string(reloptions, ', ') || ')', ' AS', rtrim(pg_get_viewdef(host), ';'))
        FROM pg_class c WHERE c.oid = host)
    END || ';'
FROM dependents o ORDER BY kind ~ 'VIEW' DESC, o.oid
"""


class OutsideObject(NamedTuple):
    """An object with the `statement` that creates it. It `needs` these dumped objects, as "schema.name"."""

    kind: str
    schema: str
    name: str
    needs: list[str]
    statement: str

    def __str__(self) -> str:
        return f"{self.kind.lower()} {self.schema}.{self.name}"


def find_outside_objects(session: Session, flags: DumpFlags) -> list[OutsideObject]:
    """Return what depends on the schemas of a dump that leaves out others. Raises `QueryFailed`."""
    if flags.tables or flags.data_only or not (flags.schemas or flags.exclude_schemas):
        return []
    dumped, values = dumped_schemas(flags)
    query = DEPENDENTS.format(dumped=dumped, parts=PARTS, user_schemas=USER_SCHEMAS)
    return [OutsideObject(*row) for row in read_rows(session, query, values)]


def parse_outside_objects(recorded: object) -> list[OutsideObject]:
    """Return the objects in a manifest's list. An imported manifest may contain anything."""
    found = []
    for item in recorded if isinstance(recorded, list) else ():
        match item:
            case [str(kind), str(schema), str(name), list(needs), str(statement)]:
                found.append(OutsideObject(kind, schema, name, list(map(str, needs)), statement))
    return found


def existing_objects(session: Session) -> set[tuple[str, str, str]]:
    """Return the kind, schema and name of the database's tables, and of all that can be outside objects."""
    return set(read_rows(session, EXISTING))
