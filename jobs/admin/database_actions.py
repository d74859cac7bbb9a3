"""Views for a database's actions: back up, restore and test the connection."""

from __future__ import annotations

from typing import Any

from django.contrib import messages
from django.http import Http404, HttpRequest, HttpResponseBase
from django.shortcuts import redirect
from django.urls import reverse
from django.utils.html import format_html

from jobs.admin import formats
from jobs.admin.backup_flow import back_up
from jobs.admin.base import OwnedAdmin, account
from jobs.admin.overview import good_backups
from jobs.admin.pages import REFUSALS, chosen_ids
from jobs.databases import check
from jobs.models import BackupJob, Database
from jobs.models.selection import preferred
from jobs.services import backup_at_once, record


def backup_many(owner: OwnedAdmin[Database], request: HttpRequest) -> HttpResponseBase:
    """Show the backup form for the databases in `?ids=a,b`. Raise Http404 if any is not visible."""
    wanted = set(chosen_ids(request))
    databases = list(owner.get_queryset(request).filter(pk__in=wanted).select_related("user"))
    if not wanted or len(databases) != len(wanted):
        raise Http404("Not all of these databases exist.")
    return back_up(owner, request, databases)


def back_up_at_once(request: HttpRequest, database: Database) -> HttpResponseBase:
    """Enqueue a backup, unless one is already in progress, and redirect to the job's page."""
    job, is_new = backup_at_once(database, by=account(request))
    said = "is queued." if is_new else "is under way already."
    messages.success(request, f"A backup of {database.name} {said}")
    return redirect("admin:jobs_backupjob_change", job)


def restore_newest(request: HttpRequest, database: Database) -> HttpResponseBase:
    """Redirect to the restore page of the newest full backup, with the preflight checks run.

    With `?mode=new`, the page is set to restore into a new database.
    """
    newest = preferred(good_backups(BackupJob.objects.filter(database=database)))
    if newest is None:
        messages.error(request, f"{database.name} has no good backup yet.")
        return redirect("admin:jobs_database_change", database.pk)
    query = "?check=1&mode=new" if request.GET.get("mode") == "new" else "?check=1"
    return redirect(reverse("admin:jobs_backupjob_restore", args=[newest.pk]) + query)


def test_connection(request: HttpRequest, database: Database, *, saved: bool) -> HttpResponseBase:
    """Test the connection, report the result and redirect to the database's page.

    `saved` means that the database was just saved with new connection settings. The page keeps showing a
    failure after the message is gone.
    """
    try:
        facts = check(database)
    except REFUSALS as error:
        reason = "is saved, but it cannot be backed up like this: what is wrong stands below."
        messages.error(request, f"{database.name} {reason}" if saved else f"{database.name}: {error}")
    else:
        _tell(request, database, facts)
    record(account(request), "test", database)
    return redirect(reverse("admin:jobs_database_change", args=[database.pk]))


def _tell(request: HttpRequest, database: Database, facts: dict[str, Any]) -> None:
    summary = format_html(
        "{}: connected. PostgreSQL {}, {}, {}.",
        database.name,
        facts.get("version", "?"),
        formats.size(facts.get("size_bytes")),
        "a replica" if facts.get("in_recovery") else "the primary",
    )
    if facts.get("missing_privileges"):
        messages.warning(request, f"{summary} A full backup would lack some privileges, listed below.")
    else:
        messages.success(request, summary)
