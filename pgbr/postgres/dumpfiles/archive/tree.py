"""An archive's contents as a browsable tree of schemas, tables and other objects."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from dataclasses import dataclass

from pgbr.postgres.dumpfiles.archive import cancellation
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import CONSTRAINTS, DATA_KINDS, RelationKey, Relations
from pgbr.postgres.dumpfiles.archive.toc import LARGE_OBJECTS, RELATIONS, STATISTICS_DATA

TABLES = frozenset({"TABLE", "FOREIGN TABLE"})
VIEWS = frozenset({"VIEW", "MATERIALIZED VIEW"})
FUNCTIONS = frozenset({"FUNCTION", "PROCEDURE", "AGGREGATE"})
TYPES = frozenset({"TYPE", "DOMAIN"})
# These are not listed, because they describe another object or control the restore.
HIDDEN_KINDS = LARGE_OBJECTS | STATISTICS_DATA | {
    "ENCODING", "STDSTRINGS", "SEARCHPATH", "DATABASE", "DATABASE PROPERTIES", "SCHEMA", "SHELL TYPE", "ACL",
    "DEFAULT ACL", "COMMENT", "SECURITY LABEL", "INDEX ATTACH", "PUBLICATION TABLE",
    "PUBLICATION TABLES IN SCHEMA",
}  # fmt: skip


@dataclass(frozen=True)
class TableNode:
    """A table in an archive, with its indexes, constraints and triggers.

    - `kind`: "table", "partitioned table", "partition" or "foreign table".
    - `bytes`: the stored (compressed) size of its data, or None if the format does not record it.
    - `has_rows`: whether the archive has a data entry for it, even an empty one.
    - `part_of`: the "schema.name" of a partition's parent, otherwise "".
    """

    name: str
    kind: str
    bytes: int | None
    has_rows: bool
    indexes: tuple[str, ...]
    constraints: tuple[str, ...]
    triggers: tuple[str, ...]
    part_of: str = ""


@dataclass(frozen=True)
class SchemaNode:
    """The objects in one schema, sorted by name.

    `name` is "" for objects outside any schema. `sequences` lists only those that no table owns. The items in
    `others` are prefixed with their kind, as in "collation german".
    """

    name: str
    tables: tuple[TableNode, ...] = ()
    views: tuple[str, ...] = ()
    functions: tuple[str, ...] = ()
    sequences: tuple[str, ...] = ()
    types: tuple[str, ...] = ()
    others: tuple[str, ...] = ()


def build_tree(contents: Contents) -> tuple[SchemaNode, ...]:
    """Return the archive's schemas sorted by name, with objects outside any schema last.

    Return () for plain SQL, which has no table of contents.
    """
    toc = contents.toc
    if toc is None:
        return ()
    relations = Relations(toc)
    by_relation: dict[RelationKey, list[Entry]] = defaultdict(list)
    grouped: dict[str, list[Entry]] = defaultdict(list)
    for entry in toc.entries:
        if key := relations.of.get(entry.dump_id):
            by_relation[key].append(entry)
        if entry.kind == "SCHEMA":
            grouped[entry.name]
        elif entry.kind not in HIDDEN_KINDS:
            grouped[entry.schema].append(entry)
    nodes = [_schema_node(name, grouped[name], contents, relations, by_relation) for name in grouped]
    return tuple(sorted(nodes, key=lambda node: (not node.name, node.name)))


def _schema_node(
    name: str,
    entries: list[Entry],
    contents: Contents,
    relations: Relations,
    by_relation: dict[RelationKey, list[Entry]],
) -> SchemaNode:
    cancellation.check_cancelled()

    def names(kinds: Iterable[str]) -> tuple[str, ...]:
        return tuple(sorted({entry.name for entry in entries if entry.kind in kinds}))

    tables = {entry.name for entry in entries if entry.kind in TABLES | {"TABLE DATA"}}
    others = {
        f"{entry.kind.lower()} {entry.name}"
        for entry in entries
        if entry.kind not in RELATIONS | DATA_KINDS | FUNCTIONS | TYPES and entry.dump_id not in relations.of
    }
    return SchemaNode(
        name,
        tuple(_table_node((name, table), contents, relations, by_relation) for table in sorted(tables)),
        names(VIEWS),
        names(FUNCTIONS),
        tuple(seq for seq in names({"SEQUENCE", "SEQUENCE SET"}) if (name, seq) not in relations.table),
        names(TYPES),
        tuple(sorted(others)),
    )


def _table_node(
    key: RelationKey, contents: Contents, relations: Relations, by_relation: dict[RelationKey, list[Entry]]
) -> TableNode:
    entries = by_relation[key]
    part_of = relations.parent.get(key)
    data = [entry for entry in entries if entry.kind == "TABLE DATA"]
    sizes = [contents.sizes[entry.dump_id] for entry in data if entry.dump_id in contents.sizes]

    def names(kinds: Iterable[str]) -> tuple[str, ...]:
        found = (entry.name.removeprefix(f"{key[1]} ") for entry in entries if entry.kind in kinds)
        return tuple(sorted(found))

    return TableNode(
        key[1],
        _table_kind(entries, bool(part_of)),
        sum(sizes) if sizes else None,
        bool(data),
        names({"INDEX"}),
        names(CONSTRAINTS),
        names({"TRIGGER"}),
        ".".join(part_of) if part_of else "",
    )


def _table_kind(entries: list[Entry], partition: bool) -> str:
    if partition:
        return "partition"
    for entry in entries:
        if entry.kind == "FOREIGN TABLE":
            return "foreign table"
        if entry.kind == "TABLE" and "\nPARTITION BY " in entry.definition:
            return "partitioned table"
    return "table"
