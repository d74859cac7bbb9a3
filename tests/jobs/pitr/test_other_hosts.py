"""pgbr's slot on a primary and a standby that are both in the database's URL."""

import re
from contextlib import contextmanager
from datetime import timedelta
from types import SimpleNamespace

import pytest
from django.db.models.functions import Now

from dashboard.health.pitr_problems import problems_of, server_path
from jobs.databases.registration import register
from jobs.models import PitrServer, WalFile, WalGap
from jobs.pitr.setup import other_hosts
from jobs.pitr.setup.enable import PitrSettings, enable
from jobs.pitr.setup.teardown import finish_teardowns
from tests.dashboard.management.conftest import call
from tests.jobs.pitr import sources
from tests.jobs.pitr.enabling import clone_of, run, slots
from tests.jobs.pitr.streamed import assert_same_as_source, commit, stored
from tests.jobs.pitr.streaming import streaming
from tests.waiting import until

__all__ = ["call"]

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


@pytest.fixture(autouse=True)
def no_wait(monkeypatch):
    monkeypatch.setattr(other_hosts, "WAIT_SECONDS", 0)


@pytest.fixture
def standby(source):
    run(source, "ALTER SYSTEM SET wal_keep_size = '1GB'", "ALTER SYSTEM SET autovacuum = off")
    with sources.standby_of(source) as server:
        yield server


def address(node):
    return f"127.0.0.1:{node.port}"


def url_of(*nodes, attrs="prefer-standby"):
    url = nodes[0].url(sources.SHOP).replace(address(nodes[0]), ",".join(map(address, nodes)))
    return f"{url}?target_session_attrs={attrs}"


@contextmanager
def streamed(user, url):
    with streaming(enable(register(user, "shop", url, by=user), PitrSettings(), by=user)) as streamer:
        yield streamer


def store_all(streamer, primary, through):
    """Commit on the primary, and stream until its WAL is stored and the node `through` has the slot."""

    def is_stored():
        server = streamer.step()
        (end,) = run(primary, "SELECT pg_current_wal_flush_lsn() - '0/0'")
        files = stored(server)
        return not server.error and files and files[-1].end_lsn >= end and slots(through)

    commit(primary)
    until(is_stored, "the WAL is stored")


def switch_over(primary, standby):
    run(primary, f"ALTER SYSTEM SET primary_conninfo = '{standby.superuser_url()}'")
    primary.stop("fast")
    run(standby, "SELECT pg_promote()")
    (primary.cluster.data / "standby.signal").touch()
    primary.start()


def create_slot(node, server):
    run(node, f"SELECT pg_create_physical_replication_slot('{server.slot_name}', true)")


def check(streamer, lease=timedelta(minutes=1)):
    """Run the maintenance task, and return the text of the problem that remains, or ""."""
    PitrServer.objects.update(hosts_checked_at=None, leased_until=Now() + lease)
    other_hosts.check_due()
    streamer.server.refresh_from_db()
    found = [one for one in problems_of(streamer.server) if one.kind.short_key == "slot_elsewhere"]
    return "".join(f"{one.detail} {one.remedy}" for one in found)


@pytest.fixture
def switched(source, standby, superuser):
    """pgbr streamed from `standby`, which is now the primary, and streams from `source`, which follows it."""
    with streamed(superuser, url_of(source, standby)) as streamer:
        store_all(streamer, source, through=standby)
        assert slots(source) == []
        switch_over(source, standby)
        store_all(streamer, standby, through=source)
        assert slots(standby) == [streamer.server.slot_name]
        yield streamer


def test_switchover_drops_the_slot_on_a_busy_new_primary(switched, source, standby, monkeypatch, tmp_path):
    def keep_writing(_):
        switched.step()
        commit(standby)

    clock = SimpleNamespace(monotonic=other_hosts.time.monotonic, sleep=keep_writing)
    monkeypatch.setattr(other_hosts, "time", clock)
    monkeypatch.setattr(other_hosts, "WAIT_SECONDS", 20)
    commit(standby)

    assert check(switched) == ""
    assert (slots(source), slots(standby)) == ([switched.server.slot_name], [])
    assert_same_as_source(switched.server, standby.cluster.data, tmp_path)
    assert not WalGap.objects.exists()


def test_status_and_disabling_cover_the_right_hosts_after_a_switchover(
    switched, source, standby, call, client, superuser
):
    client.force_login(superuser)
    shown = [call("pitr_status").out, client.get(server_path(switched.server)).content.decode()]
    (status,) = call("pitr_status", "--json").objects

    assert "slot is gone" in call("disable_pitr", "shop").out
    assert (slots(source), slots(standby)) == ([], [])
    assert status["source_host"] == address(source)
    for text in shown:
        assert address(source) in text
        assert "old primary" not in text


def test_slot_is_kept_and_named_until_streaming_works_elsewhere(switched, source, standby):
    reports = [check(switched, lease=timedelta(0))]
    PitrServer.objects.update(error="The storage is full.")
    reports.append(check(switched))
    PitrServer.objects.update(error="")
    run(source, "SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots")
    reports.append(check(switched))

    assert slots(standby) == [switched.server.slot_name]
    for report in reports:
        assert f"{address(standby)}: {other_hosts.NOT_STREAMING}" in report
        assert address(source) not in report
    run(standby, *re.findall("SELECT .*;", reports[0]))
    assert (slots(standby), check(switched)) == ([], "")


