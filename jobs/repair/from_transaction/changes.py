"""Finding the rows that a transaction changed, by replaying the WAL to both sides of its commit."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Collection, Iterator, Sequence
from contextlib import ExitStack, suppress
from functools import partial
from pathlib import Path

from jobs.catalog.storages import require_reachable
from jobs.errors import ServiceError
from jobs.models.pitr import PitrServer
from jobs.pitr.points.scrubs import refuse_temporary_source
from jobs.pitr.recovery import replay
from jobs.pitr.recovery.enqueue import require_keys
from jobs.pitr.recovery.partial_recovery import Part, from_part
from jobs.pitr.recovery.reading import with_extensions
from jobs.pitr.recovery.record import record_base_backup
from jobs.pitr.recovery.replay import Progress, Recovered
from jobs.pitr.recovery.skipped_relations import Wanted
from jobs.pitr.recovery.target import RecoveryTarget, Route, route_for
from jobs.pitr.recovery.temporary_server import TemporaryServer, explain_failure
from jobs.pitr.recovery.unpack import PIECE_BYTES, require_space
from jobs.pitr.transactions.summary import TransactionId
from jobs.pitr.windows import RecoveryPlan, plan_commit
from jobs.queue.job import Job
from jobs.repair.from_transaction import refusals
from jobs.repair.from_transaction.row_versions import RowReader
from jobs.repair.from_transaction.steps import Steps
from jobs.repair.from_transaction.wal import Commit, StartNotStored, TransactionWal
from jobs.repair.rows.changes import PARTS, SIDES, Changes, Side, rows_file
from jobs.restore.tables.journal import SequencePosition
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import JobFailed
from jobs.runtime.progress_writer import report_progress
from pgbr.postgres.servers.postmaster import terminate_server
from pgbr.postgres.wal.target import Stop


def require_recoverable(
    server: PitrServer, transaction_id: TransactionId, keys: Sequence[str]
) -> RecoveryPlan:
    """Raise `ServiceError` if a transaction is in no recovery window, or a key is missing. No WAL is read."""
    found = plan_commit(server, transaction_id.timeline, transaction_id.commit_lsn)
    require_keys(server, found, keys)
    return found


def transaction_changes(
    job: Job | None,
    server: PitrServer,
    transaction_id: TransactionId,
    keys: Sequence[str],
    folder: Path,
    control: JobControl,
) -> Changes:
    """Save a transaction's old and new rows in the directory "changes" of the scratch directory `folder`.

    Progress is saved to the history of `job`, if any. The temporary server is gone on return. Raise
    `JobFailed`, `HandBack` or `Stopped`.
    """
    route = control.retry_on_outage(partial(plan, server, transaction_id, keys))
    progress = Progress("reading WAL")

    def attempt(part: Part | None) -> Changes:
        with replay.empty_server(route, folder, control, progress, part) as temporary:
            wal = TransactionWal(route, temporary.tools, temporary.folder / "transaction", control)
            commit = wal.read_commit(transaction_id)
            try:
                reader = _find_rows(temporary, route, wal, commit, folder / "changes", progress, control)
                return save(reader, route.warnings, control)
            except refusals.Irreversible as reason:
                raise refusals.refusal(commit, str(reason)) from None
            except StartNotStored:
                raise refusals.refusal(commit, refusals.TOO_OLD) from None

    with ExitStack() as stack:
        stack.enter_context(replay.as_recovery_failure(control, progress))
        if job is not None:
            record_base_backup(job, control, route.plan.base.backup_id)
            stack.enter_context(report_progress(job, control, progress))
        return from_part(Wanted(), attempt, control, progress.log_tail.add)


def plan(server: PitrServer, transaction: TransactionId, keys: Sequence[str]) -> Route:
    require_reachable(server.storages)
    try:
        found = plan_commit(server, transaction.timeline, transaction.commit_lsn, with_earlier=True)
    except ServiceError as error:
        raise JobFailed(str(error)) from error
    return route_for(RecoveryTarget(server, keys=keys), found)


def _find_rows(
    server: TemporaryServer,
    route: Route,
    wal: TransactionWal,
    commit: Commit,
    folder: Path,
    progress: Progress,
    control: JobControl,
) -> RowReader:
    path = server.folder / "steps"
    with path.open("w", encoding="ascii") as output:
        steps = Steps(output, commit.xids, wal.segments, server.major)
        wal.read(commit, steps.add)
    wal.remove()
    server.hand_over(path)
    refusals.require_rows(commit, steps)

    shutil.rmtree(folder, ignore_errors=True)  # It is left from an attempt with a part of the base backup.
    folder.mkdir(mode=0o700)
    touches_files = refusals.touches_files(commit, steps)
    reader = RowReader(steps.files, commit.xids, folder, touches_files=touches_files)
    database_oid = want_files(server, steps.files, whole_database=touches_files)
    needed = {"old": steps.has_old or touches_files, "new": steps.has_new or touches_files}
    sides = [side for side in SIDES if needed[side]]
    for side in _promotions(server, route, commit.stop, sides, progress, control):
        with replay.opened(server, route, commit.stop) as recovered:
            if side == sides[-1]:  # Phases only move forward.
                progress.begin("dumping")
            read_side(reader, recovered, database_oid, side, control)
    return reader


def want_files(server: TemporaryServer, files: Collection[str], *, whole_database: bool = False) -> int:
    """Let the server unpack only the tables with these files, and return the OID of their database."""
    database_oid = max(int(file.partition("/")[0]) for file in files)  # Shared catalogs have 0.
    filenodes = {int(file.partition("/")[2]) for file in files}
    if server.part and whole_database:
        server.part.wanted = Wanted((), [database_oid])
    elif server.part:
        server.part.wanted = Wanted((), [database_oid], lambda table: bool(table.filenodes & filenodes))
    return database_oid


def _promotions(
    server: TemporaryServer,
    route: Route,
    stop: Stop,
    sides: list[Side],
    progress: Progress,
    control: JobControl,
) -> Iterator[Side]:
    """Yield each side once the server is promoted there, and stopped.

    For two sides, the data directory is copied just before the commit. The copy later takes the original's
    place, so that a killed job leaves at most one server, where a recovery would leave it.
    """
    replay.unpack_verified(server, route, progress, control)
    if len(sides) > 1:  # The replay can take long. Whatever it adds is checked after it.
        _require_space_for_copy(server.data)
    step = replay.start_feed(server, route, stop, progress, control)
    spare = server.folder / "spare"
    if len(sides) > 1:
        replay.halt_before(server, step)
        _copy_directory(server.data, spare, control)
        server.hand_over(spare)
    for side in sides:
        replay.promote(server, stop, step, inclusive=side == "new")
        yield side
        if spare.exists():
            terminate_server(server.data, server.run, server.account)
            shutil.rmtree(server.data)
            spare.rename(server.data)
            server.programs = server.usual_programs


def _copy_directory(source: Path, copy: Path, control: JobControl) -> None:
    def copy_file(path: str, destination: str) -> None:
        control.check()
        _copy_sparse(path, destination)

    _require_space_for_copy(source)
    shutil.copytree(source, copy, copy_function=copy_file)


def _require_space_for_copy(source: Path) -> None:
    try:
        require_space(source, sum(512 * path.stat().st_blocks for path in source.rglob("*")))
    except JobFailed as error:
        raise JobFailed(
            f"{error} This transaction needs that much for a second copy of the server."
        ) from error


def _copy_sparse(path: str, destination: str) -> None:
    """Copy a file without filling its holes, which is what the skipped files mostly consist of."""
    with open(path, "rb", buffering=0) as source, open(destination, "wb") as copy:
        size, end = source.seek(0, os.SEEK_END), 0
        while end < size:
            try:
                start = source.seek(end, os.SEEK_DATA)
            except OSError as error:
                if error.errno == errno.ENXIO:  # Only a hole follows.
                    break
                raise
            end = source.seek(start, os.SEEK_HOLE)
            copy.seek(start)
            for at in range(start, end, PIECE_BYTES):
                copy.write(os.pread(source.fileno(), min(PIECE_BYTES, end - at), at))
        copy.truncate(size)


def read_side(
    reader: RowReader, recovered: Recovered, database_oid: int, side: Side, control: JobControl
) -> None:
    if (name := recovered.databases.get(database_oid)) is None:
        raise refusals.Irreversible("changed only a template or the catalogs of the whole server")
    refuse_temporary_source(name)
    try:
        with as_job_failure(control):
            with_extensions(recovered, name, partial(reader.read, recovered.server, name, side))
    except JobFailed as failure:
        raise JobFailed(explain_failure(recovered.server, str(failure))) from failure


def save(reader: RowReader, warnings: list[str], control: JobControl) -> Changes:
    """Turn what was read on both sides into `Changes`. Raises `Irreversible` if there are none."""
    reader.finish(control)
    if not reader.tables:
        raise refusals.Irreversible(refusals.NO_ROWS)
    tables = []
    for index, (oid, table) in enumerate(sorted(reader.tables.items(), key=lambda item: item[1].key)):
        refusals.refuse_timescaledb(table.key, [column.name for column in table.columns])
        tables.append(table)
        for part in PARTS:
            with suppress(FileNotFoundError):
                reader.path(oid, part).rename(rows_file(reader.folder, index, part))
    sequences = [SequencePosition(key, value, is_called=True) for key, value in reader.last_values.items()]
    warnings = [*warnings, *reader.warnings()]
    changes = Changes(reader.folder, tables, reader.encoding, sequences, warnings, sorted(reader.restarted))
    changes.emptied.extend(reader.renumbered_tables())
    changes.save()
    return changes
