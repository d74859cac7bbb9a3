"""Collect what `jobs.repair.keys.key_history` needs, and add its decisions to a repair's changes."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from tempfile import mkdtemp

from jobs.errors import ServiceError
from jobs.models import PitrServer, RestoreJob
from jobs.models.pitr import WalGap
from jobs.pitr.recovery.latest import wait_until_stored
from jobs.pitr.transactions.scan import files_of, read_batches
from jobs.pitr.wal.wal_files import segment_bytes_of
from jobs.pitr.windows import chains_of
from jobs.queue.job import Job
from jobs.repair.engine.keys.strangers import key_references, named_parents
from jobs.repair.engine.model.changes import Changes, Identifiers, ReissuedKeys, rows_file
from jobs.repair.engine.staging.fit import live_tables
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Description
from jobs.repair.engine.tables.column_names import name_pattern
from jobs.repair.engine.tables.key_columns import SequenceColumn, numbered_key, sequence_columns
from jobs.repair.keys import truncations
from jobs.repair.keys.issued_keys import highest_issued, overtaken_after
from jobs.repair.keys.key_history import EARLIER_WAL_BYTES, MAX_WAL_BYTES, KeyHistory, Restored
from jobs.repair.keys.old_keys import OldKeys, has_rows
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, Period, State
from jobs.repair.selections.selection import RepairSelection
from jobs.repair.sources.source_reader import SourceReader, recover_states
from jobs.restore.tables import queries, sequences
from jobs.restore.tables.journal import SequencePosition
from jobs.restore.tables.queries import Table
from jobs.restore.target_server.lock import TargetLock
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.introspect.server import system_identifier
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.wal.lsn import segment_start
from pgbr.postgres.wal.sequences import Start, starts_since
from pgbr.postgres.wal.walker import Batch, split_file_key
from pgbr.storage.base import StoreError
from pgbr.util.text import format_names

EMPTIED = (
    "{} was emptied, and no sequence shows which of its keys were used again. Unless it has been repaired, "
    "old children may attach to its new rows. From a backup or a time, adding it to `--table` prevents that."
)


class KeyEvidence:
    """The evidence for one job, which holds the `lock` on its target. `folder` is the job's directory.

    It `has_all_wal` if it has searched the WAL from the source's time until now, without a gap.
    """

    def __init__(
        self, job: Job, order: RepairOrder, lock: TargetLock, folder: Path, control: JobControl
    ) -> None:
        self._job = job
        self._order = order
        self._lock = lock
        self._folder = folder
        self._control = control
        self._start = _start_of(order)
        self._warnings: list[str] = []
        self.has_all_wal = False
        self.history = KeyHistory(_identify(lock.require_target_session()))
        self.history.truncated = self._truncated(
            order.source if isinstance(order.source, OldState) else self._start
        )
        self.history.restored = control.retry_on_outage(self._restored_state)
        if self._start.start.backup:
            self.history.advised = control.retry_on_outage(self._advised_statements)
        else:
            self.history.starts = self._read_starts()
        if self.has_all_wal and isinstance(order.source, Period):
            _, self.history.period_end = order.source.span(order.database)

    def complete(self, changes: Changes) -> bool:
        """Add the reissued keys of the tables and of their parents. Return whether the changes lacked any."""
        self.history.source = changes.source
        self.history.truncated = self._truncated(self._start)  # This includes the time after a period.
        session = self._lock.require_target_session()
        found = {}
        with read_only_transaction(session):
            old = OldKeys(session, changes)
            if not isinstance(self._order.source, OldState):
                self.history.old_keys = {key.sequence: highest for key, highest in old.of_transactions}
            positions = [*changes.sequences, *old.positions()]
            if not self.has_all_wal:  # These sequences had not gone back when the preview read them.
                positions += changes.estimated
            for table in _unsettled_tables(session, changes):
                if reissued := self._reissued(session, table, positions, old):
                    found[table] = reissued
                elif table.key in self.history.truncated:
                    self._warnings.append(EMPTIED.format(qualified_name(table.key)))
        if found:
            self._add_with_digests(changes, found)
        changes.warnings.extend(text for text in self._warnings if text not in changes.warnings)
        changes.save()
        return bool(found)

    def _reissued(
        self, session: Session, table: Table, positions: list[SequencePosition], old: OldKeys
    ) -> ReissuedKeys | None:
        """The old rows stand in for a position that the source lacks or may have wrong."""
        live = catalog.describe(session, table)
        if reissued := self.history.reissued(session, live, positions):
            return reissued
        key = numbered_key(session, live)
        if key is None:
            return None
        if not self.history.is_position_reliable(key, positions):
            reissued = self.history.reissued(session, live, [*positions, *old.positions_of(table.oid, key)])
        return reissued or self._overtaken(session, live, key, old)

    def _overtaken(
        self, session: Session, live: Description, key: SequenceColumn, old: OldKeys
    ) -> ReissuedKeys | None:
        """Return the keys in doubt if the sequence has reached a manual key of an old row."""
        now = sequences.last_issued(session, key.sequence)
        if now is None:
            return None
        source = None
        if key.sequence not in [position.key for position in old.changes.estimated]:
            source = _last_issued_in_source(old.changes, key)
        starts = None if self.history.starts is None else self.history.starts.get(key.filenode, [])
        after = overtaken_after(session, live, key, old, source=source, now=now, starts=starts)
        return None if after is None else self.history.doubt(session, live, key, after)

    def with_issued_numbers(self, changes: Changes) -> Changes:
        """Return the changes with what is known now of the numbers that their sequences had issued."""
        starts = self.history.starts
        if starts is not None and not self.has_all_wal:
            return changes
        positions = {position.key: position for position in changes.sequences}
        issued = []
        with read_only_transaction(self._lock.require_target_session()) as session:
            for live, key in _ascending_sequences(session, changes):
                source = _last_issued_in_source(changes, key)
                if starts is None and source is None:  # The dump has it under another name.
                    continue
                highest = highest_issued(key, source, (starts or {}).get(key.filenode, []))
                if highest is None:
                    continue
                # The WAL has a position that is ahead. If the sequence never went back, its own is closer.
                is_from_wal = bool(starts) and highest == source
                if is_from_wal and not self.history.may_have_gone_back(session, live, key, highest):
                    highest = min(highest, sequences.last_issued(session, key.sequence) or highest)
                    positions[key.sequence] = SequencePosition(key.sequence, highest, is_called=True)
                issued.append(SequencePosition(key.sequence, highest, is_called=True))
        return replace(changes, sequences=list(positions.values()), issued=issued)

    def _add_with_digests(self, changes: Changes, found: dict[Table, ReissuedKeys]) -> None:
        """Read these tables as they were at the start, so that their own rows can be recognized."""
        selection = RepairSelection(tuple(name_pattern(*table.key) for table in found))
        order = replace(self._order, source=self._start, selection=selection)
        folder = Path(mkdtemp(dir=self._folder))
        flags = RestoreFlags.from_dict(order.flags)
        reader = SourceReader(
            self._job, selection, flags, order.keys, self.history, self._lock, folder, self._control
        )
        try:
            (origin,) = recover_states(self._job, order, self._folder, self._control, folder / "dumps")
            read = reader.since(origin, map_columns=()).changes
        except (JobFailed, ServiceError) as error:
            self._lock.check()
            names = format_names(qualified_name(table.key) for table in found)
            self._warnings.append(
                f"Keys of {names} may have been issued again. Each of those counts as another row's, because "
                f"the earlier rows could not be read. {error}"
            )
            changes.reissued.extend(found.values())
            return
        for reissued in read.reissued:
            if reissued.groups:
                reissued.path(read.folder).rename(reissued.path(changes.folder))
            changes.reissued.append(reissued)
        shutil.rmtree(folder)

    def _truncated(self, source: OldState) -> set[tuple[str, str]]:
        return self._control.retry_on_outage(partial(truncations.truncated_tables, self._order, source))

    def _advised_statements(self) -> list[str]:
        since, _ = self._start.span(self._order.database)
        jobs = RestoreJob.objects.filter(
            database=self._order.database, repair__isnull=False, created_at__gt=since
        )
        statements: list[str] = []
        for advised in jobs.values_list("repair__result__sequence_statements", flat=True):
            statements += advised or []
        return statements

    def _restored_state(self) -> Restored:
        database = self._order.database
        backup = self._start.start.backup
        since = (backup.started_at or backup.created_at) if backup else self._start.span(database)[0]
        restores = RestoreJob.objects.filter(
            database=database,
            target_name=self._order.target_name,
            landed_oid__isnull=False,
            created_at__gt=since,
        )
        drops = truncations.count_database_drops(self._order, since)
        count = max(restores.count(), drops + restores.filter(mode="replace").count())
        own = restores.filter(backup__database=database)
        present = own.filter(landed_oid=self.history.target.database)
        if present.filter(backup__completed_at__lt=since).exists():
            return Restored.EARLIER
        # The WAL shows exactly where the sequences were restored to, and a clone's time is unknown.
        is_own_backup = backup is not None and backup.database_id == database.id
        if is_own_backup and present.exists() and own.filter(backup__started_at__gte=since).count() == count:
            return Restored.LATER
        return Restored.DIVERGED if count > 1 else Restored.EARLIER

    def _read_starts(self) -> dict[int, list[Start]]:
        """Return what the WAL shows of the target's sequences, by their filenodes."""
        server = self._start.server
        identifier = self.history.target.server
        if (
            server is None
            or identifier not in ("", server.system_identifier)
            or self._order.policy.trust_keys
        ):
            return {}
        with read_only_transaction(self._lock.require_target_session()) as session:
            if not session.execute("SELECT FROM pg_sequence LIMIT 1").rowcount:
                return {}
        since, _ = self._start.span(self._order.database)
        if wait_until_stored(server, is_running=False):  # A sequence may have been set back seconds ago.
            self.has_all_wal = not WalGap.objects.filter(server=server, detected_at__gt=since).exists()
        found = {}
        for file, starts in starts_since(self._wal_since(server, since), since, server.major or 0).items():
            database_oid, filenode = split_file_key(file)
            if database_oid == self.history.target.database:
                found[filenode] = starts
        return found

    def _wal_since(self, server: PitrServer, since: datetime) -> Iterator[Batch]:
        remaining = MAX_WAL_BYTES
        size = segment_bytes_of(server)
        for run in sorted((chain.run for chain in chains_of(server)), key=lambda run: run.start_lsn):
            first = files_of(server, run).filter(last_commit_at__gte=since).order_by("start_lsn").first()
            if first is None:
                continue
            # A segment is read from its start, which a run may lack.
            start = segment_start(max(first.start_lsn - EARLIER_WAL_BYTES, run.start_lsn + size - 1), size)
            try:
                for batch in read_batches(
                    server, run.timeline, start, run.end_lsn, self._order.keys, self._control
                ):
                    yield batch
                    remaining -= len(batch.data)
                    if remaining < 0:
                        self.has_all_wal = False
                        return
            except (ServiceError, PgToolsError, StoreError, CannotDecrypt) as error:
                self._control.check()
                self.has_all_wal = False
                if self._order.preview_id is None:  # Applying a preview needs neither the WAL nor its key.
                    self._warnings.append(f"pgbr could not look for sequences that were set back. {error}")


