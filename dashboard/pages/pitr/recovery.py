"""The recovery page: a form, a confirmation that says what changes, and then the job's page."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.utils.dateparse import parse_datetime

from dashboard.pages.common import secret_inputs
from dashboard.pages.common.base import current_user, requested_row
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.views import USER_ERRORS, render_site_page
from dashboard.pages.pitr.recovery_form import (
    EMPTY,
    NEW,
    TABLES,
    RecoveryForm,
    initial_for_point,
    initial_for_time,
    initial_like,
)
from dashboard.pages.pitr.views import form_page, load_server, refuse
from dashboard.pages.restore.selected_tables import SelectedObjects
from dashboard.pages.restore.source import repair_url
from jobs.errors import ServiceError
from jobs.kinds import RECOVERY
from jobs.metadata.sql import sanitize_text
from jobs.models import Database, PitrServer, RecoveryPoint, RestoreJob
from jobs.pitr.older_servers import find_target
from jobs.pitr.points.catalog_names import fully_logged_databases
from jobs.pitr.recovery.enqueue import RecoveryOrder
from jobs.pitr.recovery.record import recorded_target
from jobs.pitr.windows import windows_of
from jobs.requests.approval import Blocked, NotConfirmed, check_order
from jobs.restore.check import CheckResult
from jobs.runtime.finding import Finding
from jobs.times import format_time
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.options import DESTRUCTIVE_MODES, PRESET_LABELS
from pgbr.util.text import format_names


@dataclass(frozen=True)
class Review:
    """The contents of the confirmation page. `moment` is in the time zone that the user chose."""

    order: RecoveryOrder
    moment: datetime
    check: CheckResult

    @property
    def time(self) -> str:
        return format_time(self.moment, self.moment.tzinfo or UTC)

    @property
    def zone_details(self) -> str:
        """Return the time zone's name and the same time in UTC, or "" if it is in UTC."""
        if self.moment.tzname() == "UTC":
            return ""
        return f"{self.moment.tzinfo}, or {format_time(self.moment)}"

    @property
    def concerns(self) -> list[Finding]:
        """Return the blockers and warnings. The other findings would only repeat `effects`."""
        return [finding for finding in self.check.findings if finding.level != "ok"]

    @property
    def may_have_unlogged_tables(self) -> bool:
        return self.order.source_name not in fully_logged_databases(self.order.server, self.moment)

    @property
    def repair_url(self) -> str:
        """The address of the repair form for the same time and tables."""
        order = self.order
        at = order.point.time - timedelta(microseconds=1) if order.point else self.moment
        tables = order.flags.get("tables", ())
        return repair_url(
            tables, server=order.server.pk, at=at.isoformat(), source_database=order.source_name
        )

    @property
    def word(self) -> str:
        """Return the name that the user must type, or "" if no existing data changes."""
        return self.order.target_name if self.order.mode in DESTRUCTIVE_MODES else ""

    @property
    def flags(self) -> RestoreFlags:
        return RestoreFlags.from_dict(self.order.flags).for_new_job(self.order.mode)

    @property
    def effects(self) -> list[str]:
        source, target = self.order.source_name or "the source database", self.order.target_name
        flags, selected = self.flags, SelectedObjects.from_flags(self.order.flags)
        if not flags.restores_everything:
            source = f"the selected part of {source}"
        if self.order.mode == NEW:
            return [
                f"The new database {target} is created with the contents of {source} at that time.",
                "No existing database is changed.",
            ]
        if self.order.mode == EMPTY:
            state = "stays empty" if flags.in_one_transaction(EMPTY) else "may be partly filled"
            return [
                f"The empty database {target} receives the contents of {source} at that time.",
                f"It {state} if the recovery fails. No other database is changed.",
            ]
        if self.order.mode == TABLES and flags.as_table:
            return [
                f"The new table {flags.as_table} in {target} gets the rows of {selected} at that time.",
                "No existing table is changed.",
            ]
        if self.order.mode == TABLES and not self.check.in_place:
            return [
                f"pgbr writes the contents of {source} at that time directly into {target}.",
                "Existing objects are dropped first, with all their rows."
                if flags.clean
                else "Rows that already exist are duplicated or rejected.",
                "With these options, the recovery cannot be undone.",
            ]
        if self.order.mode == TABLES:
            return self._table_effects(selected)
        return [
            f"The whole database {target} is replaced with the contents of {source} at that time. Later "
            "changes disappear from all of its tables.",
            f"All connections to {target} are terminated.",
            "The current database is kept under another name, so you can undo the recovery on its page.",
        ]

    def _table_effects(self, selected: SelectedObjects) -> list[str]:
        effects = [
            f"pgbr recovers {selected} in {self.order.target_name}, with the rows committed up to that time. "
            "A dropped table is created again."
        ]
        existing = self.check.losses.unverified
        if existing:
            effects.append(
                f"The rows of {format_names(existing)} are replaced, and queries on them wait meanwhile. The "
                "current rows, including those written after that time, are kept only for Undo."
            )
        return [*effects, "Other tables keep their current rows.", "You can undo the recovery on its page."]