def test_slot_is_kept_until_all_its_wal_is_stored(switched, source, standby):
    commit(standby)
    assert f"{address(standby)}: {other_hosts.NOT_STORED}" in check(switched)

    run(standby, "SELECT pg_switch_wal()")
    store_all(switched, standby, through=source)
    start = stored(switched.server)[-1].start_lsn
    lost = [file.pk for file in stored(switched.server, end_lsn__lte=start)]
    WalFile.objects.filter(pk__in=lost).update(delete_after=Now() + timedelta(days=1))
    assert other_hosts.NOT_STORED in check(switched)
    assert slots(standby) == [switched.server.slot_name]

    WalFile.objects.filter(pk__in=lost).update(delete_after=None)
    until(lambda: switched.step() and not check(switched), "the slot is dropped")
    assert slots(standby) == []


def test_slot_is_kept_on_an_old_primary_with_commits_that_the_new_one_lacks(source, standby, superuser):
    with streamed(superuser, url_of(standby, source, attrs="primary")) as streamer:
        store_all(streamer, source, through=source)
        streamer.receiver.close()
        run(standby, "SELECT pg_promote()", "SELECT pg_switch_wal()")
        commit(source)
        store_all(streamer, standby, through=standby)

        assert f"{address(source)}: {other_hosts.NOT_STORED}" in check(streamer)
        assert slots(source) == [streamer.server.slot_name]


def test_slot_is_never_dropped_on_another_cluster(source, make_source, superuser, call):
    other = make_source(16)
    with streamed(superuser, url_of(source, other)) as streamer:
        run(source, "SELECT pg_switch_wal()")
        store_all(streamer, source, through=source)
        assert check(streamer) == ""
        create_slot(other, streamer.server)
        assert f"{address(other)}: {other_hosts.OTHER_CLUSTER}" in check(streamer)
    assert address(other) in call("disable_pitr", "shop").out
    assert (slots(source), slots(other)) == ([], [streamer.server.slot_name])


def test_slot_is_kept_on_a_clone_whose_own_wal_is_at_stored_positions(source, superuser):
    with clone_of(source) as clone, streamed(superuser, url_of(source, clone)) as streamer:
        create_slot(clone, streamer.server)
        commit(clone)
        run(source, "SELECT pg_switch_wal()")
        store_all(streamer, source, through=source)
        assert f"{address(clone)}: {other_hosts.NOT_STORED}" in check(streamer)
        assert slots(clone) == [streamer.server.slot_name]


def test_slot_in_use_is_not_dropped_through_another_name_of_its_host(source, superuser):
    with streamed(superuser, url_of(source, source).replace("127.0.0.1", "localhost", 1)) as streamer:
        store_all(streamer, source, through=source)
        assert (check(streamer), slots(source)) == ("", [streamer.server.slot_name])


def test_unreachable_host_is_named_until_its_slot_is_dropped(source, standby, superuser, call):
    register(superuser, "primary", source.url(sources.SHOP), by=superuser)
    with streamed(superuser, url_of(source, standby)) as streamer:
        store_all(streamer, source, through=standby)
        assert check(streamer) == ""
        standby.stop("fast")
        store_all(streamer, source, through=source)
        assert address(standby) in check(streamer)

    said = call("disable_pitr", "shop").out
    assert "pg_drop_replication_slot" in said
    assert address(standby) in said
    assert f":{source.port}" not in said
    assert address(standby) in problems_of(PitrServer.objects.get())[0].detail
    standby.start()
    assert (slots(source), slots(standby)) == ([], [streamer.server.slot_name])
    finish_teardowns()
    assert (slots(standby), problems_of(PitrServer.objects.get())) == ([], [])


def test_restarts_of_the_preferred_standby_are_not_reported_as_losses_of_the_slot(source, standby, superuser):
    with streamed(superuser, url_of(source, standby)) as streamer:
        store_all(streamer, source, through=standby)
        for _ in range(2):
            standby.stop("fast")
            store_all(streamer, source, through=source)
            standby.start()
            store_all(streamer, source, through=standby)
            until(lambda: streamer.step() and not check(streamer), "the slot is dropped")
            assert slots(source) == []
        assert "slot_dropped" not in [one.kind.short_key for one in problems_of(streamer.server)]

        source.stop("fast")  # It is known to have no slot.
        assert check(streamer) == ""


def test_removing_a_host_from_the_url_names_the_slot_that_stays_on_it(source, standby, superuser, call):
    with streamed(superuser, url_of(source, standby)) as streamer:
        store_all(streamer, source, through=standby)
    said = call("edit_database", "shop", "--url", "-", stdin=source.url(sources.SHOP))
    assert f"no longer checks {address(standby)}" in said.err
    run(standby, *re.findall("SELECT .*;", said.err))
    assert slots(standby) == []
