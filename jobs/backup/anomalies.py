"""Anomaly alerts: comparing each new backup with earlier ones, and acknowledging the result.

Thresholds adapt to history. For example, a table that is emptied every week raises no alarm from the third
time on. A change that happened only once before may have been an accident too, so it changes no threshold.
"""

from __future__ import annotations

import logging
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import F
from django.db.models.functions import Now
from django.db.utils import Error

from jobs.access.audit import record_action
from jobs.access.roles import Role, require_role, visible_to
from jobs.catalog import deletion
from jobs.catalog.lost_rows import SHRINK_FACTOR
from jobs.catalog.usable_copies import has_survivor
from jobs.errors import NotFound
from jobs.models import BackupJob, Database
from jobs.models.history import Status
from jobs.queue import hooks
from pgbr.postgres.dump.older_backups import CHILDREN_KEY
from pgbr.postgres.fingerprint import (
    DATA_KINDS,
    ROWS,
    Difference,
    Fingerprint,
    Listing,
    compare_fingerprints,
    parse_fingerprint,
    parse_listing,
)
from pgbr.postgres.fingerprint.model import UNREAD
from pgbr.util.text import first_of

# Tables with fewer rows are often edited manually and are ignored, unless their row count has been constant
# over at least `STABLE_COUNT_BACKUPS` backups.
MIN_ROWS = 10
STABLE_COUNT_BACKUPS = 3
MIN_BYTES = 1_000_000
GROWTH_FACTOR = 3.0
# A table that has twice shrunk to this fraction of its rows is no longer checked for shrinking.
VOLATILE_RATIO = 0.25
# After this many backups with an identical schema, a dropped object counts as an anomaly.
STABLE_SCHEMA_BACKUPS = 7
MAX_ANOMALIES = 20  # anomalies listed per backup
BASELINE_BACKUPS = 14  # earlier backups to compare with
# The usual changes are learned from more backups, so that daily ones show a weekly change at least twice.
HISTORY_BACKUPS = 22
NUMBERS = re.compile(r"\d+")

log = logging.getLogger(__name__)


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
    them. `jobs.catalog.lost_rows` reads the stored sentences about tables, so their wording must not change.
    """
    if not before:
        return []
    rows = [each.rows for each in before if each.rows is not None]
    found = [*_size_anomalies(now, before), *_dropped_objects(before[-BASELINE_BACKUPS:], changed)]
    if now.rows is not None and rows:
        found = [
            *_missing_tables(now.rows, rows[-BASELINE_BACKUPS:]),
            *_shrunken_tables(now.rows, rows),
            *found,
        ]
    return first_of(found, MAX_ANOMALIES)


def _missing_tables(now: Listing, before: Sequence[Listing]) -> Iterator[str]:
    """Report permanent tables that are now missing, unless they were always empty.

    Tables whose names differ only in digits, such as monthly partitions, may replace each other.
    """
    last = before[-1]
    if last.named.keys() <= now.named.keys():
        return
    series, last_series = (Counter(map(_name_pattern, listing.named)) for listing in (now, last))
    for name in last.named:
        if name in now.named or not now.would_list(name) or not _is_permanent(name, before):
            continue
        if all(_row_count(each, name) == 0 for each in before):
            continue
        if series[_name_pattern(name)] < last_series[_name_pattern(name)]:
            yield f"Table {name} is missing. It had {_row_count(last, name) or 0:,} rows."


def _is_permanent(name: str, before: Sequence[Listing]) -> bool:
    """Return whether a table was in the oldest backup and in most others, and went missing at most once."""
    present = [name in each.named for each in before]
    losses = list(pairwise(present)).count((True, False))
    return present[0] and present.count(True) > len(present) / 2 and losses <= 1


def _name_pattern(name: str) -> str:
    """Return `name` with its numbers masked, so that numbered tables share one pattern."""
    return NUMBERS.sub("#", name)


def _shrunken_tables(now: Listing, before: Sequence[Listing]) -> Iterator[str]:
    """Report tables whose row count fell much more than it has between earlier backups."""
    for name in now.named:
        count, last = _row_count(now, name), _row_count(before[-1], name)
        if count is None or (last is not None and count >= last):
            continue
        counts = _recorded_row_counts(before, name)
        stable = len(counts) >= STABLE_COUNT_BACKUPS and len(set(counts[-BASELINE_BACKUPS:])) == 1
        min_rows = 1 if stable else MIN_ROWS
        if not counts or counts[-1] < min_rows:
            continue
        previous = counts[-1]
        usual, _ = _usual_ratios(counts)
        if usual > VOLATILE_RATIO and count / previous <= usual * SHRINK_FACTOR:
            left = f"has only {count:,} rows" if count else "is empty"
            yield f"Table {name} {left}. It had {previous:,} rows."


def _usual_ratios(values: Sequence[int]) -> tuple[float, float]:
    """Return the deepest fall and the steepest rise from one value to the next that occurred at least twice.

    Each is a ratio, such as 0.5 for a halving, and is 1 if there was no such change.
    """
    ratios = [after / first for first, after in pairwise(values) if first]
    ratios = sorted([1.0, 1.0, *ratios])
    return ratios[1], ratios[-2]


def _recorded_row_counts(listings: Sequence[Listing], name: str) -> list[int]:
    """Return a table's row count in each listing that has one."""
    counts = [_row_count(listing, name) for listing in listings]
    return [count for count in counts if count is not None]


def _row_count(listing: Listing, name: str) -> int | None:
    count = listing.named.get(name, "").partition(" ")[0]
    return int(count) if count.isdecimal() else None


