"""A recovery's requirements are reported before it is tried, and following the advice works."""

import os
import re
import shlex
import subprocess
from datetime import timedelta
from pathlib import Path

import psycopg
import pytest
from django.utils import timezone

from dashboard.health.doctor.pitr_servers import check_pitr
from dashboard.health.pitr_problems import problems_of
from jobs.models import BackupJob, PitrServer, WorkerProcess
from jobs.pitr.recovery.enqueue import RecoveryOrder, enqueue_recovery
from jobs.runtime.finding import Level
from jobs.runtime.programs import recovery_programs
from jobs.worker.registry import host_facts
from pgbr.postgres.servers import server_tools
from pgbr.postgres.servers.features import find_builds, most_capable
from tests import servers
from tests.alerts import pitr_alerts
from tests.dashboard.management.conftest import call
from tests.debian import debian_server, program
from tests.jobs.pitr import sources
from tests.jobs.pitr.base_backups import query
from tests.jobs.pitr.enabling import add, run
from tests.jobs.pitr.recorded import recorded_server
from tests.jobs.pitr.recovering import complete_queued, run_queued
from tests.jobs.pitr.streaming import protect, run_base_backups, streaming
from tests.waiting import until

__all__ = ["call"]

pytestmark = pytest.mark.slow
LZ4_WAL = "wal_compression = lz4"


def download(major):
    return servers.toolset(major).bin


@pytest.fixture
def install(settings, monkeypatch):
    """Hide the system's programs, and return a function that makes a directory look like a package's."""
    settings.PGBR_PG_BIN = [*settings.PGBR_PG_BIN, str(download(15))]
    monkeypatch.setattr(server_tools, "SYSTEM_GLOBS", ())
    monkeypatch.setenv("PATH", os.defpath)
    return lambda folder: monkeypatch.setattr(server_tools, "SYSTEM_GLOBS", (str(folder).lstrip("/"),))


@pytest.fixture
def debian():
    with debian_server("usr/lib/postgresql/{major}/lib/plpgsql.so", "postgresql", sources.SETTINGS) as source:
        run(source, "ALTER ROLE app REPLICATION CREATEDB")
        source.create_database("shop")
        yield source


def details(server):
    return {each.kind.short_key: f"{each.detail} {each.remedy}" for each in problems_of(server)}


@pytest.mark.parametrize("major", [*servers.MAJORS, *servers.NEWER_MAJORS])
def test_detected_lz4_zstd_and_icu_support_matches_pg_config(major, tmp_path):
    build = find_builds(tmp_path, [download(major)])[0]
    options = build.tools.run("pg_config", "--configure", account=None).stdout
    assert build.features == {name for name in ("lz4", "zstd", "ICU") if f"--with-{name.lower()}" in options}


def test_recovery_prefers_a_build_with_the_needed_library_to_one_with_more_features(
    debian, install, tmp_path
):
    package = debian.cluster.tools.bin
    assert recovery_programs(15, None).tools.bin == download(15)
    install(package)
    assert recovery_programs(15, None).tools.bin == package

    plain = tmp_path / "bin"
    plain.mkdir()
    (tmp_path / "tally.so").touch()
    for name in server_tools.PROGRAMS:
        (plain / name).symlink_to(download(15) / name)
    (plain / "pg_config").write_text(f"#!/bin/sh\necho {shlex.quote(str(tmp_path))}\n")
    (plain / "pg_config").chmod(0o755)
    assert most_capable(find_builds(tmp_path, [plain]), 15, ["$libdir/tally"]).tools.bin == plain


def test_pitr_preflight_names_missing_build_features_and_the_package_to_install(
    db, debian, install, superuser, call
):
    add(superuser, "shop", debian.url("shop"))
    assert "Recoveries need" not in call("enable_pitr", "shop", "--check").out
    run(
        debian,
        "ALTER DATABASE shop SET default_toast_compression = 'LZ4'",
        "ALTER ROLE restorer SET wal_compression = zstd",
        "CREATE DATABASE sorted TEMPLATE template0 ENCODING UTF8 LOCALE_PROVIDER icu ICU_LOCALE de",
    )

    said = call("enable_pitr", "shop", "--check")

    assert said.code == 0
    assert "Recoveries need PostgreSQL 15 with ICU, lz4 and zstd" in said.out
    assert "Install the package postgresql-15 (Debian" in said.out
    install(debian.cluster.tools.bin)
    assert "Recoveries need" not in call("enable_pitr", "shop", "--check").out


