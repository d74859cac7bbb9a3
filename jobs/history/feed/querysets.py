"""Querysets for the rows behind feed entries, used to delete exactly what the feed shows."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import Model, Q, QuerySet

from jobs.access.roles import visible_to
from jobs.history.bulk_delete import DeletionSelection
from jobs.history.feed.filters import (
    EXPIRED,
    JOB_KINDS,
    MAX_SEARCHED_ROWS,
    SEARCH_COLUMNS,
    EntryKind,
    FeedFilter,
    id_prefix_range,
)
from jobs.history.feed.query import JOB_ACTIONS
from jobs.models import ActivityEvent, BackupJob, MigrationJob, QueuedJob, RestoreJob
from jobs.models.queue import IN_QUEUE
from jobs.models.unfinished import UNFINISHED, UNFINISHED_ROWS
from jobs.queue.history import without_history

NAME_COLUMNS = {
    EntryKind.BACKUP: ("database_name",),
    EntryKind.RESTORE: ("database_name",),
    EntryKind.MIGRATION: ("source_database_name", "target_database_name"),
}


def select_by_keys(user: User, keys: Iterable[str]) -> DeletionSelection:
    """Return the jobs and log entries behind the checked feed entries, such as "backup:<id>".

    Invalid keys and rows that the user cannot see are ignored.
    """
    ids: dict[str, list[Any]] = {kind: [] for kind in EntryKind}
    for key in keys:
        kind, _, text = key.partition(":")
        if kind in ids and (found := _parse_id(kind, text)) is not None:
            ids[kind].append(found)
    jobs = [each for kind in JOB_KINDS for each in ids[kind]]
    waiting = QueuedJob.objects.filter(pk__in=jobs, status__in=IN_QUEUE)
    runs = visible_to(user, BackupJob.with_expired.filter(pk__in=ids["backup"]))
    return DeletionSelection(
        **_backup_fields(runs),
        restores=visible_to(user, RestoreJob.objects.filter(pk__in=ids["restore"])),
        migrations=visible_to(user, MigrationJob.objects.filter(pk__in=ids["migration"])),
        changes=_visible_events(user).filter(pk__in=ids["change"]),
        waiting=visible_to(user, without_history(waiting, *JOB_KINDS)),
    )


def select_matching(user: User, filters: FeedFilter, *, until: datetime) -> DeletionSelection:
    """Return all rows that the feed shows for a filter, except those created at or after `until`."""
    if filters.words and id_prefix_range(filters.words) is not None:
        found = _select_matching(user, filters, until, by_id=True)
        jobs = (found.backups, found.expired, found.restores, found.migrations, found.waiting)
        if any(rows.exists() for rows in jobs):
            return found
    return _select_matching(user, filters, until, by_id=False)


def _select_matching(user: User, filters: FeedFilter, until: datetime, *, by_id: bool) -> DeletionSelection:
    def jobs(kind: EntryKind, model: Any) -> QuerySet[Any]:
        return _matching_jobs(user, filters, kind, model, until, by_id)

    return DeletionSelection(
        **_backup_fields(jobs(EntryKind.BACKUP, BackupJob)),
        restores=jobs(EntryKind.RESTORE, RestoreJob),
        migrations=jobs(EntryKind.MIGRATION, MigrationJob),
        changes=ActivityEvent.objects.none() if by_id else _matching_changes(user, filters, until),
        waiting=_matching_queued(user, filters, until, by_id),
    )


def _backup_fields(runs: QuerySet[BackupJob]) -> dict[str, Any]:
    """Return the fields of a `DeletionSelection` that deletes backup runs with their records."""
    shown = runs.filter(trashed_at=None)
    expired = shown.filter(expired_at__isnull=False)
    return {"backups": shown.filter(expired_at=None), "expired": expired, "erases_records": True}


def _matching_jobs(
    user: User, filters: FeedFilter, kind: EntryKind, model: Any, until: datetime, by_id: bool
) -> QuerySet[Any]:
    rows = _filter_person(visible_to(user, model._base_manager.all()), filters)
    if not filters.includes(kind):
        return rows.none()
    if by_id:
        rows = rows.filter(pk__range=id_prefix_range(filters.words))
    elif filters.words:
        matches = _any_of(SEARCH_COLUMNS[kind], "__icontains", filters.words)
        rows = _filter_newest(rows, "created_at").filter(matches)
    if filters.status == EXPIRED:
        rows = rows.filter(expired_at__isnull=False)
    elif filters.status == UNFINISHED:
        rows = rows.filter(UNFINISHED_ROWS)
    elif filters.status:
        rows = rows.filter(status=filters.status)
    if filters.database:
        rows = rows.filter(_any_of(NAME_COLUMNS[kind], "", filters.database))
    return _filter_period(rows, filters, "created_at", until)


def _matching_queued(user: User, filters: FeedFilter, until: datetime, by_id: bool) -> QuerySet[QueuedJob]:
    """Return the jobs that match a feed filter and that no worker has started yet.

    They are only reported as skipped, never deleted, so a text search does not need to find them.
    """
    is_text_search = filters.words and not by_id
    if filters.kind is EntryKind.CHANGE or filters.status not in ("", "pending") or is_text_search:
        return QueuedJob.objects.none()
    rows = _filter_person(visible_to(user, QueuedJob.objects.filter(status="pending")), filters)
    if by_id:
        rows = rows.filter(pk__range=id_prefix_range(filters.words))
    if filters.kind is not None:
        rows = rows.filter(queue=str(filters.kind))
    if filters.database:
        keys = ("payload__database_name", "payload__source_database_name", "payload__target_database_name")
        rows = rows.filter(_any_of(keys, "", filters.database))
    return without_history(_filter_period(rows, filters, "created_at", until), *JOB_KINDS)


def _matching_changes(user: User, filters: FeedFilter, until: datetime) -> QuerySet[ActivityEvent]:
    if not filters.includes(EntryKind.CHANGE):
        return ActivityEvent.objects.none()
    rows = _filter_person(_visible_events(user), filters)
    if filters.words or filters.database:
        rows = _filter_newest(rows, "at")
    if filters.words:
        rows = rows.filter(_any_of(SEARCH_COLUMNS[EntryKind.CHANGE], "__icontains", filters.words))
    if filters.kind is None:
        rows = rows.exclude(action__in=JOB_ACTIONS)
    if filters.database:
        rows = rows.filter(Q(object_name=filters.database) | Q(detail__database=filters.database))
    return _filter_period(rows, filters, "at", until)


def _visible_events(user: User) -> QuerySet[ActivityEvent]:
    rows = ActivityEvent.objects.all()
    return rows if user.is_superuser else rows.filter(owner_id=user.pk)


def _filter_person[Row: Model](rows: QuerySet[Row], filters: FeedFilter) -> QuerySet[Row]:
    return rows if filters.person is None else rows.filter(user_id=filters.person)


def _filter_period[Row: Model](
    rows: QuerySet[Row], filters: FeedFilter, moment: str, until: datetime
) -> QuerySet[Row]:
    if filters.since is not None:
        rows = rows.filter(**{f"{moment}__gte": filters.since})
    end = until if filters.until is None else min(filters.until, until)
    return rows.filter(**{f"{moment}__lt": end})


def search_cutoff(rows: QuerySet[Any], moment: str = "created_at") -> datetime | None:
    """Return the time of the oldest row that a text search covers, or None if it covers all rows."""
    moments = rows.order_by(f"-{moment}").values_list(moment, flat=True)
    return next(iter(moments[MAX_SEARCHED_ROWS - 1 : MAX_SEARCHED_ROWS]), None)


def _filter_newest(rows: QuerySet[Any], moment: str) -> QuerySet[Any]:
    since = search_cutoff(rows, moment)
    return rows if since is None else rows.filter(**{f"{moment}__gte": since})


def _any_of(columns: Iterable[str], lookup: str, value: str) -> Q:
    return Q(*((f"{column}{lookup}", value) for column in columns), _connector=Q.OR)


def _parse_id(kind: str, text: str) -> UUID | int | None:
    try:
        if kind != EntryKind.CHANGE:
            return UUID(text)
        return int(text) if text.isascii() and len(text) < 19 else None
    except ValueError:
        return None
