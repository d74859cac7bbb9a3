"""Recovery into a temporary server: unpack, verify, replay, and prove that the target was reached."""

from __future__ import annotations

import re
import shutil
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from functools import partial
from pathlib import Path
from typing import Any

import psycopg

from jobs.catalog.artifact import BackupFile
from jobs.errors import ServiceError
from jobs.pitr.base_backup.archive import MANIFEST
from jobs.pitr.recovery.combine import Combiner, from_any_copy
from jobs.pitr.recovery.feed import WalFeed, wal_space
from jobs.pitr.recovery.partial_recovery import Part, from_part
from jobs.pitr.recovery.replay_programs import choose_replay_programs
from jobs.pitr.recovery.settings import has_commit_timestamps
from jobs.pitr.recovery.skipped_relations import Wanted, tables_of, unwanted_files
from jobs.pitr.recovery.target import RecoveryTarget, Route, locate_stop, plan_route
from jobs.pitr.recovery.temporary_server import HALTED, TemporaryServer, explain_failure, remove_server
from jobs.pitr.recovery.unpack import require_space, unpack_base_backup
from jobs.pitr.recovery.verification import Verifier
from jobs.queue.job import Job
from jobs.runtime import full_disk
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import JobFailed, ScratchFull
from jobs.runtime.progress_writer import LogTail, report_progress
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import decode_name, name_bytes
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.client.programs.process import ToolProcess
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.servers.cluster import fsync_directory
from pgbr.postgres.servers.extensions import Programs
from pgbr.postgres.servers.os_user import LocalServerError
from pgbr.postgres.wal.lsn import format_lsn, last_switch, parse_lsn
from pgbr.postgres.wal.target import Stop
from pgbr.util.text import iso_time

# A database that is being dropped has the connection limit -2.
DATABASES = f"""
    SELECT oid::bigint, {name_bytes("datname")} FROM pg_catalog.pg_database
    WHERE datname NOT IN ('template0', 'template1') AND datconnlimit <> -2 ORDER BY datname
"""  # noqa: S608
SERVER_ERROR = re.compile(
    r"^(?:FATAL|PANIC): +(?!the database system)(.*(?:\n(?:DETAIL|HINT|CONTEXT): .*)*)", re.M
)
# Before it has read its configuration, the server puts a time at the start of each line.
SETTING_ERROR = re.compile(r"LOG: +(.*parameter .*)(?s:.*)FATAL: +configuration file .* contains errors")
# Version 19 pads the position with zeros, and older ones do not.
STOP_REASON = re.compile(r"(before|after) LSN ([0-9A-F]+/[0-9A-F]+)")
LARGE_FILE_BYTES = 16 * 2**20  # Each costs a run of pg_verifybackup.
NOT_REPLAYED = "The WAL could not be replayed up to the target"


@dataclass(frozen=True)
class Recovered:
    """A running server at the target. `databases` maps OIDs to names, without the built-in templates.

    The worker's locales may sort differently from the source's, so read only whole tables and use no index.
    `use_programs` restarts the server with other programs, unless it already runs them.
    """

    server: TemporaryServer
    route: Route
    stop: Stop
    databases: dict[int, str]
    use_programs: Callable[[Programs], None]

    @property
    def login(self) -> Conninfo:
        """A superuser's connection settings. Choose the database with `replace_database`."""
        return self.server.login

    def as_dict(self) -> dict[str, Any]:
        """Return the `RESULT_KEYS` of the job's `recovery` column."""
        last = self.stop.last_commit_at
        return {
            "base_backup_id": str(self.route.plan.base.backup_id),
            "timeline": self.route.plan.timeline,
            "stop_lsn": format_lsn(self.stop.end_lsn),
            "last_commit_at": iso_time(last),
            "unpacked": "part" if self.server.part and self.server.part.skips else "all",
        }


