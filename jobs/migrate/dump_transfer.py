"""Feed pg_dump's output to a restore, as a stream or in parallel through a directory on disk."""

from __future__ import annotations

import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import psycopg

from jobs.backup.fingerprinter import CONFLICT_ERRORS
from jobs.backup.globals import dump_globals
from jobs.databases.dump_errors import add_privilege_advice
from jobs.databases.rewrite_guard import RestartDump, RewriteGuard
from jobs.databases.source import SourceDatabase, source_session
from jobs.migrate.dump_options import dump_side_errors, prefix_dump_flags
from jobs.restore.loader import READ_BYTES, ArchiveLoader
from jobs.restore.prepare import PreflightResult, write_list_file
from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from jobs.runtime.programs import toolsets_for
from jobs.runtime.progress_writer import LogTail
from jobs.target.destination import Destination
from jobs.target.session_defaults import format_options, with_options
from jobs.target.text_formats import DOLLARS, MONETARY
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import CorruptArchive, PgToolsError, ToolFailed
from pgbr.postgres.client.programs import binaries
from pgbr.postgres.client.programs.process import ToolProcess, spawn
from pgbr.postgres.client.programs.toolset import Toolset
from pgbr.postgres.client.undo_names import DUMP_EXCLUSIONS
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.progress import DumpProgress, seconds_left
from pgbr.postgres.dumpfiles.archive import limits
from pgbr.postgres.dumpfiles.archive.contents import Contents, inspect_dump
from pgbr.postgres.dumpfiles.archive.toc import parse_toc
from pgbr.util.threads import run_alongside

WATCH_SECONDS = 0.5
RETRY_SECONDS = 0.5  # for the server to notice that connections have closed
DEFAULT_JOBS = 2
MONEY_AS_C = {MONETARY: "C"}


