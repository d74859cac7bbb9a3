"""The list of servers, a server's page and its actions, and the pages that enable and disable recovery.

`dashboard.accounts.permissions` restricts all of them to superusers.
"""

from __future__ import annotations

from collections.abc import Callable
from uuid import UUID

from django.contrib import messages
from django.db.models import Q
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import get_object_or_404, redirect
from django.urls import reverse
from django.views.decorators.http import require_http_methods, require_POST, require_safe

from dashboard.pages.common.base import current_user
from dashboard.pages.common.confirm import Confirmation
from dashboard.pages.common.local_times import localize_timestamps
from dashboard.pages.common.option_labels import with_labels
from dashboard.pages.common.views import USER_ERRORS, render_site_page, report_errors
from dashboard.pages.pitr.overview import PERIODS, ServerView
from dashboard.pages.pitr.settings_form import RecoverySettingsForm, SettingsForm
from dashboard.pages.pitr.transactions import (
    SearchForm,
    needs_selection,
    notable_transactions,
    transaction_rows,
)
from jobs.alarms.routine_rules import dismiss_alarm, mark_routine, remove_rule, rules_of
from jobs.drill.recovery.enqueue import enqueue_pitr_drill
from jobs.errors import ConfirmationRequired, InvalidValue
from jobs.metadata.sql import sanitize_text
from jobs.models import Database, PitrServer, RestoreJob
from jobs.pitr import moved_databases
from jobs.pitr.base_backup.enqueue import enqueue_base_backup
from jobs.pitr.base_backup.lineage import FIRST_MAJOR, pending_update, why_skipped
from jobs.pitr.base_backup.suspect_jobs import dismiss_job
from jobs.pitr.base_backup.withdrawal import resume_incrementals
from jobs.pitr.copies.second_status import second_status
from jobs.pitr.points.own_points import user_points
from jobs.pitr.servers import server_for
from jobs.pitr.setup import enable, grace, preflight
from jobs.pitr.setup.options import save_recovery_settings
from jobs.pitr.setup.other_hosts import has_unchecked_failover
from jobs.pitr.source import slot
from jobs.pitr.source.source_settings import slot_limit
from jobs.pitr.transactions.search import Query, list_transactions
from jobs.pitr.wal import upload_interval
from jobs.pitr.windows import chains_of
from jobs.runtime.finding import Finding
from jobs.runtime.request_limits import inspection_limit
from pgbr.util.text import join_first
from schedules.pitr_schedules import enable_pitr

MAX_POINTS = 25
MAX_SEARCH_LENGTH = 200

form_page = require_http_methods(["GET", "HEAD", "POST"])


def load_server(server_id: UUID) -> PitrServer:
    return get_object_or_404(PitrServer.objects.select_related("database", "storage"), pk=server_id)


def refuse(request: HttpRequest, server: PitrServer, error: Exception) -> HttpResponseBase:
    """Return to a server's page, and show a service's error there."""
    messages.error(request, with_labels(str(error)))
    return redirect("pitr-server", server.pk)


@require_safe
def server_list(request: HttpRequest) -> HttpResponseBase:
    servers = PitrServer.objects.select_related("storage").order_by("-enabled", "name")
    views = [ServerView(server) for server in servers]
    return render_site_page(request, "pitr/list.html", "Point-in-time recovery", views=views)


@require_safe
def server_page(request: HttpRequest, server_id: UUID) -> HttpResponseBase:
    server = load_server(server_id)
    upload_interval.request_upload(server)
    view = ServerView(server)
    period = request.GET.get("period", "")
    if period not in PERIODS:
        period = "all"
    search = sanitize_text(request.GET.get("q", "")).strip()[:MAX_SEARCH_LENGTH]
    points = user_points(server).filter(_matching(search))
    found = view.rows(points[: MAX_POINTS + 1])
    transactions = transaction_rows(server, view.chains, notable_transactions(server))
    return render_site_page(
        request,
        "pitr/server.html",
        f"Point-in-time recovery of {server.name}",
        server=server,
        view=view,
        slot_limit=slot_limit(server.max_retained_bytes, server.source_settings),
        period=period,
        periods=[(key, label) for key, (label, _) in PERIODS.items()],
        search=search,
        points=found[:MAX_POINTS],
        more_points=len(found) > MAX_POINTS,
        transactions=transactions,
        rules=rules_of(server),
        search_form=SearchForm(request, server),
        chart=view.chart(period, found[:MAX_POINTS], transactions),
        drop_sql=slot.drop_sql(server.slot_name) if server.slot_exists and not server.enabled else "",
        failover_sql=slot.drop_sql(server.slot_name) if has_unchecked_failover(server) else "",
        second=second_status(server),
        pending_deletions=list(map(localize_timestamps, grace.pending_deletions(server))),
        uploads=upload_interval.describe(server.upload_seconds),
        has_incrementals=(server.major or 0) >= FIRST_MAJOR and not pending_update(server),
        incrementals_skipped=why_skipped(server),
        has_drill=server.drill_id is not None and RestoreJob.objects.filter(pk=server.drill_id).exists(),
    )


