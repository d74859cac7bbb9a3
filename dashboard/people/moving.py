"""The row updates of an ownership transfer, which must run in a single transaction."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import Model, QuerySet

from dashboard.people.scope import Scope
from jobs.models import BackupCopy, Database, QueuedJob, Storage, UsageSample
from jobs.models.queue import IN_QUEUE
from jobs.queue import notify
from schedules.models import ScheduleStorage

LONGEST_NAME = 100
PLACE = (
    "kind", "folder", "endpoint", "region", "bucket", "prefix", "access_key_id", "force_path_style",
)  # fmt: skip


@dataclass
class Moved:
    """The actual or previewed changes of an ownership transfer.

    - `counts`: the number of objects of each kind.
    - `renamed`: (kind, old name, new name) for each name that changes.
    - `shared`: storages that get a second entry.
    - `unwatched`: auto-discovery connections that lose their template schedule.
    """

    counts: dict[str, int] = field(default_factory=dict)
    renamed: list[tuple[str, str, str]] = field(default_factory=list)
    shared: list[str] = field(default_factory=list)
    unwatched: list[str] = field(default_factory=list)


def look(scope: Scope, new: User) -> Moved:
    """Return the changes that a transfer would make, without making them."""
    rows: list[QuerySet[Any]] = [
        scope.databases(), scope.schedules(), scope.backups(), scope.restores(), scope.migrations(),
        scope.uploads(),
    ]  # fmt: skip
    found = Moved(counts={_plural(each.model): each.count() for each in rows})
    moving = scope.moving_storages()
    found.counts[_plural(Storage)] = len(moving)
    for kind in (scope.databases(), scope.schedules(), moving):
        found.renamed += [(_kind(row), row.name, name) for row, name in _names(kind, scope.old, new)]
    found.shared = [row.name for row in scope.shared_storages()]
    found.unwatched = [row.name for row in _watching(scope)]
    return found


def move(scope: Scope, new: User) -> Moved:
    """Reassign everything in the scope to `new`.

    Rows are locked in the same order as the scheduler tick and the workers lock them.
    """
    schedules = list(scope.schedules().select_for_update().order_by("id"))
    active = list(scope.jobs().select_for_update().filter(status="active").order_by("id"))
    databases = list(scope.databases().select_for_update().order_by("id"))
    moved = look(scope, new)
    for job in active:
        notify.event("progress", job.id)  # Make the old owner's open pages refresh.
    _storages(scope, new)
    _samples(scope, new)
    for row in _watching(scope):
        Database.objects.filter(id=row.id).update(watch_schedule_id=None)
    jobs = [job.id for job in scope.jobs()]
    for rows in (scope.jobs(), scope.backups(), scope.restores(), scope.migrations(), scope.uploads()):
        rows.update(user=new)
    _give(schedules, scope.old, new)
    _give(databases, scope.old, new)
    scope.jobs().update(user=new)  # Include jobs that were queued in the meantime.
    for job in QueuedJob.objects.filter(id__in=jobs, status="active"):
        notify.event("progress", job.id)
    return moved


def free_name(wished: str, taken: set[str], old: User) -> str:
    """Return an unused name of at most 100 characters, such as "shop (ada)" or "shop (ada) 2"."""
    name, number = wished, 0
    while name in taken:
        number += 1
        ending = f" ({old.get_username()[:40]})" + (f" {number}" if number > 1 else "")
        name = wished[: LONGEST_NAME - len(ending)].rstrip() + ending
    return name


def _names(rows: Any, old: User, new: User) -> Iterator[tuple[Any, str]]:
    """Yield (row, new name) for each row whose name the new owner already uses."""
    rows = list(rows)
    if not rows:
        return
    taken = set(type(rows[0])._default_manager.filter(user=new).values_list("name", flat=True))
    for row in rows:
        name = free_name(row.name, taken, old)
        taken.add(name)
        if name != row.name:
            yield row, name


def _give(rows: list[Any], old: User, new: User) -> None:
    renamed = {row.pk: name for row, name in _names(rows, old, new)}
    if rows:
        manager = type(rows[0])._default_manager
        manager.filter(pk__in=[row.pk for row in rows if row.pk not in renamed]).update(user=new)
        for pk, name in renamed.items():
            manager.filter(pk=pk).update(user=new, name=name)


def _watching(scope: Scope) -> list[Database]:
    """Return auto-discovery connections whose template schedule would have a different owner."""
    if scope.is_everything:
        return []
    watched = Database.objects.filter(user=scope.old, watch_schedule_id__isnull=False)
    mine = {row.pk for row in scope.schedules()}
    chosen = scope.chosen or frozenset()
    return [row for row in watched if (row.pk in chosen) != (row.watch_schedule_id in mine)]


# Storages


def _storages(scope: Scope, new: User) -> None:
    """Transfer the storages, giving the new owner a separate entry for each one that is shared."""
    moving, shared = scope.moving_storages(), scope.shared_storages()
    for row in shared:
        _point(scope, row, _twin(row, scope.old, new))
    _give(moving, scope.old, new)


def _twin(row: Storage, old: User, new: User) -> Storage:
    """Return the new owner's storage for the same location, creating it with the same secrets.

    Both entries refer to the same objects, and a sweep leaves alone any object that either of them knows.
    """
    place = {name: getattr(row, name) for name in PLACE}
    # Otherwise new backups would be unencrypted.
    encryption = {"seal_to": row.seal_to} if row.seal_to else {}
    known = Storage.objects.filter(user=new, **place, **encryption).first()
    if known is not None:
        return known
    taken = set(Storage.objects.filter(user=new).values_list("name", flat=True))
    same = {name: getattr(row, name) for name in ("sealed_secret", "seal_to", "sealed_keys")}
    return Storage.objects.create(user=new, name=free_name(row.name, taken, old), **same, **place)


def _point(scope: Scope, row: Storage, twin: Storage) -> None:
    BackupCopy.objects.filter(backup__in=scope.backups(), storage=row).update(storage=twin)
    ScheduleStorage.objects.filter(schedule__in=scope.schedules(), storage=row).update(storage=twin)
    scope.databases().filter(storage=row).update(storage=twin)
    scope.samples().filter(storage=row).update(storage=twin)
    for job in scope.jobs().filter(status__in=IN_QUEUE, payload__storage_id=str(row.pk)):
        QueuedJob.objects.filter(id=job.id).update(payload=job.payload | {"storage_id": str(twin.pk)})


def _samples(scope: Scope, new: User) -> None:
    """Transfer usage samples, merging them where the new owner has a database of the same name."""
    known = {_day(row): row for row in UsageSample.objects.filter(user=new)}
    for row in list(scope.samples()):
        other = known.get(_day(row))
        if other is None:
            UsageSample.objects.filter(pk=row.pk).update(user=new)
            continue
        other.bytes += row.bytes
        other.copies += row.copies
        other.save(update_fields=["bytes", "copies"])
        row.delete()


def _day(row: UsageSample) -> tuple[Any, UUID, str]:
    return row.day, row.storage_id, row.database_name


def _kind(row: Model) -> str:
    return str(row._meta.verbose_name)


def _plural(model: type[Model]) -> str:
    return str(model._meta.verbose_name_plural)
