"""The upkeep process, which runs the periodic maintenance tasks.

Each group of tasks has its own thread, so that scheduling never waits for storages or other servers. The
groups "fast" (the reaper, backups, base backups) and "planning" (drills, copies) therefore use only the
metadata database.
"""

from __future__ import annotations

import logging
import os
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from functools import partial
from typing import NamedTuple

from django.conf import settings
from django.db import connection
from django.db.utils import Error

from jobs.metadata.connections import (
    close_shared_connection,
    close_spare_connection,
    describe_outage,
    is_outage,
    refresh_connection,
    spare_connection,
)
from jobs.metadata.lease import Unfinished
from jobs.metadata.locks import is_lock_timeout, lock_timeout
from jobs.queue import metadata_restore
from jobs.queue.reap import reap_pause
from jobs.worker import registry
from jobs.worker.registry import ProcessIdentity
from jobs.worker.signals import WakePipe, ignore_terminal_signals
from pgbr.database.base import STATEMENT_SECONDS
from pgbr.util import shutdown

JOIN_SECONDS = 10.0
# These groups run every few seconds, keep their connection open and never wait for a connection slot. At most
# `CONNECTION_SLOTS` of the other groups hold a connection at a time, and one stays open between their runs.
PERSISTENT_GROUPS = ("fast", "pings")
CONNECTION_SLOTS = 4
# The groups are due this far apart, so that on an idle instance each finds that one connection free.
STAGGER_SECONDS = 1.5
STOP_CHECK_SECONDS = 0.5
# A task that waits longer for a lock is retried later, so that the other tasks of its thread can run.
LOCK_WAIT_SECONDS, LOCK_RETRY_SECONDS = 5.0, 30.0
# Running a task also checks the connection, so this interval bounds the fast thread's failover time too.
EXIT_CHECK_SECONDS = 5.0

log = logging.getLogger(__name__)


class Task(NamedTuple):
    """A maintenance task, the group whose thread runs it, and its interval in seconds."""

    run: Callable[..., object]
    group: str
    interval: float

    @property
    def name(self) -> str:
        return f"{self.run.__module__}.{self.run.__name__}"


@dataclass
class UpkeepTask:
    """A task in its loop. `interval` is in seconds and `due` is a monotonic time."""

    name: str
    run: Callable[[], object]
    interval: float
    due: float = 0.0


