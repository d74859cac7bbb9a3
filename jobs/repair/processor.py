"""The processor of repairs and their previews, which reads the changes and previews or applies them."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from itertools import chain
from typing import Any

from jobs.connections.conninfo import conninfo_for
from jobs.errors import ServiceError
from jobs.models import RestoreJob
from jobs.pitr.recovery.processor import private_keys_of
from jobs.pitr.wal.kept_segments import keeping_segments
from jobs.queue.job import Job
from jobs.repair.checks import rules, same_transaction
from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.model.later_writes import without_wal
from jobs.repair.engine.model.report import HasConflicts, RepairReport
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.repeats import advice_for_rest, refuse_repeat, repaired_before, restored_since
from jobs.repair.engine.running import apply_repair, committed_repair, preview_repair, refuse_unrecorded
from jobs.repair.enqueue import check_target
from jobs.repair.keys import truncations
from jobs.repair.orders.order import RepairOrder, format_counts, recorded_order
from jobs.repair.orders.source import Transactions
from jobs.repair.previews import key_facts, stored
from jobs.repair.previews.stored_selection import StoredSelector
from jobs.repair.reading import ChangeReader, ReadChanges, Replayed
from jobs.repair.sources.from_transaction.blocking_writers import with_writers
from jobs.repair.sources.from_transaction.later_wal import LaterWal
from jobs.restore.apply import note_target_unchanged
from jobs.restore.preflight.run import blocking_findings
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.finding import record_risks
from jobs.runtime.interface import FailedAtTarget, HandBack, JobFailed, Outcome, job_directory
from jobs.runtime.lock_watch import watch_locks
from jobs.runtime.risk_log import RiskLog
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
        with (
            as_failure(control, conninfo.secrets),
            job_directory(job) as folder,
            keeping_segments(folder, several_passes=True),
        ):
            if order.is_preview:  # It shows every risk, because applying it accepts none by itself.
                control.risks = RiskLog()
            run = _Run(job, control, row, order, conninfo, folder)
            replayed = Replayed()
            if order.replays_unlocked:
                with run.locked() as lock:
                    run.check(lock)
                replayed = run.replay()
            # The lock is held until the final status is written, from which the next job learns of this one.
            with run.locked(waits=bool(replayed.origins)) as lock:
                yield run.preview(lock, replayed) if order.is_preview else run.repair(lock)


@contextmanager
def as_failure(control: JobControl, secrets: tuple[str, ...] = ()) -> Iterator[None]:
    try:
        with as_job_failure(control, secrets):
            yield
    except (ServiceError, CannotDecrypt) as error:
        raise JobFailed(str(error)) from error


def _load_request(job: Job) -> tuple[RestoreJob, RepairOrder, Conninfo]:
    row = RestoreJob.objects.select_related("user", "database__user", "backup").get(id=job.id)
    if row.kind.pitr and not row.user.is_superuser:
        raise JobFailed("Only a pgbr superuser can repair from the WAL, and the job's owner is not one.")
    keys = private_keys_of(job, "repair")
    order = replace(recorded_order(row, stored.load_filter(row)), keys=keys)
    return row, order, conninfo_for(order.database)


class _Run(ChangeReader):
    """One attempt of a job."""

    @property
    def flags(self) -> RestoreFlags:
        return RestoreFlags.from_dict(self.order.flags)

    def policy(self, lock: TargetLock, found: ReadChanges) -> Policy:
        """Return the order's policy with what the history says now. Call this under the target's lock."""
        earlier = self.control.retry_on_outage(partial(repaired_before, self.row))
        session = lock.require_target_session()
        restored = self.control.retry_on_outage(partial(restored_since, self.row, session))
        order = self.order
        named = chain.from_iterable(one.tables for one in (order.selection, *order.added_selections))
        selector = StoredSelector(order.pending_selections, order.selection.columns)
        return replace(
            order.policy,
            repaired_before=restored | earlier,
            named_tables=tuple(named),
            selector=selector if order.pending_selections else None,
            can_adjust=rules.can_adjust(order.source),
            first_xid=order.reverted_ids[0].xid if order.read_ids else None,
            transactions={one.commit_lsn: str(one) for one in order.read_ids},
            read_later=found.later_wal.read if found.later_wal else without_wal,
            includes_trigger_writes=order.source.is_exact,
        )

    @contextmanager
    def locked(self, *, waits: bool = False) -> Iterator[TargetLock]:
        """Hold the target's lock. A job `waits` for it if being requeued would lose its replays."""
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
                    if not waits:
                        raise
                    control.wait(LOCK_RETRY_SECONDS)
                    control.check()
            stack.enter_context(watch_locks(job, control, lock.application_name, lock.watched_server))
            yield lock

    def check(self, lock: TargetLock) -> list[str]:
        """Repeat the pre-flight checks, and return their warnings. Refuse changes that another job made."""
        read = self.control.retry_on_outage
        with lock.session_group.query_limits():
            _, findings = check_target(
                self.order, lock.conninfo, lock.any_session, lock.inside, self.folder, read
            )
        if blockers := blocking_findings(record_risks(findings, self.control.risks)):
            raise JobFailed(" ".join(finding.text for finding in blockers))
        if not self.order.is_preview:
            self.control.risks.decide()
        read(partial(stored.require_reliable_preview, self.order.preview_id))
        refuse_unrecorded(lock, read(partial(refuse_repeat, self.row)))
        return [one.text for one in findings if one.level == "warn" and not one.risk]

    def preview(self, lock: TargetLock, replayed: Replayed) -> Outcome:
        warnings = self.check(lock)
        found = self._without_left_out(self._read_for_preview(lock, replayed))
        report = preview_repair(lock, self.control, found.changes, self.flags, self.policy(lock, found))
        if found.later_wal and report.blockers:
            report = replace(report, blockers=with_writers(report.blockers, found.later_wal))
        notes = self._keep(found, report)
        if report.row_list:
            stored.as_worker(self.job, self.control, key_facts.put, self.job.id, found.changes)
        return Outcome(self._result(report, warnings, notes))

    def _read_for_preview(self, lock: TargetLock, replayed: Replayed) -> ReadChanges:
        """An edit of the selection reuses what its preview learned about keys. The repair checks again."""
        facts = self.control.retry_on_outage(partial(key_facts.load, self.row.repair_record.edited_id))
        if facts and not self.order.replays_unlocked:
            replayed = self.replay()
        if not (facts and replayed.changes and replayed.is_previewed):
            return self.read(lock, replayed)
        changes = replace(replayed.changes, **facts)
        return ReadChanges(changes, True, replayed.is_stored, later_wal=self._later_wal(changes))

    def _without_left_out(self, found: ReadChanges) -> ReadChanges:
        """Return the changes so that the transactions which are left out count as the application's."""
        left_out = {one.xid for one in set(self.order.read_ids).difference(self.order.reverted_ids)}
        if not left_out:
            return found
        changes = replace(found.changes, xids=[xid for xid in found.changes.xids if xid not in left_out])
        return replace(found, changes=changes, later_wal=self._later_wal(changes))

    def _later_wal(self, changes: Changes) -> LaterWal | None:
        source = self.order.source
        if not isinstance(source, Transactions):
            return None
        return LaterWal(source, self.order.keys, changes, self.folder, self.control)

    def repair(self, lock: TargetLock) -> Outcome:
        if (committed := committed_repair(lock, self.row)) is not None:
            columns, report = committed
            return Outcome(columns | self._result(report, [], [COMMITTED_BEFORE]))
        with note_target_unchanged(self.row, self.control):
            warnings = self.check(lock)
            found = self._without_left_out(self.read(lock, Replayed()))
            lock.check()
        try:
            columns, report = apply_repair(
                self.job, lock, self.control, found.changes, self.flags, self.policy(lock, found)
            )
        except HasConflicts as failure:
            notes = self._keep(found, failure.report)
            values = failure.values | self._result(failure.report, warnings, notes)
            values["repair"]["stopped_by_conflicts"] = True
            shown = f"Check the job's sample rows, or run `{command('job wait')} {self.job.id}`."
            raise FailedAtTarget(f"{failure} {shown}", **values) from None
        keep_skipped = partial(stored.put_values, self.job.id, report) if report.conflicts else None
        return Outcome(columns | self._result(report, warnings, []), keep_skipped)

    def _keep(self, found: ReadChanges, report: RepairReport) -> list[str]:
        """Store the changes and the samples, and return any warning about them."""
        is_stored = found.is_stored
        if is_stored is None or (found.later_wal and found.later_wal.has_findings):
            is_stored = stored.save_changes(self.job, found.changes, self.control)
        report = replace(report, samples=[*report.samples, *found.shown])
        if not (is_stored or self.order.source.is_exact):  # The next reading gives the rows other IDs.
            report = replace(report, row_list=None)
        stored.as_worker(self.job, self.control, stored.put_values, self.job.id, report)
        return [] if is_stored else [NOT_STORED]

    def _result(self, report: RepairReport, checked: list[str], notes: list[str]) -> dict[str, Any]:
        """Return the history columns with the job's counts and warnings, and record its risks."""
        self.control.risks.add(*report.merged_risks)
        warnings = [*checked, *report.warnings, *notes]
        if isinstance(self.order.source, Transactions) and report.left_out:
            warnings.append(f"{_describe_split(self.order.source, report)} {advice_for_rest(self.row)}")
        is_unseen = not self.order.is_preview and self.order.preview_id is None
        if is_unseen and self.order.source.caveat and report.has_changes:
            warnings.append(f"{self.order.source.caveat} Check the counts: {format_counts(report)}.")
        warnings += self.control.retry_on_outage(partial(same_transaction.left_rows_warnings, self.order))
        if not (report.has_changes or report.conflicts):
            warnings += self.control.retry_on_outage(partial(truncations.too_late_warnings, self.order))
        return {
            "repair": {**self.row.repair_record.options, "result": report.as_dict()},
            "warnings": warnings,
        }


def _describe_split(source: Transactions, report: RepairReport) -> str:
    effect = "splits the transaction" if len(source.ids) == 1 else "may split transactions"
    return f"The selection {effect}: other changes to {format_names(report.left_out)} stay."
