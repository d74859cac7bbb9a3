"""Unacknowledged anomaly alerts, for the Overview and for notifications."""

from __future__ import annotations

from collections.abc import Iterator

from django.db.models import Q

from jobs.models import BackupJob
from jobs.models.notification import EventKind
from jobs.notifying.facts import Facts
from jobs.notifying.troubles import Trouble


def open_alarms(way: str = "") -> Q:
    """Return a filter for backups with an unacknowledged alarm, excluding those in the trash.

    `way` is the lookup prefix when filtering a related model, such as "backup__".
    """
    return Q((f"{way}alarm__isnull", False), (f"{way}alarm_seen_at", None), (f"{way}trashed_at", None))


def unseen() -> Iterator[Trouble]:
    """Yield a problem for each backup with an unacknowledged alarm."""
    rows = BackupJob.objects.filter(open_alarms()).order_by("completed_at")
    for row in rows.only("user_id", "database_id", "database_name", "alarm", "flags"):
        name = row.database_name
        path = f"/admin/jobs/backupjob/{row.pk}/change/"
        facts = Facts(
            f"The backup of {name} holds much less than before", "\n".join(row.alarm or []), path,
            queue="backup", job=str(row.pk), database=name, kind="backup", **row.scope.as_dict(),
        )  # fmt: skip
        about = (row.database_id,) if row.database_id else ()
        over = f"Somebody has looked at the backup of {name} that held less"
        yield Trouble(f"alarm {row.pk}", EventKind.SHRUNK, facts, over, row.user_id, about)
