"""No dump shares a snapshot on a standby that this can corrupt. The standby's log and rows are the judges."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager

import psycopg
import pytest

from dashboard.health.doctor.run import run_checks
from jobs.backup import processor
from jobs.backup.dump import Dump
from jobs.migrate.enqueue import MigrationOrder
from jobs.models import BackupJob, RestoreJob
from jobs.runtime.finding import Level
from pgbr.postgres import known_bugs
from pgbr.postgres.dump.options import PRESETS
from schedules import services
from schedules.clones.check import check_clones
from schedules.clones.steps import start_dumps
from schedules.refresh.enqueue import enqueue_due_refreshes
from schedules.spec import Plan
from tests import servers
from tests.debian import debian_server
from tests.jobs.backup.standbys import DATABASE, Pair, ask, replicated
from tests.jobs.drill.conftest import drills as drills
from tests.jobs.restore.conftest import completed, number
from tests.jobs.restore.conftest import restores as restores
from tests.proxy import Proxy
from tests.schedules.conftest import RARELY
from tests.waiting import until

pytestmark = pytest.mark.slow

TABLES = """
CREATE TABLE orders (n int PRIMARY KEY); INSERT INTO orders SELECT generate_series(1, 1000);
CREATE TABLE visits AS SELECT generate_series(1, 1000) AS n;
"""
SHARING = re.compile(r"pg_export_snapshot|SET TRANSACTION SNAPSHOT")
PARALLEL = {"format": "directory", "jobs": 2}


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    with replicated(TABLES) as running, pytest.MonkeyPatch.context() as patch:
        if running.standby.version >= (17, 12):  # The log still shows what pgbr does with an older release.
            patch.setitem(known_bugs.STANDBY_SNAPSHOTS.fixed_in, 17, 99)
        running.primary.execute(f"ALTER DATABASE {DATABASE} SET log_statement = 'all'")
        running.write("CREATE TABLE flushed ()")
        running.catch_up()
        yield running


def read_log(server) -> str:
    """Return the server's log, once it has everything that was logged before this call."""
    marker = f"marker {ask(server, 'SELECT random()')}"
    ask(server, f"SELECT '{marker}'")

    def with_marker() -> str:
        files = sorted(server.cluster.log.glob("*.log"), key=lambda path: path.stat().st_mtime)
        text = "".join(path.read_text() for path in files)
        return text if marker in text else ""

    return until(with_marker, "the log is written")


@contextmanager
def dumped_without_sharing(server) -> Iterator[None]:
    start = len(read_log(server))
    yield
    logged = read_log(server)[start:]
    assert "LOCK TABLE" in logged
    assert SHARING.findall(logged) == []


@pytest.mark.parametrize("flags", [{}, PARALLEL], ids=["default", "parallel"])
def test_a_backup_during_many_subtransactions_leaves_the_standbys_rows_intact(backups, pair, flags):
    pair.write("DROP TABLE IF EXISTS items; CREATE TABLE items AS SELECT generate_series(1, 100) AS n")
    with psycopg.connect(pair.primary.url(DATABASE)) as session:
        session.execute("DELETE FROM items WHERE n <= 10")
        for n in range(101, 181):
            session.execute(f"SAVEPOINT s; INSERT INTO items VALUES ({n})")
        pair.write("INSERT INTO visits VALUES (0)")
        pair.catch_up()
        completed(backups.take(pair.url, flags))
    pair.write("INSERT INTO visits VALUES (0)")
    pair.catch_up()
    assert ask(pair.standby, "SELECT array_agg(n ORDER BY n) FROM items") == list(range(11, 181))


@pytest.mark.parametrize(
    "flags", [*PRESETS.values(), {"format": "tar"}, {"format": "directory", "jobs": "auto"}], ids=str
)
def test_every_format_and_preset_is_dumped_serially(backups, pair, flags, monkeypatch):
    monkeypatch.setattr("jobs.backup.parallelism.MIN_PARALLEL_BYTES", 1)
    with dumped_without_sharing(pair.standby):
        row = completed(backups.take(pair.url, flags))
    assert "dumped serially" in str(row.warnings)


@pytest.mark.parametrize(
    "options",
    [{}, {"restore_flags": {"jobs": 2}}, {"staged": True}, {"staged": True, "dump_flags": {"jobs": 3}}],
    ids=str,
)
@pytest.mark.parametrize("mode", ["new", "empty", "replace", "existing"])
def test_every_kind_of_migration_dumps_serially(restores, pair, mode, options, monkeypatch):
    monkeypatch.setattr("jobs.migrate.parallel_plan.MIN_BYTES", 1)
    if mode == "existing":
        options = options | {"restore_flags": {"clean": True, "if_exists": True}}
    server = servers.get(17)
    name = restores.name() if mode == "new" else restores.target(server)
    source, target = restores.backups.register(pair.url), restores.at(server, name, servers.SUPERUSER)
    with dumped_without_sharing(pair.standby):
        row = completed(restores.migrate(MigrationOrder(source, target, mode, name, **options)))
    assert number(server, name, "SELECT count(*) FROM orders") == 1000
    assert "dumped serially" in str(row.warnings)