@dataclass
class Progress:
    """The phase of a recovery and its bytes. `on_phase` is called with the name of each new phase.

    `on_unpack` is called with the size of the files to unpack, before they are downloaded.
    """

    phase: str = "unpacking"
    done: int = 0
    total: int = 0
    log_tail: LogTail = field(default_factory=LogTail)
    on_phase: Callable[[str], object] = str
    on_unpack: Callable[[int], object] = str
    _label: str = ""

    @contextmanager
    def shown_as(self, label: str) -> Iterator[None]:
        """Report all phases of the block under one name."""
        self._label = label
        try:
            yield
        finally:
            self._label = ""
            self.begin(label)

    def begin(self, phase: str, total: int = 0) -> None:
        self.phase, self.done, self.total = phase, 0, total
        self.on_phase(phase)

    def advance(self, done: int) -> None:
        self.done = done

    def snapshot(self) -> dict[str, Any]:
        share = round(min(1.0, self.done / self.total), 4) if self.total else None
        return {"phase": self._label or self.phase, "bytes": self.done, "share": share}


def read_recovered[Result](
    job: Job,
    target: RecoveryTarget,
    flags: RestoreFlags,
    folder: Path,
    control: JobControl,
    read: Callable[[Recovered], Result],
    on_unpack: Callable[[int], object] = str,
) -> Result:
    """Call `read` inside `recover`, having unpacked only the target's database or the tables in `flags`.

    If it needs more, it is called again with the whole server. `on_unpack` is as in `Progress`.
    """
    point = target.point
    progress = Progress(on_unpack=on_unpack)
    names, oids = [target.database], []
    if point is not None and target.database in ("", point.database_name):
        names, oids = [point.database_name], [point.database_oid]

    def attempt(part: Part | None) -> Result:
        with recover(job, target, folder, control, progress, part) as recovered:
            return read(recovered)

    return from_part(Wanted(names, oids, tables_of(flags)), attempt, control, progress.log_tail.add)


@contextmanager
def recover(
    job: Job,
    target: RecoveryTarget,
    folder: Path,
    control: JobControl,
    progress: Progress | None = None,
    part: Part | None = None,
) -> Iterator[Recovered]:
    """Yield a temporary server in the job's scratch directory `folder`, recovered exactly to `target`.

    Progress is saved to the job's history until then. On exit the server is stopped and its files are
    removed. Raises `JobFailed`, `HandBack` or `Stopped`.
    """
    route, progress = control.retry_on_outage(partial(plan_route, target)), progress or Progress()
    with ExitStack() as stack:
        with as_recovery_failure(control, progress), report_progress(job, control, progress):
            server, stop = stack.enter_context(replayed(route, folder, control, progress, part))
            recovered = stack.enter_context(opened(server, route, stop))
        yield recovered


@contextmanager
def opened(server: TemporaryServer, route: Route, stop: Stop) -> Iterator[Recovered]:
    """Run a promoted server for the block, with a superuser who can connect to every database."""
    server.open_up()
    with ExitStack() as stack:
        process = _Process(server, stack)
        with server.login.connect(server.folder, "pgbr recovery") as session:
            rows: list[Any] = session.execute(DATABASES).fetchall()
        yield Recovered(server, route, stop, {oid: decode_name(name) for oid, name in rows}, process.use)


class _Process:
    """The running process of a recovered server, which ends when `stack` is closed."""

    def __init__(self, server: TemporaryServer, stack: ExitStack) -> None:
        self._server, self._stack = server, stack
        self._child = self._start()

    def use(self, programs: Programs) -> None:
        previous, self._server.programs = self._server.programs, programs
        if (programs.tools, programs.options) != (previous.tools, previous.options):
            # After a clean shutdown there is no WAL to replay, so an older minor release is safe.
            self._server.shut_down(self._child)
            self._stack.close()
            self._child = self._start()

    def _start(self) -> ToolProcess:
        child = self._stack.enter_context(self._server.running())
        if not self._server.wait_until_ready(child):
            raise _exited(self._server, child, "The recovered server did not start")
        return child


@contextmanager
def replayed(
    route: Route,
    folder: Path,
    control: JobControl,
    progress: Progress,
    part: Part | None = None,
    *,
    stop: Stop | None = None,
    is_kept: bool = False,
) -> Iterator[tuple[TemporaryServer, Stop]]:
    """Yield a server replayed to the target, promoted and shut down. Its files are removed on exit.

    `stop` is the last record to replay, if that is already known. `is_kept` is as in `TemporaryServer`.
    """
    with empty_server(route, folder, control, progress, part) as server:
        server.is_kept = is_kept
        unpack_verified(server, route, progress, control)
        stop = stop or locate_stop(route, server.tools, server.data, folder, control)
        promote(server, stop, start_feed(server, route, stop, progress, control))
        yield server, stop


