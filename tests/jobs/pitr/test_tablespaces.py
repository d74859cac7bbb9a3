"""Recoveries of a server with tablespaces, on the host that also has the source's directories."""

import shutil
from pathlib import Path

import psycopg
import pytest

from jobs.databases.registration import register
from jobs.drill.recovery.enqueue import request_pitr_drill
from jobs.models import BaseBackup, WalGap
from jobs.pitr.source.source_settings import read_source_settings
from jobs.pitr.windows import windows_of
from pgbr.postgres.servers.os_user import chown_tree
from tests import servers
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import into_service
from tests.jobs.pitr.into_service import recovered, shell, started
from tests.jobs.pitr.recovering import Protected, complete_queued
from tests.jobs.pitr.streamed import commit, run, stored
from tests.jobs.pitr.streaming import protect, streaming
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]
ORDERS = "SELECT id FROM orders ORDER BY id"
LOCATIONS = "SELECT pg_tablespace_location(oid) FROM pg_tablespace WHERE spcname !~ '^pg_' ORDER BY spcname"


@pytest.fixture(params=[17, 14])
def source(request, make_source):
    source = make_source(request.param)
    if source.major >= 17:
        run(source, "ALTER SYSTEM SET summarize_wal = on", "SELECT pg_reload_conf()", "CHECKPOINT")
    return source


def create_tablespace(source, name):
    path = source.cluster.data.parent / "disks" / name
    path.mkdir(parents=True)
    if source.cluster.account:
        chown_tree(path.parent, source.cluster.account)
    run(source, f"CREATE TABLESPACE {name} OWNER app LOCATION '{path}'")
    return path


def as_owner(source, statements):
    run(source, "SET ROLE app", statements)


def state_of(folder):
    """Return what any write below a directory would change."""
    return {path: (path.stat().st_ctime_ns, path.stat().st_size) for path in (folder, *folder.rglob("*"))}


@pytest.mark.usefixtures("unsafe_incrementals", "drills_without_receiver")
def test_tablespaces_are_recovered_without_touching_the_directories_of_the_source(
    source, make_source, superuser, call
):
    fast, _, _ = (create_tablespace(source, name) for name in ("fast", "slow", "gone"))
    as_owner(source, "CREATE TABLE orders (id int PRIMARY KEY USING INDEX TABLESPACE slow) TABLESPACE fast")
    run(source, "INSERT INTO orders VALUES (1)", "CREATE DATABASE wiki TABLESPACE slow")
    with streaming(protect(register(superuser, "shop", source.url("shop"), by=superuser), superuser)) as live:
        run(source, "INSERT INTO orders VALUES (2)")
        live.catch_up()
        if source.major >= 17:
            assert live.back_up(incremental=True).manifest["parent"]
        run(source, "INSERT INTO orders VALUES (3)", "DROP TABLESPACE gone")
        as_owner(source, "CREATE TABLE later TABLESPACE slow AS SELECT 7 AS id")
        end = live.catch_up()
    source.stop("fast")
    home, before = source.cluster.data.parent, state_of(fast.parent)

    data, disk = home / "new", home / "new disk"
    recover = "recover_server", "shop", "--at", str(end), "--to", str(data), "--json"
    for mapping, text in (
        ([f"fast={fast}"], "not an empty directory"),
        ([f"fast={data}/fast"], "overlap"),
        ([f"fast={disk}", f"slow={disk}"], "overlap"),
        ([f"fast={disk}", f"{fast}={disk}2"], "two directories"),
        ([f"other={disk}"], "It has fast (OID"),
    ):
        said = call(*recover, *(f"--tablespace={each}" for each in mapping))
        assert (said.code, text in said.err.replace("gone (OID", "fast (OID")) == (2, True), said.err
    said = call(*recover, "--tablespace", f"fast={disk}")
    assert said.code == 0, said.err
    (result,) = said.objects
    moved, inside = (Path(each["path"]) for each in result["tablespaces"])
    assert (moved, inside.parent, inside.is_symlink()) == (disk, data / "pg_tblspc", False)
    for rows in ([1, 2, 3], [1, 2, 3, 4]):  # The second start follows a crash.
        with started(result["pg_ctl"], data) as ask:
            assert (ask(ORDERS), ask("SELECT id FROM later")) == (rows, [7])
            assert ask(LOCATIONS)[0] == str(disk)
            assert (data / ask("SELECT pg_relation_filepath('orders')")[0]).resolve().is_relative_to(disk)
            ask("INSERT INTO orders VALUES (4) ON CONFLICT DO NOTHING RETURNING id")

    # The step that is printed for a tablespace inside the data directory works.
    assert "symbolic link" in next(step["text"] for step in result["steps"] if "tablespaces" in step.values())
    inside.symlink_to(inside.rename(home / "own disk"))
    with started(result["pg_ctl"], data) as ask:
        assert ask("SELECT id FROM later") == [7]
    shutil.rmtree(data)

    request_pitr_drill(live.server)
    drill = complete_queued()
    assert (drill.proof, 'dumped "wiki"' in drill.log) == ("proven", True), drill.warnings
    other = make_source(source.major)
    register(superuser, "other", other.url("shop"), by=superuser)
    options = "--at", str(end), "--into", "other", "--table", "orders", "--no-tablespaces", "--yes"
    said = call("enqueue_recovery", "shop", *options)
    assert said.code == 0, said.err
    complete_queued()
    assert run(other, ORDERS) == [(1,), (2,), (3,)]
    assert state_of(fast.parent) == before


