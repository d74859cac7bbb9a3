"""The process that serves one queue: it claims jobs, runs each in a thread and sends heartbeats.

The main thread does all claiming and heartbeating in a loop. Tests can run one iteration by calling
`QueueProcess.run_once`.
"""

from __future__ import annotations

import logging
import os
import signal
import threading
import time
from collections.abc import Callable
from uuid import UUID

from django.conf import settings
from django.db import connection
from django.db.utils import Error

from jobs.metadata.connections import describe_outage, expire_shared_connection, is_outage, refresh_connection
from jobs.metadata.locks import lock_timeout
from jobs.queue import metadata_restore, notify
from jobs.queue.claim import claim
from jobs.queue.finish import requeue_unconfirmed
from jobs.queue.heartbeat import active_claims, send_heartbeats
from jobs.queue.notify import Listener
from jobs.queue.reap import reap_dead_worker
from jobs.runtime.control import Stop
from jobs.runtime.processor import Processor
from jobs.worker import registry
from jobs.worker.registry import ProcessIdentity
from jobs.worker.runner import JobRun
from jobs.worker.signals import WakePipe, ignore_terminal_signals
from pgbr.util.backoff import backoff_delay

# The time that stopped jobs have to clean up and requeue themselves after the grace period.
CLEANUP_SECONDS = 10.0
# A process manager may signal the whole group while the supervisor also forwards the signal. Signals this
# close together count as one request.
DUPLICATE_SIGNAL_SECONDS = 2.0

log = logging.getLogger(__name__)