@contextmanager
def empty_server(
    route: Route, folder: Path, control: JobControl, progress: Progress, part: Part | None
) -> Iterator[TemporaryServer]:
    """Yield a server without data, if the disk has space for the recovery. Its files are removed on exit."""
    part = part if route.has_index else None  # Its size is checked once its files are known.
    require_space(folder, (0 if part else route.plan.base.data_bytes) + wal_space(route))
    server = None
    try:
        server = TemporaryServer(folder, route.target.server, control, progress.log_tail.add, part)
        yield server
    except (JobFailed, ServiceError, PgToolsError, LocalServerError, psycopg.Error) as error:
        # The server's errors would read like those of the user's own server.
        if (server and server.ran_out_of_space) or full_disk.is_cause_of(error):
            raise ScratchFull(full_disk.message(), log=progress.log_tail.text()) from error
        raise
    finally:
        remove_server(folder)


def unpack_verified(server: TemporaryServer, route: Route, progress: Progress, control: JobControl) -> None:
    """Fill a server's data directory from the base backup, and verify it."""
    progress.begin("unpacking", 0 if route.has_index else route.base.size)
    verifier = Verifier(server, control)
    if route.has_index:
        _combine(server, route, progress, control, verifier)
    else:
        progress.on_unpack(route.plan.base.data_bytes)
        from_any_copy(
            list(route.lineage[0]), route, control, partial(_unpack, server.data, progress, control)
        )
    if _matches_manifest(server, route):
        progress.begin("verifying")
        verifier.verify_rest(has_wal=route.has_wal)


def _matches_manifest(server: TemporaryServer, route: Route) -> bool:
    """In the other cases, the checksums of the parts that were read are all there is to compare with."""
    return len(route.lineage) == 1 and not (server.part and server.part.skips)


def _combine(
    server: TemporaryServer, route: Route, progress: Progress, control: JobControl, verifier: Verifier
) -> None:
    backup, skipped = Combiner(route, server.data, control), {}
    if server.part:
        skipped = {
            name: backup.files[name] for name in unwanted_files(backup, server.part.wanted, server.major)
        }
        server.part.skip(server.data, skipped)
    names = backup.files.keys() - skipped.keys()
    progress.on_unpack(sum(backup.files[name] for name in names))
    large = {name for name in names if backup.files[name] >= LARGE_FILE_BYTES}
    if large and MANIFEST in names and _matches_manifest(server, route):
        backup.write([MANIFEST])
        verifier.expect(large)
    progress.total = backup.stored_bytes(names)
    with ExitStack() as stack:
        # Large files are verified and synced while they are still cached, and the next ones are unpacked.
        verifying = ThreadPoolExecutor(1)
        syncing = ThreadPoolExecutor(1)
        for pool in (verifying, syncing):
            stack.callback(pool.shutdown, cancel_futures=True)
        steps = []

        def finish(name: str) -> None:
            if name in large:
                steps.append(verifying.submit(verifier.verify_early, name))
            if name in large and server.is_kept:
                steps.append(syncing.submit(fsync_directory, server.data / name))

        backup.write(names, spare_bytes=wal_space(route), on_progress=progress.advance, on_file=finish)
        for step in steps:
            step.result()


def _unpack(data: Path, progress: Progress, control: JobControl, stored: BackupFile) -> None:
    shutil.rmtree(data)  # It may have the start of another copy.
    data.mkdir(mode=0o700)
    unpack_base_backup(stored, data, stop=control.stopped, on_progress=progress.advance)


def target_settings(route: Route, stop: Stop) -> dict[str, str]:
    """Return the settings that end a recovery at `stop`. PostgreSQL fails if the WAL ends before it."""
    return {
        "recovery_target_lsn": "" if stop.is_start else format_lsn(stop.lsn),
        "recovery_target_timeline": str(route.plan.timeline),
    }


