"""A replay avoids the programs that are known to hang, and fails if it is stuck all the same."""

import os
import shutil
import signal
import time
from pathlib import Path

import psycopg
import pytest
from django.conf import settings as django_settings

from dashboard.health.doctor.pitr_servers import check_pitr
from jobs.drill.recovery.enqueue import request_pitr_drill
from jobs.models import PitrServer, RestoreJob, WalTimeline
from jobs.pitr.recovery import feed, idleness
from jobs.pitr.recovery.replay_programs import Wal, _replacement
from jobs.pitr.recovery.target import Route
from jobs.pitr.source.source_settings import read_source_settings
from jobs.runtime.interface import JobFailed
from jobs.runtime.programs import recovery_programs, toolsets
from pgbr.postgres.client.programs import binaries
from pgbr.postgres.known_bugs import REPLAY_DEADLOCKS
from pgbr.postgres.servers import conda, postmaster, server_tools
from tests import servers
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import base_backups, sources
from tests.jobs.pitr.into_service import in_service, query
from tests.jobs.pitr.recovering import complete_queued, shared_source, start_queued
from tests.jobs.row_history.reading import Shop, changes_in
from tests.pgbr.embedded.fake_programs import fake
from tests.waiting import until

pytestmark = pytest.mark.slow
SHORT_LIMIT = 3.0
STALL_SECONDS = 2 * SHORT_LIMIT
DEADLOCK = "PostgreSQL 16.14 can deadlock when it replays WAL from 16.11 or earlier."
REPLACED = f"{DEADLOCK} pgbr used 16.11, for the replay only."
CHILDREN = "SELECT count(*) FROM children"


def programs(minor):
    """Return a release of PostgreSQL 16 from a directory in which no worker looks."""
    return conda.ensure(servers.cache() / "old", "postgresql", 16, minor).bin


@pytest.fixture
def short_limit(monkeypatch):
    monkeypatch.setattr(idleness, "STUCK_SECONDS", SHORT_LIMIT)


@pytest.fixture
def worker(settings, monkeypatch):
    """Give the worker 16.14 and no other release of 16."""
    settings.PGBR_PG_BIN = [*settings.PGBR_PG_BIN, str(programs(14))]
    settings.PGTOOLS_FOLDER = settings.PGBR_HOME / "pgtools-of-stuck-replays"
    monkeypatch.setattr(server_tools, "SYSTEM_GLOBS", ())
    monkeypatch.setattr(binaries, "SYSTEM_GLOBS", ())
    monkeypatch.setenv("PATH", f"{os.defpath}:/usr/sbin:/sbin")
    yield settings
    shutil.rmtree(settings.PGTOOLS_FOLDER, ignore_errors=True)


@pytest.fixture
def no_downloads(worker, monkeypatch, tmp_path):
    (tmp_path / "mirror").mkdir()
    monkeypatch.setenv("PGBR_CONDA_MIRROR", str(tmp_path / "mirror"))


@pytest.fixture
def old(transactional_db, worker, superuser, tmp_path, monkeypatch):
    """A protected server with 16.9, whose WAL after the base backup begins a new page of multixacts."""
    with monkeypatch.context() as patch:
        patch.setattr(servers, "toolset", lambda *_, **__: binaries.probe_toolset(programs(9)))
        source = servers.private(16)
    try:
        sources.configure(source, **sources.SETTINGS, wal_keep_size="1GB", autovacuum="off")
        source.execute(psycopg.sql.SQL("ALTER ROLE app REPLICATION CREATEDB"))
        shop = Shop(source, superuser, tmp_path)
        shop.run("CREATE TABLE parents (id int PRIMARY KEY); INSERT INTO parents VALUES (1)")
        shop.run("CREATE TABLE children (id serial PRIMARY KEY, parent int REFERENCES parents)")
        insert_pairs(shop, 2000)
        shop.back_up()
        insert_pairs(shop, 100)
        note_version(shop)
        yield shop
        assert not leftovers()
    finally:
        servers.discard(source)


def insert_pairs(shop, count):
    """Let two overlapping transactions lock the parent, which takes one multixact each time."""
    url = shop.source.url(sources.SHOP)
    with psycopg.connect(url) as first, psycopg.connect(url) as second:
        for _ in range(count):
            first.execute("INSERT INTO children (parent) VALUES (1)")
            second.execute("INSERT INTO children (parent) VALUES (1)")
            first.commit()
            second.commit()


def note_version(shop):
    """Do what the receiver's monitor does."""
    with psycopg.connect(shop.source.superuser_url()) as conn:
        PitrServer.objects.update(source_settings=read_source_settings(conn))
    shop.server.refresh_from_db()


def update_source(shop, minor):
    shop.source.stop("fast")
    shop.source.cluster.tools = server_tools.ServerTools(programs(minor))
    shop.source.start()
    insert_pairs(shop, 1)
    note_version(shop)