@form_page
def transactions_page(request: HttpRequest, server_id: UUID) -> HttpResponseBase:
    """List the large transactions, or the result of a search, which is posted because it may have a key."""
    server = load_server(server_id)
    form = SearchForm(request, server, request.POST if request.method == "POST" else None)
    listing = form.search() if form.is_bound else list_transactions(server, Query(fold=True), wait=False)
    rows = transaction_rows(server, chains_of(server), listing.runs) if listing else []
    return render_site_page(
        request,
        "pitr/transactions.html",
        f"Transactions of {server.name}",
        invalid=listing is None,
        server=server,
        crumb="Transactions",
        search_form=form,
        forms={"search": form},
        listing=listing,
        notices=listing and list(map(localize_timestamps, listing.notices)),
        transactions=rows,
        selectable=needs_selection(rows),
    )


def _matching(search: str) -> Q:
    """Return the filter for the points whose database, table or qualified table name contains a text."""
    if not search:
        return Q()
    schema, _, table = search.rpartition(".")
    qualified = Q(schema_name__iendswith=schema, table_name__istartswith=table)
    return Q(database_name__icontains=search) | Q(table_name__icontains=search) | qualified


@require_POST
def start_base_backup(request: HttpRequest, server_id: UUID) -> HttpResponseBase:
    server = load_server(server_id)
    try:
        incremental = "incremental" in request.POST
        job_id = enqueue_base_backup(server, by=current_user(request), incremental=incremental)
        return redirect("admin:jobs_backupjob_change", job_id)
    except USER_ERRORS as error:
        return refuse(request, server, error)


@require_POST
def resume(request: HttpRequest, server_id: UUID) -> HttpResponseBase:
    server = load_server(server_id)
    if resume_incrementals(server, by=current_user(request)):
        messages.success(request, f"Incremental base backups of {server.name} are resumed.")
    return redirect("pitr-server", server.pk)


@require_POST
def change_routine(request: HttpRequest, server_id: UUID) -> HttpResponseBase:
    server, user = load_server(server_id), current_user(request)
    try:
        if "remove" in request.POST:
            rule = remove_rule(server, request.POST["remove"], by=user)
            messages.success(request, f"The rule is removed: {rule}.")
            return redirect("pitr-server", server.pk)
        if "dismiss" in request.POST:
            incident = dismiss_alarm(server, request.POST["dismiss"], by=user)
            messages.success(request, f"The alarm is dismissed: {incident}.")
            return redirect("admin:index")
        rules = []
        for change_id in request.POST.getlist("mark") or [""]:
            rules += mark_routine(server, change_id, by=user)
    except USER_ERRORS as error:
        return refuse(request, server, error)
    marked = join_first(list(map(str, rules)), 3, "; ")
    messages.success(
        request, f"Marked as routine: {marked}. You can take that back on the recovery page of {server.name}."
    )
    return redirect("admin:index")


@require_POST
def dismiss_suspect_job(request: HttpRequest, job_id: UUID) -> HttpResponseBase:
    with report_errors(request):
        dismiss_job(job_id, by=current_user(request))
        messages.info(request, "The warning is dismissed.")
    return redirect("admin:index")


@require_POST
def start_drill(request: HttpRequest, server_id: UUID) -> HttpResponseBase:
    server = load_server(server_id)
    try:
        return redirect("admin:jobs_restorejob_change", enqueue_pitr_drill(server, by=current_user(request)))
    except USER_ERRORS as error:
        return refuse(request, server, error)


@form_page
def enable_page(request: HttpRequest, database_id: UUID) -> HttpResponseBase:
    database = get_object_or_404(Database.objects.select_related("user"), pk=database_id)
    server = server_for(database)
    if server is not None and server.enabled:
        messages.info(request, f"Point-in-time recovery is already enabled for {server.name}.")
        return redirect("pitr-server", server.pk)
    form = SettingsForm(request, database, server)
    findings = [] if form.errors else _findings(request, database, form)
    blocked = any(finding.level == "stop" for finding in findings)
    asked = request.POST.get("step") == "go"
    if asked and form.is_valid() and not blocked and (enabled := _save(request, database, form)):
        messages.success(request, f"Point-in-time recovery is enabled for {enabled.name}.")
        return redirect("pitr-server", enabled.pk)
    return render_site_page(
        request,
        "pitr/settings.html",
        f"Enable point-in-time recovery for {database.name}",
        invalid=asked or bool(form.errors),
        form=form,
        forms={"settings": form},
        findings=findings,
        blocked=blocked,
        enabling=True,
        back=reverse("admin:jobs_database_overview", args=[database.pk]),
    )