@contextmanager
def as_recovery_failure(control: JobControl, progress: Progress) -> Iterator[None]:
    try:
        with as_job_failure(control):
            yield
    except LocalServerError as error:
        control.check()
        raise JobFailed(f"The temporary server could not be started. {error}") from error
    except JobFailed as failure:
        failure.values.setdefault("log", progress.log_tail.text())
        raise


def start_feed(
    server: TemporaryServer, route: Route, stop: Stop, progress: Progress, control: JobControl
) -> Callable[[], bool]:
    """Configure an unpacked server to recover to `stop`, and return the step that downloads its WAL."""
    choose_replay_programs(server, route, stop.end_lsn, control)
    feed = WalFeed(route, stop, server, control)
    feed.prepare()
    server.hand_over(server.data)
    control_data = server.control_data()
    if control_data.get("Database system identifier") != route.target.server.system_identifier:
        raise JobFailed(f"The base backup is from another server than {route.target.server.name!r}.")
    recovery = target_settings(route, stop) | {"restore_command": feed.restore_command}
    if any((server.data / "pg_tblspc").iterdir()):
        recovery["allow_in_place_tablespaces"] = "on"
    if server.part and server.part.skips:
        recovery["ignore_invalid_pages"] = "on"
    server.configure(control_data, route.base.manifest.get("settings"), recovery)
    progress.begin("replaying", feed.total * route.segment_bytes)

    def step() -> bool:
        require_space(server.folder)
        progress.advance(feed.taken * route.segment_bytes)
        return feed.step()

    return step


def promote(server: TemporaryServer, stop: Stop, step: Callable[[], bool], *, inclusive: bool = True) -> None:
    """Replay up to the record `stop`, with or without it, and leave the server promoted and shut down."""
    known = set(server.data.glob("pg_wal/*.history"))
    server.reconfigure(_end_settings("promote", inclusive=inclusive))
    with server.replaying() as child:
        if not server.wait_until_ready(child, step):
            raise _exited(server, child, NOT_REPLAYED)
        server.shut_down(child)
    histories = set(server.data.glob("pg_wal/*.history")) - known
    _require_stopped_at(stop, "after" if inclusive else "before", histories)
    if server.part:
        server.part.remove_skipped(server.data)
    # The source may have enabled them after the base backup.
    if has_commit_timestamps(server.control_data()):
        server.source_settings["track_commit_timestamp"] = "on"


def halt_before(server: TemporaryServer, step: Callable[[], bool]) -> None:
    """Replay up to the target's record, without it, and leave a data directory that `promote` continues."""
    server.reconfigure(_end_settings("shutdown", inclusive=False))
    with server.replaying() as child:
        if server.wait_until_ready(child, step) or HALTED not in child.log:
            raise _exited(server, child, NOT_REPLAYED)


def _end_settings(action: str, *, inclusive: bool) -> dict[str, str]:
    # The action is never "pause": a paused server would keep the locks of the transactions that were running.
    return {"recovery_target_inclusive": "on" if inclusive else "off", "recovery_target_action": action}


def _require_stopped_at(stop: Stop, side: str, new_histories: set[Path]) -> None:
    """Check the reason for the promotion, which the server has written into its new timeline's history."""
    switch_lsn, reason = None, "unknown"
    if len(new_histories) == 1:
        (path,) = new_histories
        switch_lsn, reason = last_switch(path.read_text(errors="replace"))
    found = STOP_REASON.fullmatch(reason)
    stopped_at_record = found is not None and found[1] == side and parse_lsn(found[2]) == stop.lsn
    ended_there = stop.is_start and switch_lsn == stop.end_lsn
    if not (stopped_at_record or ended_there):
        raise JobFailed(
            f"The replay did not stop at the target, {format_lsn(stop.lsn)} (its end: {reason}), so the "
            "result was discarded. Select another target."
        )


def _exited(server: TemporaryServer, child: ToolProcess, what: str) -> JobFailed:
    found = SERVER_ERROR.search(child.log)
    reason = " ".join(found[1].split()) if found else "the server exited. Check whether memory ran out"
    if found := SETTING_ERROR.search(child.log):
        reason = f"its configuration contains errors ({found[1]})"
    return JobFailed(explain_failure(server, f"{what}: {reason.rstrip('.')}."), log=child.log)
