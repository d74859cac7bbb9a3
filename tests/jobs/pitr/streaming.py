"""Enables point-in-time recovery and streams WAL in the test's own thread, without a worker.

    with streaming(protect(shop, superuser)) as streamer:
        ...  # write to the source
        end = streamer.catch_up()  # Everything committed so far is stored, and the window reaches `end`.

Base backups run in a thread, so `protect` and `run_base_backups` need `transactional_db`.
"""

import threading
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime
from typing import Any

import pytest
from django.contrib.auth.models import User

from jobs.models import BackupJob, Database, QueuedJob
from jobs.models.pitr import PitrServer
from jobs.pitr.base_backup import archive, streamed_wal
from jobs.pitr.base_backup.enqueue import enqueue_base_backup
from jobs.pitr.setup.enable import PitrSettings, enable
from jobs.pitr.streaming import lease
from jobs.pitr.streaming.monitor import Monitor
from jobs.pitr.streaming.progress import Progress
from jobs.pitr.streaming.receiver import Receiver
from jobs.pitr.wal.wal_files import live_files
from jobs.queue.claim import claim
from jobs.runtime.progress_writer import ByteMeter
from tests.jobs.pitr.base_backups import Running, start_job, start_queued
from tests.jobs.pitr.streamed import run
from tests.servers import TestServer
from tests.waiting import until


def protect(database: Database, by: User, **settings: Any) -> PitrServer:
    """Enable PITR with these `PitrSettings`, and take the first base backup."""
    server = enable(database, PitrSettings(**settings), by=by)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(streamed_wal, "START_SECONDS", 0)  # No receiver is about to start.
        run_base_backups()
    return server


def run_base_backups(streamer: Streamer | None = None) -> None:
    """Run the jobs that are due on the backup queue, and check that they succeed.

    Pass the `streamer` that holds the server's lease, because a base backup waits for it to store the WAL.
    """
    for job in claim("backup", 10, "tests"):
        running = start_job(job)
        backup = streamer.finish(running) if streamer else running.result()
        assert backup.status == "completed", backup.error


def is_stored_until(server: PitrServer, moment: datetime) -> bool:
    return live_files(server).filter(complete_until__gte=moment).exists()


def wait_until_stored(server: PitrServer) -> datetime:
    """Wait until a worker has stored everything committed so far, and return the time of the call."""
    now = datetime.now(UTC)
    until(lambda: is_stored_until(server, now), "the WAL is stored")
    return now


class Streamer:
    """A server's receiver and monitor. WAL is stored only while one of the methods runs."""

    def __init__(self, server: PitrServer) -> None:
        taken = lease.take(lease.unleased().filter(id=server.id), "tests")
        assert taken, "another receiver holds the lease"
        self.server, self.claim, self.progress = server, taken, Progress()
        self.receiver = Receiver(taken, self.progress)
        self.monitor = Monitor(taken, taken.load_server(), self.progress)

    def step(self) -> PitrServer:
        """Store what has arrived and check the source, then return the refreshed server."""
        while self.receiver.step(partial=True) == 0:
            pass
        self.monitor.step()
        self.server.refresh_from_db()
        return self.server

    def finish(self, running: Running) -> BackupJob:
        """Stream until a base backup's attempt ends, which may wait for its WAL, and return its row."""
        until(lambda: self.claim.renew() and self.step() and not running.thread.is_alive(), "the job ends")
        return running.result()

    def back_up(self, *, incremental: bool = False) -> BackupJob:
        """Take a base backup while streaming, and check that it succeeds."""
        enqueue_base_backup(self.server, by=self.server.user, incremental=incremental)
        backup = self.finish(start_queued())
        assert backup.status == "completed", backup.error or QueuedJob.objects.get(id=backup.id).last_error
        return backup

    def catch_up(self) -> datetime:
        """Store everything committed so far, and return the time of the call."""
        now = datetime.now(UTC)
        try:
            until(lambda: not self.step().error and is_stored_until(self.server, now), "the WAL is stored")
        except AssertionError as error:
            raise AssertionError(f"{error}; the receiver's error: {self.server.error!r}") from None
        return now


@contextmanager
def streaming(server: PitrServer) -> Iterator[Streamer]:
    streamer = Streamer(server)
    with streamer.receiver, closing(streamer.monitor):
        yield streamer
    streamer.claim.release()


SENDING = "SELECT 1 FROM pg_stat_progress_basebackup WHERE phase = 'streaming database files'"


@contextmanager
def slow_base_backup(server: PitrServer, source: TestServer) -> Iterator[Running]:
    """Yield a base backup that stops reading until the block ends, so that the source is still sending it."""
    released, add = threading.Event(), ByteMeter.add
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(ByteMeter, "add", lambda meter, count: released.wait() and add(meter, count))
        patch.setattr(archive, "FRAME_BYTES", 1 << 18)  # Otherwise it reads most of a small server ahead.
        enqueue_base_backup(server, by=server.user)
        running = start_queued()
        try:
            until(lambda: run(source, SENDING) or not running.thread.is_alive(), "the source sends it")
            assert running.thread.is_alive(), running.result().error
            yield running
        finally:
            released.set()