@form_page
def recovery_page(request: HttpRequest, server_id: UUID) -> HttpResponseBase:
    server = load_server(server_id)
    sent = request.POST if request.method == "POST" else request.GET
    try:
        if request.method != "POST" and "like" in sent:
            return _form_like(request)
        _, point = find_target(server, None, sent.get("before") or None)
    except ServiceError as error:
        return refuse(request, server, error)
    step, _, preset = request.POST.get("step", "").partition(":")
    if request.method == "POST":
        form = RecoveryForm(request, server, point, request.POST)
    else:
        form = RecoveryForm(request, server, point, initial=_linked_values(request, server, point))
        if sent.get("check"):
            form = RecoveryForm(request, server, point, form.shown_values())
            form.fields["mode"].required = False  # The check then chooses it from the target's state.
    is_valid = form.is_valid()  # This also keeps a private key in the session.
    if step == "preset":
        form = RecoveryForm(
            request, server, point, initial=form.options.with_preset(form.shown_values(), preset)
        )
    elif is_valid and step != "edit":
        try:
            return _confirm_or_enqueue(request, server, form)
        except USER_ERRORS as error:
            form.add_error(None, with_labels(str(error), "recovery"))
    return _render_form(request, server, form)


def _linked_values(request: HttpRequest, server: PitrServer, point: RecoveryPoint | None) -> dict[str, Any]:
    """Return the defaults, with the choices in the query string. `time` is read as if it were typed."""
    database = requested_row(request, "database", Database)
    if point is None:
        values = initial_for_time(server, database or server.database, _requested_time(request))
    else:
        values = initial_for_point(server, point) | (
            {"database": database.pk, "name": ""} if database else {}
        )
    fields = {"time": "at", **{name: name for name in ("mode", "tables", "source_database", "missing_roles")}}
    return values | {
        name: sanitize_text(request.GET[key]) for key, name in fields.items() if key in request.GET
    }


def _form_like(request: HttpRequest) -> HttpResponseBase:
    """Show the form with the choices of the job in `?like=`. Raise `ServiceError` if its source is gone."""
    job = requested_row(request, "like", RestoreJob)
    if job is None or job.kind is not RECOVERY:
        raise Http404("There is no such recovery.")
    server, source, at, point = recorded_target(job)
    if job.mode != TABLES and job.flags.get("tables"):
        messages.warning(
            request, "That job selected tables, but with its scope this form recovers all tables."
        )
    return _render_form(
        request, server, RecoveryForm(request, server, point, initial=initial_like(job, source, at))
    )


def _requested_time(request: HttpRequest) -> datetime | None:
    """Return the time in `?at=`, which the chart's bars link to.

    It is rounded up to a second, because the first bar starts with the window.
    """
    try:
        found = parse_datetime(request.GET.get("at", ""))
        if found is None or found.tzinfo is None:
            return None
        return found.astimezone(UTC) + timedelta(microseconds=-found.microsecond % 10**6)
    except ValueError, OverflowError:
        return None


def _render_form(request: HttpRequest, server: PitrServer, form: RecoveryForm) -> HttpResponseBase:
    return render_site_page(
        request,
        "pitr/recover.html",
        f"Recover to just before {form.point}" if form.point else "Recover to a point in time",
        invalid=request.method == "POST" and bool(form.errors or form.options.errors),
        server=server,
        crumb="Recover",
        form=form,
        forms={"recovery": form, "options": form.options},
        presets=PRESET_LABELS,
        point=form.point,
        windows=[] if form.point else windows_of(server),
    )


def _confirm_or_enqueue(request: HttpRequest, server: PitrServer, form: RecoveryForm) -> HttpResponseBase:
    checked = check_order(form.order(), by=current_user(request))
    order, asked = checked.order, request.POST.get("step") == "go"
    is_wrong = False
    if asked:
        try:
            job_id = checked.accepting(request.POST.getlist("accept")).enqueue(request.POST.get("word"))
        except NotConfirmed:
            is_wrong = True
        except Blocked as error:
            messages.error(request, with_labels(str(error), "recovery"))
        else:
            secret_inputs.clear_secrets(request)
            return redirect("admin:jobs_restorejob_change", job_id)
    return render_site_page(
        request,
        "pitr/confirm.html",
        f"Confirm the recovery into {order.target_name}",
        invalid=asked,
        server=server,
        crumb="Recover",
        order=order,
        review=Review(order, form.moment, checked.result),
        fields=form.confirmed_values(order),
        checked=checked,
        wrong=is_wrong,
    )