def _start_of(order: RepairOrder) -> OldState:
    """Return the state before all the changes that the repair takes back."""
    source = order.source
    if isinstance(source, OldState):
        start = source.start
    else:
        start = State(at=source.span(order.database)[0] - timedelta(microseconds=1))
    return OldState(name=source.name, server=source.server, database_name=source.database_name, start=start)


def _identify(session: Session) -> Identifiers:
    with read_only_transaction(session):
        ((oid,),) = session.execute("SELECT oid FROM pg_database WHERE datname = current_database()")
        return Identifiers(system_identifier(session), oid)


def _last_issued_in_source(changes: Changes, key: SequenceColumn) -> int | None:
    return next((one.last_issued for one in changes.sequences if one.key == key.sequence), None)


def _ascending_sequences(session: Session, changes: Changes) -> Iterator[tuple[Description, SequenceColumn]]:
    for changed in changes.tables:
        for table in live_tables(session, changed):
            for key in sequence_columns(session, table.oid):
                if key.increment > 0:
                    yield catalog.describe(session, table), key


def _unsettled_tables(session: Session, changes: Changes) -> list[Table]:
    """Return the tables in which a stranger would matter, unless the changes already guard against that."""
    oids: set[int] = set()
    for index, changed in enumerate(changes.tables):
        if not has_rows(rows_file(changes.folder, index, "old")) and not changes.is_set:
            continue
        for table in live_tables(session, changed):
            keys = catalog.references(session, [table])
            oids.update(key.parent.root for key in keys if key.child.root == table.oid)
            oids.update(oid for oid, _ in named_parents(session, table.oid))
            if changed.is_compared or changes.is_set or has_rows(rows_file(changes.folder, index, "new")):
                oids.add(table.oid)
    pending = set(oids)
    while pending:
        for table in queries.tables_by_oid(session, [pending.pop()]):
            pending |= {link.parent.root for link in key_references(session, table)} - oids
            oids |= pending
    oids -= {reissued.oid for reissued in changes.reissued}
    return [table for table in queries.tables_by_oid(session, list(oids)) if table.key not in changes.emptied]
