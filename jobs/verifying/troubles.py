"""Detection of copies that were valid and no longer are, so that their owners can be notified."""

from __future__ import annotations

from collections.abc import Iterator

from django.db.models import Count, F, Min

from jobs.models import BackupCopy
from jobs.models.notification import EventKind
from jobs.models.storage import CopyState
from jobs.notifying.facts import Facts
from jobs.notifying.troubles import Trouble


def damaged() -> Iterator[Trouble]:
    """Yield one problem per storage and user, because a failed disk can corrupt hundreds of copies."""
    found = BackupCopy.objects.filter(
        state=CopyState.FAILED, completed_at__isnull=False, backup__trashed_at=None
    )
    rows = (
        found.values("storage_id", name=F("storage__name"), owner=F("backup__user_id"))
        .annotate(number=Count("id"), why=Min("error"))
        .order_by("name", "owner")
    )
    for row in rows:
        copies = "A copy" if row["number"] == 1 else f"{row['number']} copies"
        title = f"{copies} in {row['name']} can no longer be restored"
        facts = Facts(title, row["why"] or "", "/admin/jobs/backupjob/", storage=row["name"])
        over = f"All copies in {row['name']} are good again"
        subject = f"copies {row['storage_id']} {row['owner']}"
        yield Trouble(subject, EventKind.STORAGE, facts, over, row["owner"])
