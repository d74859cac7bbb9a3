"""Folding similar transactions into runs, such as those of a script that commits row by row.

A search reads no values, so only shape, size and pace distinguish a script from an application.
Without the separation of bursts, `--run ID --ids` would also select all similar traffic around a script.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, replace
from datetime import datetime, timedelta
from itertools import pairwise
from typing import Any

from jobs.pitr.transactions.summary import VERBS, TableCounts, Transaction

MIN_RUN, MAX_RUN = 5, 10_000  # transactions
MAX_GAP = timedelta(minutes=1)  # A longer one ends a run.
MAX_SIZE_STEP = 2  # A transaction with over this many times the rows of the next smaller one differs.
MIN_BURST = 20  # transactions
BURST_SPEEDUP = 6  # A burst's gaps are this many times shorter than those of the traffic around it.
MAX_STALL = timedelta(seconds=2)  # A burst continues after a pause of this length.
MIN_FRAGMENT = 3  # This many quick transactions next to a burst belong to it.


@dataclass(frozen=True)
class TransactionRun:
    """One line of a folded list: a single transaction, or similar ones, oldest first.

    `is_cut` says that it may have further transactions, and `is_burst` that it was separated from slower
    transactions of the same shape.
    """

    transactions: list[Transaction]
    is_cut: bool = False
    is_burst: bool = False

    @property
    def first(self) -> Transaction:
        return self.transactions[0]

    @property
    def last(self) -> Transaction:
        return self.transactions[-1]

    @property
    def is_single(self) -> bool:
        return len(self.transactions) == 1

    @property
    def summary(self) -> str:
        """A phrase such as "each updated 1 row in products", or "together ..." if their counts differ."""
        if all(each.tables == self.first.tables for each in self.transactions):
            return f"each {self.first.summary}"
        return f"together {self.total().summary}"

    @property
    def warnings(self) -> list[str]:
        found = []
        if self.is_cut:
            found.append(
                f"This run may be incomplete. It reaches the edge of the search, or the limit of {MAX_RUN:,} "
                "transactions in one line."
            )
        if self.is_burst:
            found.append(
                "These transactions were grouped only by their speed, so the run may include writes of "
                "your application and miss some of a script's. The table's row history shows what each wrote."
            )
        return found

    def as_dict(self) -> dict[str, Any]:
        """Return it as JSON. A single transaction has its usual form."""
        if self.is_single:
            return self.first.as_dict()
        total = self.total().as_dict()
        return {
            "ids": [str(each.id) for each in self.transactions],
            "first_time": self.first.time.isoformat(),
            "last_time": self.last.time.isoformat(),
            "database": total["database"],
            "tables": total["tables"],
            "complete": not self.is_cut,
            "burst": self.is_burst,
        }

    def total(self) -> Transaction:
        """Return the first transaction with the counts of all."""
        tables = defaultdict(list)
        for transaction in self.transactions:
            for table in transaction.tables:
                tables[table.schema, table.table].append(table)
        totals = []
        for (schema, name), counts in tables.items():
            rows = {verb: sum(getattr(each, verb) for each in counts) for verb in VERBS}
            totals.append(TableCounts(schema, name, **rows, most=False))
        return replace(self.first, tables=tuple(totals))


def fold(
    transactions: Iterable[Transaction], since: datetime | None = None, until: datetime | None = None
) -> list[TransactionRun]:
    """Return the lines for some transactions, newest first. Those outside the given period are unknown."""
    by_shape = defaultdict(list)
    for each in sorted(transactions, key=_commit_order):
        by_shape[_shape(each)].append(each)
    lines: list[TransactionRun] = []
    for alike in by_shape.values():
        for group in _groups(alike):
            for run in _separate_bursts(group):
                lines += _lines(run, since, until)
    return sorted(lines, key=lambda run: _commit_order(run.last), reverse=True)


def _commit_order(transaction: Transaction) -> tuple[datetime, int]:
    return transaction.time, transaction.id.commit_lsn


def _shape(transaction: Transaction) -> object:
    """Return what the transactions of a run have in common. One that needs a closer look stays alone."""
    if transaction.altered_tables or transaction.by_pgbr or not transaction.is_exact:
        return transaction.id
    changes = {(table.name, verb) for table in transaction.tables for verb in VERBS if getattr(table, verb)}
    return transaction.id.timeline, transaction.database_oid, frozenset(changes)


def _size(transaction: Transaction) -> int:
    """Return the rows of the first table. The others do not count, because cascades vary."""
    return transaction.tables[0].rows if transaction.tables else 0


def _by_size(alike: list[Transaction]) -> list[list[Transaction]]:
    """Divide transactions where their sizes jump. Those of one row stay apart from all others."""
    classes: dict[int, int] = {}  # Each class is named after its smallest size.
    smaller = 0
    for size in sorted(set(map(_size, alike))):
        is_similar = smaller > 1 and size <= MAX_SIZE_STEP * smaller
        classes[size] = classes[smaller] if is_similar else size
        smaller = size
    by_class = defaultdict(list)
    for each in alike:
        by_class[classes[_size(each)]].append(each)
    return list(by_class.values())


def _groups(alike: list[Transaction]) -> list[list[Transaction]]:
    """Divide the transactions of one shape by their size, and at long gaps."""
    groups = [group for sized in _by_size(alike) for group in _split(sized, MAX_GAP)]
    # The last batch of a job is smaller than the others.
    alone = [group for group in groups if len(group) == 1]
    for batches in groups:
        if len(batches) < MIN_RUN or _size(batches[0]) == 1:
            continue
        last, pace = batches[-1], _longest_gap(batches)
        for group in alone:
            if group and group[0].rows < last.rows and last.time < group[0].time <= last.time + 2 * pace:
                batches.append(group.pop())
                break
    return [group for group in groups if group]


def _separate_bursts(group: list[Transaction]) -> list[TransactionRun]:
    """Return the bursts of a group, and its remaining steady traffic, as runs."""
    if len(group) <= MIN_BURST:
        return [TransactionRun(group)]
    pieces = _split(group, _steady_gap(group) / BURST_SPEEDUP)
    bursts: list[TransactionRun] = []
    in_burst: set[int] = set()
    for span in _burst_spans(pieces):
        bursts.append(TransactionRun(_joined(pieces[span.start : span.stop]), is_burst=True))
        in_burst.update(span)
    steady = _joined(piece for number, piece in enumerate(pieces) if number not in in_burst)
    outside = group[-1].time - group[0].time
    for burst in bursts:
        outside -= burst.last.time - burst.first.time
    if not steady or outside <= MAX_STALL:  # It is one script, whose pace varies.
        return [TransactionRun(group)]
    return [TransactionRun(steady), *bursts]


def _burst_spans(pieces: list[list[Transaction]]) -> list[range]:
    """Return the numbers of the pieces that form each burst."""
    spans: list[range] = []
    for number, piece in enumerate(pieces):
        if len(piece) < MIN_BURST:
            continue
        start = end = number
        if _is_fragment(pieces, number - 1, piece):
            start -= 1
        if _is_fragment(pieces, number + 1, piece):
            end += 1
        if spans:
            previous = spans[-1]
            if _pause(pieces[previous.stop - 1], pieces[start]) <= MAX_STALL:
                start = spans.pop().start
        spans.append(range(start, end + 1))
    return spans


def _is_fragment(pieces: list[list[Transaction]], number: int, burst: list[Transaction]) -> bool:
    """Return whether a piece next to a burst is its start or end, which a stall has split off."""
    if not 0 <= number < len(pieces):
        return False
    return len(pieces[number]) >= MIN_FRAGMENT and _pause(pieces[number], burst) <= MAX_STALL


def _steady_gap(group: list[Transaction]) -> timedelta:
    """Return the gap of the slowest fifth of a group's duration, which a short burst does not change."""
    remaining = (group[-1].time - group[0].time) / 5
    for gap in sorted(_gaps(group), reverse=True):
        remaining -= gap
        if remaining <= timedelta(0):
            break
    return gap


