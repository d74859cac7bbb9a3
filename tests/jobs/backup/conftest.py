"""Source databases, and fixtures that run backups in this process the way a worker does."""

from __future__ import annotations

import threading
import uuid
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connections
from pytest_django.fixtures import Settings

from dashboard.wiring.handlers import KindProcessor
from jobs import services
from jobs.access.secrets import encrypt
from jobs.catalog.storages import default_storage, store_for
from jobs.metadata.connections import close_shared_connection
from jobs.models import BackupCopy, BackupJob, Database, QueuedJob, Storage
from jobs.queue.claim import claim
from jobs.worker.runner import JobRun
from pgbr.storage.object_names import globals_key
from tests import s3server, sample, servers
from tests.jobs.backup.restore_tools import toolset
from tests.stored_files import files_in
from tests.waiting import until


@pytest.fixture(scope="session")
def tool_folders() -> list[str]:
    return [str(toolset(major).bin) for major in servers.MAJORS]


@dataclass(frozen=True)
class Source:
    """A database to back up. `name` is its name on the server."""

    server: servers.TestServer
    name: str
    url: str


MakeSource = Callable[..., Source]


@pytest.fixture(scope="session")
def make_source() -> Iterator[MakeSource]:
    """Yield a function that creates a source database: `make_source(major, statements=...)`.

    Without statements, the database is empty.
    """
    made: list[Source] = []

    def make(major: int = 17, statements: str = "", name: str = "") -> Source:
        server = servers.get(major)
        name = f"{name or 'source'} {uuid.uuid4().hex[:8]}"
        made.append(Source(server, name, sample.make(server, name, statements or "SELECT 1")))
        return made[-1]

    yield make
    for source in made:
        source.server.drop_database(source.name)


@pytest.fixture(scope="session")
def samples(make_source: MakeSource) -> Callable[[int], Source]:
    """Return a function that gets the sample database for a major version.

    Each database is created once, so tests must not modify it.
    """
    made: dict[int, Source] = {}

    def get(major: int) -> Source:
        if major not in made:
            made[major] = make_source(major, sample.DDL, "-Samplé \"'\\")
        return made[major]

    return get


@dataclass
class Backups:
    """Enqueues backups, runs them in a thread as a worker does, and inspects the results."""

    user: User
    root: Path
    runs: list[JobRun] = field(default_factory=list)

    def register(self, url: str, name: str = "", **columns: Any) -> Database:
        name = name or f"shop-{Database.objects.count()}"
        return Database.objects.create(user=self.user, name=name, sealed_url=encrypt(url), **columns)

    def take(
        self, url: str, flags: Mapping[str, Any], storage: Storage | None = None, **columns: Any
    ) -> BackupJob:
        """Register the database at `url`, back it up and return the finished row."""
        return self.of(self.register(url, **columns), flags, storage)

    def of(self, database: Database, flags: Mapping[str, Any], storage: Storage | None = None) -> BackupJob:
        return self.finish(self.order(database, flags, storage))

    def order(
        self, database: Database, flags: Mapping[str, Any] | None = None, storage: Storage | None = None
    ) -> uuid.UUID:
        return services.enqueue_backup(database, flags or {}, by=self.user, storage=storage)

    def finish(self, job_id: uuid.UUID) -> BackupJob:
        """Run the due jobs, assert that this job's queue and history rows agree, and return the latter."""
        self.start().join(120)
        queued, row = QueuedJob.objects.get(id=job_id), BackupJob.objects.get(id=job_id)
        assert (queued.status, queued.last_error) == (row.status, row.error)
        assert row.completed_at is not None, row.status
        return row

    def start(self) -> threading.Thread:
        """Claim the due backup jobs and run them in a new thread."""
        runs = [JobRun(job, KindProcessor()) for job in claim("backup", 50, "tests")]
        self.runs += runs

        def work() -> None:
            for run in runs:
                run.run()

        thread = threading.Thread(target=work)
        thread.start()
        return thread

    def until_dumping(self, job_id: uuid.UUID) -> None:
        def dumping() -> bool:
            row = BackupJob.objects.filter(id=job_id).first()
            assert row is None or row.status in {"pending", "running"}, row.error
            return row is not None and "phase" in (row.progress or {})

        until(dumping, "the dump says how far it is")

    def artifact(self, row: BackupJob) -> bytes:
        return self.read(row, row.storage_key or "")

    def read(self, row: BackupJob, key: str) -> bytes:
        copy = BackupCopy.objects.select_related("storage").get(backup=row)
        return b"".join(store_for(copy.storage).read(key))

    def scratch(self) -> list[str]:
        return [path.name for path in (self.root / "scratch").glob("*")]

    def files(self) -> set[str]:
        """Return all files in the default storage, including partial writes."""
        return {str(path.relative_to(self.root / "backups")) for path in files_in(self.root / "backups")}

    def assert_whole(self, row: BackupJob) -> None:
        """Assert that the backup completed and left only its dump, manifest and any globals."""
        assert (row.status, row.error) == ("completed", None)
        copy = BackupCopy.objects.select_related("storage").get(backup=row)
        assert (copy.state, copy.size, copy.sha256) == ("good", row.size, row.sha256)
        found = {info.key for info in store_for(copy.storage).list("") if str(row.id)[:8] in info.key}
        expected = {row.storage_key, f"{row.storage_key}.json"}
        assert found == (expected | {globals_key(row.storage_key or "")} if copy.has_globals else expected)
        assert self.scratch() == []


