"""The worker's parent process, which forks and restarts the queue, upkeep and WAL processes.

It has one thread and no database connection, so forking is safe and database outages do not affect it. It may
be PID 1 of a container, so it also reaps child processes that it did not start.
"""

from __future__ import annotations

import gc
import logging
import os
import signal
import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

from django.conf import settings
from gunicorn.systemd import sd_notify

from jobs.models.base import Queue
from jobs.models.pitr import PitrServer
from jobs.models.worker import UPKEEP
from jobs.runtime.processor import Processor
from jobs.runtime.programs import client_majors
from jobs.worker.liveness import Demand, Liveness, LivenessFile
from jobs.worker.queue_process import CLEANUP_SECONDS, QueueProcess
from jobs.worker.registry import ProcessIdentity, new_process_name
from jobs.worker.signals import WakePipe, unless_ignored
from jobs.worker.upkeep import Task, UpkeepProcess, UpkeepTask
from jobs.worker.wal_process import WalProcess
from pgbr.allocator import limit_malloc_arenas
from pgbr.storage.s3 import client
from pgbr.util.backoff import backoff_delay
from pgbr.version import fingerprint

WAL = "wal"
READY_SECONDS = 60.0
BACKOFF_RESET_SECONDS = 60.0  # After a child has run this long, its exit resets the restart backoff.
MAX_BACKOFF_SECONDS = 30.0

log = logging.getLogger(__name__)

# The entry point of a forked child. It receives the child's identity, the name of the process it replaces,
# and a callback for each loop iteration.
ChildMain = Callable[[ProcessIdentity, str | None, Callable[[], None]], None]


@dataclass
class Child:
    """A child process that the supervisor keeps running. `pid` is 0 while it is not running.

    A child with a `demand` is started only while that is set, and may exit when it has nothing to do.
    """

    role: str
    run: ChildMain
    concurrency: int = 0
    name: str | None = None
    pid: int = 0
    started: float = 0.0
    liveness: Liveness = field(default_factory=Liveness)
    failures: int = 0
    start_at: float = 0.0
    done: bool = False
    demand: Demand | None = None

    @property
    def is_expected(self) -> bool:
        """Whether the process is running or should be."""
        return bool(self.pid) or (not self.done and (self.demand is None or self.demand.is_set))


