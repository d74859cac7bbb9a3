"""Point-in-time recovery under faults: every advertised point recovers exactly, and every gap is reported."""

import random
import shutil
from datetime import UTC, datetime, timedelta
from urllib.parse import urlsplit
from uuid import uuid4

import psycopg
import pytest
from psycopg import sql

from dashboard.health.pitr_problems import problems_of
from jobs.models import BackupJob, PitrServer, WalGap
from jobs.pitr.windows import windows_of
from tests import servers
from tests.dashboard.management.conftest import call  # noqa: F401
from tests.jobs.pitr import sources
from tests.jobs.pitr.ledger import Ledger, ids
from tests.processes import kill, program
from tests.proxy import Proxy
from tests.seeds import SEED
from tests.waiting import until
from tests.workers import descendants

pytestmark = [pytest.mark.chaos, pytest.mark.django_db(transaction=True)]

PADDING = 20_000  # A segment fills in about ten seconds.


class Scene:
    """A source that is being written to, its storage behind a proxy, and two workers."""

    def __init__(self, call, source, storage, proxy, start_worker):  # noqa: F811
        self.call, self.source, self.storage, self.proxy = call, source, storage, proxy
        self._start_worker = start_worker
        self.random = random.Random(SEED)  # noqa: S311
        self.url = source.url(sources.SHOP)
        self.target = servers.get(source.major)
        self.workers = []
        self.ledger = Ledger(self.url, "orders", PADDING)

    def run(self, *arguments, stdin=""):
        said = self.call(*arguments, stdin=stdin)
        assert said.code == 0, said.out + said.err
        return said

    def start_worker(self):
        self.workers.append(self._start_worker(STALE_SECONDS=20, HEARTBEAT_SECONDS=2))

    def kill_workers(self):
        while self.workers:
            self.workers.pop().kill_all()

    def windows(self):
        return windows_of(PitrServer.objects.get())

    def catch_up(self):
        """Write some more, and wait until a window contains those writes."""
        self.ledger.wait_for(self.random.randrange(100, 600))
        now = datetime.now(UTC)
        until(lambda: any(window.end >= now for window in self.windows()), "a window reaches the present")

    def recover(self, moment):
        """Return the ids that a recovery to `moment` restores."""
        name = f"recovered_{uuid4().hex[:8]}"
        where = ["--source-database", sources.SHOP, "--into", "target", "--as", name]
        self.run("enqueue_recovery", "shop", "--at", moment.isoformat(), *where, "--yes", "--wait")
        try:
            return ids(self.target.superuser_url(name), "orders")
        finally:
            self.target.drop_database(name)

    def assert_exact(self, moments):
        committed = self.ledger.commit_times()
        for moment in moments:
            expected = {number for number, at in committed.items() if at <= moment}
            found = self.recover(moment)
            print(f"{moment.isoformat()}: {len(found)} rows, {len(expected)} expected", flush=True)
            assert found == expected

    def moment_in(self, window):
        return window.start + (window.end - window.start) * self.random.random()


@pytest.fixture(params=[14, 18])
def scene(request, call, superuser, s3_storage, start_worker):  # noqa: F811
    print(f"\nSEED={SEED}", flush=True)
    endpoint = urlsplit(s3_storage.endpoint)
    with sources.started() as start, Proxy((endpoint.hostname, endpoint.port)) as proxy:
        s3_storage.user, s3_storage.endpoint = superuser, proxy.url
        s3_storage.save()
        source = start(request.param)
        sources.configure(source, track_commit_timestamp="on", min_wal_size="32MB")
        found = Scene(call, source, s3_storage, proxy, start_worker)
        found.run("add_database", "shop", "--url", "-", stdin=found.url)
        found.run("add_database", "target", "--url", "-", stdin=found.target.superuser_url())
        with found.ledger:
            found.run("enable_pitr", "shop", "--storage", s3_storage.name, "--no-drills")
            found.start_worker()
            found.catch_up()
            yield found


def test_pitr_to_twenty_random_times_restores_exactly_the_rows_committed_by_then(scene):
    for _ in range(3):
        scene.catch_up()
    scene.ledger.stop()
    (window,) = scene.windows()
    scene.assert_exact(scene.moment_in(window) for _ in range(20))


