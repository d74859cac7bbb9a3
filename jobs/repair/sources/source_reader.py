"""Stage a backup, or a dump of the recovered server, and compare it with the target or with another."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from tempfile import mkdtemp

from jobs.catalog import artifact, copies
from jobs.models import BackupJob
from jobs.pitr.recovery.dump import dump_database
from jobs.pitr.recovery.processor import source_name
from jobs.pitr.recovery.record import record_base_backup
from jobs.pitr.recovery.replay import Recovered, read_recovered
from jobs.pitr.recovery.target import RecoveryTarget, describe_cost, plan_route
from jobs.queue.job import Job
from jobs.repair.engine.tables.search_path import explaining_errors
from jobs.repair.keys.key_history import KeyHistory
from jobs.repair.orders.order import RepairOrder
from jobs.repair.sources.from_backup.added_again import recorded_drops, with_added_again
from jobs.repair.sources.from_backup.batches import BatchReader
from jobs.repair.sources.from_backup.comparison import Comparison, compare
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables
from jobs.repair.sources.from_backup.plan import plan_repair
from jobs.repair.sources.from_backup.progress import ComparisonProgress
from jobs.repair.sources.from_period.comparison import compare_period
from jobs.repair.sources.from_period.plan import plan_period
from jobs.repair.sources.from_period.states import DumpedState
from jobs.repair.sources.read_ahead import ReadAhead
from jobs.restore.loader import ArchiveLoader
from jobs.restore.plan import RestorePlan
from jobs.restore.preflight.money import FormatCheck
from jobs.restore.preflight.run import blocking_findings, check_backup
from jobs.restore.processor import RestoreSource, open_source, stage_intact_copy
from jobs.restore.tables.in_place_restore import script_source
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import JobFailed
from jobs.runtime.programs import toolsets_for
from jobs.runtime.progress_writer import report_progress
from jobs.target import sessions
from jobs.target.lock import TargetLock
from jobs.target.properties import source_properties
from jobs.target.settings_plan import SettingsPlan
from jobs.target.tables.transaction import Transaction
from pgbr.postgres.dumpfiles.archive import limits
from pgbr.postgres.dumpfiles.script.errors import Interrupted
from pgbr.postgres.introspect.target import inspect_target
from pgbr.postgres.restore.client import choose_client
from pgbr.postgres.restore.flags import RestoreFlags

Origin = BackupJob | RestoreSource


@dataclass(frozen=True)
class _TableRestore:
    """The table restore that needs the same rows as a repair."""

    flags: RestoreFlags
    mode: str = "existing"

    @classmethod
    def of(cls, order: RepairOrder) -> _TableRestore:
        flags = RestoreFlags.from_dict(order.flags)
        tables = order.selection.tables
        return cls(RestoreFlags(tables=tables, role=flags.role, lock_timeout=flags.lock_timeout))


@dataclass(frozen=True)
class _Opened:
    source: RestoreSource
    dump: DumpedTables
    loader: ArchiveLoader


def recover_states(
    job: Job,
    order: RepairOrder,
    folder: Path,
    control: JobControl,
    dumps: Path | None = None,
    on_cost: Callable[[str], object] | None = None,
) -> list[Origin]:
    """Return the order's states apart from now, with a dump for each time. This does not use the target.

    `on_cost` gets a sentence with the cost of each recovery, before its download.
    """
    source = order.source
    dumps = dumps or folder / "dumps"
    restore = _TableRestore.of(order)
    origins: list[Origin] = []

    def dump(target: RecoveryTarget, recovered: Recovered) -> RestoreSource:
        route = recovered.route
        # A job records one base backup, and only an incremental can turn out to be unsafe.
        if len(route.lineage) > 1 or not any(isinstance(one, RestoreSource) for one in origins):
            record_base_backup(job, control, route.plan.base.backup_id)
        name = source_name(target, recovered)
        return dump_database(job, recovered, name, restore, Path(mkdtemp(dir=dumps)), control)

    def report_cost(target: RecoveryTarget, unpacked_bytes: int) -> None:
        if on_cost:
            route = control.retry_on_outage(partial(plan_route, target))
            on_cost(describe_cost([route], unpacked_bytes))

    dumps.mkdir()
    for state in source.states:
        if state.backup:
            origins.append(state.backup)
        elif source.server and state.at:
            at = None if state.point else state.at
            target = RecoveryTarget(source.server, at, state.point, order.keys, source.database_name)
            read = partial(dump, target)
            on_unpack = partial(report_cost, target)
            origins.append(read_recovered(job, target, restore.flags, folder, control, read, on_unpack))
    return origins


class SourceReader:
    """Reads the changes of one job, and changes nothing. `folder` is the job's directory.

    The public methods raise `JobFailed`, `HandBack` or `Stopped`.
    """

    def __init__(
        self,
        job: Job,
        order: RepairOrder,
        history: KeyHistory,
        lock: TargetLock,
        folder: Path,
        control: JobControl,
    ) -> None:
        self._job = job
        self._order = order
        self._selection = order.selection
        self._keys = order.keys
        self._history = history
        self._lock, self._folder, self._control = lock, folder, control
        self._restore = _TableRestore.of(order)
        self._dumps = folder / "dumps"

    def since(self, origin: Origin, *, map_columns: Sequence[str]) -> Comparison:
        """Compare the target with a backup or a time."""
        with self._reading():
            opened = self._open(origin)
            with self._lock.session_group.query_limits():
                session, monetary = self._lock.require_target_session(), opened.loader.plan.formats.monetary
                plan = plan_repair(session, opened.dump, self._selection, map_columns, monetary)
                progress = ComparisonProgress(opened.loader, plan.sizes(session))
            if opened.dump.may_lack_partitions:
                opened.loader.warnings.append(
                    "The backup was taken with `--exclude-table` or of some schemas. Partitions that it left "
                    "out are not repaired."
                )
            with report_progress(self._job, self._control, progress):
                state = self._stage(opened)
                with self._transaction(opened.loader, "READ COMMITTED") as transaction:
                    folder = self._folder / "changes"
                    reader = BatchReader(transaction, opened.dump.toc, state.scripts, progress)
                    comparison = compare(
                        transaction.session, plan, reader, folder, self._history, self._control
                    )
        if plan.restores_columns:
            drops = self._control.retry_on_outage(partial(recorded_drops, self._order))
            comparison.changes.tables[:] = [with_added_again(table, drops) for table in plan.tables]
        return _saved(comparison, opened.loader.warnings, map_columns)

    def between(self, start: Origin, end: Origin | None = None, *, map_columns: Sequence[str]) -> Comparison:
        """Compare two states with each other. Without `end`, the later one is the live database."""
        with self._reading():
            earlier = self._open(start)
            later = self._open(end) if end else None
            with self._lock.session_group.query_limits():
                session = self._lock.require_target_session()
                plan = plan_period(
                    session, earlier.dump, later.dump if later else None, self._selection, map_columns
                )
            with report_progress(self._job, self._control, earlier.loader):
                states = self._stage(earlier), self._stage(later) if later else None
                # The live tables must be read in one snapshot.
                with self._transaction(earlier.loader, "REPEATABLE READ") as transaction:
                    folder = self._folder / "changes"
                    changes = compare_period(transaction, plan, states, self._history, folder, self._control)
        warnings = earlier.loader.warnings + (later.loader.warnings if later else [])
        return _saved(Comparison(changes), warnings, map_columns)

    @contextmanager
    def _reading(self) -> Iterator[None]:
        with as_job_failure(self._control, self._lock.conninfo.secrets):
            yield
        shutil.rmtree(self._dumps)

    def _open(self, origin: Origin) -> _Opened:
        if isinstance(origin, RestoreSource):
            source = origin
        else:
            source = open_source(
                lambda: [copy.storage for copy in copies.good_copies(origin)],
                partial(artifact.backup_files, origin, keys=self._keys),
                self._control,
            )
        dump = DumpedTables(source.contents, source.stored, self._selection.tables)
        with self._lock.session_group.query_limits():
            return _Opened(source, dump, self._loader(source, dump))

    def _loader(self, source: RestoreSource, dump: DumpedTables) -> ArchiveLoader:
        """Choose the pg_restore and the text formats for the dump. The loader has the source's warnings."""
        lock, flags, stored, contents = self._lock, self._restore.flags, source.stored, source.contents
        toc, inside = dump.toc, lock.require_target_session()
        facts = inspect_target(lock.any_session, inside, lock.name)
        tools = toolsets_for(max(toc.reader_major, facts.major), toc.compression)
        client = choose_client(toc.reader_major, facts.major, tools, toc.compression)
        ctype = source_properties(stored.database, contents).ctype
        formats, found = FormatCheck(
            inside, contents, stored.database, ctype, facts, flags, SettingsPlan(),
            via_swap=False, partial=bool(dump.dumped_with.get("tables")),
        ).run()  # fmt: skip
        if blockers := blocking_findings(found):
            raise JobFailed(" ".join(finding.text for finding in blockers))
        plan = RestorePlan(
            via_swap=False, single_transaction=True, jobs=1, staged=True, via_sql=True, client=client,
            formats=formats,
        )  # fmt: skip
        loader = ArchiveLoader(contents, flags, self._restore.mode, plan, lock, self._control, stored.size)
        loader.warnings = [*source.warnings, *(finding.text for finding in (*check_backup(stored), *found))]
        return loader

    def _stage(self, opened: _Opened) -> DumpedState:
        source, loader = opened.source, opened.loader
        with limits.lifted(True):
            archive = stage_intact_copy(
                list(source.found), loader, Path(mkdtemp(dir=self._dumps)), self._control
            )
        loader.begin(self._lock.conninfo.replace_database(self._lock.name), None)
        scripts = ReadAhead(script_source(loader, archive), opened.dump)
        return DumpedState(opened.dump, scripts, loader.plan.formats.monetary, source.stored.recovered)

    @contextmanager
    def _transaction(self, loader: ArchiveLoader, isolation: str) -> Iterator[Transaction]:
        """Yield a transaction in the target that is rolled back."""
        lock, control = self._lock, self._control
        session = lock.open_session(lock.name)
        cancel = partial(sessions.cancel_statement, session)
        try:
            with (
                closing(session),
                control.kill_on_stop(cancel),
                lock.kill_on_loss(cancel),
                explaining_errors(session),
            ):
                transaction = Transaction(
                    session, loader.flags, lambda: control.stopped() or lock.lost, isolation
                )
                transaction.use_monetary(loader.plan.formats.monetary)
                loader.phase = "comparing"
                with limits.lifted(True):
                    yield transaction
        except JobFailed, Interrupted:
            control.check()
            lock.check()
            raise


def _saved(comparison: Comparison, warnings: list[str], map_columns: Sequence[str]) -> Comparison:
    changes = replace(
        comparison.changes,
        warnings=list(dict.fromkeys(warnings + comparison.changes.warnings)),
        mapped=list(map_columns),
    )
    changes.save()
    return replace(comparison, changes=changes)
