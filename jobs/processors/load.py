"""Load a dump into a database with pg_restore or as SQL, tracking progress and errors."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import PgToolsError, ToolFailed
from jobs.pgtools.process import Child, spawn
from jobs.pgtools.progress import rate, seconds_left
from jobs.pgtools.restore_flags import RestoreFlags
from jobs.pgtools.restore_log import RestoreErrors
from jobs.pgtools.restore_progress import RestoreProgress
from jobs.pgtools.restored import restored
from jobs.pgtools.script.errors import Interrupted, ScriptFailed
from jobs.pgtools.script.loader import Loader
from jobs.pgtools.toolset import Toolset
from jobs.processors.at_target import sessions
from jobs.processors.at_target.lock import Hold
from jobs.processors.base import JobFailed
from jobs.processors.control import Control
from jobs.processors.feeding import feed, gated
from jobs.processors.finding import counted
from jobs.processors.plan import Plan
from jobs.processors.progress import Heard, Meter

READ_BYTES = 256 * 1024


@dataclass
class Load:
    """One load of a dump into the database of `conninfo`.

    `total` is the expected number of bytes, or None if it is unknown. `snapshot` may be called from another
    thread during the load.
    """

    contents: Contents
    flags: RestoreFlags
    mode: str
    plan: Plan
    hold: Hold
    control: Control
    total: int | None
    conninfo: Conninfo | None = None
    phase: str = "reading"
    log: str = ""
    errors: int = 0
    first_errors: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    committing: bool = False  # Once set, the load may be committed even if the job is stopped.
    committed: bool = False  # known to be committed
    list_file: Path | None = None

    def __post_init__(self) -> None:
        self.meter = Meter(None, self.control.wait)
        self._progress = RestoreProgress(self.contents.toc, self.total)
        self._heard = RestoreErrors()
        self._lock = threading.Lock()
        self._seen: tuple[int, float] = (0, 0.0)
        self._kills: list[Callable[[], None]] = []
        self.heard = Heard()

    def from_staged(self, conninfo: Conninfo, path: Path) -> None:
        """Load a file or directory on disk. Raises `ToolFailed`, `ScriptError`, `Stopped`, `JobFailed`."""
        self.begin(conninfo, None if self.plan.client else self.total)
        if self.contents.format == "plain":
            with open(path, "rb", buffering=0) as file:
                self._send(self.counted(iter(lambda: file.read(READ_BYTES), b"")), lambda: None)
        elif self.plan.via_sql:
            self._send(self._script_of(path, ()), lambda: None)
        else:
            self.committing = True
            with self._pg_restore(path, dbname=conninfo.dbname) as child:
                self._end(child)

    def from_stream(
        self, conninfo: Conninfo, chunks: Iterable[bytes], gate: Callable[[], None], *, foreign: bool = False
    ) -> None:
        """Load a stream of decompressed bytes.

        `gate` is called after all bytes have been read and before the last chunk is passed on. Nothing is
        committed without that chunk, so `gate` can raise to prevent the commit. The exception is a `foreign`
        file, one that pgbr did not write: pg_restore commits where the archive ends, which may be before the
        end of such a file.
        """
        self.begin(conninfo, self.total)
        if self.contents.format == "plain":
            self._send(iter(chunks), gate)
        elif self.plan.via_sql:
            self._send(self._script_of(None, gated(chunks, gate)), lambda: None)
        else:
            self.committing = foreign
            with self._pg_restore(None, dbname=conninfo.dbname) as child:
                feed(child, gated(chunks, self._then_committing(gate)))
                self._end(child)

    @property
    def begun(self) -> bool:
        return self.conninfo is not None

    @property
    def rolled_back(self) -> bool:
        """Return whether a single transaction that failed is certain not to have been committed."""
        return not self.committing or self._heard.rolled_back

    def give_up(self) -> None:
        """Kill the running tool or statement from another thread, which makes the load fail."""
        for kill in list(self._kills):
            kill()

    def counted(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the chunks, counting their bytes for progress reports and checking for a stop."""
        for chunk in chunks:
            self.control.check()
            self.meter.add(len(chunk))
            yield chunk

    def restart_counting(self) -> None:
        """Reset the byte count, because the dump is about to be read a second time."""
        self.meter = Meter(None, self.control.wait)
        self._seen = (0, 0.0)

    def snapshot(self) -> dict[str, Any]:
        """Return the progress in the format of `Dump.snapshot`, plus the number of errors so far."""
        with self._lock:
            self._progress.advance(self.meter.bytes)
            share, current, step = self._progress.share(), self._progress.current, self._progress.step
        count, elapsed = self.meter.bytes, self.meter.seconds
        (before, at), self._seen = self._seen, (count, elapsed)
        left = seconds_left(share, elapsed)
        return {
            "phase": self.phase,
            "share": round(share, 4),
            "bytes": count,
            "rate": round(rate(before, count, elapsed - at)),
            "eta": None if left is None or self.phase != "restoring" else round(left),
            "table": ", ".join(current) or step,
            "errors": self._heard.count,
        }

    # pg_restore ----------------------------------------------------------------------------------

    def script(self, path: Path) -> Iterator[bytes]:
        """Yield the SQL of the entries in `list_file`, for a caller that runs it. Call `begin` first."""
        return self._script_of(path, ())

    def begin(self, conninfo: Conninfo, total: int | None) -> None:
        """Confirm that the job still holds the target's lock, and reset progress and errors."""
        self.control.check()
        self.hold.confirm()
        self.conninfo, self.phase = conninfo, "restoring"
        self._heard = RestoreErrors(self.contents.toc)
        toc, sizes = self.contents.toc, self.contents.sizes
        coming = restored(toc, self.flags, self.mode).toc if toc is not None else None
        self._progress = RestoreProgress(coming, total, sizes)

    @contextmanager
    def _pg_restore(self, path: Path | None, *, dbname: str | None) -> Iterator[Child]:
        assert self.conninfo is not None  # noqa: S101  # `begin` has set it.
        client = self._client()
        argv = self.flags.argv(
            client,
            source=path,
            format=self.contents.format,
            dbname=dbname,
            list_file=self.list_file,
            jobs=self.plan.jobs if dbname is not None else 1,
            single_transaction=self.plan.single_transaction and dbname is not None,
        )
        environment = self.conninfo.environment(self.hold.folder, self.hold.application_name)
        child = spawn(
            argv,
            environment | client.environment(),
            cwd=self.hold.folder,
            stdin=path is None,
            stdout=dbname is None,
            on_line=self._hear,
            secrets=self.conninfo.secrets,
        )
        try:
            with child, self._killing(child.kill):
                yield child
        finally:
            self.log = child.log
            # pg_restore may have committed before it reached the gate.
            if dbname is not None and child.returncode == 0:
                self.committing = self.committed = True

    def _client(self) -> Toolset:
        assert self.plan.client is not None  # noqa: S101  # Only plain SQL has no client.
        return self.plan.client

    def _end(self, child: Child) -> None:
        """Wait for pg_restore to exit, and raise unless it succeeded or its errors are accepted."""
        # pg_restore may connect only now, long after another worker has terminated this job's sessions.
        if child.returncode is None:
            self.hold.confirm()
        try:
            child.check()
        except ToolFailed as error:
            self.hold.check()
            self.control.check_tool(error)
            self._heard_all()
            if not (self.flags.accept_errors and self._heard.complete):
                if self.errors:
                    raise JobFailed(f"pg_restore failed: {self._heard.summary().rstrip('.')}.") from error
                raise
        self.control.check()
        self._heard_all()

    def _heard_all(self) -> None:
        self.errors, self.first_errors = self._heard.count, list(self._heard.first)

    def _hear(self, line: str) -> None:
        with self._lock:
            self._progress.feed(line)
        self._heard.feed(line)
        self.heard.add(line)

    # SQL -----------------------------------------------------------------------------------------

    def _send(self, chunks: Iterator[bytes], gate: Callable[[], None]) -> None:
        assert self.conninfo is not None  # noqa: S101
        session = self.hold.open(self.conninfo.dbname)
        with session, self._killing(lambda: sessions.cancel(session)):
            # From here on, a worker that takes over the lock finds this session and terminates it.
            self.hold.confirm()
            loader = Loader(
                session,
                target_name=self.conninfo.dbname,
                single_transaction=self.plan.single_transaction,
                accept_errors=not self.flags.stops_at_errors,
                role=self.flags.role if self.plan.client is None else "",
                on_progress=self._said,
                stop=lambda: self.control.stopped() or self.hold.lost,
                skip=frozenset() if self.plan.client else self.flags.left_out,
            )
            try:
                result = loader.run(chunks, before_commit=self._then_committing(gate))
            except (Interrupted, PgToolsError) as error:
                if isinstance(error, ScriptFailed) and error.refused:
                    self.committing = False
                self.hold.check()
                self.control.check()
                raise
        self.errors, self.first_errors = result.errors, result.first
        self.warnings += result.notices
        if self.errors and not self.flags.accept_errors:
            raise JobFailed(f"{counted(self.errors, 'statement')} failed, the first: {self.first_errors[0]}")

    def _said(self, line: int, words: str) -> None:
        with self._lock:
            self._progress.step = words or f"line {line}"

    def _script_of(self, path: Path | None, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the SQL that pg_restore generates. Without `path`, a thread feeds it `chunks`."""
        trouble: list[BaseException] = []

        def push(child: Child) -> None:
            try:
                feed(child, chunks)
            except BaseException as error:  # noqa: BLE001  # The job's thread raises it again.
                trouble.append(error)
                child.kill()

        with self._pg_restore(path, dbname=None) as child:
            thread = threading.Thread(target=push, args=[child], daemon=True)
            if path is None:
                thread.start()
            while chunk := child.stdout.read(READ_BYTES):
                yield chunk
            if path is None:
                thread.join()
            if trouble:
                raise trouble[0]
            self._end(child)

    @contextmanager
    def _killing(self, kill: Callable[[], None]) -> Iterator[None]:
        self._kills.append(kill)
        try:
            with self.control.killing(kill), self.hold.killing(kill):
                yield
        finally:
            self._kills.remove(kill)

    # Commit --------------------------------------------------------------------------------------

    def _then_committing(self, gate: Callable[[], None]) -> Callable[[], None]:
        """Wrap `gate` so that it also confirms the job and the lock, and then allows the commit."""

        def checked() -> None:
            gate()
            self.control.check()
            self.hold.confirm()
            self.committing = True

        return checked