def test_pitr_after_losing_the_source_and_the_catalog_loses_at_most_ten_seconds(scene, settings):
    scene.ledger.wait_for(scene.random.randrange(1, 1500))
    scene.source.stop("immediate")
    destroyed_at = datetime.now(UTC)
    scene.kill_workers()
    scene.ledger.stop()
    for lost in (scene.source.cluster.data, settings.SCRATCH_FOLDER):
        shutil.rmtree(lost, ignore_errors=True)
    PitrServer.objects.all().delete()
    BackupJob.objects.all().delete()

    scene.run("import_storage", scene.storage.name)
    scene.start_worker()
    found = scene.recover(scene.windows()[-1].end)
    acknowledged = scene.ledger.acknowledged
    first_lost = min((at for number, at in acknowledged.items() if number not in found), default=destroyed_at)
    print(f"lost {(destroyed_at - first_lost).total_seconds():.1f} s of commits", flush=True)
    assert found == set(range(1, len(found) + 1))
    assert destroyed_at - first_lost <= timedelta(seconds=10)


def receiver_pids(scene):
    pids = (pid for worker in scene.workers for pid in descendants(worker.pid))
    return [pid for pid in pids if program(pid) == "pg_receivewal"]


def kill_receiver(scene):
    for pid in until(lambda: receiver_pids(scene), "pg_receivewal runs"):
        kill(pid)


def kill_streaming_worker(scene):
    scene.start_worker()
    scene.workers.pop(0).kill_all()


def storage_outage(scene):
    scene.proxy.refuse()
    scene.ledger.wait_for(1200)
    scene.proxy.heal()


def restart_source(scene):
    scene.source.stop("fast")
    scene.source.start()


def crash_source(scene):
    scene.source.stop("immediate")
    scene.source.start()


def lose_slot(scene):
    scene.kill_workers()
    slot = PitrServer.objects.get().slot_name
    with psycopg.connect(scene.source.superuser_url(), autocommit=True) as conn:
        conn.execute("SELECT pg_drop_replication_slot(%s)", [slot])
        for _ in range(4):
            scene.ledger.wait_for(20)
            conn.execute("SELECT pg_switch_wal()")
            conn.execute("CHECKPOINT")
    scene.start_worker()


def promote(scene):
    """Bring the source back as a standby without slots and promote it, as a failover to a replica would."""
    data = scene.source.cluster.data
    scene.source.stop("fast")
    for slot in (data / "pg_replslot").iterdir():
        shutil.rmtree(slot)
    (data / "standby.signal").touch()
    shutil.chown(data / "standby.signal", data.stat().st_uid)
    scene.source.start()
    scene.source.execute(sql.SQL("SELECT pg_promote()"))


FAULTS = [
    kill_receiver,
    kill_streaming_worker,
    storage_outage,
    restart_source,
    crash_source,
    lose_slot,
    promote,
]


def test_pitr_under_faults_recovers_every_advertised_time_and_reports_every_wal_gap(scene):
    moments = []
    for fault in scene.random.sample(FAULTS, len(FAULTS)):
        windows, gaps, began = len(scene.windows()), WalGap.objects.count(), datetime.now(UTC)
        fault(scene)
        ended = datetime.now(UTC)
        scene.catch_up()
        new_windows, new_gaps = len(scene.windows()) - windows, WalGap.objects.count() - gaps
        print(f"{fault.__name__}: {new_windows} new windows, {new_gaps} new gaps", flush=True)
        assert new_gaps == new_windows
        if fault is lose_slot:
            assert new_gaps == 1
            assert problems_of(PitrServer.objects.get())
        elif fault is not promote:  # Without a slot, a promoted server may already have recycled its WAL.
            assert new_gaps == 0
        moments += [began, ended]
    scene.ledger.stop()
    windows = scene.windows()
    advertised = [moment for moment in moments if any(one.start <= moment <= one.end for one in windows)]
    edges = [moment for one in windows for moment in (one.start, scene.moment_in(one), one.end)]
    scene.assert_exact(advertised + edges)
    between = windows[0].end + (windows[1].start - windows[0].end) / 2
    refused = scene.call(
        "enqueue_recovery", "shop", "--at", between.isoformat(), "--into", "target", "--as", "x", "--yes"
    )
    assert refused.code != 0
    assert "window" in refused.err
