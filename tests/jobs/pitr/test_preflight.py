"""The pre-flight check. Each fix that it prints is applied, and must make the finding go away."""

import re
from dataclasses import replace

import pytest

from jobs.connections.conninfo import conninfo_for
from jobs.models import Storage
from jobs.models.pitr import PitrServer
from jobs.pitr.setup import preflight
from jobs.pitr.setup.enable import PitrSettings
from jobs.pitr.source import slot
from jobs.pitr.source.source_facts import read_facts
from pgbr.crypto import age
from schedules.pitr_schedules import enable_pitr
from tests import servers
from tests.deploy.pooler import run_pgbouncer
from tests.jobs.pitr import sources
from tests.jobs.pitr.enabling import add, run, shared_source, slots, source, storage, unreachable_url
from tests.servers import APP
from tests.waiting import until

__all__ = ["shared_source", "source", "storage"]

pytestmark = pytest.mark.slow


def found(database, level="stop", **settings):
    findings = preflight.check(database, PitrSettings(**{"incremental_cron": ""} | settings))
    return [each for each in findings if each.level == level]


def apply_fixes(source, findings):
    run(source, *(sql for each in findings for sql in re.findall(r"(?:ALTER|SELECT) [^;]*;", each.remedy)))


@pytest.mark.majors
@pytest.mark.parametrize("major", [14, 18])
def test_pitr_preflight_lists_all_blockers_together_and_their_sql_fixes_work(
    make_source, superuser, storage, major
):
    source = make_source(major)
    shop = add(superuser, "shop", source.url(sources.SHOP))
    run(source, "ALTER ROLE app NOREPLICATION")
    sources.configure(
        source,
        wal_level="minimal",
        max_wal_senders="0",
        max_replication_slots="1",
        max_slot_wal_keep_size="-1",
    )

    stops = found(shop)

    assert [each.title for each in stops] == [
        "wal_level is minimal",
        "The server has 1 free replication slot",
        "The server has 0 free WAL senders",
        "The role app lacks the REPLICATION privilege",
        "max_slot_wal_keep_size is unlimited",
    ]
    apply_fixes(source, stops)
    sources.configure(source)
    server = enable_pitr(shop, PitrSettings(storage=storage), by=superuser)
    assert (server.major, server.segment_bytes, slots(source)) == (major, 2**24, [server.slot_name])


def test_unlimited_max_slot_wal_keep_size_blocks_pitr_unless_explicitly_allowed(
    source, shop, storage, superuser
):
    run(source, "ALTER SYSTEM RESET max_slot_wal_keep_size", "SELECT pg_reload_conf()")
    (stop,) = until(lambda: found(shop), "the reload")
    settings = PitrSettings(storage=storage)

    with pytest.raises(preflight.PreflightFailed, match=r"\n.*ALTER SYSTEM SET max_slot_wal_keep_size.*;$"):
        enable_pitr(shop, settings, by=superuser)
    assert not PitrServer.objects.exists()
    assert slots(source) == []

    enable_pitr(shop, replace(settings, allow_unlimited_wal=True), by=superuser)
    assert [each.title for each in found(shop, "warn", allow_unlimited_wal=True)] == [stop.title]
    with pytest.raises(Exception, match="is unlimited"):
        enable_pitr(shop, settings, by=superuser)
    apply_fixes(source, [stop])
    until(lambda: not found(shop), "the reload")
    assert not enable_pitr(shop, settings, by=superuser).allow_unlimited_wal


