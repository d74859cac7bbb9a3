"""Doctor checks for failing deletions, missing copies and leftover temporary databases."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from datetime import timedelta

from django.db.models import Count, Max, Q
from django.db.models.functions import Now

from dashboard.health.doctor.finding import failed, ok, warning
from jobs.catalog.deletion import failing_copies, failing_uploads
from jobs.catalog.sweep.task import hidden_copies, missing_copies
from jobs.models import MigrationJob, RestoreJob, Storage
from jobs.runtime.finding import Finding
from pgbr.invocation import command
from pgbr.util.text import pluralize

# After these numbers of attempts, a deletion has been failing for about half an hour and a day.
WARNING_ATTEMPTS, FAILURE_ATTEMPTS = 5, 10
RECONCILE_GRACE = timedelta(hours=1)


def check_leftovers() -> Iterator[Finding]:
    yield from _check_deletions()
    yield from _check_missing_copies()
    yield from _check_temporary_databases()


def _check_deletions() -> Iterator[Finding]:
    all_ok = True
    for storage in Storage.objects.filter(lost_at=None).order_by("name"):
        copies = failing_copies(storage).filter(attempts__gte=WARNING_ATTEMPTS)
        uploads = failing_uploads(storage).count()
        found = copies.aggregate(number=Count("pk"), tries=Max("attempts"), said=Max("error"))
        if found["number"] or uploads:
            all_ok = False
            yield _deletion_finding(storage, found["number"], uploads, found["tries"] or 0, found["said"])
    if all_ok:
        yield ok("deletions", "no persistent failures")


def _deletion_finding(storage: Storage, copies: int, uploads: int, tries: int, error: str | None) -> Finding:
    summary = f"{copies} copies and {uploads} uploads cannot be deleted"
    tried = f" after up to {tries} attempts: {error}" if error else "."
    remedy = (
        "Fix the error. Deletions are retried automatically. If the storage is permanently lost, run "
        f"`{command('storage abandon-deletions')} {shlex.quote(storage.name)}`."
    )
    make = failed if tries >= FAILURE_ATTEMPTS else warning
    return make(f"deletions in {storage.name!r}", summary + tried, remedy)


def _check_missing_copies() -> Iterator[Finding]:
    """Report the backup copies that a scan found missing or hidden, until they are back or deleted."""
    for storage in Storage.objects.filter(lost_at=None).order_by("name"):
        if count := missing_copies().filter(storage=storage).count():
            message = f"The last storage scan found {pluralize(count, 'missing copy', 'missing copies')}."
            remedy = (
                "The storage's page lists them. If its disk or bucket is missing, mount or restore it. If "
                "the files are lost, retry each copy or delete its backup permanently, and back up again any "
                "database that has no other copy."
            )
            yield failed(f"copies in {storage.name!r}", message, remedy)
        if count := hidden_copies().filter(storage=storage).count():
            message = (
                f"Delete markers hide {pluralize(count, 'copy', 'copies')}, which can still be restored."
            )
            remedy = (
                "The storage's page lists them. Find out who deleted them, and remove the markers at the "
                "provider before a lifecycle rule removes the hidden versions."
            )
            yield warning(f"hidden copies in {storage.name!r}", message, remedy)


def _check_temporary_databases() -> Iterator[Finding]:
    since = Q(completed_at__lt=Now() - RECONCILE_GRACE, temporary_name__isnull=False)
    for model in (RestoreJob, MigrationJob):
        rows = model._default_manager.filter(since).defer("log").order_by("completed_at")[:20]
        for name in [row.temporary_name for row in rows if not row.held_name]:
            message = "A finished job may have left it on the target server, which is unreachable."
            remedy = "Make the server reachable (pgbr retries for 7 days), or drop the database manually."
            yield warning(f"temporary database {name!r}", message, remedy)
