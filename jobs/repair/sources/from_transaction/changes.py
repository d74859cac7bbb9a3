"""Finding the rows that one or several transactions changed."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from django.db import DatabaseError

from jobs.errors import ServiceError
from jobs.models.pitr import PitrServer
from jobs.pitr.recovery import replay
from jobs.pitr.recovery.record import record_base_backup
from jobs.pitr.recovery.replay import Progress
from jobs.pitr.transactions.summary import TransactionId
from jobs.queue.job import Job
from jobs.repair.engine.model.changes import Changes
from jobs.repair.sources.from_transaction import refusals
from jobs.repair.sources.from_transaction.found_rows import FoundRows
from jobs.repair.sources.from_transaction.selected import Selected, plan_routes, read_selected
from jobs.repair.sources.from_transaction.unselected import count_unselected
from jobs.repair.sources.from_transaction.with_replay.replaying import Replay
from jobs.repair.sources.from_transaction.without_replay import NeedsReplay, reading
from jobs.runtime.control import JobControl
from jobs.runtime.progress_writer import report_progress
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import PgToolsError
from pgbr.storage.base import StoreError


def transaction_changes(
    job: Job | None,
    server: PitrServer,
    ids: Sequence[TransactionId],
    keys: Sequence[str],
    folder: Path,
    control: JobControl,
    target: Conninfo | None = None,
    on_replay: Callable[[str], object] = str,
    replay_reason: str = "",
) -> Changes:
    """Save the old and new rows in the directory "changes" of the scratch directory `folder`.

    `ids` are in the order of their commits. Without the live database `target`, the WAL is always replayed,
    for `replay_reason` or at the user's request. `on_replay` gets the reason for a replay before it starts,
    and again with its cost once that is known.

    Progress is saved to the history of `job`, if any. The temporary server is gone on return. Raise
    `JobFailed`, `HandBack` or `Stopped`.
    """
    routes = plan_routes(server, ids, keys, control)
    progress = Progress("reading WAL")
    with ExitStack() as stack:
        stack.enter_context(replay.as_recovery_failure(control, progress))
        if job is not None:
            # Only an incremental can turn out to be unsafe.
            recorded = routes["new"] if len(routes["new"].lineage) > 1 else routes["old"]
            record_base_backup(job, control, recorded.plan.base.backup_id)
            stack.enter_context(report_progress(job, control, progress))
        selected = read_selected(ids, routes, folder, control)
        with refusals.as_refusal(None if selected.is_several else selected.commits[0]):
            found = _find_rows(selected, target, replay_reason, on_replay, progress, control)
            changes = found.to_changes(selected.warnings)
        changes.commit_times.extend(commit.time.isoformat() for commit in selected.commits)
        for commit in selected.commits:
            changes.xids.extend(commit.xids)
        _add_unselected(changes, selected, found, control)
        changes.save()
    return changes


def _find_rows(
    selected: Selected,
    target: Conninfo | None,
    reason: str,
    on_replay: Callable[[str], object],
    progress: Progress,
    control: JobControl,
) -> FoundRows:
    if target is not None:
        try:
            found = reading.find_rows(selected, target, progress, control)
        except NeedsReplay as need:
            reason = str(need)
        else:
            progress.log_tail.add("pgbr: The rows were read from the WAL, without recovering their tables.")
            return found
    notice = f"The rows come from a replay, because {reason or 'you asked for one'}."
    progress.log_tail.add(f"pgbr: {notice}")
    on_replay(notice)
    recoveries = Replay(selected, progress, control)
    progress.on_unpack = lambda size: on_replay(f"{notice} {recoveries.describe_cost(size)}")
    return recoveries.find_rows()


def _add_unselected(changes: Changes, selected: Selected, found: FoundRows, control: JobControl) -> None:
    between = selected.unselected
    target = selected.routes["new"].target
    if between is None:
        return
    try:
        # The jobs' shared connection is not used, because it would be held during the download.
        changes.others.extend(count_unselected(between, target, selected.commits, found.tree_files, control))
    except (ServiceError, PgToolsError, StoreError, CannotDecrypt, DatabaseError) as error:
        control.check()
        # The count also reads WAL that the revert does not need.
        changes.unchecked.append(f"pgbr could not look for similar changes that are not selected. {error}")