class QueueProcess:
    """The main loop of the process that serves one queue."""

    def __init__(
        self,
        identity: ProcessIdentity,
        processor: Processor,
        *,
        drain: bool = False,
        predecessor: str | None = None,
        on_job_count: Callable[[int], None] = lambda _: None,
    ) -> None:
        """Set up the process that serves one job queue.

        `predecessor` is the name of the dead process that this one replaces. `on_job_count` receives the
        number of running jobs, even while the main thread is blocked.
        """
        self._processor = processor
        self._on_job_count = on_job_count
        self.queue = identity.role
        self.concurrency = identity.concurrency
        self.identity = identity
        self._predecessor = predecessor
        self.running: dict[UUID, JobRun] = {}
        self._drain = drain
        self._drained = False
        self._claim_unconfirmed = False
        self._restore_checked = False
        self._stopping_since: float | None = None
        self._stop_by: float | None = None
        self._next_beat = 0.0
        self._locked_claims: set[UUID] = set()
        self._report_due = False
        self._claim_session: object = None
        self._failures = 0
        self._listener = Listener(notify.WAKE, notify.CANCEL, wake=lambda: self._wake_loop())
        self._finished: list[UUID] = []
        self._wake_loop: Callable[[], None] = lambda: None

    # The loop ------------------------------------------------------------------------------------

    def run(self, beat: Callable[[], None]) -> None:
        """Claim and run queued jobs until SIGTERM arrives and every job has finished or been requeued.

        With `drain`, also exit once no job is due or running. `beat` is called before and after each
        iteration.
        """
        pipe = WakePipe(signal.SIGTERM)
        ignore_terminal_signals()
        self._wake_loop = pipe.wake
        parent = self.identity.supervisor
        while not self._should_exit():
            beat()
            seconds = self.run_once()
            beat()
            if pipe.wait(seconds) or os.getppid() != parent:
                self.stop()
                parent = os.getppid()
        self._unregister()

    def run_once(self) -> float:
        """Send due heartbeats and start queued jobs, as one iteration of the main loop.

        Return the seconds to sleep if nothing wakes the loop.
        """
        self._remove_finished()
        self._poll_notifications()
        try:
            refresh_connection()
            self._check_database_restored()
            with lock_timeout():
                self._reap_predecessor()
                self._requeue_unconfirmed()
                self._heartbeat_if_due()
                self._claim()
                self._report_alive()
            self._failures = 0
        except Error as error:
            self._handle_database_error(error)
        self._enforce_deadline()
        return self._sleep_seconds()

    def stop(self) -> None:
        """Begin shutdown: take no new jobs, and give running jobs the grace period to finish.

        A second call ends the grace period.
        """
        now = time.monotonic()
        if self._stopping_since is not None and now - self._stopping_since < DUPLICATE_SIGNAL_SECONDS:
            return
        grace = float(settings.SHUTDOWN_GRACE_SECONDS) if self._stopping_since is None else 0.0
        self._stopping_since, self._stop_by = now, now + grace
        self._next_beat = 0.0
        for run in self.running.values():
            run.control.begin_shutdown()
        log.info("stopping: %d jobs have %g s to finish", len(self.running), grace, extra=self._log_fields)

    def _should_exit(self) -> bool:
        if self._stop_by is None:
            return self._drained and not self.running
        return not self.running or time.monotonic() > self._stop_by + CLEANUP_SECONDS

    def _sleep_seconds(self) -> float:
        if self._should_exit():
            return 0.0
        now = time.monotonic()
        waits = [settings.POLL_SECONDS, self._next_beat - now]
        if self._failures:
            waits = [min(settings.HEARTBEAT_SECONDS, backoff_delay(self._failures))]
        if self._stop_by is not None:
            waits.append(self._stop_by - now if now < self._stop_by else 0.1)
        return max(0.0, min(waits))

    # Steps ---------------------------------------------------------------------------------------

    def _check_database_restored(self) -> None:
        """Check, at startup and after a lost connection, whether the metadata database was restored."""
        if not self._restore_checked:
            metadata_restore.reconcile_if_restored()
            self._restore_checked = True

    def _reap_predecessor(self) -> None:
        """Recover the jobs of the dead process that this one replaces, without waiting for a timeout."""
        if self._predecessor is not None:
            reap_dead_worker(self._predecessor)
            self._predecessor = None

    def _requeue_unconfirmed(self) -> None:
        """Requeue jobs that this process claimed but never started, as the database's response was lost.

        No other process knows that they are idle.
        """
        if self._claim_unconfirmed:
            requeue_unconfirmed(self.identity.name, self.running.keys())
            self._claim_unconfirmed = False

    def _claim(self) -> None:
        if self._stop_by is not None:
            return
        free = self.concurrency - len(self.running)
        self._claim_unconfirmed = True
        jobs = claim(self.queue, free, self.identity.name)
        self._claim_unconfirmed = False
        self._follow_reconnect()
        for job in jobs:
            run = JobRun(job, self._processor)
            self.running[job.claim_id] = run
            threading.Thread(target=self._run_job, args=[run], name=f"job-{job.id}", daemon=True).start()
        self._report_job_count()
        self._drained = self._drain and free > 0 and not jobs

    def _follow_reconnect(self) -> None:
        """Replace the jobs' shared connection whenever the claiming connection has been replaced.

        After a failover, a job claimed on the new primary must not look for its rows on the old one.
        """
        if connection.connection is not self._claim_session:
            self._claim_session = connection.connection
            expire_shared_connection()

    def _run_job(self, run: JobRun) -> None:
        try:
            run.run()
        finally:
            self._finished.append(run.job.claim_id)
            self._report_job_count()
            self._wake_loop()

    def _report_job_count(self) -> None:
        self._on_job_count(len(self.running) - len(self._finished))

    def _remove_finished(self) -> None:
        while self._finished:
            self.running.pop(self._finished.pop(), None)

    def _heartbeat_if_due(self) -> None:
        if time.monotonic() < self._next_beat:
            return
        updated = send_heartbeats(self.running.keys())
        locked = active_claims(self.running.keys() - updated.keys())
        active = updated | locked
        for claim_id, run in self.running.items():
            if claim_id not in active:
                # A job that has just written its result is no longer active, and its thread is about to exit.
                if claim_id not in self._finished:
                    run.control.stop(Stop.LOST)
            elif active[claim_id]:
                run.control.stop(Stop.CANCEL)
        self._locked_claims, self._report_due = set(locked), True
        self._next_beat = time.monotonic() + settings.HEARTBEAT_SECONDS

    def _report_alive(self) -> None:
        """Record this process's heartbeat in the worker_processes table, if one is due.

        This is the loop's last step, so a process that cannot claim jobs is not counted as alive.
        """
        if self._report_due:
            stopping = self._stop_by is not None
            registry.record_heartbeat(self.identity, stopping=stopping, locked_claims=self._locked_claims)
            self._report_due = False

    def _poll_notifications(self) -> None:
        """Read notifications, and bring the heartbeat forward if a running job may be cancelled."""
        received, missed = self._listener.poll()
        if missed:
            self._next_beat = 0.0  # A cancel request may have been missed.
            return
        ours = {str(run.job.id) for run in self.running.values()}
        if any(channel == notify.CANCEL and payload in ours for channel, payload in received):
            self._next_beat = 0.0  # Any session can send a NOTIFY, so confirm it against the job's row.

    def _handle_database_error(self, error: Error) -> None:
        connection.close()
        self._restore_checked = False
        self._next_beat = 0.0  # After reconnecting, first check which claims are still active.
        if self._failures == 0:
            log.warning("%s", describe_outage(error), extra=self._log_fields)
        self._failures += 1
        if not is_outage(error):
            raise error

    def _enforce_deadline(self) -> None:
        if self._stop_by is not None and time.monotonic() >= self._stop_by:
            for run in self.running.values():
                run.control.stop(Stop.SHUTDOWN)

    def _unregister(self) -> None:
        self._listener.close()
        try:
            self._requeue_unconfirmed()
            registry.unregister(self.identity)
        except Error as error:
            log.warning(
                "could not unregister this process: %s", describe_outage(error), extra=self._log_fields
            )
        log.info("stopped with %d jobs unfinished", len(self.running), extra=self._log_fields)

    @property
    def _log_fields(self) -> dict[str, str]:
        return {"queue": self.queue, "worker": self.identity.name}