def temporary_processes():
    """Return the titles of the processes that work in this test run's scratch directories, by pid."""
    found = {}
    for link in Path("/proc").glob("[0-9]*/cwd"):
        try:
            if os.readlink(link).startswith(str(django_settings.SCRATCH_FOLDER)):
                found[int(link.parent.name)] = (link.parent / "cmdline").read_text()
        except OSError:
            continue
    return found


def leftovers():
    return [*temporary_processes().values(), *Path(django_settings.SCRATCH_FOLDER).rglob("PG_VERSION")]


def doctor():
    return " ".join(f"{each.detail} {each.remedy}" for each in check_pitr())


def test_old_wal_is_replayed_by_a_downloaded_release_that_nothing_else_uses(
    old, call, drills_without_receiver
):
    end = old.store()
    row = old.recover(end)

    assert old.run(CHILDREN, "copy") == [4200]
    assert REPLACED in row.warnings
    assert recovery_programs(16, None).tools.version == (16, 14)
    assert {tools.version for tools in toolsets() if tools.major == 16} == {(16, 14)}
    assert DEADLOCK not in doctor()

    request_pitr_drill(old.server)
    row = complete_queued()
    assert row.proof == "proven"
    assert row.warnings == [REPLACED]

    path = old.source.cluster.data.with_name("recovered")
    said = call("recover_server", "shop", "--at", str(end), "--to", str(path))
    assert REPLACED in said.err
    assert "postgresql-16.11" not in said.out
    with in_service(said.out, old.source, path) as server:
        assert query(server.url(), CHILDREN) == [4200]
        assert query(server.url(), "SHOW server_version") == ["16.14"]


def test_reverts_and_histories_replay_with_the_other_release(old, worker):
    worker.PGBR_PG_BIN = [*worker.PGBR_PG_BIN, str(programs(11))]
    transaction = old.commit("UPDATE children SET parent = NULL WHERE id = 4200")

    found = old.find(transaction)

    assert list(found.pairs("children")) == [(b"4200\t1", b"4200\t\\N")]
    assert REPLACED in found.changes.warnings
    history = old.history("children", "id=4200")
    assert len(changes_in(history)) == 2
    assert history.notes.count(REPLACED) == 1


def test_a_deadlocked_replay_fails_with_advice_that_works(old, worker, no_downloads, short_limit, call):
    end = old.store()
    assert DEADLOCK in doctor()

    row = old.attempt(end)

    assert row.status == "failed"
    assert "The temporary server is stuck" in row.error
    assert DEADLOCK in row.error
    assert "No other release could be installed" in row.error
    assert "Install PostgreSQL 16.15 or later, or else 16.11," in row.error
    assert not leftovers()

    worker.PGBR_PG_BIN = [*worker.PGBR_PG_BIN, str(programs(11))]
    assert DEADLOCK not in doctor()
    assert REPLACED in old.recover(end).warnings
    assert old.run(CHILDREN, "copy") == [4200]


def test_enabling_recovery_warns_until_other_programs_are_installed(old, worker, call):
    PitrServer.objects.all().delete()
    assert DEADLOCK in call("enable_pitr", "shop", "--check").out

    worker.PGBR_PG_BIN = [*worker.PGBR_PG_BIN, str(programs(11))]
    said = call("enable_pitr", "shop", "--check")
    assert said.code == 0
    assert DEADLOCK not in said.out


def test_no_release_replays_the_wal_of_a_newer_one(old, worker, no_downloads, short_limit):
    worker.PGBR_PG_BIN = [*worker.PGBR_PG_BIN, str(programs(9))]
    update_source(old, 11)
    before_second_update = old.store()
    assert "is stuck" in old.attempt(before_second_update).error

    worker.PGBR_PG_BIN = [*worker.PGBR_PG_BIN, str(programs(11))]
    assert base_backups.start(old.server).result().status == "completed"
    update_source(old, 14)
    row = old.attempt(old.store())
    assert "Install PostgreSQL 16.15 or later on each worker" in " ".join([row.error or "", *row.warnings])

    # The second base backup shows which release had written the WAL until then.
    assert REPLACED in old.recover(before_second_update, "earlier").warnings
    assert old.run(CHILDREN, "earlier") == [4202]


def test_no_older_release_is_used_if_a_writer_of_the_wal_is_unknown(old, worker):
    worker.PGBR_PG_BIN = [*worker.PGBR_PG_BIN, str(programs(11))]
    assert DEADLOCK not in doctor()

    PitrServer.objects.update(is_standby=True)
    assert DEADLOCK in doctor()

    PitrServer.objects.update(is_standby=False, source_settings={})  # as after an import
    assert DEADLOCK in doctor()

    note_version(old)
    WalTimeline.objects.create(server=old.server, timeline=2, history="")
    assert DEADLOCK in doctor()