def test_suggested_pg_hba_replication_line_uses_the_client_address_the_server_sees(source, shop):
    path = source.cluster.data / "pg_hba.conf"
    kept = [line for line in path.read_text().splitlines() if "replication" not in line]
    path.write_text("\n".join([*kept, ""]))
    run(source, "ALTER ROLE app NOREPLICATION", "SELECT pg_reload_conf()")
    until(lambda: len(found(shop)) == 2, "the reload")
    stops = found(shop)

    (line,) = re.findall("`(.*)`", stops[1].remedy)

    assert line == "host replication app 127.0.0.1/32 scram-sha-256"
    path.write_text("\n".join([*kept, line, ""]))
    apply_fixes(source, stops)
    until(lambda: not found(shop), "the reload")
    conninfo = conninfo_for(shop)
    with slot.session(conninfo) as conn:
        facts = replace(read_facts(conn), role='"My App"', client_address="2001:db8::5", uses_tls=True)
    assert preflight.hba_line(conninfo, facts) == 'hostssl replication "My App" 2001:db8::5/128 scram-sha-256'


def test_pitr_preflight_blames_amazon_rds_only_if_replication_is_unavailable(source, shop):
    run(source, "CREATE ROLE rds_superuser")
    assert not found(shop)
    run(source, "ALTER ROLE app NOREPLICATION")
    stops = found(shop)
    run(source, "DROP ROLE rds_superuser")
    assert "Amazon RDS" in stops[0].title
    assert "rules out" in stops[0].detail


def test_pitr_preflight_accepts_a_server_with_additional_tablespaces(source, shop):
    run(source, "SET allow_in_place_tablespaces = on", "CREATE TABLESPACE fast LOCATION ''")
    stops = found(shop)
    run(source, "DROP TABLESPACE fast")
    assert not stops


def test_pitr_preflight_accepts_a_standby(source, shop):
    source.stop("fast")
    (source.cluster.data / "standby.signal").touch(0o644)
    source.start()
    stops = found(shop)
    run(source, "SELECT pg_promote()")
    assert not stops


@pytest.mark.usefixtures("unsafe_incrementals")
def test_pitr_preflight_prints_working_sql_for_the_wal_summaries_that_incrementals_need(source, shop):
    sources.configure(source, summarize_wal="off", wal_summary_keep_time="3d")
    sparse = {"base_backup_cron": "0 2 1 * *", "incremental_cron": "0 2 * * 0"}
    assert [each.title for each in found(shop, "warn", incremental_cron="0 2 * * 1-6")] == [
        "summarize_wal is off"
    ]
    assert not found(shop, "warn", incremental_cron="")
    warnings = found(shop, "warn", **sparse)
    assert [each.title for each in warnings] == ["summarize_wal is off", "wal_summary_keep_time is only 3d"]

    apply_fixes(source, warnings)

    until(lambda: not found(shop, "warn", **sparse), "the reload")
    assert run(source, "SHOW summarize_wal") + run(source, "SHOW wal_summary_keep_time") == ["on", "8d"]


@pytest.mark.parametrize("mode", ["transaction", "session"])
def test_pitr_preflight_refuses_a_connection_through_pgbouncer(source, superuser, mode):
    login = f"user={servers.RESTORER} password={servers.PASSWORDS[servers.RESTORER]}"
    entry = f"shop = host=127.0.0.1 port={source.port} {login}"
    with run_pgbouncer(entry, mode) as pooler_port:
        stops = found(add(superuser, "shop", f"postgresql://app:any@127.0.0.1:{pooler_port}/shop"))
    assert preflight.POOLER in stops


def test_pitr_preflight_refuses_postgresql_13_and_an_unreachable_server(superuser):
    (old,) = found(add(superuser, "old", servers.get(13).url("postgres", APP)))
    assert old.title == "PostgreSQL 13 is not supported"
    (down,) = found(add(superuser, "down", unreachable_url()))
    assert "Connection refused" in down.detail
    assert "secret" not in down.text


def test_pitr_preflight_warns_of_another_instances_slot_and_a_missing_private_key(source, shop, storage):
    run(source, "SELECT pg_create_physical_replication_slot('pgbr_0123abcd_0123abcd')")
    Storage.objects.filter(pk=storage.pk).update(seal_to=age.public_key(age.generate_key()))

    other_slot, key = found(shop, "warn", storage=storage)

    assert "pg_drop_replication_slot('pgbr_0123abcd_0123abcd')" in other_slot.remedy
    assert "drills are skipped" in key.detail
    assert not found(shop)
