"""The rule that a transaction is reverted, and a preview applied, only once.

Conflicts would not show a second time in a table without a key, whose rows would be duplicated, or in a
counter that is adjusted.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from typing import NamedTuple

from django.db.models import Q, QuerySet
from django.utils import timezone

from jobs.connections.conninfo import conninfo_for
from jobs.errors import Conflict
from jobs.kinds import DRILLS, PREVIEWS, REPAIRS
from jobs.models import DeletedRepair, PitrServer, RestoreJob
from jobs.models.history import Status
from jobs.models.records import RepairRecord
from jobs.pitr.recovery.skipped_relations import Table, tables_of
from jobs.repair.engine.model.report import RepairReport
from jobs.target.undo_state import restore_options
from jobs.times import format_time
from pgbr.invocation import command
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.introspect.live_tables import list_tables
from pgbr.postgres.restore.flags import RestoreFlags


class Revert(NamedTuple):
    job_id: str
    is_partial: bool


def period_of(row: RestoreJob) -> tuple[datetime, datetime]:
    """Return the times between which the changes that a job reverts may have been made."""
    repair, own_time = row.repair_record, row.completed_at or timezone.now()
    if repair.period:
        start, end = (datetime.fromisoformat(text) if text else None for text in repair.period)
    else:  # Earlier releases recorded only one time.
        start, end = repair.at, repair.at if repair.transactions else None
    return start or (row.backup.created_at if row.backup else own_time), end or own_time


def same_repairs(row: RestoreJob) -> QuerySet[RestoreJob]:
    """Return the other repairs and previews with the same transactions, or with the rows of one preview."""
    others = RestoreJob.objects.filter(kind__in=(*REPAIRS, *PREVIEWS)).exclude(id=row.id)
    repair = row.repair_record
    if ids := repair.read_transactions:
        same = Q(repair__transaction=ids[0]) if len(ids) == 1 else Q(repair__transactions=ids)
        return others.filter(same, _on_same_server(row))
    origin = repair.preview_id or str(row.id)
    return others.filter(Q(id=origin) | Q(repair__preview_id=origin))


def reverted_transactions(server: PitrServer) -> dict[str, Revert]:
    """Return the job that has reverted each of a server's transactions, wholly or in part."""
    found: dict[str, Revert] = {}
    for job in _repairs(Q(recovery__server_id=str(server.pk))):
        repair = job.repair_record
        if not _is_in_effect(job):
            continue
        report = RepairReport.from_dict(repair.result)
        if report.has_changes:
            revert = Revert(str(job.id), _is_partial(repair, report) or job.undone_at is not None)
            found |= dict.fromkeys(repair.transactions, revert)
    return found


def refuse_repeat(row: RestoreJob) -> list[RestoreJob]:
    """Raise `Conflict` if the history shows that another job has made changes of `row`.

    Return the jobs that may have committed changes in its target without recording that. Only the target can
    tell.
    """
    others = _other_repairs(row)
    for other in others:
        if not _has_same_changes(row, other):
            continue
        if other.changing:
            raise Conflict(
                f"Job {other.id} has the same changes, and its Undo or Redo has not ended. Try again in a "
                "minute."
            )
        if other.undone_at and _is_in_effect(other):
            raise Conflict(
                f"Job {other.id} has made the same changes, and its Undo skipped some of them. Redo that job "
                f"instead. {advice_for_rest(other)}"
            )
        if _is_in_effect(other):
            refuse_applied(other, RepairReport.from_dict(other.repair_record.result))
    unsettled = [other for other in others if other.temporary_name is not None]
    return [other for other in unsettled if _has_same_changes(row, other)]


def refuse_applied(other: RestoreJob, report: RepairReport) -> None:
    """Raise `Conflict` because the job `other` has committed `report`, unless that changed nothing."""
    if not report.has_changes:
        return
    repair = other.repair_record
    done = "applied this preview"
    if repair.transactions:
        is_one = len(repair.transactions) == 1
        done = "reverted this transaction" if is_one else "reverted some of these transactions"
    message = f"Job {other.id} has already {done}."
    is_partial = _is_partial(repair, report)
    if is_partial:
        message += f" It skipped some rows. {advice_for_rest(other)}"
    if is_partial and other.kept_name:
        undo = command(f"undo {other.id}")
        message += f" If nobody has used its rows since, you can instead first take it back with `{undo}`."
    raise Conflict(message)


def _is_partial(repair: RepairRecord, report: RepairReport) -> bool:
    return bool(report.lasting_conflicts or report.left_out or repair.keep_tables or repair.groups)