def test_a_fixed_release_is_preferred_and_must_have_what_the_wal_needs(worker, tmp_path):
    def chosen(needs=(), libraries=()):
        build = _replacement(Wal((16, 9), (16, 9), needs, libraries), REPLAY_DEADLOCKS[16])
        return build and build.version

    others = [programs(11), fake(tmp_path / "faulty", "16.13"), fake(tmp_path / "next", "17.12")]
    worker.PGBR_PG_BIN = [*worker.PGBR_PG_BIN, *map(str, others)]
    assert chosen() == (16, 11)
    assert chosen(needs=["ICU databases"], libraries=["pg_stat_statements"]) == (16, 11)
    assert chosen(needs=["wal_compression = lz4"]) is None
    assert chosen(libraries=["tally"]) is None

    worker.PGBR_PG_BIN = [*worker.PGBR_PG_BIN, str(fake(tmp_path / "fixed", "16.15"))]
    assert chosen() == (16, 15)


@pytest.fixture(scope="module")
def source():
    with shared_source(17) as server:
        yield server


@pytest.fixture
def healthy(transactional_db, source, superuser, tmp_path, monkeypatch):
    """A protected server whose WAL is downloaded in several batches."""
    monkeypatch.setattr(feed, "BATCH_BYTES", 2**24)
    shop = Shop(source, superuser, tmp_path)
    shop.run("CREATE TABLE children (id serial PRIMARY KEY)")
    shop.back_up()
    for _ in range(5):
        shop.admin("SELECT pg_switch_wal()")
        shop.run("INSERT INTO children DEFAULT VALUES")
    yield shop
    assert not leftovers()


def startup_process():
    return next((pid for pid, title in temporary_processes().items() if "postgres: startup" in title), None)


def during_replay(monkeypatch, action):
    """Call `action` with the pid of the startup process, in the first download after that has started."""
    fetch, called = Route.fetch, []

    def interrupted(self, files, folder, control):
        if folder.name == "downloads" and temporary_processes() and not called:
            until(startup_process, "the startup process")
            called.append(action(startup_process()))
        fetch(self, files, folder, control)

    monkeypatch.setattr(Route, "fetch", interrupted)
    return called


def test_a_replay_outlasts_a_storage_that_stalls_for_longer_than_the_limit(healthy, short_limit, monkeypatch):
    stalls = during_replay(monkeypatch, lambda _: time.sleep(STALL_SECONDS))

    healthy.recover(healthy.store())

    assert stalls
    assert healthy.run(CHILDREN, "copy") == [5]


def test_a_replay_that_is_stuck_for_an_unknown_reason_fails_and_is_killed(healthy, short_limit, monkeypatch):
    during_replay(monkeypatch, lambda pid: os.kill(pid, signal.SIGSTOP))
    end = healthy.store()

    row = healthy.attempt(end)

    assert row.status == "failed"
    assert "The temporary server is stuck" in row.error
    assert "newest minor release of PostgreSQL 17" in row.error
    assert not leftovers()
    healthy.recover(end)
    assert healthy.run(CHILDREN, "copy") == [5]


def test_a_replay_whose_activity_cannot_be_measured_only_warns(healthy, short_limit, monkeypatch, tmp_path):
    monkeypatch.setattr(postmaster, "PROC", tmp_path / "no-proc")
    during_replay(monkeypatch, lambda pid: os.kill(pid, signal.SIGSTOP))
    healthy.enqueue(healthy.store())
    run, thread = start_queued()
    row = RestoreJob.objects.filter(id=run.job.id)

    try:
        until(row.filter(log__contains="has shown no progress").exists, "the warning")
    finally:
        os.kill(startup_process(), signal.SIGCONT)
        thread.join(180)

    assert row.get().status == "completed"
    assert healthy.run(CHILDREN, "copy") == [5]


@pytest.mark.parametrize("activity", ["cpu", "disk", "checkpoints"])
def test_a_server_that_is_active_in_any_one_way_is_not_stuck(activity, monkeypatch, tmp_path):
    monkeypatch.setattr(idleness, "STUCK_SECONDS", 0)
    monkeypatch.setattr(postmaster, "PROC", tmp_path)
    control_file = tmp_path / "global" / "pg_control"
    for folder in ("global", "10", "11"):
        (tmp_path / folder).mkdir()
    control_file.touch()

    def write_stat(pid, parent, state="S", ticks=0):
        (tmp_path / str(pid) / "stat").write_text(f"{pid} (a) b) {state} {parent} {'0 ' * 9}{ticks} 0 0 0")

    write_stat(10, 1)
    watch = idleness.IdleWatch(10, tmp_path, pytest.fail)
    for sample in range(3 * idleness.SAMPLES):
        write_stat(11, 10, "D" if activity == "disk" else "S", sample if activity == "cpu" else 0)
        if activity == "checkpoints":
            os.utime(control_file, (sample, sample))
        watch.check("")

    write_stat(11, 10)
    watch.check("")
    watch.reset()
    for _ in range(idleness.SAMPLES - 1):
        watch.check("")
    with pytest.raises(JobFailed, match="is stuck"):
        watch.check("")
