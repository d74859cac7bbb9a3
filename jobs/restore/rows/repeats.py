"""The rule that a transaction is reverted, and a preview applied, only once.

Conflicts would not show a second time in a table without a key, whose rows would be duplicated.
"""

from __future__ import annotations

from django.db.models import Q, QuerySet

from jobs.errors import Conflict
from jobs.models import RestoreJob
from jobs.models.history import PREVIEW, REPAIR
from jobs.restore.rows.report import Report
from pgbr.invocation import command


def same_repairs(row: RestoreJob) -> QuerySet[RestoreJob]:
    """Return the other repairs and previews with the same transaction, or with the rows of one preview."""
    others = RestoreJob.objects.filter(mode__in=(REPAIR, PREVIEW)).exclude(id=row.id)
    repair = row.repair or {}
    if repair.get("transaction") and row.recovery:
        server = row.recovery["server_id"]
        return others.filter(repair__transaction=repair["transaction"], recovery__server_id=server)
    origin = repair.get("preview_id") or str(row.id)
    return others.filter(Q(id=origin) | Q(repair__preview_id=origin))


def refuse_repeat(row: RestoreJob) -> list[RestoreJob]:
    """Raise `Conflict` if the history shows that another job has made the changes of `row`.

    Return the jobs that may have committed them without recording it. Only the target can tell.
    """
    others = list(same_repairs(row).filter(mode=REPAIR))
    for other in others:
        repair = other.repair or {}
        if other.changing:
            raise Conflict(
                f"Job {other.id} has the same changes, and its Undo or Redo has not ended. Try again in a "
                "minute."
            )
        if other.undone_at and (repair.get("undo") or {}).get("conflicts"):
            raise Conflict(
                f"Job {other.id} has made the same changes, and its Undo skipped some of them. Redo that job "
                "instead."
            )
        if repair.get("result") and not repair.get("stopped_by_conflicts") and other.undone_at is None:
            refuse_applied(other, Report.from_dict(repair["result"]))
    return [other for other in others if other.temporary_name is not None]


def refuse_applied(other: RestoreJob, report: Report) -> None:
    """Raise `Conflict` because the job `other` has committed `report`, unless that changed nothing."""
    if not report.has_changes:
        return
    repair = other.repair or {}
    done = "reverted this transaction" if repair.get("transaction") else "applied this preview"
    message = f"Job {other.id} has already {done}."
    if other.kept_name and (report.conflicts or repair.get("keep_tables")):
        undo = command(f"undo_restore {other.id}")
        message += f" It skipped some rows. To include them, first take it back with `{undo}`."
    raise Conflict(message)
