"""The report's queries. Backup runs can number millions, so they are aggregated in SQL."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, timedelta
from typing import Any, NamedTuple
from uuid import UUID

from django.contrib.auth.models import User
from django.core.exceptions import EmptyResultSet
from django.db import connection
from django.db.models import Case, Count, Exists, F, Max, Min, OuterRef, Q, QuerySet, When

from jobs.access.roles import visible_to
from jobs.catalog.offsite import is_offsite, is_remote
from jobs.kinds import DRILLS
from jobs.models import BackupCopy, BackupJob, Database, RestoreJob, Storage
from jobs.models.history import BASE_BACKUPS, Status
from jobs.models.scope_queries import is_full
from jobs.models.storage import ENCRYPTED, CopyState
from schedules import cron
from schedules.models import SkippedSlot
from schedules.report.contents import INCONCLUSIVE, REMOVED, RESULT_OF_DRILL, SERVER, Drill, Gap
from schedules.report.period import Period

EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
COMPLETED = Q(status=Status.COMPLETED)
SUBJECT = ("database_id", "former_owner", "former_name")

# Arrays compare element by element, so the maximum is the longest gap together with its end.
LONGEST_GAPS = """
SELECT database_id, former_owner, former_name, min(completed_at), max(completed_at),
       max(ARRAY[completed_at - previous, completed_at - 'epoch']) FILTER (WHERE previous IS NOT NULL)
FROM (
    SELECT *, lag(completed_at) OVER (
        PARTITION BY database_id, former_owner, former_name ORDER BY completed_at
    ) AS previous
    FROM ({backups}) AS backups
) AS pairs
GROUP BY database_id, former_owner, former_name
"""


class Unregistered(NamedTuple):
    """A removed database or a server. Its jobs identify it only by owner and name."""

    user_id: int
    name: str
    kind: str = REMOVED


Subject = UUID | Unregistered


class FullBackups(NamedTuple):
    """When the first and last full backups of a period ended, and the longest gap between two."""

    first: datetime
    last: datetime
    longest: Gap | None


def _runs(user: User) -> QuerySet[Any]:
    """Return the visible backup runs with the `SUBJECT` columns. A database's id survives a new name."""
    former = {
        "former_owner": Case(When(database=None, then="user_id")),
        "former_name": Case(When(database=None, then="database_name")),
    }
    return visible_to(user, BackupJob.with_expired.order_by()).annotate(**former)


def _ended_in(period: Period) -> Q:
    return Q(completed_at__gte=period.since, completed_at__lt=period.until)


def _subject(database_id: UUID | None, owner: int, name: str, kind: str = REMOVED) -> Subject:
    return database_id or Unregistered(owner, name, kind)


def count_runs(
    user: User, period: Period, databases: Mapping[UUID, Database]
) -> Iterator[tuple[Subject, dict[str, int]]]:
    """Yield the counts of the runs that ended in the period, named as in `Row`."""
    runs, offsite = _runs(user).filter(_ended_in(period)), _has_offsite_copy(user, databases)
    counts = {
        "completed": Count("status", COMPLETED),
        "failed": Count("status", Q(status=Status.FAILED)),
        "cancelled": Count("status", Q(status=Status.CANCELLED)),
        "partial": Count("status", COMPLETED & ~BASE_BACKUPS & ~is_full()),
        "encrypted": Count("status", COMPLETED & ENCRYPTED),
        "offsite": Count("status", COMPLETED & (Q(was_offsite=True) | offsite)),
    }
    for kind, rows in (
        (REMOVED, runs.exclude(BASE_BACKUPS)),
        (SERVER, runs.filter(BASE_BACKUPS, database=None)),
    ):
        for database_id, owner, name, *numbers in rows.values_list(*SUBJECT).annotate(**counts):
            yield _subject(database_id, owner, name, kind), dict(zip(counts, numbers, strict=True))


def _has_offsite_copy(user: User, databases: Mapping[UUID, Database]) -> Q:
    """Return a filter for the runs that still have a complete copy in an off-site storage."""
    remote = {each.pk: each for each in Storage.objects.filter(lost_at=None) if is_remote(each)}
    copies = BackupCopy.objects.filter(
        Q(state=CopyState.GOOD) | Q(state=CopyState.DELETING, completed_at__isnull=False), storage__in=remote
    )
    visible = copies.filter(backup__in=visible_to(user, BackupJob.objects.all()))
    for database_id, storage_id in visible.values_list("backup__database_id", "storage_id").distinct():
        if not is_offsite(remote[storage_id], databases.get(database_id)):
            copies = copies.exclude(backup__database_id=database_id, storage_id=storage_id)
    return Q(Exists(copies.filter(backup=OuterRef("pk"))), expired_at=None)