class Supervisor:
    """The loop that starts, monitors and stops a worker's child processes."""

    def __init__(self, children: list[Child], *, drain: bool = False) -> None:
        self._drain = drain
        self._children = children
        self._majors: tuple[int, ...] = ()  # The major versions of the installed client tools.
        self._pipe: WakePipe | None = None
        self._stop_by: float | None = None

    def run(self) -> int:
        """Start and supervise the worker's child processes, and return the exit status.

        This runs until a stop signal arrives or, when draining, until no job is due.
        """
        stop_signals = [signal.SIGTERM, signal.SIGINT, *unless_ignored(signal.SIGHUP)]
        pipe = self._pipe = WakePipe(*stop_signals, signal.SIGCHLD)
        limit_malloc_arenas()
        client.preload()
        # Otherwise garbage collection in a child would write to, and so copy, every shared memory page.
        gc.freeze()
        # Detect the client tools before forking, so that the children inherit the cached result.
        self._majors = tuple(client_majors())
        code = fingerprint()  # Compute and cache this now, before an upgrade can change the source files.
        alive = LivenessFile(settings.RUN_FOLDER)
        alive.remove_stale()
        ready = False
        log.info(
            "worker started, pid %d, code %s, client tools of PostgreSQL %s",
            os.getpid(), code, self._majors,
        )  # fmt: skip
        while not self._should_exit():
            if self._stop_by is None:
                self._start_children()
            if not set(stop_signals).isdisjoint(pipe.wait(self._sleep_seconds())):
                self._stop()
            self._reap()
            self._kill_overdue()
            if not ready and self._is_ready():
                ready = True
                log.info("worker ready")
                sd_notify("READY=1", log)
            if self._is_healthy():
                alive.touch()
        alive.remove()
        log.info("worker stopped")
        pipe.ignore()  # A second SIGTERM must not turn a clean exit into termination by a signal.
        return 0

    def _should_exit(self) -> bool:
        if self._drain and self._stop_by is None and all(c.done for c in self._children if c.role != UPKEEP):
            self._stop()
        return self._stop_by is not None and not any(child.pid for child in self._children)

    def _stop(self) -> None:
        self._stop_by = time.monotonic() + settings.SHUTDOWN_GRACE_SECONDS + 2 * CLEANUP_SECONDS
        for child in self._children:
            if child.pid:
                os.kill(child.pid, signal.SIGTERM)

    def _sleep_seconds(self) -> float:
        if self._stop_by is not None:
            return 0.5
        waiting = [c.start_at - time.monotonic() for c in self._children if not c.pid and c.is_expected]
        return max(0.0, min([5.0 if self._is_ready() else 0.1, *waiting]))

    def _is_ready(self) -> bool:
        """Return whether every child process has run its loop once, even if the database was down."""
        return all(child.liveness.is_ready for child in self._children if child.is_expected)

    def _is_healthy(self) -> bool:
        """Return whether every child has run its loop within STALE_SECONDS, the heartbeat timeout."""
        oldest = time.monotonic() - settings.STALE_SECONDS
        return all(child.liveness.last_beat > oldest for child in self._children if child.is_expected)

    # Children ------------------------------------------------------------------------------------

    def _start_children(self) -> None:
        for child in self._children:
            if not child.pid and child.is_expected and time.monotonic() >= child.start_at:
                self._fork(child)

    def _fork(self, child: Child) -> None:
        predecessor, child.name = child.name, new_process_name(child.role)
        identity = ProcessIdentity(child.name, child.role, child.concurrency, self._majors, os.getpid())
        sys.stdout.flush()
        sys.stderr.flush()
        child.liveness.reset()
        child.started = time.monotonic()
        pid = os.fork()
        if pid == 0:
            self._run_child(lambda: child.run(identity, predecessor, child.liveness.beat), child.role)
        child.pid = pid
        log.info("started the %s process, pid %d", child.role, pid)

    def _run_child(self, main: Callable[[], None], role: str) -> None:
        """Run a forked child's main function and exit. Never return, so no parent code runs there."""
        code = 70
        try:
            if self._pipe is not None:
                self._pipe.close()
            main()
            code = 0
        except BaseException:
            log.exception("the %s process died with an internal error", role)
        finally:
            logging.shutdown()
            os._exit(code)

    def _reap(self) -> None:
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return
            if pid == 0:
                return
            for child in self._children:
                if child.pid == pid:
                    self._handle_exit(child, os.waitstatus_to_exitcode(status))

    def _handle_exit(self, child: Child, code: int) -> None:
        """Record a child's exit and schedule its restart, with backoff if it keeps failing."""
        uptime = time.monotonic() - child.started
        child.pid = 0
        child.done = self._drain and code == 0 and child.role != UPKEEP
        if self._stop_by is not None or child.done:
            return
        if child.demand is not None and code == 0:
            child.demand.set(False)
            log.info("the %s process has exited", child.role)
            return
        child.failures = 0 if uptime > BACKOFF_RESET_SECONDS else child.failures + 1
        pause = backoff_delay(child.failures, first=0.5, longest=MAX_BACKOFF_SECONDS) if child.failures else 0
        child.start_at = time.monotonic() + pause
        cause = f"signal {signal.Signals(-code).name}" if code < 0 else f"exit code {code}"
        log.error(
            "the %s process ended (%s) after %.0f s, restarting in %.1f s", child.role, cause, uptime, pause
        )

    def _kill_overdue(self) -> None:
        for child in self._children:
            if child.pid and (expected := self._overdue_action(child)):
                log.error("killed the %s process because it does not %s", child.role, expected)
                os.kill(child.pid, signal.SIGKILL)

    def _overdue_action(self, child: Child) -> str | None:
        """Return what a child process failed to do in time: "start", "stop" or "respond", else None."""
        now = time.monotonic()
        if self._stop_by is not None and now > self._stop_by:
            return "stop"
        if not child.liveness.is_ready:
            return "start" if now - child.started > READY_SECONDS else None
        # A process with running jobs is kept: they can still finish if the metadata database is what hangs.
        hung = now - child.liveness.last_beat > max(READY_SECONDS, 2 * settings.STALE_SECONDS)
        return "respond" if hung and not child.liveness.has_running_jobs else None


def create_supervisor(
    queues: list[str], concurrency: int, processor: Processor, tasks: Sequence[Task], *, drain: bool = False
) -> Supervisor:
    """Return the supervisor for `manage.py runworker`, with a process per queue and one for upkeep.

    A worker that serves the backup queue and is not draining also streams WAL, once a server needs that.
    """
    children = [_queue_child(queue, concurrency, processor, drain=drain) for queue in queues]
    if drain or Queue.BACKUP not in queues:
        return Supervisor([*children, Child(UPKEEP, partial(_run_upkeep, tasks, None))], drain=drain)
    wal = Child(WAL, _run_wal, demand=Demand())
    return Supervisor([*children, Child(UPKEEP, partial(_run_upkeep, tasks, wal.demand)), wal])


def _queue_child(queue: str, concurrency: int, processor: Processor, *, drain: bool) -> Child:
    liveness = Liveness()

    def run(identity: ProcessIdentity, predecessor: str | None, beat: Callable[[], None]) -> None:
        process = QueueProcess(
            identity, processor, drain=drain, predecessor=predecessor, on_job_count=liveness.set_running_jobs
        )
        process.run(beat)

    return Child(queue, run, concurrency, liveness=liveness)


def _run_upkeep(
    tasks: Sequence[Task],
    wal: Demand | None,
    identity: ProcessIdentity,
    _: str | None,
    beat: Callable[[], None],
) -> None:
    fast_tasks = []
    if wal:
        fast_tasks = [UpkeepTask("WAL process", partial(_request_wal, wal, identity), settings.POLL_SECONDS)]
    UpkeepProcess(identity, tasks, *fast_tasks).run(beat)


def _request_wal(demand: Demand, identity: ProcessIdentity) -> None:
    """Ask for the WAL process if a server needs it. The supervisor has no connection to find that out."""
    if not demand.is_set and PitrServer.objects.filter(enabled=True).exists():
        demand.set(True)
        if os.getppid() == identity.supervisor:
            os.kill(identity.supervisor, signal.SIGCHLD)  # This wakes its loop.


def _run_wal(identity: ProcessIdentity, predecessor: str | None, beat: Callable[[], None]) -> None:
    WalProcess(identity, predecessor).run(beat)
