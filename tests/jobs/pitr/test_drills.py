"""Recovery drills pass on a recoverable server, and fail on anything that would fail a recovery."""

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from django.conf import settings
from django.db.models import F

from dashboard.health.pitr_problems import problems_of
from jobs.catalog.encryption import set_encryption
from jobs.catalog.storages import store_for
from jobs.drill.recovery import processor as drill_processor
from jobs.drill.recovery.enqueue import enqueue_pitr_drill, request_pitr_drill
from jobs.errors import Conflict, Forbidden
from jobs.models import QueuedJob, WalFile
from jobs.services import rerun_job
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.importing import RECIPIENT
from tests.jobs.pitr.recorded import recorded_server
from tests.jobs.pitr.recovering import Protected, complete_queued, run_queued, shared_source
from tests.servers import TestServer

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def source() -> Iterator[TestServer]:
    with shared_source(18) as server:
        yield server


@pytest.fixture
def shop(transactional_db, source, superuser, tmp_path) -> Protected:
    protected = Protected(source, superuser, tmp_path)
    protected.run("CREATE TABLE orders AS SELECT generate_series(1, 1000) AS id")
    return protected


def drill(shop):
    request_pitr_drill(shop.server)
    row = run_queued()
    shop.server.refresh_from_db()
    assert (shop.server.drill_id, shop.server.drill_result) == (row.id, row.proof), row.error
    assert list(Path(settings.SCRATCH_FOLDER).glob(f"drill-{row.id.hex[:8]}*")) == []
    return row


def drill_problems(server):
    return [one.detail for one in problems_of(server) if one.kind.short_key == "drill_failed"]


def test_pitr_drill_recovers_the_latest_commit_and_dumps_every_database(shop, call):
    failed = drill(shop)
    assert (failed.status, failed.proof) == ("failed", "failed")
    assert drill_problems(shop.server) == [failed.error]
    assert "no recovery window" in failed.error
    shop.back_up()
    shop.source.create_database("later")
    shop.run("INSERT INTO orders VALUES (0)")
    end = shop.store()

    job_id = rerun_job(failed.id, by=shop.user)
    assert call("drill_pitr", "shop", "--json").objects[0]["id"] == str(job_id)
    row = complete_queued()

    shop.server.refresh_from_db()
    assert (row.proof, row.warnings, drill_problems(shop.server)) == ("proven", [], [])
    assert 0 < shop.server.drill_seconds <= (row.completed_at - row.started_at).total_seconds()
    last_commit = WalFile.objects.exclude(last_commit_at=None).latest("last_commit_at").last_commit_at
    assert (row.recovery["at"], row.recovery["last_commit_at"]) == (end.isoformat(), last_commit.isoformat())
    assert [line.split('"')[1] for line in row.log.splitlines()[1:-2]] == ["later", "postgres", "shop"]
    assert "decoded known values" in row.log
    assert "drill   passed" in call("wait_job", str(row.id)).out
    assert "Drill passed" in call("pitr_status", "shop").out


def test_an_unreadable_table_fails_the_drill(shop):
    (path,) = shop.admin("SELECT pg_relation_filepath('orders')")
    shop.admin("CHECKPOINT")
    with (shop.source.cluster.data / path).open("r+b") as file:
        file.write(b"\xff" * 24)  # An impossible LSN also exempts the page from the base backup's check.
    shop.back_up()
    shop.store()

    row = drill(shop)

    assert (row.status, row.proof, shop.server.drill_seconds) == ("failed", "failed", None)
    assert 'database "shop" could not be dumped' in row.error
    assert "invalid page" in row.error


def test_pitr_drill_fails_if_replay_misses_the_last_commit_or_a_wal_file_is_corrupt(shop):
    shop.back_up()
    shop.run("INSERT INTO orders VALUES (0)")
    shop.store()
    newest = WalFile.objects.exclude(last_commit_at=None).latest("last_commit_at")
    WalFile.objects.filter(pk=newest.pk).update(
        last_commit_at=F("last_commit_at") + timedelta(microseconds=1)
    )
    assert "did not reach the commit" in drill(shop).error

    store_for(shop.server.storage).put_bytes(newest.storage_key, b"x" * newest.size, overwrite=True)
    row = drill(shop)
    assert row.proof == "failed"
    assert "checksum mismatch" in row.error


def test_pitr_drill_passes_only_with_gaps_if_the_newest_recoverable_time_is_old(shop, monkeypatch):
    monkeypatch.setattr(drill_processor, "MAX_POINT_AGE", timedelta(0))
    shop.back_up()
    shop.store()
    row = drill(shop)
    assert (row.status, row.proof) == ("completed", "partly")
    assert "were not tested" in row.warnings[0]


def test_pitr_drill_is_refused_without_a_superuser_private_key_or_recovery_window(user, superuser):
    server = recorded_server(superuser)
    with pytest.raises(Forbidden):
        enqueue_pitr_drill(server, by=user)
    set_encryption(server.storage, [RECIPIENT], by=superuser)
    WalFile.objects.update(recipients=[RECIPIENT])
    with pytest.raises(Conflict, match="--keep"):
        enqueue_pitr_drill(server, by=superuser)
    WalFile.objects.all().delete()
    with pytest.raises(Conflict, match="no recovery window"):
        enqueue_pitr_drill(server, by=superuser)
    assert not QueuedJob.objects.exists()
