"""The backup that `latest:NAME` stands for."""

from __future__ import annotations

from collections.abc import Callable

from django.contrib.auth.models import User
from django.db.models import Q, QuerySet

from jobs.access.roles import visible_to
from jobs.catalog.backup_queries import damaged_backups, unseen_backups
from jobs.catalog.usable_copies import UNCOUNTED, has_survivor
from jobs.errors import Conflict, NotFound
from jobs.models import BackupJob
from jobs.models.history import BASE_BACKUPS, Status
from jobs.models.scope_queries import covers, explain_choice, preferred
from jobs.models.storage import CopyState
from pgbr.postgres.dump.scope import Coverage

LATEST_PREFIX = "latest:"


def choose_backup(user: User, reference: str, by_id: Callable[[str], BackupJob]) -> tuple[BackupJob, str]:
    """Return the backup to restore and a note about its scope ("" if there is nothing to note).

    `latest:NAME` is the newest full backup. `by_id` finds any other reference. Raises `NotFound`, or
    `Conflict` if that backup is damaged or only on an unseen host.
    """
    if reference.startswith(LATEST_PREFIX):
        name = reference.removeprefix(LATEST_PREFIX)
        newest = _newest_intact(user, name)
        stored = _stored_backups(user, name).filter(user_id=newest.user_id)
        backup = preferred(stored.filter(has_survivor())) or newest
        _refuse_fallback(name, backup, backup.scope.coverage)
        note = explain_choice(backup, newest)
        if stored.first() != newest:
            note = f"Newer backups are {UNCOUNTED}. {note}".strip()
    else:
        backup, note = by_id(reference), ""
    if not note and not backup.scope.is_complete:
        note = f"Backup scope: {backup.scope.description}."
    return backup, note


def newest_backup(user: User, name: str) -> BackupJob:
    """Return the newest backup of any scope of the database called `name`. Raise `NotFound` or `Conflict`."""
    newest = _newest_intact(user, name)
    _refuse_fallback(name, newest, Coverage.NO_DATA)
    return newest


def describe_newer_damage(name: str, chosen: BackupJob, coverage: Coverage) -> str:
    """Return a sentence about an unusable backup with this coverage that is newer than `chosen`, or "".

    An intact backup in a storage that is declared lost does not count: the user has said that it is gone.
    """
    newer = BackupJob.objects.filter(
        _of_database(name), covers(coverage), user_id=chosen.user_id, completed_at__gt=chosen.completed_at
    ).order_by("-completed_at")
    if damaged := damaged_backups(newer).values_list("pk", flat=True).first():
        return f"A newer backup of {name} ({damaged}) has no intact copy."
    if unseen := unseen_backups(newer).values_list("pk", flat=True).first():
        return f"A newer backup of {name} ({unseen}) is only on a host unseen for a day."
    return ""


def _refuse_fallback(name: str, chosen: BackupJob, coverage: Coverage) -> None:
    """An older backup has older data, so only the user may choose it in place of the newest."""
    if damage := describe_newer_damage(name, chosen, coverage):
        raise Conflict(f"{damage} To use the older backup that is intact, give its ID: {chosen.pk}.")


def _newest_intact(user: User, name: str) -> BackupJob:
    stored = _stored_backups(user, name)
    if newest := stored.filter(has_survivor()).first():
        return newest
    reason = f" Its backups are {UNCOUNTED}." if stored.exists() else ""
    raise NotFound(f"There is no valid backup of a database named {name!r}.{reason}")


def _stored_backups(user: User, name: str) -> QuerySet[BackupJob]:
    """Return the backups of the database called `name`, newest first, even if their copies do not count.

    Prefer the user's own database, and fall back to any that the user may see. The backups of a deleted
    database are still found under its former name.
    """
    good = BackupJob.objects.filter(
        _of_database(name), status=Status.COMPLETED, trashed_at=None, copies__state=CopyState.GOOD
    ).order_by("-completed_at")
    named = visible_to(user, good)
    own = named.filter(user=user)
    own_damaged = damaged_backups(BackupJob.objects.filter(_of_database(name), user=user))
    return own if own.exists() or own_damaged.exists() else named


def _of_database(name: str) -> Q:
    return ~BASE_BACKUPS & (Q(database__name=name) | Q(database=None, database_name=name))