class TaskLoop:
    """A loop that runs tasks one at a time, each at its own interval, until it is stopped.

    If `slots` is given, the loop acquires that semaphore while it runs due tasks, and gives up its database
    connections before releasing it. After their first run, the tasks are due `head_start` seconds early.
    """

    def __init__(
        self, tasks: list[UpkeepTask], slots: threading.Semaphore | None = None, head_start: float = 0.0
    ) -> None:
        self._tasks = tasks
        self._slots = slots
        self._stop = threading.Event()
        # Tasks that last failed with an outage. On a read-only server, others may succeed meanwhile.
        self._in_outage: set[str] = set()
        self._restore_checked = False
        self._last_iteration = time.time()
        self._created = time.monotonic() - head_start

    def run(self, beat: Callable[[], None] = lambda: None) -> None:
        while not self._stop.is_set():
            beat()
            pause = self.run_once()
            beat()
            self._stop.wait(pause)
        connection.close()
        close_spare_connection()

    def stop(self) -> None:
        self._stop.set()

    def run_once(self) -> float:
        """Run the due tasks, and return the seconds until the next one is due."""
        self._pause_reaper_after_gap()
        with self._connection_slot() as is_free:
            if is_free:
                for task in self._tasks:
                    if task.due <= time.monotonic() and not self._stop.is_set():
                        self._run_task(task)
            pause = max(0.0, min(task.due for task in self._tasks) - time.monotonic())
        self._last_iteration = time.time()  # Time spent in a slow task is not a gap.
        return pause

    @contextmanager
    def _connection_slot(self) -> Iterator[bool]:
        """Hold one of the limited database connection slots inside the block.

        Yield False if the loop is stopped while waiting for one.
        """
        if self._slots is None:
            yield True
            return
        while not self._slots.acquire(timeout=STOP_CHECK_SECONDS):
            if self._stop.is_set():
                yield False
                return
        try:
            with spare_connection():
                yield True
            close_shared_connection()
        finally:
            self._slots.release()

    def _pause_reaper_after_gap(self) -> None:
        """Pause the recovery of stalled jobs after a long gap between iterations, as after a suspend.

        The gap is measured by the wall clock, as the database measures heartbeats. Other clocks stop
        while the host is suspended and do not jump when the time is set.
        """
        now = time.time()
        longest_interval = max(task.interval for task in self._tasks)
        if now - self._last_iteration > settings.STALE_SECONDS / 2 + longest_interval:
            reap_pause.after_reconnect()
        self._last_iteration = now

    def _next_due(self, task: UpkeepTask, now: float) -> float:
        """Return the next multiple of the task's interval since the loop's creation.

        Counted from their own starts, tasks would be due milliseconds apart and each open a connection.
        """
        late = (now - self._created) % task.interval if task.interval else 0.0
        return now - late + task.interval

    def _run_task(self, task: UpkeepTask) -> None:
        started = time.monotonic()
        task.due = self._next_due(task, started)
        try:
            refresh_connection()
            connection.ensure_connection()
            if self._in_outage:
                reap_pause.after_reconnect()
            if not self._restore_checked:
                metadata_restore.reconcile_if_restored()
                self._restore_checked = True
            with lock_timeout(LOCK_WAIT_SECONDS, STATEMENT_SECONDS):
                if isinstance(task.run(), Unfinished):
                    task.due = started
            log.debug("maintenance task %s took %.3f s", task.name, time.monotonic() - started)
            if self._in_outage == {task.name}:
                log.info("the metadata database is reachable again")
            self._in_outage.discard(task.name)
        except Error as error:
            self._handle_database_error(task, error)
        except Exception:
            self._in_outage.discard(task.name)
            log.exception("maintenance task %s failed", task.name)

    def _handle_database_error(self, task: UpkeepTask, error: Error) -> None:
        was_in_outage = bool(self._in_outage)
        self._in_outage.discard(task.name)
        if is_lock_timeout(error):  # Treating this as an outage would pause the reaper.
            log.warning("maintenance task %s is postponed: another session holds a lock it needs", task.name)
            task.due = time.monotonic() + min(task.interval, LOCK_RETRY_SECONDS)
            return
        connection.close()
        self._restore_checked = False
        if not is_outage(error):
            log.exception("maintenance task %s failed", task.name)
            return
        if not was_in_outage:
            log.warning("%s", describe_outage(error))
        self._in_outage.add(task.name)
        task.due = time.monotonic() + min(task.interval, 1.0)


class UpkeepProcess:
    """The process that runs each group of maintenance tasks in its own thread.

    `fast_tasks` are added to the fast group.
    """

    def __init__(
        self, identity: ProcessIdentity, maintenance: Sequence[Task], *fast_tasks: UpkeepTask
    ) -> None:
        self.identity = identity
        record_heartbeat = partial(registry.record_heartbeat, identity)
        heartbeat = UpkeepTask("heartbeat", record_heartbeat, settings.HEARTBEAT_SECONDS)
        exits = UpkeepTask("exited processes", registry.remove_exited, EXIT_CHECK_SECONDS)
        groups = {"fast": [heartbeat, exits, *fast_tasks]}
        for task in maintenance:
            groups.setdefault(task.group, []).append(UpkeepTask(task.name, task.run, task.interval))
        slots = threading.BoundedSemaphore(CONNECTION_SLOTS)
        loops: dict[str, TaskLoop] = {}
        for number, (group, tasks) in enumerate(groups.items()):
            if group in PERSISTENT_GROUPS:
                loops[group] = TaskLoop(tasks)
            else:
                loops[group] = TaskLoop(tasks, slots, head_start=number * STAGGER_SECONDS)
        self._fast = loops["fast"]
        self.loops = list(loops.values())

    def run(self, beat: Callable[[], None]) -> None:
        """Run the periodic maintenance tasks, one thread per group, until SIGTERM.

        `beat` is called around each iteration of the fast group only, because the others may take hours for
        one.
        """
        pipe = WakePipe(signal.SIGTERM)
        ignore_terminal_signals()
        threads = [
            threading.Thread(target=loop.run, args=[beat] if loop is self._fast else [], daemon=True)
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
        try:
            registry.unregister(self.identity)
        except Error as error:
            log.warning("could not unregister this process: %s", describe_outage(error))
