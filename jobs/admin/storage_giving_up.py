"""The summary of a storage's failing deletions, and the confirmation for abandoning them."""

from __future__ import annotations

from dataclasses import dataclass
from datetime import datetime

from django.db.models import Max, Min

from jobs.admin.deletion import Plan
from jobs.giving_up import failing, failing_uploads
from jobs.models import Storage


@dataclass(frozen=True)
class Stuck:
    """A summary of the deletions that keep failing in a storage.

    `tries` is the highest attempt count, `said` is one of the error messages, and `again` is the time of the
    next attempt.
    """

    copies: int
    uploads: int
    tries: int
    said: str
    again: datetime | None


def stuck_in(storage: Storage) -> Stuck | None:
    """Return a summary of the storage's failing deletions, or None if there are none."""
    rows, uploads = failing(storage), failing_uploads(storage).count()
    found = rows.aggregate(tries=Max("attempts"), said=Max("error"), again=Min("next_attempt_at"))
    copies = rows.count()
    if not copies and not uploads:
        return None
    return Stuck(copies, uploads, found["tries"] or 0, found["said"] or "", found["again"])


def surrender(storage: Storage) -> Plan:
    stuck = stuck_in(storage)
    lost = [f"What pgbr knows of {stuck.copies} copies and {stuck.uploads} uploads."] if stuck else []
    return Plan(
        title=f"Give up on deletions in {storage.name}",
        word=storage.name,
        lost=[*lost, "The history of backups of which nothing else is stored."] if lost else [],
        kept=[
            "Their objects, if they are there: nobody deletes them any more, unless a comparison finds them.",
            "Everything in that storage that is not being deleted.",
        ],
        blocked=[] if stuck else ["No deletion fails here."],
        steps=[
            "Meant for a storage that is gone for ever. Else mend what it says: deletions are tried again."
        ],
        verb="Give up",
        purpose="forget them",
        unchanged="Nothing was forgotten.",
    )
