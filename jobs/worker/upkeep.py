"""The upkeep process, which runs the periodic maintenance tasks listed in UPKEEP_DUTIES.

Each entry gives a dotted path, a group (its "pace") and an interval. Each group has its own thread, so that
fast tasks (the reaper, the scheduler) never wait for slow ones (purges, sweeps), and neither waits for
external networks (copies, pings).
"""

from __future__ import annotations

import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from django.conf import settings
from django.db import connection
from django.db.utils import Error
from django.utils.module_loading import import_string

from jobs.db.connections import close_shared_connection, describe_outage, is_outage, refresh_connection
from jobs.db.locks import is_lock_timeout, lock_timeout
from jobs.queue import after_restore
from jobs.queue.reap import reap_pause
from jobs.util import shutdown
from jobs.worker import registry
from jobs.worker.registry import ProcessIdentity
from jobs.worker.signals import WakePipe, ignore_terminal_signals

JOIN_SECONDS = 10.0
# These groups run every few seconds, keep their connection open (a new one costs the server 7 ms of CPU) and
# never wait for a connection slot. The other groups hold no connection between runs, and at most
# `CONNECTION_SLOTS` of them hold one at a time.
PERSISTENT_GROUPS = ("fast", "pings")
CONNECTION_SLOTS = 4
STOP_CHECK_SECONDS = 0.5
# A task that waits longer for a lock is retried later, so that the other tasks of its thread can run.
LOCK_WAIT_SECONDS, LOCK_RETRY_SECONDS = 5.0, 30.0
# Running a task also checks the connection, so this interval bounds the fast thread's failover time too.
EXIT_CHECK_SECONDS = 5.0

log = logging.getLogger(__name__)


@dataclass
class UpkeepTask:
    """A periodic maintenance task. `interval` is in seconds and `due` is a monotonic time."""

    name: str
    run: Callable[[], object]
    interval: float
    due: float = 0.0


class TaskLoop:
    """A loop that runs tasks one at a time, each at its own interval, until it is stopped.

    If `seats` is given, the loop acquires that semaphore while it runs due tasks, and closes its database
    connections before releasing it.
    """

    def __init__(self, duties: list[UpkeepTask], seats: threading.Semaphore | None = None) -> None:
        self._duties = duties
        self._seats = seats
        self._stop = threading.Event()
        # Tasks that last failed with an outage. On a read-only server, others may succeed meanwhile.
        self._away: set[str] = set()
        self._knows_database = False
        self._looked = time.time()

    def run(self, turned: Callable[[], None] = lambda: None) -> None:
        while not self._stop.is_set():
            turned()
            pause = self.run_once()
            turned()
            self._stop.wait(pause)
        connection.close()

    def stop(self) -> None:
        self._stop.set()

    def run_once(self) -> float:
        """Run the due tasks, and return the seconds until the next one is due."""
        self._pause_reaper_after_gap()
        with self._connection_slot() as is_free:
            for duty in self._duties if is_free else ():
                if duty.due <= time.monotonic() and not self._stop.is_set():
                    self._run_task(duty)
            pause = max(0.0, min(duty.due for duty in self._duties) - time.monotonic())
            if self._seats:
                connection.close()
                close_shared_connection()
        self._looked = time.time()  # Time spent in a slow task is not a gap.
        return pause

    @contextmanager
    def _connection_slot(self) -> Iterator[bool]:
        """Hold a connection slot inside the block. Yield False if the loop is stopped while waiting."""
        while self._seats and not self._seats.acquire(timeout=STOP_CHECK_SECONDS):
            if self._stop.is_set():
                yield False
                return
        try:
            yield True
        finally:
            if self._seats:
                self._seats.release()

    def _pause_reaper_after_gap(self) -> None:
        """Pause the reaper after a long gap between iterations, such as a suspended host.

        The gap is measured by the wall clock, as the database measures heartbeats. Other clocks stand still
        during a suspend and do not jump when the time is set.
        """
        now = time.time()
        if now - self._looked > settings.STALE_SECONDS / 2 + max(d.interval for d in self._duties):
            reap_pause.after_reconnect()
        self._looked = now

    def _run_task(self, duty: UpkeepTask) -> None:
        duty.due = time.monotonic() + duty.interval
        try:
            refresh_connection()
            connection.ensure_connection()
            if self._away:
                reap_pause.after_reconnect()
            if not self._knows_database:
                after_restore.reconcile_if_restored()
                self._knows_database = True
            with lock_timeout(LOCK_WAIT_SECONDS):
                duty.run()
            if self._away == {duty.name}:
                log.info("the database is back")
            self._away.discard(duty.name)
        except Error as error:
            self._handle_database_error(duty, error)
        except Exception:
            self._away.discard(duty.name)
            log.exception("upkeep duty %s failed", duty.name)

    def _handle_database_error(self, duty: UpkeepTask, error: Error) -> None:
        was_away = bool(self._away)
        self._away.discard(duty.name)
        if is_lock_timeout(error):  # Treating this as an outage would pause the reaper.
            log.warning("maintenance task %s is postponed: another session holds a lock it needs", duty.name)
            duty.due = time.monotonic() + min(duty.interval, LOCK_RETRY_SECONDS)
            return
        connection.close()
        self._knows_database = False
        if not is_outage(error):
            log.exception("upkeep duty %s failed", duty.name)
            return
        if not was_away:
            log.warning("%s", describe_outage(error))
        self._away.add(duty.name)
        duty.due = time.monotonic() + min(duty.interval, 1.0)


class UpkeepProcess:
    """The process that runs each group of maintenance tasks in its own thread."""

    def __init__(self, identity: ProcessIdentity) -> None:
        self.identity = identity
        signs_of_life = UpkeepTask("heartbeat", self._heartbeat, settings.HEARTBEAT_SECONDS)
        exits = UpkeepTask("exited processes", registry.remove_exited, EXIT_CHECK_SECONDS)
        paces, seats = _load_tasks(), threading.BoundedSemaphore(CONNECTION_SLOTS)
        paces["fast"] = [signs_of_life, exits, *paces.get("fast", [])]
        loops = {
            pace: TaskLoop(duties, None if pace in PERSISTENT_GROUPS else seats)
            for pace, duties in paces.items()
        }
        self._fast = loops["fast"]
        self.loops = list(loops.values())

    def run(self, turned: Callable[[], None]) -> None:
        """Run until SIGTERM.

        `turned` is called around each iteration of the fast group only, because the others may take hours for
        one.
        """
        pipe = WakePipe(signal.SIGTERM)
        ignore_terminal_signals()
        threads = [
            threading.Thread(target=loop.run, args=[turned] if loop is self._fast else [], daemon=True)
            for loop in self.loops
        ]
        for thread in threads:
            thread.start()
        while not pipe.wait(1.0) and os.getppid() == self.identity.supervisor:
            pass
        shutdown.request()
        for loop in self.loops:
            loop.stop()
        for thread in threads:
            thread.join(JOIN_SECONDS)
        self._unregister()

    def _heartbeat(self) -> None:
        registry.record_heartbeat(self.identity)

    def _unregister(self) -> None:
        try:
            registry.unregister(self.identity)
        except Error as error:
            log.warning("could not sign off: %s", describe_outage(error))


def _load_tasks() -> dict[str, list[UpkeepTask]]:
    """Load the tasks in UPKEEP_DUTIES, keyed by group."""
    paces: dict[str, list[UpkeepTask]] = {}
    for path, pace, interval in settings.UPKEEP_DUTIES:
        paces.setdefault(pace, []).append(UpkeepTask(path, import_string(path), float(interval)))
    return paces
