"""Views for a database's actions: back up, restore, test the connection and discover other databases."""

from __future__ import annotations

from typing import Any

from django.contrib import messages
from django.http import HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse
from django.utils.html import format_html

from dashboard.pages.common import formats
from dashboard.pages.common.base import OwnedAdmin, current_user
from dashboard.pages.common.views import USER_ERRORS, render_page
from jobs.access.audit import record_action
from jobs.catalog.backup_queries import good_backups
from jobs.catalog.latest import describe_newer_damage
from jobs.catalog.storages import find_default_storage, lacks_default
from jobs.databases import discovery
from jobs.databases.registration import check_connection
from jobs.errors import ServiceError
from jobs.models import BackupJob, Database
from jobs.models.scope_queries import preferred
from jobs.services import backup_at_once


def back_up_now(request: HttpRequest, database: Database) -> HttpResponseBase:
    """Enqueue a backup, unless one is already in progress, and redirect to the job's page."""
    try:
        job, is_new = backup_at_once(database, by=current_user(request))
    except ServiceError as error:
        messages.error(request, str(error))
        return redirect("admin:jobs_database_overview", database.pk)
    if not is_new:
        messages.info(request, f"A backup of {database.name} had already been requested. This is that job.")
    elif warning := _destination_warning(database):
        messages.warning(request, warning)
    return redirect("admin:jobs_backupjob_change", job)


def describe_destination(database: Database) -> str:
    """Name the storage for the database's backups, such as "the storage “offsite” (encrypted)"."""
    storage = database.storage or find_default_storage()
    if storage is None:
        return "the default storage (none is configured)" if lacks_default() else "the default storage"
    return f"the storage “{storage.name}” ({'encrypted' if storage.seal_to else 'not encrypted'})"


def _destination_warning(database: Database) -> str:
    """Return a warning if the database's schedules all write to other storages than "Back up now", or ""."""
    used = dict(database.schedules.filter(enabled=True).values_list("storages", "storages__name"))
    if not used or None in used:  # A schedule without storages uses the database's.
        return ""
    storage = database.storage or find_default_storage()
    if storage is not None and storage.pk in used:
        return ""
    names = " and ".join(f"“{name}”" for name in sorted(used.values()))
    return (
        f"“Back up now” uses {describe_destination(database)}, but scheduled backups of {database.name} go "
        f"to {names}. To choose where manual backups go, set Storage on the database's Settings tab."
    )


def restore_newest(request: HttpRequest, database: Database) -> HttpResponseBase:
    """Redirect to the restore page of the newest full backup, with the preflight checks run.

    With `?mode=new`, the page is set to restore into a new database.
    """
    newest = preferred(good_backups(BackupJob.objects.filter(database=database)))
    if newest is None:
        messages.error(request, f"{database.name} has no successful backup to restore.")
        return redirect("admin:jobs_database_overview", database.pk)
    if damage := describe_newer_damage(database.name, newest, newest.scope.coverage):
        messages.warning(request, f"{damage} This backup is older, so check its time.")
    query = "?check=1&mode=new" if request.GET.get("mode") == "new" else "?check=1"
    return redirect(reverse("admin:jobs_backupjob_restore", args=[newest.pk]) + query)


def test_connection(request: HttpRequest, database: Database, *, saved: bool) -> HttpResponseBase:
    """Test the connection, report the result and redirect to the database's page.

    `saved` means that the database was just saved with new connection settings. The page keeps showing a
    failure after the message is gone.
    """
    try:
        facts = check_connection(database)
    except USER_ERRORS as error:
        reason = "was saved, but the connection test failed. See the error below."
        messages.error(request, f"{database.name} {reason}" if saved else f"{database.name}: {error}")
    else:
        _report_connection(request, database, facts, saved=saved)
    record_action(current_user(request), "test", database)
    return redirect("admin:jobs_database_overview", database.pk)


def _report_connection(
    request: HttpRequest, database: Database, facts: dict[str, Any], *, saved: bool
) -> None:
    summary = format_html(
        "{} to {} (PostgreSQL {}, {}, {}).",
        "Saved and connected" if saved else "Connected",
        database.name,
        facts.get("version", "?"),
        formats.size(facts.get("size_bytes")),
        "replica" if facts.get("in_recovery") else "primary",
    )
    if facts.get("missing_privileges"):
        messages.warning(request, f"{summary} A full backup needs more privileges, listed below.")
    else:
        messages.success(request, summary)
    if note := facts.get("version_note"):
        messages.warning(request, note)
    if advice := facts.get("createdb_advice"):
        messages.warning(request, advice)


def discover_databases(
    owner: OwnedAdmin[Database], request: HttpRequest, database: Database
) -> HttpResponseBase:
    try:
        if request.method == "POST":
            return _register_selected(request, database)
        found = discovery.discover(database, by=current_user(request))
    except USER_ERRORS as error:
        messages.error(request, f"{database.name}: {error}")
        return redirect("admin:jobs_database_overview", database.pk)
    free = sum(one.free for one in found)
    title = f"Databases on the server of {database.name}"
    return render_page(
        owner, request, "databases/discover.html", title, original=database, found=found, free=free,
        max_registrations=discovery.MAX_REGISTRATIONS, preselected=request.GET.get("name"),
    )  # fmt: skip


def _register_selected(request: HttpRequest, database: Database) -> HttpResponseBase:
    by = current_user(request)
    names = request.POST.getlist("names")
    if not names and "all" not in request.POST:
        messages.error(request, "Select at least one database to add.")
        return redirect("admin:jobs_database_discover", database.pk)
    if "all" in request.POST:
        free = [one.name for one in discovery.discover(database, by=by) if one.free]
        names = free[: discovery.MAX_REGISTRATIONS]
    added = discovery.register_discovered(database, names, by=by)
    if added:
        shown = ", ".join(row.name for row in added[:10]) + (" and more" if len(added) > 10 else "")
        words = "1 database" if len(added) == 1 else f"{len(added)} databases"
        messages.success(request, f"Added {words}: {shown}. Add a schedule to back up automatically.")
    else:
        messages.info(request, "The selected databases have already been added.")
    return redirect("admin:jobs_database_changelist")
