"""A source whose WAL is stored on request, and recoveries that run in this process."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from pathlib import Path
from typing import Any
from uuid import UUID

import psycopg
from django.contrib.auth.models import User

from dashboard.wiring.handlers import KindProcessor
from jobs.catalog.storages import store_for
from jobs.connections.conninfo import conninfo_for
from jobs.databases.registration import register
from jobs.models import RecoveryPoint, RestoreJob
from jobs.pitr.points.recovery_points import PointFinder
from jobs.pitr.recovery.enqueue import RecoveryOrder, enqueue_recovery
from jobs.pitr.wal.wal_files import WalRange, store_history, store_range
from jobs.queue.claim import claim
from jobs.worker.runner import JobRun
from pgbr.postgres.wal.lsn import history_name, segment_start
from tests.jobs.pitr import base_backups, sources
from tests.jobs.pitr.indexing import Follower
from tests.servers import APP, TestServer


@contextmanager
def shared_source(major: int) -> Iterator[TestServer]:
    with sources.started() as start:
        source = start(major)
        sources.configure(source, wal_keep_size="1GB", autovacuum="off", max_prepared_transactions="2")
        yield source


class Protected:
    """A source with a new, registered database "shop". Call `back_up`, write, and then call `store`."""

    def __init__(self, source: TestServer, user: User, folder: Path) -> None:
        self.source, self.user, self.folder = source, user, folder
        for name in self.admin("SELECT datname FROM pg_database WHERE oid >= 16384", "postgres"):
            source.drop_database(name)
        self.database = register(user, "shop", source.create_database(sources.SHOP), by=user)
        (identifier,) = self.admin("SELECT system_identifier::text FROM pg_control_system()")
        self.server = base_backups.server_row(
            user, self.database, major=source.major, system_identifier=identifier
        )

    def run(self, statements: str, database: str = sources.SHOP) -> list[Any]:
        """Run statements in one transaction as the owner, and return the first column of the result."""
        return _execute(self.source.url(database, APP), statements)

    def admin(self, statements: str, database: str = sources.SHOP) -> list[Any]:
        return _execute(self.source.superuser_url(database), statements)

    def follow(self) -> None:
        """Start to read the WAL of the source's current timeline."""
        (timeline,) = self.admin("SELECT timeline_id FROM pg_control_checkpoint()")
        self.follower = Follower(self.source, self.folder, timeline=timeline)
        self.follower.lsn = segment_start(self.follower.lsn, self.follower.size)

    def back_up(self) -> None:
        self.follow()
        self.finder = PointFinder(self.server, conninfo_for(self.database), self.folder)
        self.finder.refresh_names()
        backup = base_backups.start(self.server).result()
        assert backup.status == "completed", backup.error

    def store(self) -> datetime:
        """Store the WAL written so far, and return the end of the recovery window."""
        store, now = store_for(self.server.storage, to_write=True), datetime.now(UTC)
        if (timeline := self.follower.timeline) > 1:
            history = self.source.cluster.data / "pg_wal" / history_name(timeline)
            store_history(self.server, store, timeline, history.read_text())
        ranges = self.follower.catch_up()
        for index in ranges:
            values = {name: value for name, value in vars(index).items() if name in WalRange.__annotations__}
            wal = WalRange(**values, complete_until=now if index is ranges[-1] else None)
            with self.follower.segment(index.start_lsn).open("rb") as segment:
                store_range(self.server, store, segment, wal, self.finder.points_in(index))
        return now

    def point(self, kind: str) -> RecoveryPoint:
        return RecoveryPoint.objects.filter(server=self.server, kind=kind).latest("time")

    def order(self, target: datetime | RecoveryPoint, name: str = "copy", **values: Any) -> RecoveryOrder:
        at, point = (target, None) if isinstance(target, datetime) else (None, target)
        values = {"source_database": sources.SHOP, "database": self.database, "mode": "new"} | values
        return RecoveryOrder(server=self.server, at=at, point=point, target_name=name, **values)

    def enqueue(self, *arguments: Any, **values: Any) -> UUID:
        return enqueue_recovery(self.order(*arguments, **values), by=self.user)

    def attempt(self, *arguments: Any, **values: Any) -> RestoreJob:
        self.enqueue(*arguments, **values)
        return run_queued()

    def recover(self, *arguments: Any, **values: Any) -> RestoreJob:
        self.enqueue(*arguments, **values)
        return complete_queued()


def start_queued() -> tuple[JobRun, threading.Thread]:
    (job,) = claim("restore", 2, "tests")
    run = JobRun(job, KindProcessor())
    thread = threading.Thread(target=run.run, daemon=True)
    thread.start()
    return run, thread


def run_queued() -> RestoreJob:
    run, thread = start_queued()
    thread.join(180)
    assert not thread.is_alive()
    return RestoreJob.objects.get(id=run.job.id)


def complete_queued() -> RestoreJob:
    row = run_queued()
    assert row.status == "completed", f"{row.error}\n{row.log}"
    return row


def _execute(url: str, statements: str) -> list[Any]:
    with psycopg.connect(url, autocommit=True) as conn:
        cursor = conn.execute(statements.encode())
        while cursor.nextset():
            pass
        return [row[0] for row in cursor.fetchall()] if cursor.description else []
