"""An in-place restore that is interrupted near its COMMIT must not report the target as unchanged. The user
would run it again and duplicate every row."""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass
from typing import Any
from uuid import UUID

import pytest

from jobs.migrate.enqueue import MigrationOrder, enqueue_migration
from jobs.models import BackupCopy, MigrationJob, RestoreJob
from jobs.queue.cancel import cancel
from jobs.queue.reap import reap_dead_worker
from jobs.restore.loader import ArchiveLoader
from jobs.runtime.control import Stop, Stopped
from jobs.runtime.interface import JobFailed
from jobs.target import commit
from tests import servers
from tests.jobs.backup.conftest import Source
from tests.jobs.catalog.copier.conftest import file_of
from tests.jobs.migrate.moves import before
from tests.jobs.restore.conftest import Restores, number
from tests.proxy import Proxy
from tests.waiting import until

pytestmark = pytest.mark.slow

Flags = Mapping[str, object]
DATA_ONLY = {"data_only": True}
ANALYZE = "restore.apply._analyze"  # comes after the COMMIT, and may take an hour


class PatientProxy(Proxy):
    """Holds back pg_restore's COMMIT until `is_ready`, and loses it unless it `arrives`."""

    is_ready: Callable[[], object] = staticmethod(lambda: True)
    arrives = True

    def _upwards(self, pair: Any, data: bytes) -> bool:
        if b"COMMIT\0" in data:
            until(self.is_ready, "pgbr knows the transaction")
            if not self.arrives:
                return False
        return super()._upwards(pair, data)


def restore_with_loss(
    restores: Restores, shop: Source, monkeypatch: pytest.MonkeyPatch, format_: str, unanswered: bytes,
    *, waits: bool = False, arrives: bool = True,
) -> tuple[RestoreJob, int]:  # fmt: skip
    """Restore into an empty database. Return the job, and the number of restored tables named orders."""
    server, backup = shop.server, restores.backups.take(shop.url, {"format": format_})
    name = restores.target(server)
    with PatientProxy(("127.0.0.1", server.port)) as proxy:

        def prepare(loader: ArchiveLoader, *_: object) -> None:
            proxy.arrives = arrives
            if arrives:
                proxy.lose_answer(unanswered)
            if waits:
                proxy.is_ready = lambda: loader._transaction._sent

        url = server.url(name, servers.RESTORER).replace(f":{server.port}/", f":{proxy.port}/")
        job_id = restores.order(restores.backups.register(url), backup, "empty", name)
        before(monkeypatch, ArchiveLoader, "begin", prepare)
        row = restores.finish(job_id)
    return row, number(server, name, "SELECT count(*) FROM pg_tables WHERE tablename = 'orders'")


@pytest.mark.parametrize("format_", ["custom", "directory", "plain"])
def test_restore_completes_although_the_reply_to_its_commit_is_lost(
    restores: Restores, shop: Source, monkeypatch: pytest.MonkeyPatch, format_: str
) -> None:
    row, _ = restore_with_loss(restores, shop, monkeypatch, format_, b"COMMIT\0", waits=format_ != "plain")
    assert row.status == "completed", row.error
    assert number(shop.server, row.target_name, "SELECT count(*) FROM orders") == 50


def test_restore_whose_commit_never_arrives_is_reported_as_rolled_back(
    restores: Restores, shop: Source, monkeypatch: pytest.MonkeyPatch
) -> None:
    row, tables = restore_with_loss(restores, shop, monkeypatch, "custom", b"", waits=True, arrives=False)
    assert tables == 0
    assert (row.error or "").endswith("was rolled back. The target is unchanged.")


@pytest.mark.parametrize(
    ("unanswered", "said"),
    [(b"COMMIT\0", "unknown whether"), (b"WHERE n.nspname <> 'pg_toast'", "was already committed")],
)
def test_restore_that_loses_its_connection_at_or_after_an_unseen_commit_reports_no_rollback(
    restores: Restores, shop: Source, monkeypatch: pytest.MonkeyPatch, unanswered: bytes, said: str
) -> None:
    monkeypatch.setattr(commit, "FIRST_POLL_SECONDS", 3600)
    row, tables = restore_with_loss(restores, shop, monkeypatch, "custom", unanswered)
    assert tables == 1, row.error
    assert row.status == "failed"
    assert said in (row.error or "")
    assert "rolled back" not in (row.error or "")


@pytest.mark.parametrize(("format_", "flags"), [("custom", DATA_ONLY), ("plain", {})])
def test_restore_whose_commit_fails_a_deferred_constraint_is_reported_as_rolled_back(
    restores: Restores, shop: Source, format_: str, flags: dict[str, bool]
) -> None:
    deferred = (
        "CREATE TABLE p (n int PRIMARY KEY); CREATE TABLE orders (n int REFERENCES p INITIALLY DEFERRED)"
    )
    name = restores.target(shop.server, deferred)
    backup = restores.backups.take(shop.url, {"format": format_, **DATA_ONLY})
    row = restores.take(restores.at(shop.server, name), backup, "existing", name, flags)
    assert "violates foreign key" in (row.error or "")
    assert (row.error or "").endswith("was rolled back. The target is unchanged.")


