"""Recognize a row that is gone in one that was inserted later, although their keys differ.

Saving a row again changes its key, its timestamps and perhaps one other value. Moving it to another partition
keeps its ID. Rows can also be alike by chance, so the matches count only if they are far more than chance
gives, or a large part of both sides.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Sequence
from math import prod
from typing import NamedTuple

from jobs.repair.engine.planning.reinserted import MAX_SAMPLED, MIN_SHARE, TIMES_CHANCE
from jobs.repair.engine.tables.bounded import BoundedQueries
from jobs.repair.engine.tables.catalog import Description, as_text, key_without_partitioning
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_ROWS = 10_000  # on each side
TIMES_CHANCE_FOR_SHARE = 3  # for values that many rows share, such as the customer of a tag


class Row(NamedTuple):
    """`label` is the caller's, and `hashes` has one for each column."""

    label: int
    hashes: list[int]


class Match(NamedTuple):
    """The labels of rows that resemble each other."""

    gone: list[int]
    later: list[int]


class Likeness:
    """Compares the rows of a live table by the columns `names`."""

    def __init__(self, session: Session, live: Description, names: Sequence[str]) -> None:
        self._session = session
        self._live = live
        self._names = list(names)

    def read(self, rows: str, label: str) -> list[Row]:
        """Return the first rows of a table or subquery. `label` is SQL for a number of the row r."""
        return [Row(*row) for row in self._session.execute(self._query(rows, label).encode(), binary=True)]

    def matches(self, gone: Sequence[Row], later: Sequence[Row]) -> Iterator[Match]:
        if not (gone and later):
            return
        sample = None
        own_key = key_without_partitioning(self._session, self._live)
        generated = {column.name for column in self._live.columns if column.has_default}
        for names, must_be_unique in self._comparisons(own_key):
            places = [self._names.index(name) for name in names]
            found = _alike(gone, later, places)
            if not found:
                continue
            if sample is None:
                sample = self._sample()
            if must_be_unique and _count_distinct(sample, places) < len(sample):
                continue
            is_id = names == own_key and generated.issuperset(names)
            if is_id or _is_beyond_chance(found, gone, later, sample or later, places):
                yield from found

    def _comparisons(self, own_key: list[str]) -> Iterator[tuple[list[str], bool]]:
        """Yield each set of columns that a similar row may share, and whether it must identify live rows."""
        key = self._live.key
        times = {one.name for one in self._live.columns if one.base_type.startswith("timestamp")}
        values = [name for name in self._names if name not in times and [name] != key]
        is_only_key = len(key) > 1 and set(values) == set(key) and not own_key  # as in (customer, tag)
        if len(values) > max(2, len(key)) or is_only_key or not key:
            for changed in values:
                yield [name for name in values if name != changed], False
        elif values:
            yield values, False
        if len(own_key) == 1:
            yield own_key, True
        if not key:
            yield from (([name], True) for name in self._names)

    def _sample(self) -> list[Row]:
        query = self._query(self._live.source, "0", MAX_SAMPLED)
        return [Row(*row) for row in BoundedQueries(self._session).fetch(query) or ()]

    def _query(self, rows: str, label: str, limit: int = MAX_ROWS) -> str:
        hashes = ", ".join(hash_of([name]) for name in self._names)
        return f"SELECT {label}, ARRAY[{hashes}] FROM {rows} r LIMIT {limit}"


def hash_of(names: Sequence[str]) -> str:
    """Return SQL for a hash of these columns of the row r."""
    return f"hashtextextended({as_text('r', names)}, 0)"


def _alike(gone: Sequence[Row], later: Sequence[Row], places: list[int]) -> list[Match]:
    groups: dict[int, Match] = defaultdict(lambda: Match([], []))
    for row, value in zip(gone, _values(gone, places), strict=True):
        groups[value].gone.append(row.label)
    for row, value in zip(later, _values(later, places), strict=True):
        if value in groups:
            groups[value].later.append(row.label)
    return [match for match in groups.values() if match.later]


def _is_beyond_chance(
    found: list[Match], gone: Sequence[Row], later: Sequence[Row], live: Sequence[Row], places: list[int]
) -> bool:
    sample = [*gone[:MAX_SAMPLED], *live]
    variety = _count_distinct(sample, places)
    is_distinctive = 2 * variety >= len(sample)
    if is_distinctive:  # The sample is too small to show all combinations.
        variety = prod(_count_distinct(sample, [place]) for place in places)
    by_chance = len(gone) * len(later) / variety
    pairs = sum(min(len(match.gone), len(match.later)) for match in found)
    if pairs >= MIN_SHARE * max(len(gone), len(later)):
        return is_distinctive or pairs >= TIMES_CHANCE_FOR_SHARE * by_chance
    return pairs >= TIMES_CHANCE * by_chance


def _count_distinct(rows: Sequence[Row], places: list[int]) -> int:
    return len(set(_values(rows, places)))


def _values(rows: Sequence[Row], places: list[int]) -> Iterator[int]:
    for row in rows:
        yield hash(tuple(map(row.hashes.__getitem__, places)))