@pytest.mark.usefixtures("unsafe_incrementals")
def test_new_tablespace_is_never_replayed_and_the_next_base_backup_has_it(source, superuser, call):
    as_owner(source, "CREATE TABLE orders AS SELECT 1 AS id")
    server = protect(register(superuser, "shop", source.url("shop"), by=superuser), superuser)
    with streaming(server) as streamer:
        before = streamer.catch_up()
        fast = create_tablespace(source, "fast")
        run(source, "ALTER TABLE orders SET TABLESPACE fast", "INSERT INTO orders VALUES (2)")
        ((created,),) = run(source, "SELECT clock_timestamp()")
    for _ in range(2):  # The second receiver reads the same segment again.
        with streaming(server) as streamer:
            lsn = commit(source)
            until(lambda: stored(streamer.step())[-1].end_lsn > lsn, "new WAL is stored")  # noqa: B023
        (first,) = windows_of(server)
        assert before <= first.end < created
    assert "tablespace" in WalGap.objects.get().reason
    with streaming(server) as streamer:
        assert (
            streamer.back_up(incremental=True).id
            == BaseBackup.objects.filter(parent_id=None).latest("consistent_at").backup_id
        )
        run(source, "INSERT INTO orders VALUES (3)")
        end = streamer.catch_up()
    source.stop("fast")
    untouched = state_of(fast)

    said = call("recover_server", "shop", "--at", str(created), "--to", f"{fast.parent}/new")
    assert (said.code, "outside the recovery window" in said.err) == (2, True), said.err
    for at, rows, count in ((first.end, [1], 0), (end, [1, 2, 3], 1)):
        with recovered(call, source, at) as ask:
            assert (ask(ORDERS), len(ask(LOCATIONS))) == (rows, count)
            assert str(fast) not in ask(LOCATIONS)
    assert state_of(fast) == untouched


def test_printed_steps_enable_checksums_and_let_pg_upgrade_accept_the_tablespaces(
    make_source, superuser, tmp_path, call
):
    source = make_source(14)
    old, home = source.cluster.tools.bin, source.cluster.data.parent
    new, data, work = servers.get(17).cluster.tools.bin, home / "new", home / "upgrade"
    work.mkdir()
    if source.cluster.account:
        chown_tree(work, source.cluster.account)

    def program(*argv):
        return shell(into_service.as_owner(*argv), cwd=work)

    def set_checksums(option):
        source.stop("fast")
        program(old / "pg_checksums", option, "--no-sync", "-D", source.cluster.data)
        source.start()

    if run(source, "SHOW data_checksums") == [("on",)]:
        set_checksums("--disable")
    run(source, "ALTER SYSTEM SET wal_keep_size = '1GB'", "SELECT pg_reload_conf()")
    shop = Protected(source, superuser, tmp_path)
    create_tablespace(source, "fast")
    shop.run("CREATE TABLE orders TABLESPACE fast AS SELECT 1 AS id")
    shop.back_up()
    set_checksums("--enable")
    shop.run("INSERT INTO orders VALUES (2)")
    shop.store()
    with psycopg.connect(source.url("shop")) as conn:  # The receiver records them at each check.
        shop.server.source_settings = read_source_settings(conn)
    shop.server.save(update_fields=["source_settings"])
    source.stop()

    said = call("recover_server", "shop", "--at", "latest", "--to", str(data), "--json")

    assert said.code == 0, said.err
    (result,) = said.objects
    steps = {step["kind"]: step for step in result["steps"]}
    assert list(steps)[:3] == ["tablespaces", "checksums", "start"]
    assert "pg_upgrade" in steps["tablespaces"]["text"]
    shell(*steps["checksums"]["actions"][0]["lines"])
    with started(result["pg_ctl"], data) as ask:
        assert ask("SHOW data_checksums") == ["on"]
        assert ask(ORDERS) == [1, 2]
        program(old / "pg_ctl", "-D", data, "stop")
    program(new / "initdb", "--data-checksums", "--no-sync", "-U", "postgres", "-D", work / "17")
    upgrade = new / "pg_upgrade", "--check", "-U", "postgres", "-b", old, "-d", data, "-D", work / "17"
    if servers.get(17).major < 19:  # TEST_MAJOR may have replaced it, and 19 accepts in-place tablespaces.
        with pytest.raises(AssertionError, match="tablespace"):
            program(*upgrade)
    inside = Path(result["tablespaces"][0]["path"])
    inside.symlink_to(inside.rename(home / "own disk"))
    assert "Clusters are compatible" in program(*upgrade)
