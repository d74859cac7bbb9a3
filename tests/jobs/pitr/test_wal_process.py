"""The worker's `wal` process: when it runs, and how it hands servers over."""

import signal
from datetime import UTC, datetime, timedelta

import pytest
from django.db import connection

from dashboard.wiring.worker import create_worker
from jobs.metadata.connections import close_shared_connection
from jobs.models import Storage
from jobs.models.pitr import PitrServer, WalGap
from jobs.pitr.setup.enable import PitrSettings, disable, enable
from jobs.pitr.streaming import stream
from jobs.pitr.wal.wal_files import live_files
from jobs.worker import supervisor
from jobs.worker.registry import ProcessIdentity
from jobs.worker.wal_process import WalProcess
from tests.jobs.pitr.streamed import commit, slot_state
from tests.jobs.pitr.streaming import wait_until_stored
from tests.proxy import Proxy
from tests.waiting import until
from tests.workers import database_url, descendants

pytestmark = pytest.mark.slow


def is_stored(server, lsn):
    return live_files(server).filter(records_end_lsn__gt=lsn).exists()


@pytest.fixture
def make_process(transactional_db, monkeypatch):
    monkeypatch.setattr(stream, "CHECK_SECONDS", 0.2)
    processes = []

    def make(name):
        processes.append(WalProcess(ProcessIdentity(name, supervisor.WAL)))
        return processes[-1]

    yield make
    for process in processes:
        process.shut_down()
    close_shared_connection()


def current(process):
    process.run_once()
    return PitrServer.objects.get()


def test_wal_process_runs_only_while_pitr_is_enabled_and_survives_a_kill_and_an_outage(
    start_worker, shop, source, superuser
):
    port = connection.settings_dict["PORT"]
    with Proxy(("127.0.0.1", int(port))) as metadata:
        url = database_url().replace(f":{port}/", f":{metadata.port}/")
        worker = start_worker("--queue", "backup", DATABASE_URL=url)
        until(lambda: "worker ready" in worker.text(), "the worker is ready")
        assert "the wal process" not in worker.text()
        server = enable(shop, PitrSettings(), by=superuser)
        wait_until_stored(server)

        killed = worker.child("wal")
        tools = descendants(killed)
        worker.signal(signal.SIGKILL, [killed])
        until(lambda: worker.child("wal") != killed, "the process is replaced")
        lsn = commit(source)
        until(lambda: is_stored(server, lsn), "the new process stores WAL")
        assert set(tools).isdisjoint(descendants(1))

        metadata.refuse()
        lsn = commit(source)
        until(lambda: "WAL streaming is waiting" in worker.text(), "the outage is noticed")
        metadata.heal()
        until(lambda: is_stored(server, lsn), "streaming continues")
        assert not WalGap.objects.exists()

        assert disable(server, by=superuser) == ""
        until(lambda: "the wal process has exited" in worker.text(), "the process exits")
        assert slot_state(source, server) is None
        assert worker.terminate() == 0
    assert "WAL receiver" not in worker.text()
    assert "WAL monitor" not in worker.text()


def test_wal_process_stores_remaining_wal_and_releases_its_lease_on_shutdown(
    make_process, shop, source, superuser, monkeypatch
):
    server = enable(shop, PitrSettings(), by=superuser)
    monkeypatch.setattr(stream, "TAIL_SECONDS", 60.0)
    monkeypatch.setattr("jobs.worker.wal_process.STOP_SECONDS", 60.0)
    first, second = make_process("first"), make_process("second")
    until(lambda: current(first) and live_files(server).exists(), "WAL is stored")
    assert current(first).worker == current(second).worker == "first"
    monkeypatch.setattr("jobs.pitr.streaming.receiver.PART_SECONDS", 3600.0)
    lsn = commit(source)
    first.shut_down()
    assert is_stored(server, lsn)
    assert slot_state(source, server).restart_lsn > lsn
    assert current(second).worker == "second"


def test_worker_without_access_to_the_wal_storage_still_drops_a_slot_over_the_limit(
    make_process, shop, source, superuser
):
    server = enable(shop, PitrSettings(), by=superuser)
    Storage.objects.update(home="elsewhere 1", folder="/nonexistent/backups")
    process = make_process("here")
    PitrServer.objects.update(leased_until=datetime.now(UTC))
    assert current(process).worker == ""
    commit(source)
    PitrServer.objects.update(leased_until=datetime.now(UTC) - timedelta(minutes=1), max_retained_bytes=1)
    until(lambda: "on the host elsewhere" in current(process).error, "the error is reported")
    until(lambda: current(process).worker == "", "the lease is released")
    assert slot_state(source, server) is None


@pytest.mark.parametrize(
    ("queues", "drain", "streams"),
    [(["backup"], False, True), (["restore", "migration"], False, False), (["backup"], True, False)],
)
def test_only_backup_queue_workers_without_drain_run_a_wal_streaming_process(queues, drain, streams):
    children = create_worker(queues, 1, drain=drain)._children
    assert (supervisor.WAL in [child.role for child in children]) == streams