@pytest.fixture
def backups(
    transactional_db: None, user: User, settings: Settings, tmp_path: Path, tool_folders: list[str]
) -> Iterator[Backups]:
    settings.PGBR_PG_BIN = tool_folders
    settings.BACKUP_FOLDER = tmp_path / "backups"
    settings.SCRATCH_FOLDER = tmp_path / "scratch"
    settings.STORAGE_RETRY_SECONDS = 20
    yield Backups(user, tmp_path)
    close_shared_connection()


def in_a_thread(work: Callable[[], object]) -> None:
    """Run `work` in a separate thread and wait for it.

    Borrowing a connection replaces the calling thread's connection, which the test still needs.
    """

    def run() -> None:
        try:
            work()
        finally:
            connections.close_all()

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    thread.join(300)
    assert not thread.is_alive(), "the thread did not finish"


@pytest.fixture
def folder(backups: Backups) -> Storage:
    """Return the default storage, a directory that only this test uses."""
    return default_storage()


@pytest.fixture
def seaweed_server(s3_storage: Storage) -> s3server.S3Server:
    return s3server.shared()


NOISE_BYTES = 12_000_000


@pytest.fixture(scope="session")
def noise(make_source: MakeSource) -> Source:
    """Create a database with `NOISE_BYTES` of incompressible data, to force a multipart upload."""
    rows, row = NOISE_BYTES // 10_000, 10_000 // 1_000
    return make_source(
        17,
        f"""CREATE EXTENSION pgcrypto; CREATE TABLE noise (n int, bytes bytea);
        ALTER TABLE noise ALTER bytes SET STORAGE EXTERNAL;
        INSERT INTO noise SELECT n, (SELECT string_agg(gen_random_bytes(1000), '')
        FROM generate_series(1, {row}) AS i WHERE n > 0) FROM generate_series(1, {rows}) AS n""",
    )


Fail = Callable[..., BackupJob]


@pytest.fixture(scope="session")
def shop(make_source: MakeSource) -> Source:
    return make_source(17, "CREATE TABLE orders AS SELECT generate_series(1, 50) AS n")


@pytest.fixture
def fails(backups: Backups, shop: Source) -> Iterator[Fail]:
    """Yield a function that runs a job and asserts that it fails with all of `words` in its error.

    On teardown, assert that an earlier backup is intact, that nothing was left behind, and that the next job
    in the same process completes.
    """
    earlier = backups.take(shop.url, {}, name="earlier")
    artifact, files = backups.artifact(earlier), backups.files()

    def run(job_id: uuid.UUID, *words: str) -> BackupJob:
        row = backups.finish(job_id)
        assert row.status == "failed", row.error
        assert [word for word in words if word not in (row.error or "")] == [], row.error
        assert "Internal error" not in (row.error or "")
        assert (row.storage_key, row.size, row.sha256) == (None, None, None)
        return row

    yield run
    assert backups.files() == files
    assert backups.scratch() == []
    assert BackupCopy.objects.exclude(backup=earlier).count() == 0
    assert backups.artifact(earlier) == artifact
    backups.assert_whole(backups.take(shop.url, {}, name="next"))


def ordered(
    database: Database, flags: dict[str, Any] | None = None, storage: Storage | None = None
) -> uuid.UUID:
    return services.enqueue_backup(database, flags or {}, by=database.user, storage=storage)
