"""Base backups and whole recoveries, by pgbr and by the plain tools. Each call times one run."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import time
from collections.abc import Mapping

import psycopg

from bench.backup_methods import Run
from bench.installation import Installation
from bench.pitr import wait_until_stored
from jobs.models.pitr import PitrServer
from jobs.pitr.base_backup.enqueue import enqueue_base_backup, unfinished_base_backup
from jobs.pitr.setup.options import PitrSettings
from pgbr.postgres.servers.cluster import Cluster
from pgbr.postgres.servers.free_port import free_port
from pgbr.postgres.servers.os_user import chown_tree
from schedules.pitr_schedules import enable_pitr
from tests.workers import CHECKOUT, process_environment

ARCHIVE = "bare.tar.zst"
RECOVERED = "recovered"


def base_backup(place: Installation) -> Run:
    """Time a base backup. The first call enables point-in-time recovery, which starts one."""
    server = PitrServer.objects.first()
    if server is None:
        settings = PitrSettings(drill_cron="", allow_unlimited_wal=True)
        server = enable_pitr(place.database, settings, by=place.user)
    job_id = unfinished_base_backup(server) or enqueue_base_backup(server, by=place.user)
    _, row = place.completed(job_id)
    assert row.started_at is not None
    assert row.completed_at is not None
    wait_until_stored(place)
    return _run((row.completed_at - row.started_at).total_seconds(), row.size or 0)


def bare_base_backup(place: Installation) -> Run:
    """Time pg_basebackup piped into zstd. The archive includes the WAL that `bare_recovery` needs."""
    path = place.scratch / ARCHIVE
    argv = [str(place.toolset.bin / "pg_basebackup"), "-Ft", "-D", "-", "-X", "fetch", "-c", "fast"]
    started = time.monotonic()
    with path.open("wb") as file:
        pipe(argv, ["zstd", "-q", "-3", "-T2"], file.fileno(), place.environment)
        os.fsync(file.fileno())
    return _run(time.monotonic() - started, path.stat().st_size)


def recovery(place: Installation) -> Run:
    """Time the command that recovers the whole server into a directory."""
    with psycopg.connect(place.server.superuser_url()) as conn:
        (moment,) = conn.execute("SELECT clock_timestamp()::text").fetchall()[0]
    wait_until_stored(place)
    options = ["--at", moment, "--to", str(_recovered(place).data), "--json"]
    argv = [sys.executable, "manage.py", "recover_server", place.database.name, *options]
    started = time.monotonic()
    subprocess.check_output(argv, cwd=CHECKOUT, env=process_environment())
    return _run(time.monotonic() - started)


def bare_recovery(place: Installation, *, keeps_archive: bool = False) -> Run:
    """Time unpacking the archive of `bare_base_backup`, replaying its WAL and stopping cleanly."""
    cluster = _recovered(place)
    started = time.monotonic()
    cluster.data.mkdir(mode=0o700)
    pipe(["zstd", "-dc", str(place.scratch / ARCHIVE)], ["tar", "-x", "-C", str(cluster.data)])
    if cluster.account:
        chown_tree(cluster.data, cluster.account)
    cluster.start(free_port())  # Before it replays, PostgreSQL syncs every file.
    cluster.stop()
    seconds = time.monotonic() - started
    if not keeps_archive:
        (place.scratch / ARCHIVE).unlink()
    return _run(seconds)


def check_and_delete_recovered(place: Installation, query: str) -> None:
    """Exit unless `query`, which selects one text, has the same result as on the source."""
    cluster = _recovered(place)
    with psycopg.connect(place.server.url(place.database.name)) as conn:
        (expected,) = conn.execute(query.encode()).fetchall()[0]
    output = subprocess.check_output(
        [cluster.tools.bin / "postgres", "--single", "-D", cluster.data, place.database.name],
        input=query,
        text=True,
        cwd="/",
        user=cluster.data.stat().st_uid,
    )
    if f'"{expected}"' not in output:
        raise SystemExit("The recovered rows differ from those of the source.")
    shutil.rmtree(cluster.data)


def pipe(
    first: list[str],
    second: list[str],
    output: int | None = None,
    environment: Mapping[str, str] | None = None,
) -> None:
    with subprocess.Popen(first, stdout=subprocess.PIPE, env=environment) as process:
        subprocess.run(second, stdin=process.stdout, stdout=output, check=True)
    if process.returncode:
        raise SystemExit(f"{first[0]} failed.")


def _recovered(place: Installation) -> Cluster:
    """Return the recovered server. Its directory is next to the source's, and is deleted with it."""
    source = place.server.cluster
    folder = source.data.parent / RECOVERED
    folder.mkdir(exist_ok=True)
    return Cluster(source.tools.bin, folder / "data", folder / "run", account=source.account)


def _run(seconds: float, stored: int = 0) -> Run:
    return Run(seconds, seconds, 0.0, 0.0, 0.0, stored)