@dataclass
class InPlace:
    """A restore of 50 rows into an existing empty table."""

    restores: Restores
    shop: Source
    name: str

    def order(self, flags: Flags, padding: int = 0, dump: Flags | None = None) -> UUID:
        """Queue a restore of a backup, or of an upload with `padding` extra bytes at its end."""
        backups, at = self.restores.backups, self.restores.at(self.shop.server, self.name)
        backup = backups.take(self.shop.url, dump or {})
        source = self.restores.upload(backups.artifact(backup) + bytes(padding)) if padding else backup
        return self.restores.order(at, source, "existing", self.name, flags)

    def run_until(self, function: str, error: Exception, meanwhile: Callable[[], object] = list) -> None:
        """Run the job with `function`, a dotted path below `jobs`, replaced by one that raises `error`."""

        def instead(*_: object) -> None:
            meanwhile()
            raise error

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(f"jobs.{function}", instead)
            for queue in ("restore", "migration"):
                self.restores.run(queue).join(120)

    def outcome(self, job_id: UUID) -> tuple[int, str]:
        said = self.restores.finish(job_id).error or ""
        return number(self.shop.server, self.name, "SELECT count(*) FROM orders"), said


@pytest.fixture
def place(restores: Restores, shop: Source) -> InPlace:
    return InPlace(restores, shop, restores.target(shop.server, "CREATE TABLE orders (n int)"))


@pytest.mark.parametrize("why", list(Stop))
@pytest.mark.parametrize("at_once", [True, False])
def test_restore_cancelled_after_commit_warns_that_it_may_have_been_committed(
    place: InPlace, why: Stop, at_once: bool
) -> None:
    job_id = place.order(DATA_ONLY)
    place.run_until(ANALYZE, Stopped(why), lambda: at_once and cancel(job_id, "Cancelled by ada."))
    reap_dead_worker("tests")
    cancel(job_id, "Cancelled by ada.")
    rows, said = place.outcome(job_id)
    assert (rows, "may have been committed" in said) == (50, True), said


@pytest.mark.parametrize("single", [True, False])
def test_restore_cancelled_before_its_first_statement_gives_no_commit_warning(
    place: InPlace, single: bool
) -> None:
    job_id = place.order(DATA_ONLY | {"single_transaction": single})
    place.run_until("target.lock.TargetLock.confirm", Stopped(Stop.CANCEL))
    assert place.outcome(job_id) == (0, "Cancelled.")


@pytest.mark.parametrize("error", [JobFailed("Broken."), Stopped(Stop.CANCEL)])
def test_failed_retry_after_a_committed_attempt_does_not_call_the_target_unchanged(
    place: InPlace, error: Exception
) -> None:
    job_id = place.order({"clean": True, "if_exists": True})
    place.run_until(ANALYZE, Stopped(Stop.SHUTDOWN))
    place.run_until("restore.loader.feed_stdin", error)
    rows, said = place.outcome(job_id)
    assert (rows, "may have been committed" in said, "is unchanged" in said) == (50, True, False), said


def test_interrupted_restore_of_an_archive_with_trailing_bytes_adds_no_rows_twice(place: InPlace) -> None:
    """pg_restore commits at the end of the archive, without waiting for the rest of the file."""
    job_id = place.order(DATA_ONLY, padding=20 << 20)
    place.run_until("catalog.artifact.VerifyingReader.require_intact", Stopped(Stop.SHUTDOWN))
    rows, said = place.outcome(job_id)
    assert (rows, "could duplicate rows" in said) == (50, True), said


def test_interrupted_data_only_restore_of_an_upload_is_not_retried(place: InPlace) -> None:
    """pgbr cannot know where the COMMIT occurs in a file that it did not write."""
    job_id = place.order(DATA_ONLY, padding=20 << 20)
    place.run_until("restore.loader.feed_stdin", Stopped(Stop.SHUTDOWN))
    assert "could duplicate rows" in place.outcome(job_id)[1]


@pytest.mark.parametrize(("dump", "flags"), [(DATA_ONLY, {}), ({}, {"section": ["data"]})])
def test_data_only_restore_with_clean_is_not_retried_after_its_commit(
    place: InPlace, dump: Flags, flags: Flags
) -> None:
    job_id = place.order({"clean": True, "if_exists": True, **flags}, dump=dump)
    place.run_until(ANALYZE, Stopped(Stop.SHUTDOWN))
    rows, said = place.outcome(job_id)
    assert (rows, "could duplicate rows" in said) == (50, True), said


@pytest.mark.parametrize("error", [JobFailed("It is not registered any more."), KeyError("a defect")])
def test_retry_that_fails_immediately_warns_that_the_first_attempt_may_have_committed(
    place: InPlace, error: Exception
) -> None:
    job_id = place.order(DATA_ONLY)
    place.run_until(ANALYZE, Stopped(Stop.SHUTDOWN))
    place.run_until("restore.processor.load_request", error)
    assert "may have been committed" in place.outcome(job_id)[1]


@pytest.mark.parametrize("dump", [DATA_ONLY, {"section": ["data"]}])
def test_data_only_migration_is_not_retried_after_its_commit(place: InPlace, dump: Flags) -> None:
    restores, shop = place.restores, place.shop
    at, clean = restores.at(shop.server, place.name), {"clean": True, "if_exists": True}
    enqueue_migration(MigrationOrder(shop.url, at, "existing", place.name, dump, clean), by=at.user)
    place.run_until(ANALYZE, Stopped(Stop.SHUTDOWN))
    restores.run("migration").join(120)
    assert "could duplicate rows" in (MigrationJob.objects.get().error or "")


def test_checksum_mismatch_found_after_commit_reports_the_restore_as_committed(place: InPlace) -> None:
    job_id, copy = place.order(DATA_ONLY), BackupCopy.objects.get()
    size = 20 << 20
    BackupCopy.objects.update(size=size)
    os.truncate(file_of(copy), size)
    rows, said = place.outcome(job_id)
    assert (rows, "checksum mismatch" in said, "was already committed" in said) == (50, True, True), said
