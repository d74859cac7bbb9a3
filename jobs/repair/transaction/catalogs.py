"""Telling changed definitions from harmless writes to the system catalogs.

A transaction kept the definitions if the catalog rows that it ended equal those that it created, apart from
statistics and temporary objects. That also allows for a trigger that was disabled and enabled again.
"""

from __future__ import annotations

from psycopg import sql

from jobs.pgtools.connection.session import Session

LARGE_OBJECTS = ("pg_largeobject", "pg_largeobject_metadata")
# Dependencies change together with the catalog of their object.
IGNORED = ("pg_statistic", "pg_statistic_ext_data", "pg_depend", "pg_shdepend")
SCHEMAS = "SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_(toast_)?temp_'"
RELATIONS = f"SELECT oid FROM pg_class WHERE relnamespace IN ({SCHEMAS})"  # noqa: S608
IS_TEMPORARY = {
    "pg_namespace": f"t.oid IN ({SCHEMAS})",
    "pg_class": f"relnamespace IN ({SCHEMAS})",
    "pg_constraint": f"connamespace IN ({SCHEMAS})",
    "pg_proc": f"pronamespace IN ({SCHEMAS})",
    "pg_type": f"typnamespace IN ({SCHEMAS})",
    "pg_attrdef": f"adrelid IN ({RELATIONS})",
    "pg_attribute": f"attrelid IN ({RELATIONS})",
    "pg_index": f"indrelid IN ({RELATIONS})",
    "pg_rewrite": f"ev_class IN ({RELATIONS})",
    "pg_sequence": f"seqrelid IN ({RELATIONS})",
    "pg_trigger": f"tgrelid IN ({RELATIONS})",
}
DIGEST = """
SELECT coalesce(sum(hashtextextended(t::text COLLATE "C", 0)), 0)
FROM {catalog} t JOIN positions p ON t.ctid = p.tid WHERE p.file = {file} AND NOT ({is_temporary})
"""


def definitions_digest(session: Session, schema: str, catalog: str, file: str) -> int:
    """Return a checksum of a catalog's rows in "positions" that define something permanent, or 0 for none."""
    query = sql.SQL(DIGEST).format(
        catalog=sql.Identifier(schema, catalog),
        file=file,
        is_temporary=sql.SQL(IS_TEMPORARY.get(catalog, "false")),
    )
    ((digest,),) = session.execute(query)
    return int(digest)
