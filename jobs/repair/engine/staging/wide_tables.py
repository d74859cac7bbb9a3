"""Repairing a table that has too many columns for a temporary table to add pgbr's.

It is staged without a few columns that the mistake did not change, and that nothing else depends on. That
works only for updates, because a deleted or inserted row needs all its columns.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from pathlib import Path

from jobs.repair.engine.model.changes import OWN_PARTS, SIDES, Changes, Part, TableChanges, rows_file
from jobs.repair.engine.staging.fit import find_tables
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Description
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.util.files import exists

MAX_COLUMNS = 1592  # PostgreSQL allows 1,600, and the plan adds eight.
MOST_SPARE = 8


def spare_places(session: Session, changes: Changes, index: int) -> list[int]:
    """Return the positions of the columns to leave out of a table's changes, if it may be too wide."""
    table = changes.tables[index]
    if len(table.columns) <= MAX_COLUMNS - MOST_SPARE:  # The live table may have a few more.
        return []
    (found,) = find_tables(session, [table])
    live = catalog.describe(session, found)
    if len(live.columns) <= MAX_COLUMNS:
        return []
    free = _free_columns(session, live)
    places = [place for place, column in enumerate(table.columns) if column.name in free]
    for old, new in (SIDES, (OWN_PARTS["old"], OWN_PARTS["new"])):
        before = _checksums(changes, index, old)
        after = _checksums(changes, index, new)
        places = [place for place in places if before[place] == after[place]]
    return places[-MOST_SPARE:]


def without_places(table: TableChanges, places: Sequence[int]) -> TableChanges:
    if not places:
        return table
    columns = [column for place, column in enumerate(table.columns) if place not in places]
    return replace(table, columns=columns, whole_rows=False)


def lines_without(path: Path, places: Sequence[int]) -> Iterator[bytes]:
    """Yield the lines of a file of rows without the values at these ascending positions."""
    for number, *values in _rows(path):
        for place in reversed(places):
            del values[place]
        yield b"\t".join([number, *values]) + b"\n"


def narrowed(session: Session, live: Description, changes: TableChanges) -> Description:
    """Return the description of a live table with at most `MAX_COLUMNS`, or raise `JobFailed`."""
    excess = len(live.columns) - MAX_COLUMNS
    if excess <= 0:
        return live
    absent = _free_columns(session, live) - {column.name for column in changes.columns}
    numbers = {column.number for column in changes.columns}  # A column may have been renamed.
    spare = [one.name for one in live.columns if one.name in absent and one.number not in numbers]
    if changes.whole_rows or len(spare) < excess:
        raise JobFailed(
            f"{live.name} has {len(live.columns):,} columns. With more than {MAX_COLUMNS:,}, only updates of "
            "some columns can be reverted, and only in a table with a key. To bring back the whole table, "
            "restore or recover it with `--table`."
        )
    hidden = frozenset(spare[-excess:])
    return replace(live, columns=[one for one in live.columns if one.name not in hidden], hidden=hidden)


def _free_columns(session: Session, live: Description) -> set[str]:
    """Return the columns that no key, reference, generated column or check of several columns may read."""
    if not live.key:
        return set()
    ((checks, indexes),) = catalog.constraints(session, [live.table])
    texts = [column.generated for column in live.columns]
    for check in checks:
        texts.append(check.scope)
        if len(check.columns) > 1:
            texts.append(check.expression)
    for index in indexes:
        texts += [*index.expressions, index.condition]
    for key in catalog.references(session, [live.table]):
        texts += [*key.child.columns, *key.parent.columns, key.child.scope, key.parent.scope]
    used = " ".join(texts).replace('""', '"')
    return {column.name for column in live.columns if not column.generated and column.name not in used}


def _checksums(changes: Changes, index: int, part: Part) -> list[int]:
    """Return a checksum of each column's values in a file, together with their rows' numbers."""
    sums = [0] * len(changes.tables[index].columns)
    for number, *values in _rows(rows_file(changes.folder, index, part)):
        for place, value in enumerate(values):
            sums[place] += hash(number + b"\t" + value)
    return sums


def _rows(path: Path) -> Iterable[list[bytes]]:
    if exists(path):
        with path.open("rb") as file:
            for line in file:
                yield line.removesuffix(b"\n").split(b"\t")
