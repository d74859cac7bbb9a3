"""Finding the rows that transactions changed, by replaying the WAL to both sides of their commits."""

from __future__ import annotations

import errno
import os
import shutil
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from jobs.pitr.points.scrubs import refuse_temporary_source
from jobs.pitr.recovery import replay
from jobs.pitr.recovery.dump import dump_definitions
from jobs.pitr.recovery.partial_recovery import Part, from_part
from jobs.pitr.recovery.reading import with_extensions
from jobs.pitr.recovery.replay import Progress, Recovered
from jobs.pitr.recovery.skipped_relations import Wanted
from jobs.pitr.recovery.target import Route, describe_cost
from jobs.pitr.recovery.temporary_server import TemporaryServer, explain_failure
from jobs.pitr.recovery.unpack import PIECE_BYTES, require_space
from jobs.repair.engine.model.changes import SIDES, Side
from jobs.repair.sources.from_transaction import refusals
from jobs.repair.sources.from_transaction.logged_rows import LoggedRows
from jobs.repair.sources.from_transaction.selected import Selected
from jobs.repair.sources.from_transaction.with_replay.row_versions import RowReader
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.servers.postmaster import terminate_server
from pgbr.postgres.wal.target import Stop


@dataclass(frozen=True)
class Replay:
    """The recoveries for one revert."""

    selected: Selected
    progress: Progress
    control: JobControl

    def find_rows(self) -> RowReader:
        selected = self.selected
        if not selected.is_several:
            return from_part(Wanted(), self._read_one, self.control, self.progress.log_tail.add)
        end_lsn = selected.commits[-1].stop.lsn
        logged_rows = LoggedRows(
            selected.routes["new"], end_lsn, selected.folder, self.control, selected.checkpoints
        )
        reader = RowReader(selected, logged_rows)
        for side in SIDES:  # Each side is recovered separately, from its nearest base backup.
            from_part(Wanted(), partial(self._read, reader, [side]), self.control, self.progress.log_tail.add)
        return reader

    def describe_cost(self, unpacked_bytes: int) -> str:
        """Return a sentence with an estimate, given what one recovery unpacks."""
        selected = self.selected
        routes = list(selected.routes.values()) if selected.is_several else [selected.routes["old"]]
        return describe_cost(routes, unpacked_bytes)

    def _read_one(self, part: Part | None) -> RowReader:
        reader = RowReader(self.selected)
        has_rows = {"old": self.selected.steps.has_old, "new": self.selected.steps.has_new}
        self._read(reader, [side for side in SIDES if has_rows[side] or reader.touches_files], part)
        reader.finish(self.control)
        return reader

    def _read(self, reader: RowReader, sides: list[Side], part: Part | None) -> None:
        selected = self.selected
        route = selected.routes[sides[0]]
        stop = selected.commits[0 if sides[0] == "old" else -1].stop
        with replay.empty_server(route, selected.folder, self.control, self.progress, part) as server:
            selected.copy_to(server)
            database_oid = _want_files(server, selected.files, whole_database=reader.touches_files)
            replay.unpack_verified(server, route, self.progress, self.control)
            for side in _promotions(server, route, stop, sides, self.progress, self.control):
                with replay.opened(server, route, stop) as recovered:
                    if side == sides[-1]:
                        self.progress.begin("dumping")
                    _read_side(reader, recovered, database_oid, side, self.control)


def _want_files(server: TemporaryServer, files: Collection[str], *, whole_database: bool) -> int:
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
        size = source.seek(0, os.SEEK_END)
        end = 0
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


def _read_side(
    reader: RowReader, recovered: Recovered, database_oid: int, side: Side, control: JobControl
) -> None:
    if (name := recovered.databases.get(database_oid)) is None:
        raise refusals.Irreversible("changed only a template or the catalogs of the whole server")
    refuse_temporary_source(name)
    try:
        with as_job_failure(control):
            with_extensions(recovered, name, partial(reader.read, recovered.server, name, side))
            if side == "old" and reader.may_have_drops:
                _add_definitions(reader, recovered, name, control)
    except JobFailed as failure:
        raise JobFailed(explain_failure(recovered.server, str(failure))) from failure


def _add_definitions(reader: RowReader, recovered: Recovered, name: str, control: JobControl) -> None:
    """Only the new side shows whether the dump is needed, so a failure does not end the job yet."""
    folder = reader.selected.folder / "definitions"
    try:
        reader.definitions = with_extensions(
            recovered, name, partial(dump_definitions, recovered, name, folder, control)
        )
    except PgToolsError as error:
        control.check()
        reader.definitions = str(error)
