"""Telling routine changes from possible accidents, by repetition and by the rules that superusers made."""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from functools import cached_property
from typing import NamedTuple

from jobs.models.pitr import RecoveryPoint
from jobs.models.routine import ChangeKind, RoutineRule, counts_like
from jobs.pitr.transactions.summary import Transaction
from jobs.pitr.wal.large_transactions import LARGE_ROWS
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.util.text import format_names

ROUTINE_HOURS = 3  # A change is routine if it was made in this many different hours.
ONE_ACCIDENT = timedelta(minutes=10)  # A script or a migration does its damage in several transactions.
NEVER_AUTOMATIC = (ChangeKind.DROP_TABLE, ChangeKind.DROP_DATABASE)
EMPTYING = (ChangeKind.DELETE, ChangeKind.TRUNCATE)  # These are routine only with their usual inserts.
WITH_INSERTS = " with INSERT into "  # In a rule's object, this precedes the tables that must also get rows.


class Change(NamedTuple):
    kind: str
    object_name: str

    def sizes_like(self, size: int) -> tuple[int, int]:
        """Return the smallest and the largest size that count as the same change."""
        if self.kind in (ChangeKind.DELETE, ChangeKind.UPDATE):
            return counts_like(size)
        return size, size


@dataclass(eq=False)
class Footprint:
    """The size of each change with which a transaction destroyed data.

    `sizes` is empty if it cannot be routine. `details` must also be equal in a repetition.
    `filled` has the number of rows that the transaction inserted into each table.
    """

    database: tuple[object, str]
    time: datetime
    sizes: Counter[Change]
    details: frozenset[object] = frozenset()
    filled: dict[str, int] = field(default_factory=dict)

    @classmethod
    def of_points(cls, points: Sequence[RecoveryPoint]) -> Footprint:
        found = cls((points[0].server_id, points[0].database_name), points[0].time, Counter())
        for point in points:
            if point.oldest_partition_of:
                change = Change(ChangeKind.DROP_PARTITION, point.oldest_partition_of)
            elif point.table_name:
                change = Change(point.kind, name_pattern(point.schema_name, point.table_name))
            else:
                change = Change(point.kind, point.object_name)
            found.sizes[change] += 1
        return found

    @classmethod
    def of_transaction(cls, server_id: object, transaction: Transaction) -> Footprint:
        # A job that empties and refills a table does not explain a delete without the inserts.
        details = frozenset((each.name, each.most, bool(each.inserted)) for each in transaction.tables)
        found = cls((server_id, transaction.database_name), transaction.time, Counter(), details)
        if transaction.altered_tables or not transaction.is_exact:
            return found
        found.add_inserts(transaction)
        for table in transaction.tables:
            name = name_pattern(table.schema, table.table)
            if table.deleted:
                found.sizes[Change(ChangeKind.DELETE, name)] = table.deleted
            if table.updated:
                found.sizes[Change(ChangeKind.UPDATE, name)] = table.updated
        return found

    def add_inserts(self, transaction: Transaction) -> None:
        for table in transaction.tables:
            if table.inserted:
                self.filled[name_pattern(table.schema, table.table)] = table.inserted

    @cached_property
    def hour(self) -> float:
        return self.time.timestamp() // 3600

    @property
    def shape(self) -> object:
        """A key that is equal for transactions that differ only in size."""
        return self.database, frozenset(self.sizes), self.details

    @property
    def reloaded(self) -> dict[str, int]:
        """The inserts whose numbers must recur. A few rows in another table, such as a log, may vary."""
        found = {}
        for table, rows in self.filled.items():
            was_emptied = any(Change(kind, table) in self.sizes for kind in EMPTYING)
            if rows >= LARGE_ROWS or was_emptied:
                found[table] = rows
        return found

    def rule_for(self, change: Change) -> Change:
        """Return a change as its rule names it. The name includes the tables that are filled."""
        if change.kind in EMPTYING and self.filled:
            return Change(change.kind, change.object_name + WITH_INSERTS + format_names(self.filled))
        return change

    def has_sizes_like(self, other: Footprint) -> bool:
        for change, size in self.sizes.items():
            smallest, largest = change.sizes_like(other.sizes[change])
            if not smallest <= size <= largest:
                return False
            if change.kind in EMPTYING and not self.has_inserts_like(other.reloaded):
                return False
        return bool(self.sizes)

    def has_inserts_like(self, filled: Mapping[str, int]) -> bool:
        """Return whether each of these tables got about as many rows. A reload from a bad file gets few."""
        for table, rows in filled.items():
            smallest, largest = counts_like(rows)
            if not smallest <= self.filled.get(table, 0) <= largest:
                return False
        return True

    def is_covered(self, change: Change, rule: RoutineRule) -> bool:
        """Return whether a change has the sizes of a rule for its table and kind."""
        if rule.inserts and not any(map(self.has_inserts_like, rule.inserts)):
            return False
        return rule.min_size <= self.sizes[change] <= rule.max_size


def add_up_partitions(footprints: Sequence[Footprint]) -> None:
    """Count the partitions that were dropped at about the same time as the size of each of these drops.

    If a script drops all partitions in order, each is the oldest when its turn comes.
    """
    drops = defaultdict(list)
    for each in footprints:
        for change, size in each.sizes.items():
            if change.kind == ChangeKind.DROP_PARTITION:
                drops[each.database, change].append((each, size))
    for (_, change), group in drops.items():
        for each, _ in group:
            near = [size for other, size in group if abs(other.time - each.time) <= ONE_ACCIDENT]
            each.sizes[change] = sum(near)


def find_routine(footprints: Sequence[Footprint], rules: Iterable[RoutineRule]) -> set[Footprint]:
    """Return the footprints that are repeated, or all of whose changes a rule covers."""
    allowed: dict[object, list[RoutineRule]] = defaultdict(list)
    for rule in rules:
        key = (rule.server_id, rule.database_name), Change(rule.kind, rule.object_name)
        allowed[key].append(rule)
    by_shape = defaultdict(list)
    for each in footprints:
        if each.sizes:
            by_shape[each.shape].append(each)
    found = set()
    for group in by_shape.values():
        for each in group:
            if _is_allowed(each, allowed) or _is_repeated(each, group):
                found.add(each)
    return found


def _is_allowed(footprint: Footprint, allowed: dict[object, list[RoutineRule]]) -> bool:
    for change in footprint.sizes:
        alone = allowed.get((footprint.database, change), [])
        with_inserts = allowed.get((footprint.database, footprint.rule_for(change)), [])
        if not any(footprint.is_covered(change, rule) for rule in alone + with_inserts):
            return False
    return True


def _is_repeated(footprint: Footprint, same_shape: Sequence[Footprint]) -> bool:
    if any(change.kind in NEVER_AUTOMATIC for change in footprint.sizes):
        return False
    hours: set[float] = set()
    for other in same_shape:
        if other.hour not in hours and footprint.has_sizes_like(other):
            hours.add(other.hour)
            if len(hours) >= ROUTINE_HOURS:
                return True
    return False
