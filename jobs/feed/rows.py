"""Querysets for the rows behind feed entries, used to delete exactly what the feed shows."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Any, TypeVar
from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import Exists, Model, OuterRef, Q, QuerySet

from jobs.clearing import Chosen
from jobs.feed.branches import STARTS
from jobs.feed.wanted import JOBS, NEWEST, SOUGHT, Kind, Wanted, beginning_of_id
from jobs.models import ActivityEvent, BackupJob, MigrationJob, QueuedJob, RestoreJob
from jobs.models.queue import IN_QUEUE
from jobs.services import visible_to

Row = TypeVar("Row", bound=Model)


def ticked(user: User, keys: Iterable[str]) -> Chosen:
    """Return the rows for the given entry keys, ignoring invalid keys and rows the user cannot see."""
    ids: dict[str, list[Any]] = {kind: [] for kind in Kind}
    for key in keys:
        kind, _, text = key.partition(":")
        if kind in ids and (found := _id(kind, text)) is not None:
            ids[kind].append(found)
    jobs = [each for kind in JOBS for each in ids[kind]]
    waiting = QueuedJob.objects.filter(pk__in=jobs, status__in=IN_QUEUE)
    return Chosen(
        backups=visible_to(user, BackupJob.objects.filter(pk__in=ids["backup"], trashed_at=None)),
        restores=visible_to(user, RestoreJob.objects.filter(pk__in=ids["restore"])),
        migrations=visible_to(user, MigrationJob.objects.filter(pk__in=ids["migration"])),
        changes=_events(user).filter(pk__in=ids["change"]),
        waiting=visible_to(user, _not_started(waiting)),
    )


def all_of(user: User, wanted: Wanted, *, until: datetime) -> Chosen:
    """Return all rows that the feed shows for a filter, except those created at or after `until`."""
    if wanted.words and beginning_of_id(wanted.words) is not None:
        found = _all_of(user, wanted, until, by_id=True)
        if any(rows.exists() for rows in (found.backups, found.restores, found.migrations, found.waiting)):
            return found
    return _all_of(user, wanted, until, by_id=False)


def _all_of(user: User, wanted: Wanted, until: datetime, *, by_id: bool) -> Chosen:
    def jobs(kind: Kind, model: Any) -> QuerySet[Any]:
        return _jobs(user, wanted, kind, model, until, by_id)

    return Chosen(
        backups=jobs(Kind.BACKUP, BackupJob).filter(trashed_at=None),
        restores=jobs(Kind.RESTORE, RestoreJob),
        migrations=jobs(Kind.MIGRATION, MigrationJob),
        changes=ActivityEvent.objects.none() if by_id else _changes(user, wanted, until),
        waiting=_waiting(user, wanted, until, by_id),
    )


NAMES = {
    Kind.BACKUP: ("database_name",),
    Kind.RESTORE: ("database_name",),
    Kind.MIGRATION: ("source_database_name", "target_database_name"),
}


def _jobs(user: User, wanted: Wanted, kind: Kind, model: Any, until: datetime, by_id: bool) -> QuerySet[Any]:
    rows = _of_person(visible_to(user, model._default_manager.all()), wanted)
    if not wanted.has(kind):
        return rows.none()
    if by_id:
        rows = rows.filter(pk__range=beginning_of_id(wanted.words))
    elif wanted.words:
        rows = _newest(rows, "created_at").filter(_any_of(SOUGHT[kind], "__icontains", wanted.words))
    if wanted.status:
        rows = rows.filter(status=wanted.status)
    if wanted.database:
        rows = rows.filter(_any_of(NAMES[kind], "", wanted.database))
    return _within(rows, wanted, "created_at", until)


def _waiting(user: User, wanted: Wanted, until: datetime, by_id: bool) -> QuerySet[QueuedJob]:
    """Return the matching jobs that no worker has claimed yet.

    They are only reported as skipped, never deleted, so a text search does not need to find them.
    """
    if wanted.kind is Kind.CHANGE or wanted.status not in ("", "pending") or (wanted.words and not by_id):
        return QueuedJob.objects.none()
    rows = _of_person(visible_to(user, QueuedJob.objects.filter(status="pending")), wanted)
    if by_id:
        rows = rows.filter(pk__range=beginning_of_id(wanted.words))
    if wanted.kind is not None:
        rows = rows.filter(queue=str(wanted.kind))
    if wanted.database:
        ends = ("payload__database_name", "payload__source_database_name", "payload__target_database_name")
        rows = rows.filter(_any_of(ends, "", wanted.database))
    return _not_started(_within(rows, wanted, "created_at", until))


def _changes(user: User, wanted: Wanted, until: datetime) -> QuerySet[ActivityEvent]:
    if not wanted.has(Kind.CHANGE):
        return ActivityEvent.objects.none()
    rows = _of_person(_events(user), wanted)
    if wanted.words or wanted.database:
        rows = _newest(rows, "at")
    if wanted.words:
        rows = rows.filter(_any_of(SOUGHT[Kind.CHANGE], "__icontains", wanted.words))
    if wanted.kind is None:
        rows = rows.exclude(action__in=STARTS)
    if wanted.database:
        rows = rows.filter(Q(object_name=wanted.database) | Q(detail__database=wanted.database))
    return _within(rows, wanted, "at", until)


def _events(user: User) -> QuerySet[ActivityEvent]:
    rows = ActivityEvent.objects.all()
    return rows if user.is_superuser else rows.filter(owner_id=user.pk)


def _of_person(rows: QuerySet[Row], wanted: Wanted) -> QuerySet[Row]:
    return rows if wanted.person is None else rows.filter(user_id=wanted.person)


def _within(rows: QuerySet[Row], wanted: Wanted, moment: str, until: datetime) -> QuerySet[Row]:
    if wanted.since is not None:
        rows = rows.filter(**{f"{moment}__gte": wanted.since})
    end = until if wanted.until is None else min(wanted.until, until)
    return rows.filter(**{f"{moment}__lt": end})


def since_newest(rows: QuerySet[Any], moment: str = "created_at") -> datetime | None:
    """Return the time of the oldest row that a text search covers, or None if it covers all rows."""
    moments = rows.order_by(f"-{moment}").values_list(moment, flat=True)
    return next(iter(moments[NEWEST - 1 : NEWEST]), None)


def _newest(rows: QuerySet[Any], moment: str) -> QuerySet[Any]:
    since = since_newest(rows, moment)
    return rows if since is None else rows.filter(**{f"{moment}__gte": since})


def _not_started(rows: QuerySet[QueuedJob]) -> QuerySet[QueuedJob]:
    models: list[Any] = [BackupJob, RestoreJob, MigrationJob]
    for model in models:
        rows = rows.exclude(Exists(model._default_manager.filter(pk=OuterRef("pk"))))
    return rows


def _any_of(columns: Iterable[str], how: str, value: str) -> Q:
    found = Q()
    for column in columns:
        found |= Q(**{f"{column}{how}": value})
    return found


def _id(kind: str, text: str) -> UUID | int | None:
    try:
        if kind != Kind.CHANGE:
            return UUID(text)
        return int(text) if text.isascii() and len(text) < 19 else None
    except ValueError:
        return None