def test_past_lz4_wal_compression_is_reported_until_a_build_with_lz4_is_installed(
    transactional_db, debian, install, superuser
):
    shop = add(superuser, "shop", debian.url("shop"))
    server = protect(shop, superuser, drill_cron="")

    def compress(method):
        run(debian, f"ALTER SYSTEM SET wal_compression = {method}", "SELECT pg_reload_conf()")
        until(lambda: run(debian, "SHOW wal_compression") == [method], "the reload")

    with streaming(server) as streamer:
        streamer.catch_up()
        assert "missing_feature" not in details(server)
        compress("lz4")
        query(debian, "CHECKPOINT; CREATE TABLE orders AS SELECT 7 AS id; ALTER TABLE orders OWNER TO app")
        streamer.catch_up()
        compress("off")
        at = streamer.catch_up()

    assert re.search(f"{LZ4_WAL}.*package postgresql-15", details(server)["missing_feature"])
    assert [each.level for each in check_pitr()] == [Level.FAILED]
    assert "postgresql-15" in str(pitr_alerts())
    order = RecoveryOrder(server, "shop", at, None, shop, "new", "copy")
    enqueue_recovery(order, by=superuser)
    assert "built without" in run_queued().error

    install(debian.cluster.tools.bin)

    assert "missing_feature" not in details(server)
    enqueue_recovery(order, by=superuser)
    complete_queued()
    with psycopg.connect(debian.url("copy")) as conn:
        assert conn.execute("SELECT id FROM orders").fetchall() == [(7,)]


def test_missing_build_features_are_judged_by_restore_workers_not_the_local_host(superuser, install):
    server = recorded_server(superuser, major=15, recovery_needs={LZ4_WAL: None})

    def worker(host, queue, facts):
        WorkerProcess.objects.create(name=f"{host}:{queue}", host=host, pid=1, role=queue)
        WorkerProcess.objects.create(name=host, host=host, pid=2, role="upkeep", facts=facts)

    assert "on this host" in details(server)["missing_feature"]
    worker("packaged", "restore", {"recovery_features": {"15": ["lz4"]}})
    worker("streamer", "backup", host_facts())
    worker("previous-release", "restore", {})
    assert "missing_feature" not in details(server)
    worker("bare", "restore", host_facts())
    assert "on bare was built without" in details(server)["missing_feature"]


def test_missing_build_feature_is_reported_only_while_stored_wal_or_backups_need_it(superuser, install):
    server = recorded_server(superuser, major=15, enabled=False)  # Its base backup is an hour old.
    for minutes, is_reported in [(30, True), (90, False)]:
        server.recovery_needs = {LZ4_WAL: (timezone.now() - timedelta(minutes=minutes)).isoformat()}
        assert ("missing_feature" in details(server)) == is_reported
    BackupJob.objects.update(manifest={"settings": {"wal_compression": "zstd"}})  # as after an import
    assert "wal_compression = zstd" in details(server)["missing_feature"]


def test_custom_wal_resource_manager_is_reported_until_its_library_is_configured(
    transactional_db, shop, source, call
):
    library = source.cluster.data / "tally.so"
    headers = source.cluster.tools.run("pg_config", "--includedir-server", account=None).stdout.strip()
    code = Path(__file__).with_name("resource_manager.c")
    subprocess.run(
        [program("gcc", "gcc"), "-shared", "-fPIC", f"-I{headers}", "-o", library, code], check=True
    )
    library.chmod(0o755)
    sources.configure(
        source, dynamic_library_path=f"$libdir:{library.parent}", shared_preload_libraries="tally"
    )

    assert "custom WAL resource managers: tally" in call("enable_pitr", "shop").err
    with streaming(server := PitrServer.objects.get()) as streamer:
        streamer.step()
        run_base_backups(streamer)

    advice = re.search("(pitr enable [^`]+)`", details(server)["missing_library"])[1]
    assert call(*shlex.split(advice.replace("LIBRARY", "tally"))).code == 0
    server.refresh_from_db()
    assert "missing_library" not in details(server)
    assert "Recoveries need" not in call("enable_pitr", "shop", "--check").out
