"""The grace period of recovery data that a change of settings deletes.

Fewer days to keep, and the removal of a second storage, delete nothing for TRASH_DAYS. The data stays in use
meanwhile, so changing the setting back saves it. Only a confirmation ends the period early.
"""

from __future__ import annotations

from dataclasses import replace
from datetime import datetime, timedelta
from typing import NamedTuple

from django.conf import settings
from django.contrib.auth.models import User
from django.db import transaction
from django.utils import timezone

from jobs.access.audit import record_action
from jobs.errors import ConfirmationRequired
from jobs.models.pitr import PitrServer, SecondCopy
from jobs.pitr.retention import effective_keep_days, periods_lost
from jobs.pitr.setup.options import PitrSettings
from pgbr.util.text import format_utc

SELECT_AGAIN = "select that second storage again"


class _Loss(NamedTuple):
    """A phrase for some data, the end of its grace period, and the step that saves it."""

    what: str
    deadline: datetime | None
    remedy: str


def start(old: PitrServer, new: PitrSettings) -> None:
    """Postpone what the `new` settings delete. Call this in the transaction that saves them."""
    if new.keep_days < old.keep_days:
        row = PitrServer.objects.filter(pk=old.pk)
        row.update(grace_keep_days=effective_keep_days(old), grace_until=_new_deadline())
    if old.second_storage not in (None, new.second_storage):
        SecondCopy.objects.filter(server=old, storage=old.second_storage).update(grace_until=_new_deadline())


@transaction.atomic
def end(server: PitrServer, *, by: User) -> None:
    """Let the workers delete the data that is in a grace period."""
    effects = [f"permanently deleted {loss.what}" for loss in _losses(server, PitrSettings.of(server))]
    server.grace_keep_days = server.grace_until = None
    server.save(update_fields=["grace_keep_days", "grace_until"])
    SecondCopy.objects.filter(server=server).update(grace_until=None)
    if effects:
        record_action(by, "change", server, effects=effects, changed=["grace_until"])


def require_confirmation(server: PitrServer, new: PitrSettings, confirm: str | None) -> None:
    """Raise `ConfirmationRequired` if data is lost without a grace period, unless `confirm` is the name."""
    losses = [loss.what for loss in _losses(server, new)]
    if losses and confirm != server.name:
        raise ConfirmationRequired(f"This permanently deletes {', and '.join(losses)}", server.name)


def pending_deletions(server: PitrServer, new: PitrSettings | None = None) -> list[str]:
    """Describe what will be deleted and when, with the saved settings or after a change to `new` ones."""
    if new is None and not server.enabled:  # Retention does not run, so it loses no period.
        new = replace(PitrSettings.of(server), keep_days=effective_keep_days(server))
    found = []
    for what, deadline, remedy in _losses(server, new or PitrSettings.of(server)):
        if deadline and deadline > timezone.now():
            advice = f"To keep them, {remedy} before then."
            found.append(f"After {format_utc(deadline)}, pgbr deletes {what}. {advice}")
        else:
            found.append(f"Within minutes, pgbr permanently deletes {what}.")
    return found


def _losses(server: PitrServer, new: PitrSettings) -> list[_Loss]:
    """Return each part of the data that `new` does not keep."""
    losses: list[_Loss] = []
    if server.is_being_deleted:
        return losses
    for period in periods_lost(server, new.keep_days):
        times = f"from {format_utc(period.start)} to {format_utc(period.end)}"
        what = f"the base backups and WAL that recover {server.name!r} {times}"
        deadline = _new_deadline() if new.keep_days < server.keep_days else server.grace_until
        losses.append(_Loss(what, deadline, f"set the retention back to {effective_keep_days(server)} days"))
    written = SecondCopy.objects.filter(server=server, storage__lost_at=None).exclude(described="")
    for second in written.exclude(storage=new.second_storage).select_related("storage"):
        what = f"the copies of {server.name!r} in the second storage {second.storage.name!r}"
        if second.storage_id == server.second_storage_id:
            losses.append(_Loss(what, _new_deadline(), SELECT_AGAIN))
        elif second.grace_until and second.grace_until > timezone.now():
            losses.append(_Loss(what, second.grace_until, SELECT_AGAIN))
    return losses


def _new_deadline() -> datetime:
    return timezone.now() + timedelta(days=settings.TRASH_DAYS)
