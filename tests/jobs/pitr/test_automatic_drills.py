"""One drill runs for a server's first window and for each change. Until it passes, it is not tested."""

import threading
from datetime import timedelta

import pytest
from django.db import connection
from django.urls import reverse
from django.utils import timezone

from dashboard.health.doctor.pitr_servers import check_pitr
from dashboard.health.pitr_status import status_with_problems
from jobs.catalog.encryption import set_encryption
from jobs.databases.registration import register
from jobs.drill.recovery import processor as drill_processor
from jobs.drill.recovery.enqueue import enqueue_pitr_drill
from jobs.models import BackupCopy, BaseBackup, PitrServer, QueuedJob, RestoreJob, WalFile, WalTimeline
from jobs.models.base import Queue
from jobs.pitr import drill_state
from jobs.pitr.setup import teardown
from jobs.pitr.windows import chains_of
from jobs.queue.enqueue import enqueue
from jobs.runtime.control import Stop
from jobs.runtime.finding import Level
from schedules.pitr_schedules import fire_due
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.importing import RECIPIENT
from tests.jobs.pitr.recorded import SEGMENT, base_backup_job, record_segment, recorded_server
from tests.jobs.pitr.recovering import start_queued
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, streaming
from tests.waiting import until

pytestmark = pytest.mark.slow
SETTINGS = {"wal_compression": "off", "lc_monetary": "C"}


@pytest.fixture
def server(superuser) -> PitrServer:
    return recorded_server(superuser, source_settings=SETTINGS)


def change(server, **columns):
    PitrServer.objects.update(**columns)
    server.refresh_from_db()


def end_drill(server, result="proven"):
    """Record the result of the queued drill, as a worker would."""
    QueuedJob.objects.get().delete()
    change(server, drill_result=result)
    state = drill_state.current_state(server, drill_state.newest_chain(chains_of(server)))
    drill_state.save_states(server, {drill_state.PASSED: None if result == "failed" else state})


def is_tested(server):
    server.refresh_from_db()
    return status_with_problems(server)["tested"]


def add_base(server, segment):
    stored = {"storage_key": f"{server.folder}base/{segment}.tar.zst", "size": 1, "sha256": "0" * 64}
    backup, start = base_backup_job(server, "completed", **stored), segment * SEGMENT + 40
    BackupCopy.objects.create(backup=backup, storage=server.storage, state="good", **stored)
    position = {"timeline": 1, "start_lsn": start, "end_lsn": start + 400, "consistent_at": timezone.now()}
    BaseBackup.objects.create(server=server, backup=backup, data_bytes=1, **position)
    record_segment(server, segment)


def fail_over(server):
    WalTimeline.objects.create(server=server, timeline=2, history="1\t0/2000000\tno recovery target\n")
    WalFile.objects.filter(pk=record_segment(server, 2).pk).update(timeline=2)


CHANGES = {
    "replay_setting": lambda server: change(server, source_settings=SETTINGS | {"wal_compression": "lz4"}),
    "recovery_setting": lambda server: change(server, recovery_settings={"work_mem": "8MB"}),
    "timeline": fail_over,
    "window": lambda server: add_base(server, 5),
}


@pytest.mark.parametrize("name", CHANGES)
def test_first_recovery_window_and_each_relevant_change_queue_one_automatic_drill(server, name):
    assert (is_tested(server), fire_due(), fire_due()) == (False, 1, 0)
    end_drill(server)
    assert (is_tested(server), fire_due()) == (True, 0)

    CHANGES[name](server)

    assert (is_tested(server), fire_due(), fire_due()) == (False, 1, 0)
    end_drill(server)
    assert (is_tested(server), fire_due()) == (True, 0)


def test_unrelated_settings_new_base_backups_and_retention_trigger_no_pitr_drill(server):
    fire_due()
    end_drill(server)
    change(server, source_settings=SETTINGS | {"TimeZone": "Europe/Berlin", "summarize_wal": "on"})
    add_base(server, 2)
    assert fire_due() == 0
    BaseBackup.objects.earliest("start_lsn").delete()
    WalFile.objects.earliest("start_lsn").delete()
    assert (is_tested(server), fire_due()) == (True, 0)


def test_failed_pitr_drill_is_repeated_after_a_settings_change_but_not_a_new_window(server):
    fire_due()
    end_drill(server, "failed")
    assert fire_due() == 0
    CHANGES["window"](server)
    assert (is_tested(server), fire_due()) == (False, 0)
    CHANGES["recovery_setting"](server)
    assert fire_due() == 1


def test_settings_change_during_a_pitr_drill_queues_another_drill_afterwards(server):
    fire_due()
    CHANGES["replay_setting"](server)
    assert fire_due() == 0
    QueuedJob.objects.get().delete()
    assert fire_due() == 1


