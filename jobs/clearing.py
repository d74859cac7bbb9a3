"""Bulk deletion of job history and activity log entries.

Rows are deleted in one transaction with set-based statements. Stored backups move to the trash, or are
deleted by the upkeep task that retries until it succeeds. Items that cannot be deleted now are skipped and
reported.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from django.conf import settings
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Count, Exists, OuterRef, Q, QuerySet, Sum
from django.db.models.functions import Now

from jobs import deleting
from jobs.backups_in_use import backups_in_use
from jobs.batches import delete_all
from jobs.models import (
    ActivityEvent,
    BackupCopy,
    BackupJob,
    MigrationJob,
    QueuedJob,
    RestoreJob,
    TimelineLine,
)
from jobs.models.history import Status
from jobs.models.queue import IN_QUEUE
from jobs.models.selection import is_full
from jobs.models.storage import CopyState
from jobs.recording import name_in, name_of, note
from jobs.roles import Role, require
from jobs.services import Forbidden

NAMED = 5  # Skipped items listed by name for each reason.
TRIED_AT_ONCE = 100  # Files of at most this many backups are deleted during the request.
REQUEST_SECONDS = 10.0


@dataclass(frozen=True)
class Chosen:
    """The items that a user has selected for deletion, among those visible to them.

    `waiting` holds jobs that no worker has claimed yet.
    """

    backups: QuerySet[BackupJob] = field(default_factory=BackupJob.objects.none)
    restores: QuerySet[RestoreJob] = field(default_factory=RestoreJob.objects.none)
    migrations: QuerySet[MigrationJob] = field(default_factory=MigrationJob.objects.none)
    changes: QuerySet[ActivityEvent] = field(default_factory=ActivityEvent.objects.none)
    waiting: QuerySet[QueuedJob] = field(default_factory=QueuedJob.objects.none)


@dataclass(frozen=True)
class LeftOut:
    """Items skipped for one reason: the reason, their number and the names of the newest."""

    why: str
    count: int
    names: list[str]


@dataclass
class Outlook:
    """A summary of a bulk deletion: the number of jobs of each kind, and the stored copies.

    `databases` names the databases that the backups belong to.
    """

    backups: int = 0
    copies: int = 0
    bytes: int = 0
    databases: list[str] = field(default_factory=list)
    last_good: list[str] = field(default_factory=list)
    last_full: list[str] = field(default_factory=list)  # Databases left with only partial backups.
    restores: int = 0
    migrations: int = 0
    changes: int = 0
    left_out: list[LeftOut] = field(default_factory=list)

    @property
    def jobs(self) -> int:
        return self.backups + self.restores + self.migrations


def is_for_good(for_good: bool) -> bool:
    return for_good or settings.TRASH_DAYS == 0


def look(chosen: Chosen, *, by: User, for_good: bool = False) -> Outlook:
    """Return what `clear` would delete and skip now, without changing anything."""
    found = Outlook()
    going = _sorted(chosen.backups, _backup_reasons(for_good), found)
    found.backups = going.count()
    stored = _stored(going)
    found.copies, found.bytes = stored["copies"], stored["bytes"] or 0
    names = going.order_by().values_list("database_name", flat=True).distinct()
    found.databases = list(names[: NAMED + 1])
    found.last_good = _without_good(going, list(names[: deleting.AT_ONCE])) if found.copies else []
    if found.copies:
        found.last_full = _without_full(going, but=found.last_good)
    found.restores = _sorted(chosen.restores, _writing_reasons(), found).count()
    found.migrations = _sorted(chosen.migrations, _writing_reasons(), found).count()
    _leave_waiting(chosen.waiting, found)
    changes = chosen.changes.count()
    if changes and not by.is_superuser:
        why = "what people did is kept: only a superuser deletes it"
        found.left_out.append(LeftOut(why, changes, []))
    else:
        found.changes = changes
    return found


def clear(chosen: Chosen, *, by: User, for_good: bool = False, reason: str = "") -> Outlook:
    """Delete the selected items that can be deleted, and return a summary. Raise `Forbidden`."""
    require(by, Role.ADMIN)
    with transaction.atomic():
        ids = [] if chosen.backups.query.is_empty() else _locked(chosen.backups)
        still = Chosen(
            backups=_these(ids),
            restores=chosen.restores,
            migrations=chosen.migrations,
            changes=chosen.changes,
            waiting=chosen.waiting,
        )
        done = look(still, by=by, for_good=for_good)
        going = _going(ids, for_good)
        _note_backups(going, by, for_good)
        _remove(going, by, for_good, reason)
        _forget(RestoreJob.objects.filter(pk__in=chosen.restores.order_by().values("pk")), by)
        _forget(MigrationJob.objects.filter(pk__in=chosen.migrations.order_by().values("pk")), by)
        if done.changes:
            _forget_changes(chosen.changes, by)
    if is_for_good(for_good) and len(going) <= TRIED_AT_ONCE:
        deleting.work_off(BackupCopy.objects.filter(backup_id__in=going), seconds=REQUEST_SECONDS)
    return done


# Reasons for skipping an item


def _unfinished() -> Q:
    queued = QueuedJob.objects.filter(pk=OuterRef("pk"), status__in=IN_QUEUE)
    return ~Q(status__in=deleting.ENDED) | Q(Exists(queued))


def _backup_reasons(for_good: bool) -> list[tuple[str, Q]]:
    found = [
        ("it has not ended: cancel it first", _unfinished()),
        ("it is pinned: unpin it first", Q(pinned=True)),
        ("a restore from it waits or runs", Q(pk__in=backups_in_use())),
    ]
    if not is_for_good(for_good):
        found.append(("it is in the trash already", Q(trashed_at__isnull=False)))
    return found


def _writing_reasons() -> list[tuple[str, Q]]:
    return [
        ("it has not ended: cancel it first", _unfinished()),
        ("it keeps a database that it replaced: undo it, or drop that first", Q(kept_name__isnull=False)),
        ("it may have left a database behind, which is dropped first", Q(temporary_name__isnull=False)),
    ]


def _sorted(rows: QuerySet[Any], reasons: Sequence[tuple[str, Q]], found: Outlook) -> QuerySet[Any]:
    """Return the rows that match none of `reasons`, and record the others in `found` as skipped."""
    for why, is_so in reasons:
        out = rows.filter(is_so)
        count = out.count()
        if count:
            shown = out.defer("log").order_by("-created_at")[:NAMED]
            found.left_out.append(LeftOut(why, count, [_name(row) for row in shown]))
            rows = rows.exclude(is_so)
    return rows


def _leave_waiting(rows: QuerySet[QueuedJob], found: Outlook) -> None:
    if count := rows.count():
        shown = rows.order_by("-created_at")[:NAMED]
        names = [f"the {job.queue} of {name_in(job.queue, job.payload)}" for job in shown]
        found.left_out.append(LeftOut("it waits for a worker: cancel it first", count, names))


def _name(row: BackupJob | RestoreJob | MigrationJob) -> str:
    what = f"the {row._meta.verbose_name} of {name_of(row)}, {row.created_at:%Y-%m-%d %H:%M} UTC"
    kept = getattr(row, "kept_name", None)
    return f"{what}, which keeps {kept}" if kept else what


# Backups -----------------------------------------------------------------------------------------


def _locked(rows: QuerySet[BackupJob]) -> list[UUID]:
    """Lock the backups in the lock order of `jobs.deleting` and return their ids."""
    wanted = BackupJob.objects.filter(pk__in=rows.order_by().values("pk"))
    return list(deleting.in_order(wanted).values_list("id", flat=True))


def _these(ids: Collection[UUID]) -> QuerySet[BackupJob]:
    return BackupJob.objects.filter(id__in=ids)


def _going(ids: Sequence[UUID], for_good: bool) -> list[UUID]:
    found: list[UUID] = []
    for some in deleting.batches(ids):
        going = _sorted(_these(some), _backup_reasons(for_good), Outlook())
        found += going.values_list("id", flat=True)
    return found


def _remove(ids: Sequence[UUID], by: User, for_good: bool, reason: str) -> None:
    reason = reason or f"Deleted by {by.get_username()}."
    for some in deleting.batches(ids):
        _these(some).filter(trashed_at=None).update(trashed_at=Now(), trash_reason=reason)
        if is_for_good(for_good):
            deleting.mark_many(some)


def _stored(backups: QuerySet[BackupJob]) -> dict[str, Any]:
    copies = BackupCopy.objects.filter(backup__in=backups.order_by().values("pk"), state=CopyState.GOOD)
    return copies.aggregate(copies=Count("id"), bytes=Sum("size"))


def _without_full(going: QuerySet[BackupJob], *, but: Sequence[str]) -> list[str]:
    """Return the databases that lose their last full backup, except those named in `but`."""
    full = going.filter(is_full(), status=Status.COMPLETED).exclude(database_name__in=but)
    names = full.order_by().values_list("database_name", flat=True).distinct()
    return _without_good(going, list(names[: deleting.AT_ONCE]), is_full())


def _without_good(going: QuerySet[BackupJob], names: Sequence[str], *only: Q) -> list[str]:
    """Return the databases among `names` that would be left without a valid backup."""
    stored = BackupCopy.objects.filter(backup=OuterRef("pk"), state=CopyState.GOOD)
    good = BackupJob.objects.filter(Exists(stored), *only, status=Status.COMPLETED, trashed_at=None)
    owners = going.order_by().values("user_id").distinct()
    stays = good.filter(database_name__in=names, user__in=owners).exclude(
        pk__in=going.order_by().values("pk")
    )
    lost = set(names) - set(stays.order_by().values_list("database_name", flat=True).distinct())
    return sorted(lost)[: NAMED + 1]


def _note_backups(ids: Sequence[UUID], by: User, for_good: bool) -> None:
    action = "delete" if is_for_good(for_good) else "trash"
    counts: dict[int, dict[str, int]] = {}
    for some in deleting.batches(ids):
        for owner in _these(some).order_by().values("user_id").annotate(count=Count("id")):
            stored: dict[str, Any] = _stored(_these(some).filter(user_id=owner["user_id"]))
            found = counts.setdefault(owner["user_id"], {"jobs": 0, "copies": 0, "bytes": 0})
            found["jobs"] += owner["count"]
            found["copies"] += stored["copies"]
            found["bytes"] += stored["bytes"] or 0
    for owner_id, found in counts.items():
        stored = {"copies": found["copies"], "bytes": found["bytes"]}
        note(action, "backups", f"{found['jobs']:,}", by=by, owner_id=owner_id, **stored)


# Restores, migrations, activity --------------------------------------------------------------------


def _forget(rows: QuerySet[Any], by: User) -> None:
    """Delete the history and timelines of restores or migrations. Their targets are not touched."""
    if rows.query.is_empty():
        return
    going = _sorted(rows, _writing_reasons(), Outlook())
    owners = list(going.order_by().values_list("user_id").annotate(count=Count("id")))
    delete_all(TimelineLine.objects.filter(job_id__in=going.order_by().values("pk")))
    delete_all(going)
    for owner_id, count in owners:
        kind = str(rows.model._meta.verbose_name_plural)
        note("delete", kind, f"{count:,}", by=by, owner_id=owner_id, only="the history")


def _forget_changes(rows: QuerySet[ActivityEvent], by: User) -> None:
    if not by.is_superuser:
        raise Forbidden("What people did is kept: only a superuser deletes it.")
    count = delete_all(ActivityEvent.objects.filter(pk__in=rows.order_by().values("pk")))
    note("delete", "lines of activity", f"{count:,}", by=by)