def _full_backups(user: User) -> QuerySet[Any]:
    """Return the full backups, except imported ones from before their database was added."""
    since_added = Q(database=None) | Q(completed_at__gte=F("database__created_at"))
    return _runs(user).filter(COMPLETED, is_full(), since_added)


def full_backups_in(user: User, period: Period) -> dict[Subject, FullBackups]:
    backups = _full_backups(user).filter(_ended_in(period)).values(*SUBJECT, "completed_at")
    try:
        statement, parameters = backups.query.sql_with_params()
    except EmptyResultSet:  # The token has no databases left.
        return {}
    found = {}
    with connection.cursor() as cursor:
        cursor.execute(LONGEST_GAPS.format(backups=statement), parameters)
        for database_id, owner, name, first, last, longest in cursor.fetchall():
            gap = None
            if longest:
                length, end = longest
                gap = Gap(EPOCH + end - length, EPOCH + end)
            found[_subject(database_id, owner, name)] = FullBackups(first, last, gap)
    return found


def last_full_backups(user: User, before: datetime) -> dict[Subject, datetime]:
    rows = _full_backups(user).filter(completed_at__lt=before).values_list(*SUBJECT)
    return {_subject(pk, owner, name): last for pk, owner, name, last in rows.annotate(Max("completed_at"))}


def lifetimes_of_removed(user: User) -> dict[Subject, Period]:
    """Return the time from the first to the last run of each removed database."""
    rows = _runs(user).filter(~BASE_BACKUPS, database=None, completed_at__isnull=False).values_list(*SUBJECT)
    spans = rows.annotate(Min("completed_at"), Max("completed_at"))
    return {Unregistered(owner, name): Period(first, last) for _, owner, name, first, last in spans}


def count_skips(user: User, period: Period, databases: Mapping[UUID, Database]) -> Counter[Subject]:
    """Count the runs that were due in the period, but were skipped or missed."""
    skips = visible_to(user, SkippedSlot.objects.filter(user__isnull=False, slot__gte=period.since))
    columns = ("database_id", "user_id", "database_name")
    single = skips.filter(first_slot=None, slot__lt=period.until).values_list(*columns).annotate(Count("id"))
    counted: list[tuple[Any, ...]] = [
        (skip.database_id, skip.user_id, skip.database_name, _count_missed(skip, period))
        for skip in skips.filter(first_slot__lt=period.until)
    ]
    counted += single
    found = Counter[Subject]()
    for database_id, owner, name, count in counted:
        found[database_id if database_id in databases else Unregistered(owner, name)] += count
    return +found


def _count_missed(skip: SkippedSlot, period: Period) -> int:
    """Count the runs of a missed series that were due in the period."""
    count, slot = 0, skip.first_slot or skip.slot
    if slot < period.since:
        slot = cron.next_run(skip.cron_expression, skip.timezone, period.since - timedelta(microseconds=1))
    while slot <= skip.slot and slot < period.until:
        count, slot = count + 1, cron.next_run(skip.cron_expression, skip.timezone, slot)
    return count


def drills_in(user: User, period: Period) -> Iterator[tuple[Subject, Drill]]:
    """Yield the drills that ended in the period, oldest first, with the subject of the tested backup."""
    drills: QuerySet[Any] = visible_to(user, RestoreJob.objects.filter(_ended_in(period), kind__in=DRILLS))
    rows = drills.order_by("completed_at", "id").values_list(
        "id", "backup_id", "completed_at", "proof", "restore_seconds", "user_id", "database_id",
        "database_name", "target_name", "source_name", "recovery__server_id", "backup__database_id",
        "backup__database_name", "backup__user_id", named=True,
    )  # fmt: skip
    for row in rows:
        result = RESULT_OF_DRILL.get(row.proof, INCONCLUSIVE)
        seconds = None if row.restore_seconds is None else round(row.restore_seconds, 3)
        yield _tested_subject(row), Drill(row.id, row.backup_id, row.completed_at, result, seconds)


def _tested_subject(drill: Any) -> Subject:
    if drill.recovery__server_id:
        return Unregistered(drill.user_id, drill.database_name, SERVER)
    if drill.backup_id:
        return _subject(drill.backup__database_id, drill.backup__user_id, drill.backup__database_name)
    if drill.target_name:  # Its database only provided the server. `source_name` is "NAME, TIME".
        return Unregistered(drill.user_id, drill.source_name.rpartition(", ")[0])
    return _subject(drill.database_id, drill.user_id, drill.database_name)
