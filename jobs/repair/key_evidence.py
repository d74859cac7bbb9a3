"""Add the verdicts of `jobs.repair.keys` to a repair's changes, with the digests that recognize old rows."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import timedelta
from functools import partial
from pathlib import Path
from tempfile import mkdtemp

from jobs.errors import ServiceError
from jobs.kinds import PREVIEWS, REPAIRS
from jobs.models import RestoreJob
from jobs.pitr.recovery.latest import wait_until_stored
from jobs.pitr.servers import server_covering
from jobs.queue.job import Job
from jobs.repair.engine.model.changes import Changes, Identifiers, ReissuedKeys, describe_reasons
from jobs.repair.engine.staging.fit import live_tables
from jobs.repair.engine.tables.key_columns import SequenceColumn, sequence_columns_by_table
from jobs.repair.keys import truncations
from jobs.repair.keys.key_history import KeyHistory, by_sequence, keys_in_doubt
from jobs.repair.keys.old_keys import OldKeys
from jobs.repair.keys.sequence_log import SequenceLog
from jobs.repair.keys.verdict import Reason, judge
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, Period, State
from jobs.repair.selections.selection import RepairSelection
from jobs.repair.sources.source_reader import SourceReader, recover_states
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from jobs.target.lock import TargetLock
from jobs.target.tables import queries, sequences
from jobs.target.tables.journal import SequencePosition
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.postgres.introspect.server import system_identifier
from pgbr.util.text import format_names

EMPTIED = (
    "{} was emptied, and no sequence shows which of its keys were used again. Unless it has been repaired, "
    "old children may attach to its new rows. From a backup or a time, adding it to `--table` prevents that."
)
UNSEARCHED_WAL = "not all later WAL could be searched for a sequence that was set back"
KEY_CHECK = "A replay recovers {} to tell its old rows from new ones with the same keys, because {}."


class KeyEvidence:
    """The evidence for one job, which holds the `lock` on its target. `folder` is the job's directory."""

    def __init__(
        self, job: Job, order: RepairOrder, lock: TargetLock, folder: Path, control: JobControl
    ) -> None:
        self._job = job
        self._order = order
        self._lock = lock
        self._folder = folder
        self._control = control
        self._start = _start_of(order)
        self._unchecked: list[str] = []
        self._ahead: list[ReissuedKeys] = []
        self.log = SequenceLog(is_backup=self._start.start.backup is not None)
        target = _identify(lock.require_target_session())
        self.history = KeyHistory(target, self.log)
        self.history.truncated = self._truncated(
            order.source if isinstance(order.source, OldState) else self._start
        )
        self.history.restored = control.retry_on_outage(
            partial(truncations.restored_state, order, self._start, target.database)
        )
        if self.log.is_backup:
            self.history.advised = control.retry_on_outage(self._advised_statements)
        if isinstance(order.source, Period):
            _, self.history.period_end = order.source.span(order.database)

    def read_log(self, changes: Changes | None = None) -> None:
        """Search the later WAL for what happened to sequences. Call this before the other methods.

        That is skipped if the `changes` are already known, and no sequence can concern them.
        """
        if self._order.policy.trust_keys:
            return
        target = self.history.target
        server = self._start.server
        backup = self._start.start.backup
        if backup and backup.database_id == self._order.database.id:  # The time of a clone is unknown.
            server = self._control.retry_on_outage(partial(server_covering, self._order.database))
        if server is None or target.server not in ("", server.system_identifier):
            return
        with read_only_transaction(self._lock.require_target_session()) as session:
            is_needed = bool(session.execute("SELECT FROM pg_sequence LIMIT 1").rowcount)
            if is_needed and changes:
                is_needed = _involves_sequences(session, changes)
        if not is_needed:
            if changes:  # A later truncation is known only once its WAL is stored.
                wait_until_stored(server, is_running=False)
            return
        since, _ = self._start.span(self._order.database)
        self.log.read(server, since, target.database, self._order.keys, self._control)
        # A backup and a stored preview need neither the WAL nor its key.
        if self.log.error and not (backup or self._order.preview_id):
            self._unchecked.append(f"pgbr could not look for sequences that were set back. {self.log.error}")

    def replay_reason(self, changes: Changes) -> str:
        """Return why the live positions of idle sequences cannot stand in for earlier ones, or else ""."""
        if not changes.estimated:
            return ""
        with read_only_transaction(self._lock.require_target_session()) as session:
            old = OldKeys(session, changes)
            estimates = by_sequence(changes.estimated)
            for oid, keys in sequence_columns_by_table(session, list(old.holders)).items():
                for key in keys:
                    if reason := self._needs_position(session, old, oid, key, estimates.get(key.sequence)):
                        return reason
        return ""

    def _needs_position(
        self, session: Session, old: OldKeys, oid: int, key: SequenceColumn, now: int | None
    ) -> str:
        if now is None:
            return ""
        numbers = (number for part in ("old", "own_old") for _, number in old.numbers(oid, key, part))
        highest = max(numbers, default=None)
        if highest is None:
            return ""
        if not (self.log.is_complete or self._order.policy.trust_keys):
            return UNSEARCHED_WAL
        if key.is_plain and key.increment > 0 and highest <= now:
            return ""
        # A value that is ahead is a manual one, unless the sequence went back.
        if self.log.is_complete and all(one.position > now for one in self.log.set_backs(session, key)):
            return ""
        return f"the sequence {qualified_name(key.sequence)} may be behind an old value"

    def complete(self, changes: Changes, on_replay: Callable[[str], object]) -> bool:
        """Add the reissued keys of the tables and of their parents. Return whether the changes lacked any.

        `on_replay` gets the reason for a replay before it starts, and again with its cost.
        """
        self.history.truncated = self._truncated(self._start)  # This includes the time after a period.
        found = {}
        with read_only_transaction(self._lock.require_target_session()) as session:
            old = OldKeys(session, changes)
            undecided = old.exposed - {reissued.oid for reissued in changes.reissued}
            tables = [
                one for one in queries.tables_by_oid(session, undecided) if one.key not in changes.emptied
            ]
            for live, facts in self.history.facts_with_changes(session, tables, old):
                table = live.table
                verdict = judge(facts)
                reissued = keys_in_doubt(live, verdict)
                if reissued and verdict.doubt and verdict.doubt.reason is Reason.AHEAD:
                    self._ahead.append(reissued)
                elif reissued:
                    found[table] = reissued
                elif table.key in self.history.truncated:
                    self._unchecked.append(EMPTIED.format(qualified_name(table.key)))
        if found:
            self._add_with_digests(changes, found, on_replay)
        changes.unchecked.extend(text for text in self._unchecked if text not in changes.unchecked)
        changes.save()
        return bool(found)

    def for_this_job(self, changes: Changes) -> Changes:
        """Return the changes with what is not stored: the sequences' issued numbers, and the keys ahead."""
        changes = replace(changes, reissued=[*changes.reissued, *self._ahead])
        if not (self.log.is_backup or self.log.is_complete):
            return changes
        positions = {position.key: position for position in changes.sequences}
        sources = by_sequence(changes.sequences)
        issued = []
        with read_only_transaction(self._lock.require_target_session()) as session:
            ascending = list(_ascending_sequences(session, changes))
            current = sequences.last_issued(session, [key.sequence for _, key in ascending])
            for table, key in ascending:
                source = sources.get(key.sequence)
                if self.log.is_backup and source is None:  # The dump has it under another name.
                    continue
                highest = self.log.ever_passed(key, source)
                if highest is None:
                    continue
                # The WAL has a position that is ahead. If the sequence never went back, its own is closer.
                now = current.get(key.sequence, 0)
                is_replaced = self.log.is_backup or self.history.is_replaced(table, changes.source)
                if highest == source and not (is_replaced or self._went_back(session, key, highest, now)):
                    highest = min(highest, now or highest)
                    positions[key.sequence] = SequencePosition(key.sequence, highest, is_called=True)
                issued.append(SequencePosition(key.sequence, highest, is_called=True))
        return replace(changes, sequences=list(positions.values()), issued=issued)

    def _went_back(self, session: Session, key: SequenceColumn, position: int, now: int) -> bool:
        if now < position - key.margin:
            return True
        return any(one.position < position for one in self.log.set_backs(session, key))

    def _add_with_digests(
        self, changes: Changes, found: dict[Table, ReissuedKeys], on_replay: Callable[[str], object]
    ) -> None:
        """Read these tables as they were at the start, so that their own rows can be recognized."""
        names = format_names(qualified_name(table.key) for table in found)
        notice = KEY_CHECK.format(names, describe_reasons(found.values()))
        if not self.log.is_backup:
            on_replay(notice)
        selection = RepairSelection(tuple(name_pattern(*table.key) for table in found))
        order = replace(self._order, source=self._start, selection=selection)
        folder = Path(mkdtemp(dir=self._folder))
        reader = SourceReader(self._job, order, self.history, self._lock, folder, self._control)

        def add_cost(cost: str) -> None:
            on_replay(f"{notice} {cost}")

        try:
            (origin,) = recover_states(
                self._job, order, self._folder, self._control, folder / "dumps", add_cost
            )
            read = reader.since(origin, map_columns=()).changes
        except (JobFailed, ServiceError) as error:
            self._lock.check()
            doubted = [keys for keys in found.values() if not keys.needs_difference]
            effect = "Each of those counts as another row's" if doubted else "pgbr could not find out"
            self._unchecked.append(
                f"Keys of {names} may have been issued again. {effect}, because the earlier rows could not "
                f"be read. {error}"
            )
            changes.reissued.extend(doubted)
            return
        for reissued in read.reissued:
            if reissued.groups:
                reissued.path(read.folder).rename(reissued.path(changes.folder))
            if reissued.groups or not reissued.needs_difference:
                changes.reissued.append(reissued)
        shutil.rmtree(folder)

    def _truncated(self, source: OldState) -> set[tuple[str, str]]:
        return self._control.retry_on_outage(partial(truncations.truncated_tables, self._order, source))

    def _advised_statements(self) -> list[str]:
        since, _ = self._start.span(self._order.database)
        jobs = RestoreJob.objects.filter(
            database=self._order.database, kind__in=(*REPAIRS, *PREVIEWS), created_at__gt=since
        )
        statements: list[str] = []
        for advised in jobs.values_list("repair__result__sequence_statements", flat=True):
            statements += advised or []
        return statements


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


def _involves_sequences(session: Session, changes: Changes) -> bool:
    """Return whether a sequence fills a column of a changed table, or of one to which its rows refer."""
    if changes.sequences or changes.estimated:
        return True
    oids = set(OldKeys(session, changes).holders)
    oids.update(table.oid for table in live_tables(session, changes.tables) if table)
    return any(sequence_columns_by_table(session, list(oids)).values())


def _ascending_sequences(session: Session, changes: Changes) -> Iterator[tuple[Table, SequenceColumn]]:
    tables = list(filter(None, live_tables(session, changes.tables)))
    columns = sequence_columns_by_table(session, [table.oid for table in tables])
    for table in tables:
        for key in columns[table.oid]:
            if key.increment > 0:
                yield table, key