def advice_for_rest(row: RestoreJob) -> str:
    """Say how to revert the changes that a job leaves out. The period of one commit has only that commit."""
    source = "start another preview"
    if row.repair_record.transactions:
        first, last = period_of(row)
        start, end = (shlex.quote(format_time(at)) for at in (first - timedelta(microseconds=1), last))
        source = f"preview the period with `--at {start} --until {end}`"
    return (
        f"To revert the rest later, {source}, and select only the remaining tables, kinds, columns or rows."
    )


def repaired_before(row: RestoreJob) -> dict[str, str]:
    """Return, by table, a job that has changed it to revert some of the same time as `row`.

    A job whose outcome is not known yet may have changed any table, so it has the key "".
    """
    start, end = period_of(row)
    found = {}
    for other in _other_repairs(row):
        # Two sets of transactions are exact, and `refuse_repeat` compares those.
        are_exact = row.repair_record.transactions and other.repair_record.transactions
        other_start, other_end = period_of(other)
        if are_exact or other_end < start or end < other_start or not _has_same_target(row, other):
            continue
        if other.temporary_name is not None:
            found[""] = str(other.id)
        elif other.changing or _is_in_effect(other):
            tables = RepairReport.from_dict(other.repair_record.result).tables
            found |= {table.name: str(other.id) for table in tables if table.has_changes}
    return found


def restored_since(row: RestoreJob, session: Session) -> dict[str, str]:
    """Return, by table, a restore or recovery that may already have taken back the changes of `row`.

    After a repair has completed, every later restore counts, because it may also cross an Undo or Redo.
    """
    preview_id = row.repair_record.preview_id
    preview = RestoreJob.objects.filter(id=preview_id).first() if preview_id else None
    start, end = period_of(preview or row)  # A preview's rows end where "now" was for it.
    # A period has the effect of a restore inside it among its own changes. Transactions do not.
    since = row.completed_at or (start if row.repair_record.transactions else end)
    restores = RestoreJob.objects.filter(
        target_name=row.target_name, status=Status.COMPLETED, undone_at=None, completed_at__gt=since
    )
    found: dict[str, str] = {}
    for other in (
        restores.exclude(kind__in=(*REPAIRS, *PREVIEWS, *DRILLS)).select_related("backup").defer("log")
    ):
        has_mistake = row.completed_at is None and _source_time(other) >= end
        if not has_mistake and _has_same_target(row, other):
            tables = _restored_tables(session, RestoreFlags.from_dict(restore_options(other)))
            found |= dict.fromkeys(tables, str(other.id))
    return found


def _source_time(restore: RestoreJob) -> datetime:
    """Return a time whose commits are all in a restore's source."""
    if at := restore.recovery_record.includes_until:
        return at
    return restore.backup.created_at if restore.backup else datetime.min.replace(tzinfo=UTC)


def _restored_tables(session: Session, flags: RestoreFlags) -> Iterator[str]:
    """Yield the live tables into which, or into whose partitions, a restore may have loaded rows."""
    if flags.as_table or not flags.restores_rows:
        return
    is_selected = tables_of(flags)
    for key, table in list_tables(session).items():
        lineage = (key, *table.ancestors)
        if is_selected is None or any(is_selected(Table(*one, set())) for one in lineage):
            yield from map(qualified_name, lineage)


def _other_repairs(row: RestoreJob) -> list[RestoreJob]:
    """Return the repairs that may have the same target, including those whose jobs were deleted."""
    related = Q(target_name=row.target_name)
    if row.kind.pitr:  # The database may have been renamed.
        related |= _on_same_server(row)
    return [job for job in _repairs(related) if job.id != row.id]


def _on_same_server(row: RestoreJob) -> Q:
    return Q(recovery__server_id=str(row.recovery_record.server_id))


def _repairs(related: Q) -> list[RestoreJob]:
    jobs = RestoreJob.objects.filter(related, kind__in=REPAIRS).select_related("database")
    return [*jobs.defer("log"), *(each.as_job() for each in DeletedRepair.objects.filter(related))]


def _has_same_changes(row: RestoreJob, other: RestoreJob) -> bool:
    ours, theirs = row.repair_record, other.repair_record
    if ours.transactions:
        is_shared = not set(ours.transactions).isdisjoint(theirs.transactions)
        return is_shared and row.recovery_record.server_id == other.recovery_record.server_id
    return (ours.preview_id or str(row.id)) in (str(other.id), theirs.preview_id)


def _has_same_target(row: RestoreJob, other: RestoreJob) -> bool:
    if row.target_name != other.target_name or row.database is None or other.database is None:
        return False
    if row.database == other.database:
        return True
    return conninfo_for(row.database).server == conninfo_for(other.database).server


def _is_in_effect(row: RestoreJob) -> bool:
    """Return whether a job has recorded changes, of which its Undo has not taken all back."""
    repair = row.repair_record
    if not repair.result or repair.stopped_by_conflicts:
        return False
    return row.undone_at is None or bool(repair.undo.get("conflicts"))
