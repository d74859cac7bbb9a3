"""Pages for moving backups to the trash and for deleting them permanently."""

from __future__ import annotations

import time
from collections.abc import Iterator
from dataclasses import replace
from functools import partial
from typing import Any
from uuid import UUID

from django.conf import settings
from django.contrib import admin, messages
from django.contrib.admin.options import ModelAdmin
from django.contrib.auth.models import User
from django.db.models import Q, QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse
from django.utils.html import format_html

from jobs.admin.backups import detail
from jobs.admin.common import formats
from jobs.admin.common.base import current_user
from jobs.admin.common.bulk import confirm_bulk_delete
from jobs.admin.common.confirm import Confirmation, confirm_action
from jobs.admin.common.views import apply_to_rows
from jobs.catalog import deletion, trash
from jobs.history.bulk_delete import Selection
from jobs.models import BackupCopy, BackupJob
from jobs.services import ServiceError

LIST_URL_NAME = "admin:jobs_backupjob_changelist"
IN_TRASH, EVERYTHING = "yes", "all"
REQUEST_SECONDS = 20.0  # The time limit for deleting stored objects during a request.
MAX_LISTED = 20  # The number of backups that the confirmation page lists individually.


class TrashFilter(admin.SimpleListFilter):
    """A filter that hides backups in the trash by default."""

    title = "trash"
    parameter_name = "trash"

    def lookups(self, request: HttpRequest, model_admin: Any) -> list[tuple[str, str]]:
        return [(IN_TRASH, "In the trash"), (EVERYTHING, "All")]

    def queryset(self, request: HttpRequest, queryset: QuerySet[Any]) -> QuerySet[Any]:
        if self.value() == EVERYTHING:
            return queryset
        return queryset.filter(trash.in_trash() if self.value() == IN_TRASH else Q(trashed_at=None))

    def choices(self, changelist: Any) -> Iterator[Any]:
        found = super().choices(changelist)
        yield next(found) | {"display": "Not in the trash"}
        yield from found


def confirm_move_to_trash(
    owner: ModelAdmin[Any], request: HttpRequest, backups: list[BackupJob], *, back: str, reason: str = ""
) -> HttpResponseBase:
    """Ask for confirmation, then move the backups to the trash.

    If the trash is disabled or all of them are already in it, offer permanent deletion instead.
    """
    if settings.TRASH_DAYS == 0 or all(backup.trashed_at for backup in backups):
        return confirm_permanent_delete(owner, request, backups, back=back)

    def destroy() -> HttpResponseBase:
        done = f"moved to the trash for {_format_trash_days()}"
        put = partial(trash.move_to_trash, by=current_user(request), reason=reason)
        if apply_to_rows(request, backups, put, done, what="backup"):
            way = format_html('<a href="{}?trash={}">To the trash</a>', reverse(LIST_URL_NAME), IN_TRASH)
            messages.info(request, way)
        return redirect(LIST_URL_NAME)

    return confirm_action(owner, request, _trash_confirmation(backups), destroy, back=back)


def confirm_permanent_delete(
    owner: ModelAdmin[Any], request: HttpRequest, backups: list[BackupJob], *, back: str
) -> HttpResponseBase:
    def destroy() -> HttpResponseBase:
        act = partial(_delete_permanently, current_user(request), time.monotonic() + REQUEST_SECONDS, set())
        apply_to_rows(request, backups, act, "deleted for good", what="backup")
        return redirect(LIST_URL_NAME)

    return confirm_action(owner, request, _permanent_confirmation(backups), destroy, back=back)


def confirm_delete_all(
    owner: ModelAdmin[Any], request: HttpRequest, database: Any, *, back: str
) -> HttpResponseBase:
    """Ask for confirmation, then delete all of a database's backups that can be deleted."""
    reason = f"{current_user(request).get_username()} deleted all backups of {database.name}."
    chosen = Selection(backups=BackupJob.objects.filter(database=database, trashed_at=None))
    return confirm_bulk_delete(owner, request, chosen, back=back, reason=reason)


def confirm_delete_many(
    owner: ModelAdmin[Any], request: HttpRequest, backups: QuerySet[BackupJob], *, for_good: bool = False
) -> HttpResponseBase:
    """Confirm and run a bulk deletion. It is permanent if all the backups are already in the trash."""
    for_good = for_good or not backups.filter(trashed_at=None).exists()
    return confirm_bulk_delete(
        owner, request, Selection(backups=backups), back=reverse(LIST_URL_NAME), for_good=for_good
    )


def _delete_permanently(by: User, until: float, away: set[UUID], backup: BackupJob) -> None:
    """Delete a backup permanently. Workers finish whatever cannot be deleted before `until`."""
    seconds = max(0.0, until - time.monotonic())
    if not trash.delete_permanently(backup, by=by, seconds=seconds, away=away):
        raise ServiceError(_failure_reason(backup))


def _failure_reason(backup: BackupJob) -> str:
    for copy in BackupCopy.objects.filter(backup_id=backup.pk).select_related("storage"):
        if lock := formats.lock(copy.locked_until):
            return f"Its copy in {copy.storage.name!r} is {lock}; for so long it stays in the trash."
        if copy.error:
            return (
                f"The copy in {copy.storage.name!r} could not be deleted, which is tried again: {copy.error}"
            )
    return "It is being deleted."


def _trash_confirmation(backups: list[BackupJob]) -> Confirmation:
    return Confirmation(
        **_confirmation_fields(backups),
        steps=[
            f"It waits in the trash for {_format_trash_days()}. For so long it can be taken back, "
            "restored, downloaded.",
            "Then it is deleted for good.",
        ],
        purpose="move it to the trash",
    )


def _permanent_confirmation(backups: list[BackupJob]) -> Confirmation:
    plan = Confirmation(
        **_confirmation_fields(backups), steps=["It is deleted at once, and cannot be taken back."]
    )
    wanted = deletion.needed_by_restores([backup.pk for backup in backups])
    reasons = [
        f"{detail.backup_label(each)}: a restore from it waits or runs."
        for each in backups
        if each.pk in wanted
    ]
    return replace(plan, blocked=plan.blocked + reasons)


def _confirmation_fields(backups: list[BackupJob]) -> dict[str, Any]:
    names = {backup.database_name for backup in backups}
    only = names.pop() if len(names) == 1 else ""
    what = "1 backup" if len(backups) == 1 else f"{len(backups)} backups"
    lost = [line for backup in backups[:MAX_LISTED] for line in detail.describe_losses(backup)]
    more = len(backups) - MAX_LISTED
    return {
        "title": f"Delete {what}" + (f" of {only}" if only else ""),
        "word": only or f"delete {what}",
        "lost": lost + ([f"{more} more."] if more > 0 else []),
        "kept": ["Other backups stay, and the databases are not touched."],
        "blocked": detail.deletion_blockers(backups) or ([] if backups else ["There is none to delete."]),
    }


def _format_trash_days() -> str:
    return "a day" if settings.TRASH_DAYS == 1 else f"{settings.TRASH_DAYS} days"
