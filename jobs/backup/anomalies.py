"""Anomaly detection: comparison of a backup's size, row counts and schema with earlier backups.

Thresholds adapt to history. For example, a table that is emptied every week raises no alarm.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

from jobs.pgtools.fingerprint import Difference, Listing

# Tables with fewer rows are often edited manually and are ignored, unless their row count has been constant
# over at least `STABLE_COUNT_BACKUPS` backups.
MIN_ROWS = 10
STABLE_COUNT_BACKUPS = 3
MIN_BYTES = 1_000_000
SHRINK_FACTOR = 0.5
GROWTH_FACTOR = 3.0
# A table that has ever shrunk to this fraction of its rows is no longer checked for shrinking.
VOLATILE_RATIO = 0.25
# After this many backups with an identical schema, a dropped object counts as an anomaly.
STABLE_SCHEMA_BACKUPS = 7
MAX_ANOMALIES = 20  # anomalies listed per backup
NUMBERS = re.compile(r"\d+")


@dataclass(frozen=True)
class BackupStats:
    """The measurements of one backup that anomaly detection compares.

    `size` is the stored size in bytes, `rows` are the fingerprint's row counts (None if they were not read),
    and `schema` is the hash of all object definitions.
    """

    size: int
    rows: Listing | None
    schema: str


def compare_with_history(
    now: BackupStats, before: Sequence[BackupStats], changed: Sequence[Difference]
) -> list[str]:
    """Return one sentence for each anomaly in the backup `now`.

    `before` lists earlier backups, oldest first. `changed` lists the schema differences since the last of
    them.
    """
    if not before:
        return []
    rows = [each.rows for each in before if each.rows is not None]
    found = [*_size_anomalies(now, before), *_dropped_objects(before, changed)]
    if now.rows is not None and rows:
        found = [*_missing_tables(now.rows, rows), *_shrunken_tables(now.rows, rows), *found]
    more = len(found) - MAX_ANOMALIES
    return found[:MAX_ANOMALIES] + ([f"And {more} more."] if more > 0 else [])


def _missing_tables(now: Listing, before: Sequence[Listing]) -> Iterator[str]:
    """Report tables that were in every earlier backup and are now missing.

    Tables whose names differ only in digits, such as monthly partitions, may replace each other.
    """
    last = before[-1]
    series, was = (Counter(map(_name_pattern, listing.named)) for listing in (now, last))
    for name in last.named:
        steady = all(name in each.named for each in before)
        if name in now.named or not now.would_list(name) or not steady:
            continue
        if series[_name_pattern(name)] < was[_name_pattern(name)]:
            yield f"The table {name} is gone; it had {_row_count(last, name) or 0:,} rows."


def _name_pattern(name: str) -> str:
    """Return `name` with its numbers masked, so that numbered tables share one pattern."""
    return NUMBERS.sub("#", name)


def _shrunken_tables(now: Listing, before: Sequence[Listing]) -> Iterator[str]:
    """Report tables whose row count fell much more than it has between earlier backups."""
    for name in now.named:
        counts = [count for each in before if (count := _row_count(each, name)) is not None]
        count = _row_count(now, name)
        stable = len(counts) >= STABLE_COUNT_BACKUPS and len(set(counts)) == 1
        if count is None or not counts or counts[-1] < (1 if stable else MIN_ROWS):
            continue
        usual = min((after / max(first, 1) for first, after in pairwise(counts)), default=1.0)
        if usual > VOLATILE_RATIO and count / counts[-1] <= min(usual, 1.0) * SHRINK_FACTOR:
            left = f"has {count:,} rows left" if count else "is empty"
            yield f"The table {name} {left}; it had {counts[-1]:,}."


def _row_count(listing: Listing, name: str) -> int | None:
    count = listing.named.get(name, "").partition(" ")[0]
    return int(count) if count.isdecimal() else None


def _size_anomalies(now: BackupStats, before: Sequence[BackupStats]) -> Iterator[str]:
    """Report an unusually large change in the backup's size.

    Sudden growth is suspicious too, because data that someone has encrypted no longer compresses.
    """
    sizes = [each.size for each in before]
    steps = [after / first for first, after in pairwise(sizes) if first]
    if max(sizes[-1], now.size) < MIN_BYTES or not sizes[-1]:
        return
    step = now.size / sizes[-1]
    if step <= min([1.0, *steps]) * SHRINK_FACTOR or step >= max([1.0, *steps]) * GROWTH_FACTOR:
        yield f"The backup has {now.size:,} bytes; the one before it had {sizes[-1]:,}."


def _dropped_objects(before: Sequence[BackupStats], changed: Sequence[Difference]) -> Iterator[str]:
    """Report objects dropped from a schema that had been stable.

    New and altered objects are assumed to be deliberate, but a drop may be a mistake.
    """
    if len(before) >= STABLE_SCHEMA_BACKUPS and len({each.schema for each in before}) == 1:
        for difference in changed:
            if difference.is_missing:
                yield f"The {difference.kind} {difference.name} is gone."
