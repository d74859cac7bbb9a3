"""Running pg_dump into a `Sink`.

Output is streamed, except that the directory format is staged on disk and packed into one tar file.
"""

from __future__ import annotations

import heapq
import shutil
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from itertools import chain
from pathlib import Path
from subprocess import TimeoutExpired
from typing import IO, Any

from jobs.backup import packing
from jobs.backup.sink import READ_BYTES, Sink
from jobs.databases.dump_errors import add_privilege_advice
from jobs.databases.rewrite_guard import RewriteGuard
from jobs.databases.source import SourceDatabase
from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from jobs.runtime.progress_writer import LogTail
from pgbr.crypto import age
from pgbr.postgres.client.errors import DumpTimedOut, ToolFailed
from pgbr.postgres.client.programs.process import ToolProcess, spawn
from pgbr.postgres.client.undo_names import DUMP_EXCLUSIONS
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.progress import LARGE_OBJECTS, DumpProgress, bytes_per_second, seconds_left
from pgbr.postgres.dump.table_files import TableState
from pgbr.postgres.dumpfiles.newer_format import newer_format_warning
from pgbr.util.text import format_bytes

# Disk space needed for staging per byte of table data, with a margin. Rows almost always compress at least
# this well.
STAGED_RATIO = {"none": 1.1, "lz4": 0.7}
STAGED_RATIO_COMPRESSED = 0.5


