"""The base admin for restores and migrations, and its confirmation pages.

Both write to a target database and may keep its previous data, so that they can be undone and redone.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from typing import Any
from urllib.parse import urlencode

from django.contrib import admin, messages
from django.db.models import QuerySet
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import URLPattern, reverse

from dashboard.pages.common import formats
from dashboard.pages.common.base import SEARCH_SCOPE_HELP, current_user
from dashboard.pages.common.bulk_delete import confirm_bulk_delete, confirmation_url, selected_rows
from dashboard.pages.common.confirm import Confirmation, confirm_action
from dashboard.pages.common.job_admin import HistoryAdmin
from dashboard.pages.common.views import USER_ERRORS, render_page, report_errors
from dashboard.pages.restore.forms import MODE_DESCRIPTIONS
from dashboard.pages.restore.selected_tables import new_table_name
from dashboard.pages.restore.switch_over import switch_over_page
from jobs.connections.conninfo import usable_conninfo
from jobs.databases.discovery import registered_names
from jobs.history.bulk_delete import DeletionSelection
from jobs.kinds import DRILLS, REPAIRS
from jobs.models import ActivityEvent, Database, MigrationJob, RestoreJob, WritingRow
from jobs.runtime.acceptance import RisksNotAccepted
from jobs.runtime.summaries import subject_of
from jobs.undo import operations
from jobs.undo.drop_copy import drop_copy, has_copy
from pgbr.postgres.restore.options import DESTRUCTIVE_MODES

LOCK_NOTICE = "The tables are locked while their rows are copied. Other tables are not changed."
DISCONNECT_NOTICE = "All connections to both databases are terminated. The swap takes a few seconds."


def describe_kept_rows(row: WritingRow) -> str:
    if row.kind in REPAIRS:
        return f"the copy of the rows that the repair changed in {row.target_name}"
    if table := new_table_name(row.flags):
        return f"the {'rows' if row.undone_at else 'record'} of the new table {table} in {row.target_name}"
    state = "previous" if row.undone_at is None else "restored"
    return f"the {state} rows of the selected tables in {row.target_name}"


def _adapt_for_kept_rows(plan: Confirmation, row: RestoreJob | MigrationJob) -> Confirmation:
    """Adapt an undo or redo confirmation page to a restore of selected tables in place.

    Such a restore switches the tables' rows instead of swapping whole databases. For any other job,
    return `plan` unchanged.
    """
    if not row.uses_undo_tables:
        return plan
    until = format_expiry(row)
    if table := new_table_name(row.flags):
        removed = f"is dropped. Its rows are saved, so you can bring it back {until}"
        effect = "is created again with its saved rows" if row.undone_at else removed
        steps = [f"The table {table} in {row.target_name} {effect}.", "The original table is not changed."]
        return replace(plan, steps=steps, purpose="confirm")
    if row.undone_at is None:
        effect = (
            "get their previous rows back. Tables and views that the restore created are dropped, with any "
            "indexes or triggers that were added to them since"
        )
    else:
        effect = "get the restored rows again"
    steps = [
        f"The selected tables in {row.target_name} {effect}.",
        f"The rows being replaced are saved, including recent changes, so you can switch back {until}.",
        LOCK_NOTICE,
    ]
    return replace(plan, steps=steps, purpose="confirm")


class TargetJobAdmin[TargetJob: RestoreJob | MigrationJob](HistoryAdmin[TargetJob]):
    """Base admin for restores and migrations, with views to undo, redo and drop the replaced data."""

    selection_field: str  # The field of `DeletionSelection` that receives the rows of a bulk deletion.
    actions = ["cancel", "rerun", "delete_chosen"]
    search_help_text = f"Search by ID prefix, or by name or error text ({SEARCH_SCOPE_HELP})."

    @admin.display(description="mode", ordering="mode")
    def how(self, row: TargetJob) -> str:
        return row.mode or formats.EMPTY_VALUE

    def get_urls(self) -> list[URLPattern]:
        return [
            self.list_path("delete/", "delete_many", self.delete_many_view),
            self.row_path("undo", self.undo_view, post=False),
            self.row_path("redo", self.redo_view, post=False),
            self.row_path("drop", self.drop_view, post=False),
            self.row_path("drop_copy", self.drop_copy_view, post=False),
            self.row_path("switch_over", partial(switch_over_page, self), post=False),
            self.row_path("again", self.confirm_rerun_view, post=False),
            self.row_path("forget", self.delete_history_view, post=False),
            *super().get_urls(),
        ]

    def changelist_view(self, request: HttpRequest, extra_context: Any = None) -> Any:
        kept = [PreviousDatabase(row) for row in operations.list_previous_databases(current_user(request))]
        return super().changelist_view(request, {"kept": kept} | (extra_context or {}))

    def detail_context(self, request: HttpRequest, row: TargetJob) -> dict[str, Any]:
        register = registration_url(row)
        by_url = isinstance(row, MigrationJob) and bool(row.target_sealed_url)
        return super().detail_context(request, row) | {
            "about": self.about(row),
            "mode": MODE_DESCRIPTIONS.get(row.mode, row.mode),
            "register": register,
            # A database that can no longer be added to pgbr has been added, or has no usable connection.
            "can_drop_copy": has_copy(row) and (bool(register) or by_url),
            "previous_data": describe_previous_data(row),
            "undone_by": undone_by(row),
            "can_undo": can_undo(row),
            "can_redo": can_redo(row),
            "can_drop": can_drop(row),
        }

    def undo_view(self, request: HttpRequest, row: TargetJob) -> HttpResponseBase:
        plan = _adapt_for_kept_rows(undo_confirmation(row), row)
        undo = partial(operations.undo, accept=request.POST.getlist("accept"))
        return self._confirm_and_run(request, row, plan, undo, operations.undo_message(row))

    def redo_view(self, request: HttpRequest, row: TargetJob) -> HttpResponseBase:
        plan = _adapt_for_kept_rows(redo_confirmation(row), row)
        redo = partial(operations.redo, accept=request.POST.getlist("accept"))
        return self._confirm_and_run(request, row, plan, redo, operations.redo_message(row))

    def drop_view(self, request: HttpRequest, row: TargetJob) -> HttpResponseBase:
        plan = drop_confirmation(row)
        if name := row.held_name:
            lost = f"The held database {name}. A re-run then has to load it again."
            plan = replace(plan, title=f"Drop {name}", word=name, lost=[lost], blocked=[])
        elif row.uses_undo_tables:
            after = "The repair can then not be undone or redone." if row.kind in REPAIRS else ""
            if new_table_name(row.flags) and not row.undone_at:
                after = "The restore can then not be undone."
            lost = f"{row.kept_name}, which holds {describe_kept_rows(row)}. "
            lost += after or "They cannot be recovered."
            plan = replace(plan, lost=[lost], kept=["The live tables and all backups stay unchanged."])
        return self._confirm_and_run(request, row, plan, operations.drop_previous)

    def drop_copy_view(self, request: HttpRequest, row: TargetJob) -> HttpResponseBase:
        page, name = self.detail_url(row), row.target_name

        def do() -> HttpResponseBase:
            with report_errors(request):
                existed = drop_copy(row, by=current_user(request))
                messages.success(request, f"Dropped {name}." if existed else f"{name} was already gone.")
            return redirect(page)

        return confirm_action(self, request, drop_copy_confirmation(row), do, back=page)

    def rerun_view(self, request: HttpRequest, row: TargetJob) -> HttpResponseBase:
        """Rerun the job. If it replaces or modifies data, or has met risks, first ask again."""
        if row.mode in DESTRUCTIVE_MODES or (row.kind.writes and row.risks):
            return redirect(self.url_name("again"), row.pk)
        return super().rerun_view(request, row)

    def confirm_rerun_view(self, request: HttpRequest, row: TargetJob) -> HttpResponseBase:
        rerun = partial(self.rerun_and_show, request, row, confirmed=True)
        return confirm_action(self, request, rerun_confirmation(row), rerun, back=self.detail_url(row))

    def delete_history_view(self, request: HttpRequest, row: TargetJob) -> HttpResponseBase:
        plan, back = delete_confirmation(row), self.url_name("changelist")
        return self._confirm_and_run(request, row, plan, operations.delete_job, "Deleted the job.", back)

    @admin.action(description="Delete selected jobs …")
    def delete_chosen(self, request: HttpRequest, chosen: QuerySet[TargetJob]) -> HttpResponseBase:
        return redirect(confirmation_url(request, chosen, self.url_name("delete_many")))

    def delete_many_view(self, request: HttpRequest) -> HttpResponseBase:
        rows: dict[str, Any] = {self.selection_field: selected_rows(self, request)}
        return confirm_bulk_delete(
            self, request, DeletionSelection(**rows), back=reverse(self.url_name("changelist"))
        )

    def _confirm_and_run(
        self,
        request: HttpRequest,
        row: TargetJob,
        plan: Confirmation,
        act: Callable[..., str | None],
        message: str = "",
        back: str = "",
    ) -> HttpResponseBase:
        """Ask for confirmation, then call `act` on the row and show its result or `message` on success.

        Success redirects to `back`, if given. Otherwise the user returns to the row's page.
        """
        page = self.detail_url(row)

        def do() -> HttpResponseBase:
            try:
                result = act(row, by=current_user(request))
            except RisksNotAccepted as stop:
                asking = replace(plan, risks=stop.risks)
                return render_page(
                    self, request, "common/confirm.html", plan.title, invalid=True, plan=asking, back=page
                )
            except USER_ERRORS as error:
                messages.error(request, str(error))
                return redirect(page)
            messages.success(request, result or message)
            return redirect(back or page)

        return confirm_action(self, request, plan, do, back=page)


def _qualified_name(name: str, row: RestoreJob | MigrationJob) -> str:
    """Qualify a database name with its connection, since different servers often share names."""
    where = subject_of(row).connection
    return name if where in ("", row.target_name) else f"{name} (connection: {where})"


def can_undo(row: RestoreJob | MigrationJob) -> bool:
    return can_drop(row) and row.undone_at is None


def can_redo(row: RestoreJob | MigrationJob) -> bool:
    return can_drop(row) and row.undone_at is not None


def can_drop(row: RestoreJob | MigrationJob) -> bool:
    return row.kept_name is not None and row.status not in formats.UNFINISHED


def describe_previous_data(row: RestoreJob | MigrationJob) -> str:
    """Describe the data that a restore or migration keeps so that it can be undone or redone.

    This is the previous database or table rows, or the restored ones after an undo.
    """
    if row.uses_undo_tables:
        return describe_kept_rows(row)
    if row.undone_at is None:
        return f"the previous version of {row.target_name}"
    return f"the restored version of {row.target_name}, set aside by Undo"


def undone_by(row: RestoreJob | MigrationJob) -> str:
    """Return the name of the user who undid the job, or "" if the audit log does not record it."""
    if row.undone_at is None:
        return ""
    kind = str(row._meta.verbose_name)
    events = ActivityEvent.objects.filter(object_type=kind, object_id=str(row.pk), action="undo")
    return events.order_by("-id").values_list("username", flat=True).first() or ""


@dataclass(frozen=True)
class PreviousDatabase:
    """An entry in the list of previous databases that restores and migrations have retained."""

    row: RestoreJob | MigrationJob

    @property
    def page(self) -> str:
        return self._url("change")

    @property
    def undo(self) -> str:
        return self._url("undo") if can_undo(self.row) else ""

    @property
    def redo(self) -> str:
        return self._url("redo") if can_redo(self.row) else ""

    @property
    def drop(self) -> str:
        return self._url("drop") if can_drop(self.row) else ""

    @property
    def what(self) -> str:
        return describe_previous_data(self.row)

    @property
    def where(self) -> str:
        return subject_of(self.row).connection

    def _url(self, step: str) -> str:
        return reverse(f"admin:jobs_{self.row._meta.model_name}_{step}", args=[self.row.pk])


def undo_confirmation(row: RestoreJob | MigrationJob) -> Confirmation:
    blocked = [] if can_undo(row) else ["There is no previous database to switch back to."]
    plan = _swap_confirmation(row, "Undo", returns_to="previous", keeps="restored", blocked=blocked)
    if row.kind.undo_warning:
        plan.steps.append(f"{row.kind.undo_warning}.")
    return plan


def redo_confirmation(row: RestoreJob | MigrationJob) -> Confirmation:
    blocked = [] if can_redo(row) else ["The job was not undone, or the restored data has been dropped."]
    return _swap_confirmation(row, "Redo", returns_to="restored", keeps="current", blocked=blocked)


def _swap_confirmation(
    row: RestoreJob | MigrationJob, verb: str, *, returns_to: str, keeps: str, blocked: list[str]
) -> Confirmation:
    return Confirmation(
        title=f"{verb} the {row.kind.label} into {row.target_name}",
        word=row.target_name,
        steps=[
            f"{_qualified_name(row.target_name, row)} returns to its {returns_to} state: "
            f"{row.kept_name} is renamed to {row.target_name}.",
            f"The {keeps} database is kept, including all changes made since. You can switch back to it "
            f"{format_expiry(row)}.",
            DISCONNECT_NOTICE,
        ],
        blocked=blocked,
        verb=verb,
        purpose="swap the databases",
        cannot=f"{verb} is not available.",
        unchanged="Nothing was changed.",
    )


def format_expiry(row: RestoreJob | MigrationJob) -> str:
    return f"until {formats.exact(row.kept_until)}" if row.kept_until else "until you drop it"


def drop_confirmation(row: RestoreJob | MigrationJob) -> Confirmation:
    return Confirmation(
        title=f"Drop {row.kept_name or 'the previous database'}",
        word=row.kept_name or "",
        lost=[
            f"The database {_qualified_name(row.kept_name or '', row)}: "
            f"{describe_previous_data(row)}. It cannot be recovered."
        ],
        kept=[f"The database {row.target_name} and all backups stay unchanged."],
        blocked=[] if can_drop(row) else ["This job has no previous database."],
        verb="Drop",
        purpose="drop it permanently",
        cannot="There is nothing to drop.",
        unchanged="Nothing was dropped.",
    )


def drop_copy_confirmation(row: RestoreJob | MigrationJob) -> Confirmation:
    return Confirmation(
        title=f"Drop the copy {row.target_name}",
        word=row.target_name,
        steps=[
            "The database is dropped only if it is still the one that this job created, nobody has added it "
            "to pgbr and nobody is connected to it. pgbr cannot see an application that is disconnected now."
        ],
        lost=[
            f"The database {_qualified_name(row.target_name, row)}, with everything written to it since the "
            f"{row.kind.label}. It cannot be recovered."
        ],
        kept=["All other databases and all backups stay unchanged."],
        blocked=[] if has_copy(row) else ["This job has no copy that pgbr can drop."],
        verb="Drop copy",
        purpose="drop it permanently",
        cannot="There is nothing to drop.",
        unchanged="Nothing was dropped.",
    )


def _describe_job(row: RestoreJob | MigrationJob) -> str:
    return f"{row.kind.label} {row.kind.preposition} {row.target_name}"


def rerun_confirmation(row: RestoreJob | MigrationJob) -> Confirmation:
    kept = "The current database is kept for Undo." if row.rerun_mode in ("replace", "refresh") else ""
    target = _qualified_name(row.target_name, row)
    how = "without a new preview" if row.kind in REPAIRS else f"restore mode: {row.rerun_mode}"
    return Confirmation(
        title=f"Re-run the {_describe_job(row)}",
        word=row.target_name,
        steps=[f"The job writes to {target} ({how}). {kept}".strip()],
        risks=row.found_risks,
        verb="Re-run",
        purpose="re-run the job",
        cannot="This job cannot be re-run.",
        unchanged="No job was queued.",
    )


def delete_confirmation(row: RestoreJob | MigrationJob) -> Confirmation:
    if not row.kind.writes:
        return Confirmation(
            title=f"Delete the {row.kind.label} of {subject_of(row).connection}",
            word="",
            lost=["The job record, including its log and warnings."],
            kept=["The backup and its drill result."] if row.kind in DRILLS else [],
        )
    blocked = ["The job has not finished. Cancel it first."] if row.status in formats.UNFINISHED else []
    if row.kept_name is not None:
        blocked.append(f"The job still keeps {row.kept_name} for Undo. Drop that first.")
    return Confirmation(
        title=f"Delete the {_describe_job(row)}",
        word=row.target_name,
        lost=["The job record, including its options, log and warnings."],
        kept=[f"The database {row.target_name} and all backups stay unchanged."],
        blocked=blocked,
    )


def registration_url(row: RestoreJob | MigrationJob) -> str:
    """Return the URL of the page that adds a database created by a restore or migration to pgbr.

    The page uses the credentials that created the database. Return "" if there is no database to add.
    """
    if row.status != "completed" or row.mode != "new" or row.dropped_at:
        return ""
    pk = row.database_id if isinstance(row, RestoreJob) else row.target_database_id
    database = Database.objects.filter(pk=pk).select_related("user").first() if pk else None
    conninfo = usable_conninfo(database)
    if database is None or conninfo is None or row.target_name in registered_names(database.user, conninfo):
        return ""
    page = reverse("admin:jobs_database_discover", args=[database.pk])
    return f"{page}?{urlencode({'name': row.target_name})}"