def test_refreshes_and_clones_are_dumped_serially(restores, backups, pair):
    server = servers.get(17)
    name = restores.target(server, TABLES + "DELETE FROM orders")
    other = restores.at(server, name, servers.SUPERUSER)
    with dumped_without_sharing(pair.standby):
        order = check_clones(other, ["orders"], pair.url, by=backups.user)
        completed(backups.finish(start_dumps(order, by=backups.user).id))
    plan = Plan("nightly", RARELY, flags=PARALLEL, refresh_target=other)
    schedule = services.create(backups.register(pair.url), plan, by=backups.user)
    with dumped_without_sharing(pair.standby):
        backups.finish(services.run_now(schedule, by=backups.user))
        enqueue_due_refreshes()
        restores.run("restore").join(120)
    completed(RestoreJob.objects.get())
    assert number(server, name, "SELECT count(*) FROM orders") == 1000


@pytest.mark.parametrize("through", ["two hosts", "a load balancer"])
def test_a_parallel_dump_does_not_move_from_the_inspected_primary_to_the_standby(
    backups, pair, settings, monkeypatch, through
):
    settings.FINGERPRINT = "off"
    inspect, start = processor.inspect_source, len(read_log(pair.standby))
    with Proxy(("127.0.0.1", pair.primary.port)) as proxy:

        def inspect_then_switch(*arguments, **keywords):
            source = inspect(*arguments, **keywords)
            if through == "two hosts":
                proxy.refuse_new()
            else:
                proxy.redirect(("127.0.0.1", pair.standby.port))
            return source

        monkeypatch.setattr(processor, "inspect_source", inspect_then_switch)
        second = f",127.0.0.1:{pair.standby.port}" if through == "two hosts" else ""
        row = backups.take(pair.url.replace(f":{pair.standby.port}/", f":{proxy.port}{second}/"), PARALLEL)
    assert SHARING.findall(read_log(pair.standby)[start:]) == []
    assert row.status == "failed"


def test_the_host_that_is_reached_decides(backups, pair):
    both = pair.url.replace("@127.0.0.1:", f"@127.0.0.1:{pair.primary.port},localhost:")
    with dumped_without_sharing(pair.standby):
        completed(backups.take(f"{both}?target_session_attrs=prefer-standby", PARALLEL))
    assert completed(backups.take(both, PARALLEL)).manifest["flags"]["jobs"] == 2


def test_separate_counts_raise_alerts_but_do_not_fail_a_drill(drills, backups, pair, monkeypatch):
    database, run = backups.register(pair.url), Dump.run

    def empty_a_table_then_dump(dump, sink):
        pair.write("DELETE FROM visits")
        pair.catch_up()
        run(dump, sink)

    with monkeypatch.context() as patch:
        patch.setattr(Dump, "run", empty_a_table_then_dump)
        backup = backups.of(database, {})
    drill = drills.take(backup)
    assert drill.proof == "partly", drill.error
    assert "writes in between can explain these differences: table public.visits" in str(drill.warnings)
    assert "public.visits" in str(backups.of(database, {}).alarm)


def test_a_fixed_standby_keeps_its_parallel_dumps_and_exact_counts(backups):
    postgres = "usr/lib/postgresql/{major}/bin/postgres"
    with debian_server(postgres, "postgresql", {"log_statement": "all"}) as server:
        with psycopg.connect(server.create_database(DATABASE)) as session:
            session.execute(TABLES)
            if known_bugs.standby_warnings(divmod(session.info.server_version, 10_000)):
                pytest.skip("Debian's PostgreSQL lacks the fix")
        server.stop("fast")
        (server.cluster.data / "standby.signal").touch()
        server.start()
        row = completed(backups.take(server.url(DATABASE), PARALLEL))
        assert ask(server, "SELECT pg_is_in_recovery()")
        assert read_log(server).count("SET TRANSACTION SNAPSHOT") == 3  # the leader and two workers
    assert row.manifest["fingerprint"]["kinds"]["rows"]["named"]["public.orders"] == "1000"
    assert "own_snapshot" not in row.manifest["fingerprint"]


@pytest.mark.parametrize(("version", "is_serial"), [((13, 23), True), ((17, 11), True), ((17, 12), False)])
def test_releases_without_the_fix_are_dumped_serially(version, is_serial):
    assert bool(known_bugs.standby_warnings(version)) == is_serial


def test_doctor_names_the_databases_whose_standby_shared_a_snapshot(restores, backups, pair, monkeypatch):
    def migrate(source):
        name = restores.name()
        target = restores.at(servers.get(17), name, servers.SUPERUSER)
        completed(restores.migrate(MigrationOrder(source, target, "new", name, staged=True)))

    backups.take(pair.primary.url(DATABASE), {}, name="primary")
    migrate(backups.take(pair.url, PARALLEL, name="serial").database)
    migrated = backups.take(pair.url, {}, name="migrated").database
    with monkeypatch.context() as patch:  # As earlier releases did.
        patch.setattr(known_bugs.KnownBug, "affects", lambda *_: False)
        backups.take(pair.url, {}, name="shared")
        oldest = backups.take(pair.url, {}, name="oldest")
        migrate(migrated)
    del oldest.manifest["standby"]
    BackupJob.objects.filter(id=oldest.id).update(manifest=oldest.manifest | {"pgbr_version": "1.0.0"})

    found = {one.title: one.level for one in run_checks() if one.title.startswith("standby dumps")}

    assert found == {f"standby dumps of {name!r}": Level.WARNING for name in ("migrated", "oldest", "shared")}