def _size_anomalies(now: BackupStats, before: Sequence[BackupStats]) -> Iterator[str]:
    """Report an unusually large change in the backup's size.

    Sudden growth is suspicious too, because data that someone has encrypted no longer compresses.
    """
    sizes = [each.size for each in before]
    fall, rise = _usual_ratios(sizes)
    if max(sizes[-1], now.size) < MIN_BYTES or not sizes[-1]:
        return
    step = now.size / sizes[-1]
    if step <= fall * SHRINK_FACTOR or step >= rise * GROWTH_FACTOR:
        yield f"The backup is {now.size:,} bytes. The previous one was {sizes[-1]:,} bytes."


def _dropped_objects(before: Sequence[BackupStats], changed: Sequence[Difference]) -> Iterator[str]:
    """Report objects dropped from a schema that had been stable.

    New and altered objects are assumed to be deliberate, but a drop may be a mistake.
    """
    if len(before) >= STABLE_SCHEMA_BACKUPS and len({each.schema for each in before}) == 1:
        for difference in changed:
            if difference.is_missing:
                yield f"The {difference.kind} {difference.name} is missing."


def detect_anomalies(
    database: Database,
    flags: Mapping[str, Any],
    size: int,
    now: Fingerprint | None,
    *,
    children: bool = False,
) -> list[str]:
    """Return one sentence for each anomaly in a new backup of `size` bytes.

    Call this before the backup is recorded as successful. It is compared only with earlier backups that have
    the same flags. If they covered `children`, that excludes the backups of versions in which they did not.
    An error in the comparison is logged and never fails the backup.
    """
    earlier = _earlier_backups(database, flags)
    if children:
        earlier = earlier.filter(manifest__has_key=CHILDREN_KEY)
    try:
        return _compare_with_earlier(earlier, size, now)
    except Error:
        raise  # The caller retries during an outage, as it must anyway to write the job's result.
    except Exception:
        log.exception("anomaly detection failed for the backup of %s", database.name)
        return []


def _compare_with_earlier(earlier: Any, size: int, now: Fingerprint | None) -> list[str]:
    stats = earlier.annotate(
        rows=F("manifest__fingerprint__kinds__rows"), schema=F("manifest__fingerprint__schema")
    )
    before = [
        BackupStats(row["size"], _parse_listing(row["rows"]), str(row["schema"]))
        for row in stats.values("size", "rows", "schema")[:HISTORY_BACKUPS]
    ]
    last = parse_fingerprint(earlier.values_list("manifest__fingerprint", flat=True).first())
    current = BackupStats(size, _comparable_rows(now, last) if now else None, now.schema if now else "")
    changed = compare_fingerprints(last, now) if last and now and last.schema != now.schema else []
    schema_changes = [each for each in changed if each.kind not in DATA_KINDS]
    return compare_with_history(current, before[::-1], schema_changes)


def _comparable_rows(now: Fingerprint, last: Fingerprint | None) -> Listing | None:
    """Return a backup's row counts, in which attaching or detaching a partition since `last` is no loss."""
    if last is None or ROWS not in now.kinds:
        return now.kinds.get(ROWS)
    listing = now.kinds[ROWS]
    counts = now.rows
    named = dict(listing.named)
    for partition, root in last.partitions.items():
        if partition in counts and root in counts:  # It has its own count now.
            counts[root] += counts[partition]
            named[root] = str(counts[root])
    for attached in now.partitions.keys() & last.rows.keys():
        named[attached] = UNREAD
    return replace(listing, named=dict(sorted(named.items())))


def pin_previous_backup(backup_id: UUID, database: Database, flags: Mapping[str, Any]) -> None:
    """Protect the previous backup from retention by pinning it, after a new one raised an anomaly alert.

    The pin lasts until the alert on `backup_id` is acknowledged. A backup that is already pinned is left
    alone. Call this in the transaction that records `backup_id` as successful.
    """
    earlier = _earlier_backups(database, flags).filter(has_survivor()).exclude(id=backup_id)
    newest = earlier.values_list("id", flat=True)[:1]
    for previous in deletion.lock_backups(BackupJob.objects.filter(id__in=list(newest), pinned=False)):
        deletion.cancel_deletion(previous.copies.all())
        BackupJob.objects.filter(id=previous.id).update(pinned=True)
        BackupJob.objects.filter(id=backup_id).update(alarm_holds=previous.id)


def _earlier_backups(database: Database, flags: Mapping[str, Any]) -> Any:
    """Return the database's completed, untrashed backups with these flags, newest first."""
    rows = BackupJob.objects.filter(database=database, flags=flags, status=Status.COMPLETED, trashed_at=None)
    return rows.order_by("-completed_at")


def _parse_listing(value: Any) -> Listing | None:
    try:
        return parse_listing(value)
    except AttributeError, KeyError, TypeError, ValueError:
        return None


def acknowledge_alarm(backup: BackupJob, *, by: User) -> None:
    """Acknowledge a backup's alarm, and unpin the previous backup if the alarm pinned it.

    Retention then applies to both backups again, and the copies that it does not keep move to the trash.
    Raise `NotFound` if the user cannot see `backup`.
    """
    require_role(by, Role.OPERATOR)
    with transaction.atomic():
        both = BackupJob.objects.filter(id__in=[backup.id, backup.alarm_holds or backup.id])
        rows = {row.id: row for row in deletion.lock_backups(visible_to(by, both))}
        if backup.id not in rows:
            raise NotFound(f"There is no backup {backup.id}.")
        row = rows[backup.id]
        if row.alarm is None or row.alarm_seen_at is not None:
            return
        BackupJob.objects.filter(id=row.id).update(alarm_seen_at=Now())
        if row.alarm_holds is not None:
            BackupJob.objects.filter(id=row.alarm_holds).update(pinned=False)
        for released in rows.values():
            hooks.installed.after_unpin(released)
        record_action(by, "see alarm", row, database=row.database_name)
