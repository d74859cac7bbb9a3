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
# over at least `CALM` backups.
LEAST_ROWS = 10
CALM = 3
LEAST_BYTES = 1_000_000
HALF = 0.5
TRIPLE = 3.0
# A table that has ever shrunk to this fraction of its rows is no longer checked for shrinking.
RESTLESS = 0.25
# After this many backups with an identical schema, a dropped object counts as an anomaly.
STEADY = 7
MOST = 20  # anomalies listed per backup
NUMBERS = re.compile(r"\d+")


@dataclass(frozen=True)
class Held:
    """The measurements of one backup that anomaly detection compares.

    `size` is the stored size in bytes, `rows` are the fingerprint's row counts (None if they were not read),
    and `schema` is the hash of all object definitions.
    """

    size: int
    rows: Listing | None
    schema: str


def surprises(now: Held, before: Sequence[Held], changed: Sequence[Difference]) -> list[str]:
    """Return one sentence for each anomaly in the backup `now`.

    `before` lists earlier backups, oldest first. `changed` lists the schema differences since the last of
    them.
    """
    if not before:
        return []
    rows = [each.rows for each in before if each.rows is not None]
    found = [*_size(now, before), *_undefined(before, changed)]
    if now.rows is not None and rows:
        found = [*_gone(now.rows, rows), *_shrunk(now.rows, rows), *found]
    more = len(found) - MOST
    return found[:MOST] + ([f"And {more} more."] if more > 0 else [])


def _gone(now: Listing, before: Sequence[Listing]) -> Iterator[str]:
    """Report tables that were in every earlier backup and are now missing.

    Tables whose names differ only in digits, such as monthly partitions, may replace each other.
    """
    last = before[-1]
    series, was = (Counter(map(_series, listing.named)) for listing in (now, last))
    for name in last.named:
        steady = all(name in each.named for each in before)
        if name in now.named or not now.reaches(name) or not steady:
            continue
        if series[_series(name)] < was[_series(name)]:
            yield f"The table {name} is gone; it had {_rows(last, name) or 0:,} rows."


def _series(name: str) -> str:
    """Return `name` with its numbers masked, so that numbered tables share one pattern."""
    return NUMBERS.sub("#", name)


def _shrunk(now: Listing, before: Sequence[Listing]) -> Iterator[str]:
    """Report tables whose row count fell much more than it has between earlier backups."""
    for name in now.named:
        counts = [count for each in before if (count := _rows(each, name)) is not None]
        count = _rows(now, name)
        calm = len(counts) >= CALM and len(set(counts)) == 1
        if count is None or not counts or counts[-1] < (1 if calm else LEAST_ROWS):
            continue
        usual = min((after / max(first, 1) for first, after in pairwise(counts)), default=1.0)
        if usual > RESTLESS and count / counts[-1] <= min(usual, 1.0) * HALF:
            left = f"has {count:,} rows left" if count else "is empty"
            yield f"The table {name} {left}; it had {counts[-1]:,}."


def _rows(listing: Listing, name: str) -> int | None:
    count = listing.named.get(name, "").partition(" ")[0]
    return int(count) if count.isdecimal() else None


def _size(now: Held, before: Sequence[Held]) -> Iterator[str]:
    """Report an unusually large change in the backup's size.

    Sudden growth is suspicious too, because data that someone has encrypted no longer compresses.
    """
    sizes = [each.size for each in before]
    steps = [after / first for first, after in pairwise(sizes) if first]
    if max(sizes[-1], now.size) < LEAST_BYTES or not sizes[-1]:
        return
    step = now.size / sizes[-1]
    if step <= min([1.0, *steps]) * HALF or step >= max([1.0, *steps]) * TRIPLE:
        yield f"The backup has {now.size:,} bytes; the one before it had {sizes[-1]:,}."


def _undefined(before: Sequence[Held], changed: Sequence[Difference]) -> Iterator[str]:
    """Report objects dropped from a schema that had been stable.

    New and altered objects are assumed to be deliberate, but a drop may be a mistake.
    """
    if len(before) >= STEADY and len({each.schema for each in before}) == 1:
        for difference in changed:
            if difference.is_missing:
                yield f"The {difference.kind} {difference.name} is gone."
