"""Reading the changes that a repair takes back: from a stored preview, the WAL, or earlier states."""

from __future__ import annotations

import shutil
from collections.abc import Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from jobs.models import RestoreJob
from jobs.pitr.recovery.record import record_base_backup
from jobs.queue.job import Job
from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.model.samples import Sample
from jobs.repair.key_evidence import KeyEvidence
from jobs.repair.keys import truncations
from jobs.repair.keys.key_history import KeyHistory
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import Period, Transactions
from jobs.repair.previews import stored
from jobs.repair.sources.from_backup.comparison import Comparison
from jobs.repair.sources.from_transaction.changes import transaction_changes
from jobs.repair.sources.from_transaction.later_wal import LaterWal
from jobs.repair.sources.from_transaction.nearby.listing import NearbyReader
from jobs.repair.sources.source_reader import Origin, SourceReader, recover_states
from jobs.runtime.control import JobControl
from jobs.target.destination import save_history
from jobs.target.lock import TargetLock
from pgbr.postgres.client.connection.conninfo import Conninfo


@dataclass(frozen=True)
class Replayed:
    """The changes, or the states to compare, that a preview reads before it locks its target."""

    changes: Changes | None = None
    origins: Sequence[Origin] = ()
    is_previewed: bool = False
    is_stored: bool | None = None


@dataclass(frozen=True)
class ReadChanges:
    """A job's changes.

    - `is_previewed`: they are the stored rows of the preview that the job applies or narrows.
    - `is_stored`: whether they fitted when they were stored, or None if they still have to be.
    - `shown`: samples of rows that a filter selects, but that need no change.
    """

    changes: Changes
    is_previewed: bool = False
    is_stored: bool | None = None
    shown: Sequence[Sample] = ()
    later_wal: LaterWal | None = None


@dataclass(frozen=True)
class ChangeReader:
    job: Job
    control: JobControl
    row: RestoreJob
    order: RepairOrder
    conninfo: Conninfo
    folder: Path

    def replay(self) -> Replayed:
        """Do all that needs the WAL. Store any changes, in case the job then has to wait for the target."""
        changes = self._stored_changes()
        source = self.order.source
        is_previewed = changes is not None and self.order.preview_id is not None
        if isinstance(source, Transactions):
            changes = changes or self._transaction_changes(source)
            if not is_previewed:  # Narrowing a preview needs neither the WAL nor its key.
                reader = NearbyReader(source, self.order.keys, self.conninfo, self.folder, self.control)
                changes = reader.add_to(changes)
            return Replayed(changes, (), is_previewed, stored.save_changes(self.job, changes, self.control))
        if changes is None:
            return Replayed(origins=recover_states(self.job, self.order, self.folder, self.control))
        return Replayed(changes, (), is_previewed)

    def read(self, lock: TargetLock, replayed: Replayed) -> ReadChanges:
        """Return the changes with the evidence about their keys. Call this under the target's lock."""
        source = self.order.source
        evidence = KeyEvidence(self.job, self.order, lock, self.folder, self.control)
        if not isinstance(source, Transactions):  # A comparison needs the log to find the changes.
            evidence.read_log()
        found = self._read_source(lock, evidence.history, replayed)
        if isinstance(source, Transactions):
            evidence.read_log(found.changes)
            if not found.is_previewed and (reason := evidence.replay_reason(found.changes)):
                found = ReadChanges(self._replay_again(source, found.changes, reason))
            later_wal = LaterWal(source, self.order.keys, found.changes, self.folder, self.control)
            found = replace(found, later_wal=later_wal)
        note = partial(self._note, "key_check_notice")
        if not self.order.policy.trust_keys and evidence.complete(found.changes, note):
            found = replace(found, is_stored=None)
        return replace(found, changes=evidence.for_this_job(found.changes))

    def _read_source(self, lock: TargetLock, history: KeyHistory, replayed: Replayed) -> ReadChanges:
        source = self.order.source
        changes, is_previewed = replayed.changes, replayed.is_previewed
        if changes is None:
            changes = self._stored_changes()
            is_previewed = changes is not None and self.order.preview_id is not None
        if isinstance(source, Transactions):
            changes = changes or self._transaction_changes(source)
            self._add_truncations(source, changes)
        if changes:
            return ReadChanges(changes, is_previewed, replayed.is_stored)
        comparison = self._compare(lock, history, replayed.origins)
        return ReadChanges(comparison.changes, shown=comparison.samples)

    def _replay_again(self, source: Transactions, first: Changes, reason: str) -> Changes:
        """Return the changes from a replay, with the nearby transactions of those that were read first."""
        changes = replace(
            self._transaction_changes(source, reason),
            nearby=first.nearby,
            nearby_values=first.nearby_values,
            deleted_soon=first.deleted_soon,
        )
        self._add_truncations(source, changes)
        return changes

    def _add_truncations(self, source: Transactions, changes: Changes) -> None:
        changes.emptied.extend(self.control.retry_on_outage(partial(truncations.truncated_by, source)))

    def _compare(self, lock: TargetLock, history: KeyHistory, origins: Sequence[Origin]) -> Comparison:
        """Compare a backup or a time with the target, or with the end of the period."""
        order = self.order
        reader = SourceReader(self.job, order, history, lock, self.folder, self.control)
        origins = origins or recover_states(self.job, order, self.folder, self.control)
        read = reader.between if isinstance(order.source, Period) else reader.since
        return read(*origins, map_columns=order.policy.map_columns)

    def _transaction_changes(self, source: Transactions, replay_reason: str = "") -> Changes:
        target = None if source.forces_replay or replay_reason else self.conninfo
        return transaction_changes(
            self.job,
            source.server,
            source.ids,
            self.order.keys,
            self.folder,
            self.control,
            target,
            partial(self._note, "replay_notice"),
            replay_reason,
        )

    def _note(self, key: str, notice: str) -> None:
        self.row.repair = {**self.row.repair_record.options, key: notice}
        save_history(self.job, self.control, repair=self.row.repair)

    def _stored_changes(self) -> Changes | None:
        holder = self.control.retry_on_outage(partial(stored.find_changes, self.row))
        if holder is None:
            return None
        folder = self.folder / "stored"
        changes = stored.load_changes(holder.id, folder, self.control)
        if changes is None:
            shutil.rmtree(folder, ignore_errors=True)
        elif backup_id := holder.recovery_record.base_backup_id:
            record_base_backup(self.job, self.control, backup_id)
        return changes
