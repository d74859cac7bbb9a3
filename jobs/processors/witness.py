"""Reads beside the dump what the dump sees, so that a restored copy can be compared with it.

It has a session of its own that exports its snapshot, which pg_dump takes over. A backup never fails for its
sake: without it there is a warning, and no fingerprint.
"""

from __future__ import annotations

import logging
import math
import re
import threading
import time
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

import psycopg
from django.conf import settings
from psycopg import IsolationLevel

from jobs import scratch
from jobs.pgtools import fingerprint
from jobs.pgtools.asking import Session, trust_no_names
from jobs.pgtools.errors import PgToolsError, QueryFailed, ToolFailed
from jobs.pgtools.fingerprint import Fingerprint
from jobs.pgtools.flags import DumpFlags
from jobs.pgtools.limit import Limit, hang_up
from jobs.pgtools.mask import mask
from jobs.processors.artifact import Sink
from jobs.processors.control import Control, Stopped
from jobs.processors.dump import Dump
from jobs.processors.source import Source

OPENING_SECONDS = 60.0
# How long it may still read after the dump has ended: a share of what that took, and this at least.
LONGER = 0.25
LEAST_SECONDS = 30.0
CANCEL_SECONDS = 10.0
# The snapshot is of another server, where one name leads to several; or there is no room for two sessions.
IN_THE_WAY = re.compile(r"(?:ERROR|FATAL): .*(?:snapshot|too many|connection slots)")
PAUSES = (0.5, 3.0)  # until the server has noticed that ours is gone
PATIENT = """
    SET statement_timeout = 0;
    SET idle_in_transaction_session_timeout = 0;
    SELECT pg_catalog.set_config(name, '0', false) FROM pg_catalog.pg_settings
        WHERE name = 'transaction_timeout'
"""

log = logging.getLogger(__name__)


def level_for(source: Source, *, sealed: bool) -> str:
    """One of `fingerprint.LEVELS`, or "off". Of what is sealed only numbers by themselves: whoever reads a
    manifest could try which rows have the hash of a small table."""
    if settings.FINGERPRINT != "auto":
        return str(settings.FINGERPRINT)
    small = source.bytes <= settings.FINGERPRINT_FULL_BYTES
    return "full" if small and not sealed else "counts"


@contextmanager
def witness(
    source: Source, flags: DumpFlags, folder: Path, application_name: str, control: Control, *, sealed: bool
) -> Iterator[Witness]:
    """Raises `Stopped` when the job is told to stop meanwhile, and nothing else of its own."""
    found = Witness(source, flags, folder, application_name, control, level_for(source, sealed=sealed))
    try:
        with control.killing(found.leave):
            found.begin()
            yield found
    finally:
        found.leave()


@dataclass
class Witness:
    """`snapshot`: what pg_dump takes over; "" when there is none."""

    source: Source
    flags: DumpFlags
    folder: Path
    application_name: str
    control: Control
    level: str
    snapshot: str = ""
    warnings: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self._session: Session | None = None
        self._exported: Future[str] = Future()
        self._read: Future[Fingerprint] = Future()
        self._dumped = threading.Event()
        self._left = False
        self._started = time.monotonic()
        self._until = math.inf

    def begin(self) -> None:
        if self.level == "off":
            return
        threading.Thread(target=self._work, name="witness", daemon=True).start()
        try:
            self.snapshot = self.control.interruptibly(lambda: self._exported.result(OPENING_SECONDS))
        except Stopped:
            raise
        except Exception as error:  # noqa: BLE001 - of whatever kind: the backup goes on
            self._give_up(error)

    def run(self, dump: Dump, sink: Sink) -> None:
        """As `dump.run`, with the snapshot; again without it when pg_dump fails for its sake."""
        dump.exported = self.snapshot
        for pause in PAUSES if self.snapshot else ():
            try:
                dump.run(sink)
            except ToolFailed as error:
                if sink.meter.bytes or not IN_THE_WAY.search(error.log):
                    raise
                if self.snapshot:
                    self._give_up(error)
                dump.exported = ""
            else:
                return
            self.control.wait(pause)
        dump.run(sink)

    def fingerprint(self) -> Fingerprint | None:
        """Of what was dumped; None if there is none. Waits a little for what is still being read."""
        if not self.snapshot:
            return None
        now = time.monotonic()
        self._until = now + max((now - self._started) * LONGER, LEAST_SECONDS)
        self._dumped.set()
        try:
            return self._awaited()
        except Exception as error:  # noqa: BLE001 - of whatever kind: the backup is good
            self._give_up(error)
            return None

    def leave(self) -> None:
        """End the session, whatever it does."""
        self._left = True
        self._dumped.set()
        if self._session is not None:
            self._cancel(self._session)
            hang_up(self._session)

    def _awaited(self) -> Fingerprint:
        with suppress(TimeoutError):
            return self._read.result(self._until - time.monotonic())
        if self._session is not None:
            self._cancel(self._session)
        return self._read.result(CANCEL_SECONDS)

    def _cancel(self, session: Session) -> None:
        """What it does, if anything: a server that is busy does not notice that nobody listens any more."""
        with suppress(psycopg.Error):
            session.cancel_safe(timeout=CANCEL_SECONDS)

    def _give_up(self, error: Exception) -> None:
        self.leave()
        self.snapshot = ""
        reason = mask(_in_words(error), self.source.conninfo.secrets)
        foreseen = isinstance(error, PgToolsError | psycopg.Error | OSError)
        log.warning("%s: no fingerprint: %s", self.application_name, reason, exc_info=not foreseen)
        self.warnings.append(
            f"What this backup holds was not counted, so a restored copy cannot be compared with it: {reason}"
        )

    # In a thread of its own ----------------------------------------------------------------------

    def _work(self) -> None:
        try:
            with Limit(math.inf) as limit, self._opened(limit) as session:
                self._read.set_result(self._witnessed(session))
        except BaseException as error:  # noqa: BLE001 - carried to the job's thread
            for future in (self._exported, self._read):
                if not future.done():
                    future.set_exception(error)

    @contextmanager
    def _opened(self, limit: Limit) -> Iterator[Session]:
        with self.source.conninfo.connect(self.folder, self.application_name) as session:
            limit.watch(session)
            self._session = session
            if self._left:
                raise QueryFailed("it was left before it had begun")
            trust_no_names(session)
            session.execute(PATIENT)
            if self.flags.role:
                session.execute("SELECT pg_catalog.set_config('role', %s, false)", [self.flags.role])
            session.isolation_level = IsolationLevel.REPEATABLE_READ
            session.read_only = True
            if self.flags.serializable_deferrable:
                session.isolation_level, session.deferrable = IsolationLevel.SERIALIZABLE, True
            with session.transaction(force_rollback=True):
                yield session

    def _witnessed(self, session: Session) -> Fingerprint:
        (snapshot,) = session.execute("SELECT pg_catalog.pg_export_snapshot()").fetchone() or ("",)
        before = fingerprint.sequences(session, self.flags)
        self._exported.set_result(str(snapshot))
        found = fingerprint.read(session, self.flags, self.level, enough=self._enough)
        self._dumped.wait()
        try:
            after = fingerprint.sequences(session, self.flags)
        except (QueryFailed, psycopg.Error):
            after = {}
        return found.between(before, after)

    def _enough(self) -> bool:
        return time.monotonic() > self._until


def _in_words(error: Exception) -> str:
    if isinstance(error, TimeoutError):
        return "the server took too long to answer"
    return scratch.trouble(error) if isinstance(error, OSError) else str(error)