@pytest.mark.parametrize("result", ["proven", "failed"])
def test_pitr_drill_result_from_an_earlier_release_does_not_count_as_tested(server, result):
    change(server, drill_result=result, drill_at=timezone.now(), source_settings={})
    assert (is_tested(server), fire_due()) == (False, 0)
    change(server, source_settings=SETTINGS)
    assert fire_due() == 1


def test_no_automatic_pitr_drill_if_disabled_or_wal_lags_or_the_key_is_missing(server, superuser):
    change(server, drill_cron="")
    assert fire_due() == 0
    change(server, drill_cron="0 4 * * 0", caught_up_at=timezone.now() - timedelta(minutes=5))
    assert fire_due() == 0
    change(server, caught_up_at=timezone.now())
    set_encryption(server.storage, [RECIPIENT], by=superuser)
    WalFile.objects.update(recipients=[RECIPIENT])
    assert (fire_due(), QueuedJob.objects.count()) == (0, 0)


def test_concurrent_workers_enqueue_only_one_automatic_pitr_drill(transactional_db, server):
    barrier = threading.Barrier(4)

    def fire():
        barrier.wait()
        fire_due()
        connection.close()

    threads = [threading.Thread(target=fire) for _ in range(barrier.parties)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert QueuedJob.objects.count() == 1


def test_every_interface_says_not_tested_until_a_drill_has_passed(server, client, superuser, call):
    client.force_login(superuser)
    change(server, database=register(superuser, "shop", "postgresql://app@127.0.0.1:1/shop", by=superuser))
    pages = [reverse("pitr-server", args=[server.pk]), reverse("pitr-list")]
    pages.append(reverse("admin:jobs_database_overview", args=[server.database_id]))

    def shown():
        (finding,) = check_pitr()
        assert finding.level is Level.OK
        texts = [call("pitr_status").out, finding.detail]
        badges = ['"badge-text">Not tested<' in client.get(page).text for page in pages]
        return {*badges, *("Not tested" in text for text in texts), not is_tested(server)}

    assert shown() == {True}
    fire_due()
    end_drill(server, "partly")
    assert shown() == {False}


@pytest.fixture
def held_drill(transactional_db, server, monkeypatch):
    """An automatic drill that runs until it is stopped."""
    running = threading.Event()

    def wait(job, server, folder, control, check_rows):
        running.set()
        control.wait(60)
        control.check()

    monkeypatch.setattr(drill_processor, "_run_drill", wait)
    monkeypatch.setattr(drill_processor, "POLL_SECONDS", 0.05)
    fire_due()
    job_run, thread = start_queued()
    assert running.wait(60)
    yield job_run.job
    job_run.control.stop(Stop.CANCEL)
    thread.join()


def test_running_automatic_drill_is_requeued_when_a_recovery_is_waiting(server, held_drill):
    enqueue(Queue.RESTORE, server.user_id, {"mode": "new", "pitr_server_id": str(server.pk)})
    queued = QueuedJob.objects.filter(id=held_drill.id, status="pending")
    assert "because a recovery" in until(queued.first, "the drill is queued again").last_error
    assert RestoreJob.objects.get(id=held_drill.id).proof is None


def test_deleting_pitr_data_cancels_a_running_automatic_drill(server, held_drill, call):
    said = call("disable_pitr", server.name, "--delete-data", "--yes")
    assert (said.code, PitrServer.objects.exclude(keep_days=0).count()) == (0, 0), said.err
    assert QueuedJob.objects.get().cancel_requested_at


def test_manually_queued_drill_stays_queued_when_pitr_is_disabled(server, superuser):
    enqueue_pitr_drill(server, by=superuser)
    teardown.disable(server, by=superuser)
    assert QueuedJob.objects.get().status == "pending"


def test_real_pitr_server_is_drilled_immediately_and_after_wal_compression_changes(
    transactional_db, make_source, superuser
):
    source = make_source(14)  # Its dumps are compressed with gzip, and later ones with zstd.
    shop = register(superuser, "shop", source.url("shop", "app"), by=superuser)
    run(source, "CREATE TABLE orders AS SELECT md5(id::text) FROM generate_series(1, 20000) id")
    server = protect(shop, superuser)
    with streaming(server) as streamer:
        streamer.catch_up()
        assert (is_tested(server), fire_due()) == (False, 1)
        job_run, thread = start_queued()
        until(lambda: streamer.step() and not thread.is_alive(), "the drill has ended")
        assert RestoreJob.objects.get(id=job_run.job.id).proof == "proven"
        assert (is_tested(server), fire_due()) == (True, 0)

        run(source, "ALTER SYSTEM SET wal_compression = on", "SELECT pg_reload_conf()")
        until(lambda: not is_tested(streamer.step()), "the change is noticed")
        assert (fire_due(), fire_due()) == (1, 0)
