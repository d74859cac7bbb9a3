"""Running base backups in this process, the way a worker does."""

import io
import tarfile
import threading
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from uuid import UUID, uuid4

import psycopg
import zstandard
from django.contrib.auth.models import User

from dashboard.wiring.handlers import KindProcessor
from jobs.catalog.storages import default_storage, store_for
from jobs.models import BackupJob, Database
from jobs.models.pitr import PitrServer
from jobs.pitr.base_backup.enqueue import enqueue_base_backup
from jobs.pitr.wal.layout import server_directory
from jobs.queue.claim import claim
from jobs.worker.runner import JobRun
from pgbr.crypto import age
from tests.servers import TestServer


def query(source: TestServer, statement: str) -> list[Any]:
    """Run a statement in the database "shop" as the superuser, and return the first column."""
    with psycopg.connect(source.superuser_url("shop"), autocommit=True) as conn:
        cursor = conn.execute(statement)
        return [row[0] for row in cursor.fetchall()] if cursor.description else []


def server_row(owner: User, database: Database | None, **columns: Any) -> PitrServer:
    """Create the row of an enabled server, without a slot or a receiver."""
    server_id = uuid4()
    defaults = {"name": "main", "system_identifier": "1", "major": 17, "storage": default_storage()}
    return PitrServer.objects.create(
        id=server_id,
        user=owner,
        database=database,
        folder=server_directory("", "main", server_id),
        segment_bytes=2**24,
        slot_name="unused",
        **(defaults | columns),
    )


@dataclass
class Running:
    run: JobRun
    thread: threading.Thread

    @property
    def id(self) -> UUID:
        return self.run.job.id

    def result(self) -> BackupJob:
        self.thread.join(120)
        assert not self.thread.is_alive()
        return BackupJob.objects.get(id=self.id)


def start_queued() -> Running:
    (job,) = claim("backup", 2, "tests")
    return start_job(job)


def start_job(job) -> Running:
    run = JobRun(job, KindProcessor())
    thread = threading.Thread(target=run.run, daemon=True)
    thread.start()
    return Running(run, thread)


def start(server: PitrServer) -> Running:
    enqueue_base_backup(server, by=server.user)
    return start_queued()


def unpack(backup: BackupJob, folder: Path, keys: tuple[str, ...] = ()) -> list[str]:
    """Extract a stored base backup, and return the names of its members in order."""
    chunks = store_for(backup.copies.get().storage).read(backup.storage_key)
    packed = io.BytesIO(b"".join(age.decrypt_stream(chunks, keys) if keys else chunks))
    with tarfile.open(
        fileobj=zstandard.ZstdDecompressor().stream_reader(packed, read_across_frames=True), mode="r|"
    ) as tar:
        tar.extraction_filter = lambda member, _: member
        tar.extractall(folder)  # noqa: S202  # nosec B202  # the test's own server wrote it
        return tar.getnames()
