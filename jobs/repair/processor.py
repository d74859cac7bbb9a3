"""The processor of repairs and their previews, which reads the changes and previews or applies them."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from jobs.databases.conninfo import conninfo_for
from jobs.errors import ServiceError
from jobs.models import RestoreJob
from jobs.models.history import PREVIEW
from jobs.pitr.recovery.processor import private_keys_of
from jobs.pitr.recovery.record import record_base_backup
from jobs.queue.job import Job
from jobs.repair.checks import rules, same_transaction
from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.model.later_writes import without_wal
from jobs.repair.engine.model.report import HasConflicts, RepairReport, Sample
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.repeats import advice_for_rest, refuse_repeat, repaired_before, restored_since
from jobs.repair.engine.running import apply_repair, committed_repair, preview_repair, refuse_unrecorded
from jobs.repair.enqueue import check_target
from jobs.repair.key_evidence import KeyEvidence
from jobs.repair.keys import truncations
from jobs.repair.keys.key_history import KeyHistory
from jobs.repair.orders.order import RepairOrder, format_counts, recorded_order
from jobs.repair.orders.source import Period, Transactions
from jobs.repair.previews import stored
from jobs.repair.previews.stored_selection import StoredSelector
from jobs.repair.sources.from_backup.comparison import Comparison
from jobs.repair.sources.from_transaction.changes import transaction_changes
from jobs.repair.sources.from_transaction.later_wal import LaterWal
from jobs.repair.sources.from_transaction.nearby.listing import NearbyReader
from jobs.repair.sources.source_reader import Origin, SourceReader, recover_states
from jobs.restore.apply import note_target_unchanged
from jobs.restore.preflight.run import blocking_findings
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.finding import record_risks
from jobs.runtime.interface import FailedAtTarget, HandBack, JobFailed, Outcome, job_directory
from jobs.runtime.lock_watch import watch_locks
from jobs.runtime.risk_log import RiskLog
from jobs.target.destination import save_history
from jobs.target.lock import TargetLock, lock_target
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names

COMMITTED_BEFORE = (
    "The worker stopped right after the repair was committed. Another worker completed the job."
)
LOCK_RETRY_SECONDS = 1.0
NOT_STORED = "The rows are too many to store, so applying them reads the source again."


class RepairProcessor:
    @contextmanager
    def work(self, job: Job, control: JobControl) -> Iterator[Outcome]:
        with as_failure(control):
            row, order, conninfo = control.retry_on_outage(partial(_load_request, job))
        with as_failure(control, conninfo.secrets), job_directory(job) as folder:
            if order.mode == PREVIEW:  # It shows every risk, because applying it accepts none by itself.
                control.risks = RiskLog()
            run = _Run(job, control, row, order, conninfo, folder)
            if order.replays_unlocked:
                with run.locked() as lock:
                    run.check(lock)
                run.replay()
            # The lock is held until the final status is written, from which the next job learns of this one.
            with run.locked() as lock:
                yield run.preview(lock) if order.mode == PREVIEW else run.repair(lock)


@contextmanager
def as_failure(control: JobControl, secrets: tuple[str, ...] = ()) -> Iterator[None]:
    try:
        with as_job_failure(control, secrets):
            yield
    except (ServiceError, CannotDecrypt) as error:
        raise JobFailed(str(error)) from error


def _load_request(job: Job) -> tuple[RestoreJob, RepairOrder, Conninfo]:
    row = RestoreJob.objects.select_related("user", "database__user", "backup").get(id=job.id)
    if row.recovery is not None and not row.user.is_superuser:
        raise JobFailed("Only a pgbr superuser can repair from the WAL, and the job's owner is not one.")
    keys = private_keys_of(job, "repair")
    order = replace(recorded_order(row, stored.load_filter(row)), keys=keys)
    return row, order, conninfo_for(order.database)


@dataclass
class _Run:
    """One attempt of a job. `shown` are samples of rows that a filter selects, but that need no change."""

    job: Job
    control: JobControl
    row: RestoreJob
    order: RepairOrder
    conninfo: Conninfo
    folder: Path
    changes: Changes | None = None
    origins: list[Origin] = field(default_factory=list)
    shown: list[Sample] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    is_stored: bool | None = None
    has_previewed_rows: bool = False
    later_wal: LaterWal | None = None

    @property
    def flags(self) -> RestoreFlags:
        return RestoreFlags.from_dict(self.order.flags)

    def policy(self, lock: TargetLock) -> Policy:
        """Return the order's policy with what the history says now. Call this under the target's lock."""
        earlier = self.control.retry_on_outage(partial(repaired_before, self.row))
        session = lock.require_target_session()
        restored = self.control.retry_on_outage(partial(restored_since, self.row, session))
        order = self.order
        named = [
            text for selection in (order.selection, *order.added_selections) for text in selection.tables
        ]
        selector = StoredSelector(order.pending_selections, order.selection.columns)
        return replace(
            order.policy,
            repaired_before=restored | earlier,
            named_tables=tuple(named),
            selector=selector if order.pending_selections else None,
            can_adjust=rules.can_adjust(order.source),
            first_xid=order.source.ids[0].xid if isinstance(order.source, Transactions) else None,
            read_later=self.later_wal.read if self.later_wal else without_wal,
            includes_trigger_writes=order.source.is_exact,
        )

    @contextmanager
    def locked(self) -> Iterator[TargetLock]:
        job, control = self.job, self.control
        take = partial(
            lock_target, self.conninfo, self.order.target_name, self.folder, job.id, job.created_at
        )
        with ExitStack() as stack:
            lock = None
            while lock is None:
                try:
                    lock = stack.enter_context(take(control))
                except HandBack:
                    if not self.origins:  # Otherwise, requeueing the job would lose its replays.
                        raise
                    control.wait(LOCK_RETRY_SECONDS)
                    control.check()
            stack.enter_context(watch_locks(job, control, lock.application_name, lock.watched_server))
            yield lock

    def check(self, lock: TargetLock) -> None:
        """Repeat the pre-flight checks, and refuse changes that another job has made."""
        read = self.control.retry_on_outage
        with lock.session_group.query_limits():
            _, findings = check_target(
                self.order, lock.conninfo, lock.any_session, lock.inside, self.folder, read
            )
        if blockers := blocking_findings(record_risks(findings, self.control.risks)):
            raise JobFailed(" ".join(finding.text for finding in blockers))
        self.warnings = [one.text for one in findings if one.level == "warn" and not one.risk]
        if self.order.mode != PREVIEW:
            self.control.risks.decide()
        read(partial(stored.require_reliable_preview, self.order.preview_id))
        refuse_unrecorded(lock, read(partial(refuse_repeat, self.row)))

    def replay(self) -> None:
        """Do all that needs the WAL. Store any changes, in case the job then has to wait for the target."""
        self.changes = self._stored_changes()
        source = self.order.source
        if isinstance(source, Transactions):
            self.changes = self.changes or self._transaction_changes()
            if not self.has_previewed_rows:  # Narrowing a preview needs neither the WAL nor its key.
                reader = NearbyReader(source, self.order.keys, self.conninfo, self.folder, self.control)
                self.changes = reader.add_to(self.changes)
            self.is_stored = stored.save_changes(self.job, self.changes, self.control)
        elif self.changes is None:
            self.origins = recover_states(self.job, self.order, self.folder, self.control)

    def preview(self, lock: TargetLock) -> Outcome:
        self.check(lock)
        changes = self._read_changes(lock)
        report = preview_repair(lock, self.control, changes, self.flags, self.policy(lock))
        return Outcome(self._result(report, self._keep(changes, report)))

    def repair(self, lock: TargetLock) -> Outcome:
        if (committed := committed_repair(lock, self.row)) is not None:
            columns, report = committed
            return Outcome(columns | self._result(report, [COMMITTED_BEFORE]))
        with note_target_unchanged(self.row, self.control):
            self.check(lock)
            changes = self._read_changes(lock)
            lock.check()
        try:
            columns, report = apply_repair(
                self.job, lock, self.control, changes, self.flags, self.policy(lock)
            )
        except HasConflicts as failure:
            values = failure.values | self._result(failure.report, self._keep(changes, failure.report))
            values["repair"]["stopped_by_conflicts"] = True
            shown = f"Check the job's sample rows, or run `{command('job wait')} {self.job.id}`."
            raise FailedAtTarget(f"{failure} {shown}", **values) from None
        keep_skipped = partial(stored.put_values, self.job.id, report) if report.conflicts else None
        return Outcome(columns | self._result(report, []), keep_skipped)

    def _read_changes(self, lock: TargetLock) -> Changes:
        evidence = KeyEvidence(self.job, self.order, lock, self.folder, self.control)
        changes = self._read_source(lock, evidence.history)
        if not self.has_previewed_rows and (reason := evidence.replay_reason(changes)):
            replayed = self._transaction_changes(reason)
            self.changes = replace(
                replayed,
                nearby=changes.nearby,
                nearby_values=changes.nearby_values,
                deleted_soon=changes.deleted_soon,
            )
            self.is_stored = None
            changes = self._read_source(lock, evidence.history)
        if isinstance(self.order.source, Transactions):
            self.later_wal = LaterWal(self.order.source, self.order.keys, changes, self.folder, self.control)
        if self.order.policy.trust_keys:
            return evidence.for_this_job(changes)
        if evidence.complete(changes, partial(self._note, "key_check_notice")):
            self.is_stored = None
        return evidence.for_this_job(changes)

    def _read_source(self, lock: TargetLock, history: KeyHistory) -> Changes:
        source = self.order.source
        changes = self.changes or self._stored_changes()
        if isinstance(source, Transactions):
            changes = changes or self._transaction_changes()
            changes.emptied.extend(self.control.retry_on_outage(partial(truncations.truncated_by, source)))
        if changes:
            return changes
        comparison = self._compare(lock, history)
        self.shown = comparison.samples
        return comparison.changes

    def _compare(self, lock: TargetLock, history: KeyHistory) -> Comparison:
        """Compare a backup or a time with the target, or with the end of the period."""
        order = self.order
        reader = SourceReader(self.job, order, history, lock, self.folder, self.control)
        origins = self.origins or recover_states(self.job, order, self.folder, self.control)
        read = reader.between if isinstance(order.source, Period) else reader.since
        return read(*origins, map_columns=order.policy.map_columns)

    def _transaction_changes(self, replay_reason: str = "") -> Changes:
        source, keys = self.order.source, self.order.keys
        assert isinstance(source, Transactions)  # noqa: S101  # The callers have checked it.
        target = None if source.forces_replay or replay_reason else self.conninfo
        return transaction_changes(
            self.job,
            source.server,
            source.ids,
            keys,
            self.folder,
            self.control,
            target,
            partial(self._note, "replay_notice"),
            replay_reason,
        )

    def _note(self, key: str, notice: str) -> None:
        self.row.repair = (self.row.repair or {}) | {key: notice}
        save_history(self.job, self.control, repair=self.row.repair)

    def _stored_changes(self) -> Changes | None:
        holder = self.control.retry_on_outage(partial(stored.find_changes, self.row))
        if holder is None:
            return None
        folder = self.folder / "stored"
        changes = stored.load_changes(holder.id, folder, self.control)
        if changes is None:
            shutil.rmtree(folder, ignore_errors=True)
        elif holder.recovery and (backup_id := holder.recovery["base_backup_id"]):
            record_base_backup(self.job, self.control, backup_id)
        self.has_previewed_rows = changes is not None and self.order.preview_id is not None
        return changes

    def _keep(self, changes: Changes, report: RepairReport) -> list[str]:
        """Store the changes and the samples, and return any warning about them."""
        if self.is_stored is None or (self.later_wal and self.later_wal.has_findings):
            self.is_stored = stored.save_changes(self.job, changes, self.control)
        report = replace(report, samples=[*report.samples, *self.shown])
        stored.as_worker(self.job, self.control, stored.put_values, self.job.id, report)
        return [] if self.is_stored else [NOT_STORED]

    def _result(self, report: RepairReport, warnings: list[str]) -> dict[str, Any]:
        """Return the history columns with the job's counts and warnings, and record its risks."""
        self.control.risks.add(*report.merged_risks)
        warnings = [*self.warnings, *report.warnings, *warnings]
        if isinstance(self.order.source, Transactions) and report.left_out:
            warnings.append(f"{_describe_split(self.order.source, report)} {advice_for_rest(self.row)}")
        is_unseen = self.order.mode != PREVIEW and self.order.preview_id is None
        if is_unseen and self.order.source.caveat and report.has_changes:
            warnings.append(f"{self.order.source.caveat} Check the counts: {format_counts(report)}.")
        warnings += self.control.retry_on_outage(partial(same_transaction.left_rows_warnings, self.order))
        if not (report.has_changes or report.conflicts):
            warnings += self.control.retry_on_outage(partial(truncations.too_late_warnings, self.order))
        return {"repair": (self.row.repair or {}) | {"result": report.as_dict()}, "warnings": warnings}


def _describe_split(source: Transactions, report: RepairReport) -> str:
    effect = "splits the transaction" if len(source.ids) == 1 else "may split transactions"
    return f"The selection {effect}: other changes to {format_names(report.left_out)} stay."