def _lines(run: TransactionRun, since: datetime | None, until: datetime | None) -> Iterator[TransactionRun]:
    """Yield a short run as single transactions, and a long one in parts."""
    members = run.transactions
    if len(members) < MIN_RUN:
        yield from (TransactionRun([each]) for each in members)
        return
    pace = _longest_gap(members)
    may_start_earlier = since is not None and run.first.time - since <= pace
    may_end_later = until is not None and until - run.last.time <= pace
    is_cut = may_start_earlier or may_end_later or len(members) > MAX_RUN
    for start in range(0, len(members), MAX_RUN):
        yield replace(run, transactions=members[start : start + MAX_RUN], is_cut=is_cut)


def _split(transactions: list[Transaction], max_gap: timedelta) -> list[list[Transaction]]:
    pieces = [[transactions[0]]]
    for earlier, later in pairwise(transactions):
        if later.time - earlier.time > max_gap:
            pieces.append([])
        pieces[-1].append(later)
    return pieces


def _joined(pieces: Iterable[list[Transaction]]) -> list[Transaction]:
    return [each for piece in pieces for each in piece]


def _pause(one: list[Transaction], other: list[Transaction]) -> timedelta:
    """Return the time between two pieces, in either order. It is negative if they overlap."""
    return max(one[0].time - other[-1].time, other[0].time - one[-1].time)


def _gaps(transactions: list[Transaction]) -> list[timedelta]:
    return [later.time - earlier.time for earlier, later in pairwise(transactions)]


def _longest_gap(transactions: list[Transaction]) -> timedelta:
    return max(_gaps(transactions))