def choose_toolset(source: SourceDatabase, target: Session) -> Toolset:
    """Choose client tools for the newer of the two servers, so that the target understands the dump."""
    major = max(source.facts.major, target.info.server_version // 10000)
    return binaries.choose_toolset(major, toolsets_for(major))


@dataclass
class DumpPipe:
    """The pg_dump side of a migration, which dumps the source database and feeds the restore.

    `count` is the number of bytes that pg_dump has written so far. `money_as_c` is whether it writes money
    with lc_monetary C instead of the source's. `snapshot` may be called from another thread.
    """

    source: SourceDatabase
    flags: DumpFlags
    staged: bool
    folder: Path  # holds the source's password file and certificates
    application_name: str
    control: JobControl
    count: int = 0
    money_as_c: bool = False
    log: str = ""
    log_tail: LogTail = field(default_factory=LogTail)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    def __post_init__(self) -> None:
        self.flags = replace(self.flags, children=self.source.children)
        self._progress = DumpProgress(self.source.weights, "none", self._jobs)
        self._directory = self.folder / "dump"

    @property
    def _jobs(self) -> int:
        return max(self.flags.jobs, DEFAULT_JOBS) if self.staged and self.source.can_share_snapshot else 1

    def try_money_as_c(self) -> None:
        """Set `money_as_c` if the source has another format and accepts the option.

        A pooler may reject connection options, or drop them silently.
        """
        conninfo = self.source.conninfo
        if DOLLARS.fullmatch(self.source.facts.lc_monetary):
            return
        options = f"{conninfo.options.get('options', '')} {format_options(MONEY_AS_C)}".lstrip()
        login = replace(conninfo, options={**conninfo.options, "options": options})

        def probe() -> bool:
            with suppress(PgToolsError), source_session(login, self.folder, self.application_name) as session:
                return session.execute("SHOW lc_monetary").fetchone() == ("C",)
            return False

        self.money_as_c = self.control.run_interruptibly(probe)

    @limits.lifted()
    def outline(self) -> Contents:
        """Return the table of contents that the migration's dump will have, from a schema-only dump.

        Raises `PgToolsError`.
        """
        flags = replace(self.flags, format="custom", compress="none", jobs=1, data_only=False, section=())
        path = self.folder / "outline"
        size = 0
        with self.pg_dump(replace(flags, schema_only=True)) as child, open(path, "xb", buffering=0) as file:
            for chunk in _read_stdout(child):
                size += file.write(chunk)
            self.wait_for_exit(child)
        contents = inspect_dump(lambda start: _read_file(path, start), size)
        path.unlink()
        sections = self.flags.section
        rows_only = self.flags.data_only or ("data" in sections and "pre-data" not in sections)
        if contents.toc is not None and rows_only:  # None of these tables will be created.
            contents = replace(contents, toc=replace(contents.toc, entries=()))
        return replace(contents, format="directory") if self.staged else contents

    def globals_sql(self) -> bytes:
        """Return the source server's role definitions. Raises `JobFailed` if they cannot be dumped."""
        sql, warning = dump_globals(self.source, self.folder, self._environment(), self.control)
        if not sql:
            raise JobFailed(f"The missing roles cannot be created. {warning}")
        return sql

    def attach(self, loader: ArchiveLoader, preflight: PreflightResult) -> None:
        """Set the loader that receives the dump. Call this before `stage`, `run` or `snapshot`."""
        self._loader, self._preflight = loader, preflight
        self.money_as_c &= preflight.plan.formats.monetary == "C"
        loader.log_tail = self.log_tail  # Both tools report to one log.

    @limits.lifted()
    def stage(self) -> None:
        """Dump the source database to a temporary directory if the migration is staged, not streamed.

        This does not touch the target.
        """
        if not self.staged:
            return
        self._loader.phase = "dumping"
        codec = "lz4:1" if "lz4" in self.source.toolset.compressors else "none"
        flags = replace(self.flags, format="directory", compress=codec, jobs=self._jobs)
        try:
            self._dump_to_directory(flags, may_connect=True)
        except ToolFailed as error:
            if not CONFLICT_ERRORS.search(error.log):
                raise
            # The guard's connection may have taken the slot of one of pg_dump's workers.
            shutil.rmtree(self._directory, ignore_errors=True)
            self.control.wait(RETRY_SECONDS)
            self._dump_to_directory(flags, may_connect=False)
        self.count = sum(path.stat().st_size for path in self._directory.iterdir())
        with open(self._directory / "toc.dat", "rb") as file:
            self._read_toc(file.read)

    def _dump_to_directory(self, flags: DumpFlags, *, may_connect: bool) -> None:
        with (
            self._dump_rows(flags, self._directory, may_connect=may_connect) as child,
            scratch.guard_free_space(self.folder, child.kill),
        ):
            self.wait_for_exit(child)

    @limits.lifted()
    def run(self, destination: Destination) -> None:
        """Load the source database's dump into the target, from pg_dump's stream or the staged files.

        If pg_dump or pg_restore fails, the other is stopped. Raises `PgToolsError`.
        """
        if self.staged:
            self._loader.load_staged(destination.conninfo, self._directory)
            shutil.rmtree(self._directory, ignore_errors=True)
            return
        flags = replace(self.flags, format="custom", compress="none", jobs=1)
        with self._dump_rows(flags) as child:
            head = _ReplayableStream(_read_stdout(child))
            try:
                self._read_toc(head.read)
            except CorruptArchive:
                if head.at_eof:
                    self.wait_for_exit(child)  # Raise pg_dump's own error, which gives the cause.
                raise
            # The last chunk, and with it the commit, is withheld until pg_dump has exited successfully.
            with self._abort_load_on_failure(child):
                self._loader.load_stream(
                    destination.conninfo, self._count_bytes(head.replay()), lambda: self.wait_for_exit(child)
                )

    def snapshot(self) -> dict[str, Any]:
        """Return the migration's progress, using pg_dump's per-table progress while pg_dump is running."""
        progress = self._loader.snapshot()
        share, current = self.dump_progress()
        if self._loader.phase == "dumping" or (self._loader.phase == "restoring" and not self.staged):
            progress |= {"share": round(share, 4), "share_unknown": False, "bytes": self.count}
            progress["table"] = ", ".join(current) or progress["table"]
            if current and self._loader.phase == "restoring":  # The loader knows no sizes of a pipe's tables.
                left = seconds_left(share, self._loader.meter.seconds)
                progress["eta"] = None if left is None else round(left)
        return progress

    def dump_progress(self) -> tuple[float, tuple[str, ...]]:
        """Return the completed fraction of the dump, and the tables being dumped."""
        with self._lock:
            self._progress.advance(self.count)
            return self._progress.share(), self._progress.current

    @contextmanager
    def _abort_load_on_failure(self, child: ToolProcess) -> Iterator[None]:
        """Abort the load if pg_dump fails, even while the load is still processing earlier data."""

        def watch(done: threading.Event) -> None:
            while not done.wait(WATCH_SECONDS):
                if child.returncode is not None:
                    if child.returncode != 0:
                        self._loader.abort()
                    return

        with run_alongside(watch):
            try:
                yield
            except PgToolsError, JobFailed, psycopg.Error:
                if child.returncode:
                    self.wait_for_exit(child)  # pg_dump failed first, so its error gives the cause.
                raise

    @contextmanager
    def _dump_rows(
        self, flags: DumpFlags, directory: Path | None = None, *, may_connect: bool = True
    ) -> Iterator[ToolProcess]:
        """Run pg_dump during the block, restarting it first if a rewritten table would look empty to it."""
        guard = RewriteGuard(self.source, flags, self.folder, self.application_name, self.control)
        guard.may_connect = may_connect
        while True:  # The guard limits the restarts.
            with suppress(RestartDump), self.pg_dump(guard.flags, directory) as child:
                guard.check(child, None if directory else child.stdout)
                if problems := guard.problems():
                    raise JobFailed(prefix_dump_flags(problems[0]))
                yield child
                return
            if directory:
                shutil.rmtree(directory, ignore_errors=True)

    @contextmanager
    def pg_dump(
        self, flags: DumpFlags, directory: Path | None = None, *, snapshot: str = ""
    ) -> Iterator[ToolProcess]:
        """Run pg_dump during the block, optionally in an exported snapshot."""
        tools = self.source.toolset
        with dump_side_errors():
            argv = flags.argv(tools, directory)
        argv = [*argv, *DUMP_EXCLUSIONS, *([f"--snapshot={snapshot}"] if snapshot else [])]
        guard = self.source.standby_guard(flags)
        with self.run_tool(argv, stdout=directory is None, variables=guard) as child:
            yield child

    @contextmanager
    def run_tool(
        self, argv: list[str], *, stdout: bool = True, variables: dict[str, str] | None = None
    ) -> Iterator[ToolProcess]:
        """Run a client tool against the source during the block, with additional environment `variables`."""
        child = spawn(
            argv,
            self._environment() | (variables or {}),
            cwd=self.folder,
            stdout=stdout,
            on_line=self._on_log_line,
            secrets=self.source.conninfo.secrets,
        )
        try:
            with child, self.control.kill_on_stop(child.kill):
                yield child
        finally:
            self.log = child.log

    def _environment(self) -> dict[str, str]:
        environment = self.source.environment(self.folder, self.application_name)
        return with_options(environment, MONEY_AS_C if self.money_as_c else {}, force=True)

    def wait_for_exit(self, child: ToolProcess) -> None:
        """Wait for pg_dump, and raise `ToolFailed` or `Stopped` unless it succeeded."""
        try:
            with dump_side_errors():
                child.check()
        except ToolFailed as error:
            self.control.check_tool(error)
            add_privilege_advice(error, self.source.conninfo, self.flags, self.folder, self.application_name)
            raise
        self.control.check()

    def _read_toc(self, read: Callable[[int], bytes]) -> None:
        """Read the dump's table of contents, and write the list of entries for pg_restore to load.

        The earlier schema-only dump (`outline`) cannot be used for this, because its ids differ.
        """
        loader = self._loader
        loader.contents = replace(loader.contents, toc=parse_toc(read))
        toc, folder = loader.contents.toc, loader.lock.folder
        loader.list_file = write_list_file(toc, self._preflight, loader.mode, folder)

    def _count_bytes(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        for chunk in self._loader.count_bytes(chunks):
            self.count += len(chunk)
            yield chunk

    def report_table(self, label: str) -> None:
        """Record that a tool other than pg_dump has started to read a table."""
        self._on_log_line(f'dumping contents of table "{label}"')

    def _on_log_line(self, line: str) -> None:
        with self._lock:
            self._progress.feed(line)
        self.log_tail.add(line)


class _ReplayableStream:
    """A reader for the start of a stream that can then replay the stream from the beginning."""

    def __init__(self, chunks: Iterator[bytes]) -> None:
        self._chunks = chunks
        self._buffer = bytearray()
        self._position = 0
        self.at_eof = False

    def read(self, count: int) -> bytes:
        """Return up to `count` bytes. Waiting for more would keep pg_restore from starting."""
        if self._position == len(self._buffer) and not self.at_eof:
            chunk = next(self._chunks, b"")
            self._buffer += chunk
            self.at_eof = not chunk
        found = bytes(self._buffer[self._position : self._position + count])
        self._position += len(found)
        return found

    def replay(self) -> Iterator[bytes]:
        yield bytes(self._buffer)
        self._buffer.clear()
        yield from self._chunks


def _read_stdout(child: ToolProcess) -> Iterator[bytes]:
    while chunk := child.stdout.read(READ_BYTES):
        yield chunk


def _read_file(path: Path, start: int) -> Iterator[bytes]:
    with open(path, "rb", buffering=0) as file:
        file.seek(start)
        while chunk := file.read(READ_BYTES):
            yield chunk
