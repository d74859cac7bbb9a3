"""Doctor checks for failing deletions, missing copies and leftover temporary databases."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from datetime import timedelta

from django.db.models import Count, Max, Q
from django.db.models.functions import Now

from jobs.doctor.finding import Finding, broken, doubtful, well
from jobs.giving_up import failing, failing_uploads
from jobs.models import MigrationJob, RestoreJob, Storage
from jobs.sweeping import shown
from pgbr.invocation import command

# After these numbers of attempts, a deletion has been failing for about half an hour and a day.
SOME_TRIES, MANY_TRIES = 5, 10
SETTLED_WITHIN = timedelta(hours=1)


def examine() -> Iterator[Finding]:
    yield from _deletions()
    yield from _lost()
    yield from _left_behind()


def _deletions() -> Iterator[Finding]:
    fine = True
    for storage in Storage.objects.order_by("name"):
        copies = failing(storage).filter(attempts__gte=SOME_TRIES)
        uploads = failing_uploads(storage).count()
        found = copies.aggregate(number=Count("pk"), tries=Max("attempts"), said=Max("error"))
        if found["number"] or uploads:
            fine = False
            yield _failing(storage, found["number"], uploads, found["tries"] or 0, found["said"])
    if fine:
        yield well("deletions", "none fails for long")


def _failing(storage: Storage, copies: int, uploads: int, tries: int, said: str | None) -> Finding:
    what = f"{copies} copies and {uploads} uploads cannot be deleted"
    tried = f", tried up to {tries} times: {said}" if said else "."
    remedy = (
        "Mend what it says: it is tried again by itself. If that storage is gone for ever, run "
        f"`{command('give_up_deletions')} {shlex.quote(storage.name)}`."
    )
    make = broken if tries >= MANY_TRIES else doubtful
    return make(f"deletions in {storage.name!r}", what + tried, remedy)


def _lost() -> Iterator[Finding]:
    """Report the copies that the last sweep of each storage found to be missing."""
    for storage in Storage.objects.filter(swept__isnull=False).order_by("name"):
        swept = shown(storage.swept)
        if swept and swept.lost.count:
            message = f"{swept.lost.count} copies are not there any more, as the last comparison found."
            remedy = (
                "See which on the storage's page: mount its disk or restore its bucket if that is what is "
                "missing, and back up again what has no other copy."
            )
            yield broken(f"copies in {storage.name!r}", message, remedy)


def _left_behind() -> Iterator[Finding]:
    since = Q(completed_at__lt=Now() - SETTLED_WITHIN, temporary_name__isnull=False)
    for model in (RestoreJob, MigrationJob):
        for name in model._default_manager.filter(since).values_list("temporary_name", flat=True)[:20]:
            message = "A job that ended may have left it at its target, whose server cannot be asked."
            remedy = "It is looked for during 7 days; make that server reachable, or drop it there by hand."
            yield doubtful(f"temporary database {name!r}", message, remedy)
