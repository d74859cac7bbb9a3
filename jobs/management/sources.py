"""Resolution of a command's backup argument, which is an id or `latest:NAME`."""

from __future__ import annotations

from uuid import UUID

from django.contrib.auth.models import User
from django.db.models import Q, QuerySet

from jobs import services
from jobs.management.cli import Refused
from jobs.models import BackupJob
from jobs.models.history import Status
from jobs.models.selection import explain_choice, preferred
from jobs.models.storage import CopyState
from pgbr.invocation import command

LATEST = "latest:"


def backup_to_restore(user: User, wanted: str) -> tuple[BackupJob, str]:
    """Return the backup to restore and a note about its scope ("" if there is nothing to note).

    `latest:NAME` is the newest full backup. Raises `Refused`, `NotFound`.
    """
    backup = backup_of(user, wanted)
    note = ""
    if wanted.startswith(LATEST):
        candidates = _good_backups(user, wanted.removeprefix(LATEST)).filter(user_id=backup.user_id)
        newest, backup = backup, preferred(candidates) or backup
        note = explain_choice(backup, newest)
    if not note and not backup.scope.is_complete:
        note = f"Backup scope: {backup.scope.description}."
    return backup, note


def backup_of(user: User, wanted: str) -> BackupJob:
    """Return the backup with the given id, or for `latest:NAME` the newest one of any scope.

    Raise `Refused` or `NotFound`.
    """
    if wanted.startswith(LATEST):
        return _newest(user, wanted.removeprefix(LATEST))
    try:
        found = services.visible_to(user, BackupJob.objects.filter(id=UUID(wanted))).first()
    except ValueError:
        raise Refused(
            f"{wanted!r} is no id of a backup: list_jobs shows them. The newest one of a database is "
            f"{LATEST}NAME."
        ) from None
    if found is None:
        raise services.NotFound(
            f"No backup {wanted} is known: `{command('list_jobs --queue backup')}` shows the newest."
        )
    return found


def _newest(user: User, name: str) -> BackupJob:
    found = _good_backups(user, name).first()
    if found is None:
        raise services.NotFound(f"There is no good backup of a database called {name!r}.")
    return found


def _good_backups(user: User, name: str) -> QuerySet[BackupJob]:
    """Return the valid backups of the database called `name`, newest first.

    Prefer the user's own database, and fall back to any that the user may see. The backups of a deleted
    database are still found under its former name.
    """
    good = BackupJob.objects.filter(
        status=Status.COMPLETED, trashed_at=None, copies__state=CopyState.GOOD
    ).order_by("-completed_at")
    named = good.filter(Q(database__name=name) | Q(database=None, database_name=name))
    own = named.filter(user=user)
    return own if own.exists() else services.visible_to(user, named)