@dataclass
class Dump:
    """One run of pg_dump.

    `seal_to` lists the public keys to encrypt to; if it is empty, the dump is not encrypted. `snapshot_id`
    names a snapshot that another session exported for pg_dump to use, or is "" to let it take its own.
    `read_state` lets the `guard` use that session.
    `Dump.snapshot`, which reports progress, may be called from another thread during the run.
    """

    source: SourceDatabase
    flags: DumpFlags
    folder: Path
    environment: dict[str, str]
    control: JobControl
    max_duration: int | None
    seal_to: Sequence[str] = ()
    snapshot_id: str = ""
    log: str = ""
    phase: str = "dumping"
    _lock: threading.Lock = field(default_factory=threading.Lock)
    _timed_out: bool = False
    _deadline: float | None = None
    log_tail: LogTail = field(default_factory=LogTail)
    warnings: list[str] = field(default_factory=list)
    read_state: Callable[[], TableState | None] | None = None

    def __post_init__(self) -> None:
        codec = self.flags.compression(self.source.toolset)
        self._progress = DumpProgress(self.source.weights, codec, self.flags.jobs)
        self._seen: tuple[int, float] = (0, 0.0)
        self._share = 0.0
        self._left: float | None = None
        name = self.environment.get("PGAPPNAME", "pgbr")
        self.guard = RewriteGuard(self.source, self.flags, self.folder, name, self.control)

    def run(self, sink: Sink) -> None:
        """Run pg_dump and write its output to `sink`.

        Raise `ToolFailed`, `DumpTimedOut`, `Stopped`, `StoreError` or `JobFailed` if it does not finish,
        and `RestartDump` if it must run again in a new snapshot.
        """
        self._sink = sink
        if self.flags.format == "directory":
            self._run_staged(sink)
        else:
            self._run_streamed(sink)

    def snapshot(self) -> dict[str, Any]:
        """Return the running dump's progress as a dict, to be saved in the job's history row.

        It includes the completed share (0 to 1), bytes, the rate in bytes/s, the ETA in seconds and the
        current table.
        """
        sink = self._sink
        with self._lock:
            if self.flags.format != "directory":  # There, the bytes stored belong to finished tables.
                self._progress.advance(sink.meter.bytes)
            self._progress.measure(self.control.progress.copied)
            is_reliable = self._progress.is_reliable()
            share, current, step = self._progress.share(), self._progress.current, self._progress.step
            done, total = self._progress.tables_done, self._progress.tables_total
        count, elapsed = sink.meter.bytes, sink.meter.seconds
        (before, at), self._seen = self._seen, (count, elapsed)
        if share != self._share:  # Between two of the server's counts, the estimate would only grow.
            self._share = share
            self._left = seconds_left(share, elapsed)
        left = self._left if is_reliable else None
        return {
            "phase": self.phase,
            "share": round(share, 4),
            "bytes": count,
            "rate": round(bytes_per_second(before, count, elapsed - at)),
            "eta": None if left is None else round(left),
            "table": ", ".join(current) or step,
            "tables_done": done,
            "tables": total,
        }

    def _run_streamed(self, sink: Sink) -> None:
        with self._spawn(None) as child:
            dumped = self._copy_output(child.stdout, sink)
            self._check(child)
        if not dumped:
            raise JobFailed("pg_dump exited successfully but produced no output, so nothing was stored.")

    def _copy_output(self, stdout: IO[bytes], sink: Sink) -> int:
        """Copy pg_dump's output to the sink, encrypting it if required. Return the bytes dumped."""
        chunks = iter(partial(stdout.read, READ_BYTES), b"")
        first = next(chunks, b"")
        if not first:  # If pg_dump fails at startup, nothing must be written to the sink.
            return 0
        self._check_format(first)
        if self.seal_to:
            return age.encrypt_stream(chain([first], chunks), sink, self.seal_to)
        sink.write(first)
        sink.copy_from(stdout.readinto)  # type: ignore[attr-defined]
        return sink.meter.bytes

    def _check_format(self, head: bytes) -> None:
        if warning := newer_format_warning(head):
            self.warnings.append(warning)

    def _run_staged(self, sink: Sink) -> None:
        self._require_space()
        directory = self.folder / "dump"
        shutil.rmtree(directory, ignore_errors=True)
        try:
            with self._spawn(directory) as child, scratch.guard_free_space(self.folder, child.kill):
                files = packing.finished_files(directory, partial(self._wait, child))
                self._store(packing.tar_chunks(self._checked(files)), sink)
        except scratch.DiskFull as error:
            raise JobFailed(self._no_space_message("The disk is full")) from error
        except ToolFailed as error:
            if error.returncode == -signal.SIGXFSZ or "No space left on device" in error.log:
                raise JobFailed(self._no_space_message("The disk is full")) from error
            raise

    def _wait(self, child: ToolProcess, seconds: float) -> bool:
        """Wait at most `seconds` for pg_dump, and return whether it has succeeded. Raise if it has failed."""
        try:
            child.wait(seconds)
        except TimeoutExpired:
            return False
        self._check(child)
        self.phase = "storing"
        return True

    def _checked(self, files: Iterator[Path]) -> Iterator[Path]:
        for path in files:
            if path.name == packing.TOC:
                with path.open("rb") as toc:
                    self._check_format(toc.read(READ_BYTES))
            yield path

    def _store(self, chunks: Iterator[bytes], sink: Sink) -> None:
        first = next(chunks)  # If pg_dump fails at startup, not even the encryption header must be written.
        if self.seal_to:
            age.encrypt_stream(chain([first], chunks), sink, self.seal_to)
        else:
            for chunk in chain([first], chunks):
                sink.write(chunk)

    @contextmanager
    def _spawn(self, directory: Path | None) -> Iterator[ToolProcess]:
        child = spawn(
            self._argv(directory),
            self.environment | self.source.standby_guard(self.flags),
            cwd=self.folder,
            stdout=directory is None,
            on_line=self._on_log_line,
            secrets=self.source.conninfo.secrets,
        )
        try:
            with child, self.control.kill_on_stop(child.kill), self._time_limit(child.kill):
                self.guard.check(child, None if directory else child.stdout, self.read_state)
                yield child
        finally:
            self.log = child.log

    def _argv(self, directory: Path | None) -> list[str]:
        flags = self.guard.flags
        if not self.snapshot_id:
            return [*flags.argv(self.source.toolset, directory), *DUMP_EXCLUSIONS]
        # The exporting session has already waited for a safe snapshot. pg_dump would refuse to both import a
        # snapshot and wait for one.
        argv = replace(flags, serializable_deferrable=False).argv(self.source.toolset, directory)
        return [*argv, *DUMP_EXCLUSIONS, f"--snapshot={self.snapshot_id}"]

    @contextmanager
    def _time_limit(self, kill: Callable[[], None]) -> Iterator[None]:
        """Call `kill` once the database's maximum backup duration has passed since the first attempt."""
        if self.max_duration is None:
            yield
            return

        def time_out() -> None:
            self._timed_out = True
            kill()

        self._deadline = self._deadline or time.monotonic() + self.max_duration
        timer = threading.Timer(self._deadline - time.monotonic(), time_out)
        timer.daemon = True
        timer.start()
        try:
            yield
        finally:
            timer.cancel()

    def _check(self, child: ToolProcess) -> None:
        try:
            child.check()
        except ToolFailed as error:
            self.control.check()
            if self._timed_out:
                raise DumpTimedOut(
                    f"The dump was stopped because it took longer than the database's backup timeout of "
                    f"{self.max_duration} s. Raise the timeout, or run the backup when the server is less "
                    "busy."
                ) from error
            self.control.check_tool(error)
            name = self.guard.application_name
            add_privilege_advice(error, self.source.conninfo, self.guard.flags, self.folder, name)
            raise
        self.control.check()

    def _on_log_line(self, line: str) -> None:
        with self._lock:
            self._progress.feed(line)
        self.log_tail.add(line)

    def _require_space(self) -> None:
        codec = self.flags.compression(self.source.toolset).partition(":")[0]
        staged = self.source.bytes
        if self.source.counted and packing.can_pack_early(self.folder):
            # One table per job, one that is being stored, and the large objects, which stay until the end.
            sizes = dict(self.source.weights)
            staged = sizes.pop(LARGE_OBJECTS, 0) + sum(heapq.nlargest(self.flags.jobs + 1, sizes.values()))
        needed = int(staged * STAGED_RATIO.get(codec, STAGED_RATIO_COMPRESSED))
        free = scratch.free_bytes(self.folder)
        if free < needed:
            raise JobFailed(self._no_space_message(f"The dump needs about {format_bytes(needed)}"))

    def _no_space_message(self, problem: str) -> str:
        free = format_bytes(scratch.free_bytes(self.folder))
        return (
            f"{problem}: the directory format is staged in {self.folder.parent}, which has {free} free. Free "
            f"up disk space there, or use the custom format, which needs none.{scratch.limit_note()}"
        )
