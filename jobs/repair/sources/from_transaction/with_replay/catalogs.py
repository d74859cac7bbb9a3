"""Telling changed definitions from harmless writes to the system catalogs.

A transaction kept a definition if the catalog rows that it ended equal those that it created, apart from
statistics and storage. That also allows for a trigger that was disabled and enabled again.
"""

from __future__ import annotations

from collections import Counter

from psycopg import sql

from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes

LARGE_OBJECTS = ("pg_largeobject", "pg_largeobject_metadata")
# Dependencies change together with the catalog of their object.
IGNORED = ("pg_statistic", "pg_statistic_ext_data", "pg_depend", "pg_shdepend")
SCHEMAS = "SELECT oid FROM pg_namespace WHERE nspname ~ '^pg_(toast|temp_)'"
RELATIONS = f"SELECT oid FROM pg_class WHERE relnamespace IN ({SCHEMAS})"  # noqa: S608
# The rows of temporary objects, and those that are only a part of another definition.
IS_UNIMPORTANT = {
    "pg_namespace": f"t.oid IN ({SCHEMAS})",
    "pg_class": f"relnamespace IN ({SCHEMAS})",
    "pg_constraint": f"connamespace IN ({SCHEMAS})",
    "pg_proc": f"pronamespace IN ({SCHEMAS})",
    "pg_type": f"typnamespace IN ({SCHEMAS}) OR typrelid <> 0 OR typelem <> 0",
    "pg_attrdef": f"adrelid IN ({RELATIONS})",
    "pg_attribute": f"""attrelid IN ({RELATIONS}) OR attnum < 0 OR attisdropped
        OR attrelid IN (SELECT indexrelid FROM pg_index)""",  # noqa: S608
    "pg_index": f"indrelid IN ({RELATIONS})",
    "pg_rewrite": f"ev_class IN ({RELATIONS})",
    "pg_sequence": f"seqrelid IN ({RELATIONS})",
    "pg_trigger": f"tgrelid IN ({RELATIONS}) OR tgisinternal",
}
# The columns that describe storage or statistics, or that count other definitions.
INCIDENTAL = """{relfilenode, relpages, reltuples, relallvisible, relallfrozen, relfrozenxid, relminmxid,
    reltoastrelid, relnatts, relchecks, relhasindex, relhastriggers, relhassubclass, indcheckxmin}"""
LABEL = "COALESCE(pg_describe_object(t.tableoid, (to_jsonb(t) ->> 'oid')::oid, 0), '')"
LABELS = {
    "pg_attribute": "pg_describe_object('pg_class'::regclass, attrelid, attnum)",
    "pg_enum": "pg_describe_object('pg_type'::regclass, enumtypid, 0)",
}
DIGESTS = """
SELECT {label}, sum(hashtextextended((to_jsonb(t) - {incidental}::text[])::text COLLATE "C", 0))
FROM {catalog} t JOIN positions p ON t.ctid = p.tid WHERE p.file = {file} AND NOT ({is_unimportant})
GROUP BY 1
"""


def definition_digests(session: Session, schema: str, catalog: str, file: str) -> Counter[str]:
    """Return checksums of a catalog's rows in "positions" by the object that they define, or by ""."""
    query = sql.SQL(DIGESTS).format(
        label=sql.SQL(name_bytes(f"({LABELS.get(catalog, LABEL)})")),
        incidental=INCIDENTAL,
        catalog=sql.Identifier(schema, catalog),
        file=file,
        is_unimportant=sql.SQL(IS_UNIMPORTANT.get(catalog, "false")),
    )
    return Counter({decode_name(label): int(digest) for label, digest in session.execute(query)})
