"""Deciding how the rows of nearby transactions are related to those of the selected ones.

Keys are compared by their stored bytes, in the live tables' layout. A row that cannot be read that way makes
its transaction no more than a nearby one.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import NamedTuple

from jobs.repair.decoding.catalog import Column, read_columns
from jobs.repair.engine.model.nearby import Relation
from jobs.repair.engine.tables.catalog import ROOT
from jobs.repair.engine.tables.links import Key, Links
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.wal.rows import WrongLayout, content_of, split_row

FILES = f"SELECT relfilenode, oid, {ROOT.format('oid')} FROM pg_class WHERE relfilenode = ANY (%s::oid[])"  # noqa: S608
ROOTS = f"SELECT relfilenode, {ROOT.format('oid')} FROM pg_class WHERE relkind = 'r'"  # noqa: S608

# The tables with a given one's name and columns, such as each tenant's. The lowest OID stands for all.
COUNTERPARTS = """
WITH named AS (
    SELECT oid, relname, ARRAY(
        SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0 AND NOT attisdropped ORDER BY 1
    ) AS columns
    FROM pg_class c WHERE relkind IN ('r', 'p') AND NOT relispartition
    AND relname IN (SELECT relname FROM pg_class WHERE oid = ANY (%(tables)s::oid[]))
)
SELECT unnest(array_agg(oid)), min(oid) FROM named GROUP BY relname, columns
HAVING array_agg(oid) && %(tables)s::oid[]
"""

Identity = tuple[Key, tuple[object, ...]]


class Write(NamedTuple):
    """A change of the row that is known by `identities`, in the transaction that committed at `commit`."""

    commit: int
    is_delete: bool
    identities: frozenset[Identity]
    parents: frozenset[Identity]


@dataclass
class KeyReader:
    """Reads the rows of one file of a table. Tables with the same `root` are counterparts of each other."""

    root: int
    columns: list[Column]
    own_keys: set[Key]
    references: list[tuple[Key, Key]]

    def read(self, commit: int, row: bytes, *, is_delete: bool) -> Write | None:
        try:
            datums = split_row(row, [column.shape for column in self.columns])
        except WrongLayout:
            return None
        stored = {one.name: (one.shape[0], datum) for one, datum in zip(self.columns, datums, strict=False)}
        identities = _identities(stored, [(key, key) for key in self.own_keys])
        return Write(commit, is_delete, identities, _identities(stored, self.references))


def _identities(
    stored: dict[str, tuple[int, bytes | None]], references: Iterable[tuple[Key, Key]]
) -> frozenset[Identity]:
    found = []
    for child, parent in references:
        values: list[object] = []
        for name in child.columns:
            length, datum = stored.get(name, (0, None))
            if datum and length < 0:
                values.append(content_of(datum))
            elif datum:  # As numbers, an integer and a bigint can be equal.
                values.append(int.from_bytes(datum, "little", signed=True))
        if len(values) == len(child.columns):
            found.append((parent, tuple(values)))
    return frozenset(found)


def linked_filenodes(session: Session, links: Links, tables: Iterable[int]) -> list[int]:
    """Return the files of these tables, of their counterparts, and of all that links lead to from those."""
    roots = dict(session.execute(ROOTS))
    reached = _reached(links, set(_counterparts(session, tables)), set(roots.values()))
    return [filenode for filenode, root in roots.items() if root in reached]


def _counterparts(session: Session, tables: Iterable[int]) -> dict[int, int]:
    """Return these tables and their like in other schemas, each with the table that stands for its kind."""
    own = {oid: oid for oid in tables}
    return own | dict(session.execute(COUNTERPARTS, {"tables": list(own)}))


def _reached(links: Links, start: set[int], through: set[int]) -> set[int]:
    neighbours = defaultdict(set)
    for child, parent in links.references:
        neighbours[child.table].add(parent.table)
        neighbours[parent.table].add(child.table)
    reached = set(start)
    pending = list(start)
    while pending:
        found = (neighbours[pending.pop()] & through) - reached
        reached |= found
        pending += found
    return reached


def key_readers(
    session: Session, links: Links, selected: Collection[int], others: Collection[int]
) -> dict[int, KeyReader]:
    """Return readers by filenode, or none if no link leads from the `selected` files to the `others`."""
    files = session.execute(FILES, [[*selected, *others]]).fetchall()
    changed = {root for filenode, _, root in files if filenode in others}
    counterparts = _counterparts(session, (root for filenode, _, root in files if filenode in selected))
    reached = _reached(links, set(counterparts), changed)
    if reached.isdisjoint(changed):
        return {}
    columns = read_columns(session, [oid for _, oid, root in files if root in reached])
    own_keys = defaultdict(set, {oid: {key} for oid, key in links.keys.items()})
    references = defaultdict(list)
    for child, parent in links.references:
        own_keys[parent.table].add(parent)
        if parent.table in reached:
            references[child.table].append((child, parent))
    readers = {}
    for filenode, oid, root in files:
        if root in reached:
            readers[filenode] = KeyReader(
                counterparts.get(root, root), columns[oid], own_keys[root], references[root]
            )
    return readers


def find_relations(writes: list[Write], selected: Collection[int]) -> dict[int, Relation]:
    """Return the closest relation of each other transaction that has one, by its commit's position."""
    own = []
    same: dict[Identity, list[Write]] = defaultdict(list)
    children: dict[Identity, list[Write]] = defaultdict(list)
    for write in writes:
        if write.commit in selected:
            own.append(write)
            continue
        for identity in write.identities:
            same[identity].append(write)
        for identity in write.parents:
            children[identity].append(write)
    found = _around_deletes([write for write in own if write.is_delete], same, children)
    for index, relation in ((same, Relation.SAME_ROWS), (children, Relation.REFERS_TO_CHANGED)):
        for write in own:
            for other in _take(index, write.identities):
                found.setdefault(other.commit, relation)
    return found


def count_deleted_soon(writes: list[Write], selected: Collection[int]) -> Counter[int]:
    """Count by table the rows that the selected transactions updated, and that a later one then deleted."""
    updated = set()
    counts = Counter[int]()
    for write in sorted(writes, key=lambda one: one.commit):
        if write.commit in selected and not write.is_delete:
            updated.add(write.identities)
        elif write.is_delete and write.identities in updated:
            updated.remove(write.identities)
            if write.commit not in selected:
                counts.update({key.table for key, _ in write.identities})
    return counts


def _around_deletes(
    pending: list[Write], same: dict[Identity, list[Write]], children: dict[Identity, list[Write]]
) -> dict[int, Relation]:
    """Follow deleted rows to their children and deleted parents, and so on, as a cascade would."""
    found: dict[int, Relation] = {}
    deleted = {}
    for identity, writes in same.items():
        deleted[identity] = [write for write in writes if write.is_delete]
    while pending:
        write = pending.pop()
        for relation, others in (
            (Relation.DELETED_PARENTS, _take(deleted, write.parents)),
            (Relation.REFERS_TO_DELETED, _take(children, write.identities)),
            (Relation.SAME_DELETED_ROWS, _take(same, write.identities)),
        ):
            for other in others:
                found.setdefault(other.commit, relation)
                if other.is_delete:
                    pending.append(other)
    return found


def _take(index: dict[Identity, list[Write]], identities: Iterable[Identity]) -> list[Write]:
    taken = []
    for identity in identities:
        taken += index.pop(identity, [])
    return taken
