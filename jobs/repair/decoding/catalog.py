"""A table's files and columns, as the live database or a base backup has them.

The queries read only catalogs. They avoid functions such as pg_partition_tree, which lock the table.
"""

from __future__ import annotations

from dataclasses import dataclass
from functools import cached_property
from typing import NamedTuple

from jobs.errors import InvalidValue
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.client.undo_names import is_undo_table
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.chunks import COMPRESSED_COLUMN, is_chunk
from pgbr.postgres.dumpfiles.patterns import NamePattern, name_pattern
from pgbr.util.text import format_names

# ruff: noqa: S608  the queries are built from constants

ALIGNMENTS = {"c": 1, "s": 2, "i": 4, "d": 8}
TABLES = f"""
SELECT c.oid, {name_bytes("nspname")}, {name_bytes("relname")}
FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace
WHERE relkind IN ('r', 'p') AND relpersistence <> 't' AND c.oid >= 16384
"""
# The tables, apart from partitions and children, that have or had a column of variable or the given length.
SEARCHABLE = """
SELECT DISTINCT attrelid FROM pg_attribute
WHERE (attlen < 0 OR attlen = %s) AND attnum > 0 AND attrelid NOT IN (SELECT inhrelid FROM pg_inherits)
"""
RELATIONS = """
WITH RECURSIVE tree (root, oid, attached_by) AS (
    SELECT root, root, 0::bigint FROM unnest(%s::oid[]) AS root
    UNION SELECT root, inhrelid, i.xmin::text::bigint FROM pg_inherits i JOIN tree ON inhparent = tree.oid
)
SELECT root, c.oid, c.relfilenode, c.reltoastrelid, coalesce(toast.relfilenode, 0),
    c.relkind = 'p' OR (c.relkind = 'r' AND c.relpersistence = 'p'), c.relispartition,
    c.relkind <> 'r' OR c.relam = (SELECT oid FROM pg_am WHERE amname = 'heap'),
    c.relkind = 'p' OR c.relhassubclass,
    c.xmin::text::bigint, attached_by
FROM tree JOIN pg_class c USING (oid) LEFT JOIN pg_class toast ON toast.oid = c.reltoastrelid
"""
# Only a table with the same columns can have been a partition or a child. Detaching a partition changed its
# row in pg_class, and NO INHERIT changed those of the child's columns.
SIMILAR_TABLES = """
SELECT oid, ARRAY(
    SELECT xmin::text::bigint FROM pg_attribute WHERE attrelid = c.oid UNION SELECT c.xmin::text::bigint
) FROM pg_class c
WHERE relkind IN ('r', 'p') AND oid <> ALL (%(members)s::oid[]) AND NOT EXISTS (
    SELECT attname FROM pg_attribute WHERE attrelid = %(oid)s AND attnum > 0 AND NOT attisdropped
    EXCEPT SELECT attname FROM pg_attribute WHERE attrelid = c.oid
)
"""
HAS_COLUMN = "SELECT FROM pg_attribute WHERE attrelid = ANY (%s::oid[]) AND attname = %s LIMIT 1"
# A virtual column is stored as NULL, so it is hidden like a dropped one.
COLUMNS = f"""
SELECT attrelid, {name_bytes("CASE WHEN attisdropped OR attgenerated = 'v' THEN '' ELSE attname END")},
    attlen, attalign, atttypid, attcollation, {name_bytes("array_to_string(attmissingval, '')")},
    xmin::text::bigint
FROM pg_attribute WHERE attrelid = ANY (%s::oid[]) AND attnum > 0 ORDER BY attrelid, attnum
"""
KEYS = """
SELECT DISTINCT ON (indrelid) indrelid, (indkey::int2[])[:indnkeyatts - 1] FROM pg_index
WHERE indrelid = ANY (%s::oid[]) AND indisunique AND indpred IS NULL AND indexprs IS NULL
ORDER BY indrelid, indisprimary DESC, indisreplident DESC, indexrelid
"""
DOMAINS = "SELECT oid, typbasetype FROM pg_type WHERE typtype = 'd'"
# The types of the fields of each composite type, and of each row type that is in use. A dropped field has 0.
COMPOSITES = """
SELECT t.oid, ARRAY(SELECT atttypid FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 ORDER BY attnum)
FROM pg_type t JOIN pg_class c ON c.oid = typrelid
WHERE relkind = 'c' OR EXISTS (
    SELECT FROM pg_depend WHERE refclassid = t.tableoid AND refobjid IN (t.oid, typarray) AND deptype = 'n'
)
"""
LABELS = f"SELECT oid, enumtypid, enumsortorder, {name_bytes('enumlabel')} FROM pg_enum"
DATABASE = """
SELECT oid, pg_relation_filenode('pg_class'), pg_relation_filenode('pg_inherits'),
    pg_relation_filenode('pg_database'), pg_relation_filenode('pg_attribute')
FROM pg_database WHERE datname = current_database()
"""
SETTINGS = """
SELECT name, setting FROM pg_settings
WHERE name IN ('TimeZone', 'DateStyle', 'server_encoding', 'wal_compression')
"""


class NoSuchTable(InvalidValue):
    """No live table has the typed name."""


class ValueType(NamedTuple):
    """A type that is not a domain, with a column's collation or 0."""

    oid: int
    collation: int


class Column(NamedTuple):
    """`name` is empty if it is hidden. Rows that are older than the column have the value `missing`.

    `defined_by` is the transaction that last changed its definition.
    """

    name: str
    shape: tuple[int, int]
    type: ValueType
    missing: str | None
    defined_by: int