@require_POST
def dismiss_move(request: HttpRequest, database_id: UUID) -> HttpResponseBase:
    database = get_object_or_404(Database.objects.select_related("user"), pk=database_id)
    if moved_databases.dismiss(database, by=current_user(request)):
        messages.info(request, f"{database.name} stays without point-in-time recovery.")
    return redirect("admin:jobs_database_overview", database.pk)


@form_page
def settings_page(request: HttpRequest, server_id: UUID) -> HttpResponseBase:
    server = load_server(server_id)
    form: RecoverySettingsForm
    if server.enabled and server.database is not None:
        form = SettingsForm(request, server.database, server)
        saved = form.is_valid() and _save(request, server.database, form)
    else:
        form = RecoverySettingsForm(request, {"recovery_settings": server.recovery_settings})
        saved = form.is_valid() and save_recovery_settings(
            server, form.cleaned_data["recovery_settings"], by=current_user(request)
        )
    if saved:
        messages.success(request, "The settings were saved.")
        return redirect("pitr-server", server.pk)
    return render_site_page(
        request,
        "pitr/settings.html",
        f"Recovery settings of {server.name}",
        invalid=bool(form.errors),
        server=server,
        crumb="Settings",
        form=form,
        forms={"settings": form},
        back=reverse("pitr-server", args=[server.pk]),
    )


def _findings(request: HttpRequest, database: Database, form: SettingsForm) -> list[Finding]:
    try:
        with inspection_limit.acquire(current_user(request)):
            return preflight.check(database, form.settings())
    except USER_ERRORS as error:
        return [Finding("stop", "The checks could not run", str(error))]


def _save(request: HttpRequest, database: Database, form: SettingsForm) -> PitrServer | None:
    """Apply the form's settings and return the server, or add the refusal to the form and return None."""
    user, typed = current_user(request), request.POST.get("word", "").strip()
    try:
        return enable_pitr(
            database,
            form.settings(),
            by=user,
            delete_now=form.deletes_now,
            confirm=typed,
            accept=form.cleaned_data["accept"],
        )
    except ConfirmationRequired as needed:
        form.unconfirmed = needed
        form.add_error(None, localize_timestamps(str(needed)))
        return None
    except USER_ERRORS as error:
        field = error.field if isinstance(error, InvalidValue) and error.field in form.fields else None
        form.add_error(field, with_labels(str(error)))
        return None


@form_page
def disable_page(request: HttpRequest, server_id: UUID) -> HttpResponseBase:
    server = load_server(server_id)
    plan = Confirmation(
        title=f"Disable point-in-time recovery for {server.name}",
        word=server.name if server.enabled else "",  # Otherwise this only tries to drop the slot again.
        steps=[
            "pgbr stops streaming WAL, taking base backups and running drills. Later changes cannot be "
            "recovered to a point in time.",
            f"The replication slot {server.slot_name} is dropped.",
        ],
        kept=["The stored base backups and WAL. You can still recover from them.", "All other backups."],
        verb="Disable",
        purpose="disable it",
        unchanged="Nothing was changed.",
    )

    def disable() -> HttpResponseBase:
        if enable.disable(server, by=current_user(request), slot_dropped="slot_dropped" in request.POST):
            messages.warning(request, "Point-in-time recovery is disabled, but the slot was not dropped.")
        else:
            messages.success(request, "Point-in-time recovery is disabled, and the slot was dropped.")
        return redirect("pitr-server", server.pk)

    return _confirm(request, server, plan, disable)


@form_page
def delete_page(request: HttpRequest, server_id: UUID) -> HttpResponseBase:
    server = load_server(server_id)
    plan = Confirmation(
        title=f"Delete the recovery data of {server.name}",
        word=server.name,
        lost=[
            f"Its base backups, WAL and recovery points in the storage {each.name}."
            for each in server.storages
        ],
        kept=["The server's databases and all other backups."],
        blocked=["Point-in-time recovery is enabled. Disable it first."] if server.enabled else [],
    )

    def delete() -> HttpResponseBase:
        enable.forget(server, by=current_user(request))
        state = "is being" if PitrServer.objects.filter(pk=server.pk).exists() else "was"
        messages.success(request, f"The recovery data of {server.name} {state} deleted.")
        return redirect("pitr-list")

    return _confirm(request, server, plan, delete)


def _confirm(
    request: HttpRequest, server: PitrServer, plan: Confirmation, act: Callable[[], HttpResponseBase]
) -> HttpResponseBase:
    """Show a confirmation page, or call `act` once the user has typed the server's name."""
    back = reverse("pitr-server", args=[server.pk])
    asked = request.method == "POST" and not plan.blocked
    if asked and request.POST.get("word", "").strip() == plan.word.strip():
        try:
            return act()
        except USER_ERRORS as error:
            return refuse(request, server, error)
    template = "common/confirm.html"
    return render_site_page(request, template, plan.title, invalid=asked, plan=plan, back=back, wrong=asked)