class Relation(NamedTuple):
    """The table, or one of its partitions or children. A partitioned one has the file 0."""

    columns: list[Column]
    file: int
    toast_oid: int
    toast_file: int
    is_logged: bool
    is_partition: bool
    is_heap: bool
    is_parent: bool
    defined_by: int
    attached_by: int


@dataclass(frozen=True)
class Catalog:
    """The facts about a database that do not depend on the table. The files are those of its catalogs."""

    database_oid: int
    class_file: int
    inherits_file: int
    database_file: int
    attribute_file: int
    tables: dict[RelationKey, int]
    composites: dict[int, list[int]]
    labels: list[tuple[int, int, float, str]]
    settings: dict[str, str]

    @cached_property
    def names(self) -> dict[int, RelationKey]:
        return {oid: name for name, oid in self.tables.items()}


@dataclass(frozen=True)
class Table:
    """`relations` is empty if the table does not exist in this state of the database.

    `similar` has the other tables with a parent's columns, and the last transactions to alter each.
    """

    catalog: Catalog
    oid: int
    relations: dict[int, Relation]
    key: list[str]
    similar: dict[int, list[int]]
    has_compressed_chunks: bool = False

    @cached_property
    def name(self) -> RelationKey:
        return self.catalog.names[self.oid]

    @cached_property
    def columns(self) -> dict[str, Column]:
        return {column.name: column for column in self.relations[self.oid].columns if column.name}


def read_catalog(session: Session) -> Catalog:
    ((oid, class_file, inherits_file, database_file, attribute_file),) = session.execute(DATABASE)
    tables = {(decode_name(schema), decode_name(name)): oid for oid, schema, name in session.execute(TABLES)}
    labels = read_labels(session)
    composites, settings = dict(session.execute(COMPOSITES)), dict(session.execute(SETTINGS))
    return Catalog(
        oid, class_file, inherits_file, database_file, attribute_file, tables, composites, labels, settings
    )


def read_labels(session: Session) -> list[tuple[int, int, float, str]]:
    """Return the OID, the type's OID, the order and the text of every enum label."""
    return [(oid, enum, order, decode_name(label)) for oid, enum, order, label in session.execute(LABELS)]


def find_table(catalog: Catalog, text: str) -> int:
    """Return the OID of the table whose name is typed as it is, or as in SQL. Raise `InvalidValue`."""
    text = text.strip()
    found = [(schema, name) for schema, name in catalog.tables if text in (name, f"{schema}.{name}")]
    if not found:
        try:
            pattern = NamePattern(text, 1)
        except InvalidFlags as error:
            raise InvalidValue("table", str(error)) from None
        found = [name for name in catalog.tables if pattern.matches(*name)]
    if not found:
        raise NoSuchTable(
            "table",
            f"The database has no table {text!r}. Check the name. A view or a dropped table has no history.",
        )
    if len(found) > 1:
        names = format_names(name_pattern(*name) for name in found)
        raise InvalidValue("table", f"{text!r} matches {names}. Name one of them, with its schema.")
    return catalog.tables[found[0]]


def tables_to_search(session: Session, catalog: Catalog, fixed_length: int | None) -> list[int]:
    """Return the OIDs of the user's tables in which a row can have a text, or a value of `fixed_length`."""
    found = {oid for (oid,) in session.execute(SEARCHABLE, [fixed_length])}
    return [oid for name, oid in catalog.tables.items() if oid in found and not is_undo_table(*name)]


def read_tables(session: Session, catalog: Catalog, oids: list[int]) -> list[Table]:
    """Return the tables in the order of their OIDs in `oids`."""
    existing = [oid for oid in oids if oid in catalog.names]
    rows = session.execute(RELATIONS, [existing]).fetchall()
    columns = read_columns(session, [member for _, member, *_ in rows])
    trees: dict[int, dict[int, Relation]] = {oid: {} for oid in oids}
    for root, member, *facts in rows:
        trees[root][member] = Relation(columns[member], *facts)
    keys = dict(session.execute(KEYS, [existing]))
    return [_as_table(session, catalog, oid, trees[oid], keys.get(oid, [])) for oid in oids]


def _as_table(
    session: Session, catalog: Catalog, oid: int, relations: dict[int, Relation], key_numbers: list[int]
) -> Table:
    if not relations:
        return Table(catalog, oid, {}, [], {})
    key = [relations[oid].columns[number - 1].name for number in key_numbers]
    similar = {}
    if relations[oid].is_parent:
        similar = dict(session.execute(SIMILAR_TABLES, {"oid": oid, "members": list(relations)}))
    is_compressed = False
    if any(is_chunk(*catalog.names[member]) for member in relations if member in catalog.names):
        others = dict(session.execute(SIMILAR_TABLES, {"oid": oid, "members": []}))
        is_compressed = bool(session.execute(HAS_COLUMN, [list(others), COMPRESSED_COLUMN]).rowcount)
    return Table(catalog, oid, relations, key, similar, is_compressed)


def read_columns(session: Session, relations: list[int]) -> dict[int, list[Column]]:
    """Return the columns of each relation by its OID, including the dropped ones."""
    columns: dict[int, list[Column]] = {oid: [] for oid in relations}
    domains = dict(session.execute(DOMAINS))
    for row in session.execute(COLUMNS, [relations]):
        member, name, length, alignment, type_oid, collation, missing, xid = row
        while type_oid in domains:
            type_oid = domains[type_oid]
        shape = length, ALIGNMENTS[alignment]
        text = None if missing is None else decode_name(missing)
        columns[member].append(Column(decode_name(name), shape, ValueType(type_oid, collation), text, xid))
    return columns
