"""The restore and migration methods that are compared. Each call times one run."""

from __future__ import annotations

import os
import shutil
import subprocess
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from uuid import UUID

import psycopg
from psycopg import sql

from bench.backup_methods import Run, server_cpu_seconds, timed
from bench.installation import LONGEST_JOB, Installation
from bench.processes import cpu
from jobs.catalog.download import require_good_copies
from jobs.connections.conninfo import conninfo_for
from jobs.migrate import enqueue as migrate_enqueue
from jobs.models import BackupJob, MigrationJob, QueuedJob, RestoreJob
from jobs.restore import enqueue as restore_enqueue
from tests.waiting import until

TARGET = "arrived"
TUNING = "-c maintenance_work_mem=512MB -c synchronous_commit=off"


def restore(place: Installation, backup: BackupJob, flags: Mapping[str, Any], pids: Sequence[int]) -> Run:
    """Time a pgbr restore into a new database. `pids` are the worker's processes."""
    order = restore_enqueue.RestoreOrder(place.database, "new", TARGET, flags, backup)
    return _time_queued_job(
        place,
        RestoreJob,
        lambda: restore_enqueue.enqueue_restore(order, by=place.user),
        pids,
        backup.size or 0,
    )


def migration(place: Installation, pids: Sequence[int]) -> Run:
    """Time a pgbr migration into a new database, with the default options."""
    order = migrate_enqueue.MigrationOrder(place.database, place.database, "new", TARGET)
    return _time_queued_job(
        place, MigrationJob, lambda: migrate_enqueue.enqueue_migration(order, by=place.user), pids, 0
    )


def bare_restore(place: Installation, backup: BackupJob, *, tuned: bool = False) -> Run:
    """Time pg_restore and ANALYZE on the file that pgbr stored. `tuned` adds four jobs and `TUNING`."""
    copy = require_good_copies(backup)[0]
    command = [
        *_pg_restore(place),
        *(["--jobs=4"] if tuned else []),
        f"{copy.storage.folder}/{copy.storage_key}",
    ]
    environment = place.environment | ({"PGOPTIONS": TUNING} if tuned else {})

    def work() -> int:
        _statement(place, "CREATE DATABASE {} TEMPLATE template0")
        subprocess.run(command, env=environment, check=True)
        _statement(place, "ANALYZE", TARGET)
        return copy.size or 0

    return _run_and_drop_target(place, lambda: timed(place, work))


def bare_migration(place: Installation) -> Run:
    """Time an uncompressed pg_dump piped into pg_restore, and ANALYZE."""

    def work() -> int:
        _statement(place, "CREATE DATABASE {} TEMPLATE template0")
        dump = [str(place.toolset.tool("pg_dump")), "-Fc", "-Z0"]
        with subprocess.Popen(dump, env=place.environment, stdout=subprocess.PIPE) as child:
            subprocess.run(_pg_restore(place), env=place.environment, stdin=child.stdout, check=True)
        if child.returncode:
            raise SystemExit("pg_dump failed")
        _statement(place, "ANALYZE", TARGET)
        return 0

    return _run_and_drop_target(place, lambda: timed(place, work))


def copydb(place: Installation) -> Run:
    """Time pgcopydb, which runs VACUUM ANALYZE itself, with the same client tools as the other methods."""
    folder = place.scratch / "pgcopydb"
    source, target = (_url(place, name) for name in (place.database.name, TARGET))
    command = ["pgcopydb", "clone", "--source", source, "--target", target, "--dir", str(folder)]
    environment = place.environment | {"PATH": f"{place.toolset.bin}{os.pathsep}{os.environ['PATH']}"}

    def work() -> int:
        _statement(place, "CREATE DATABASE {} TEMPLATE template0")
        done = subprocess.run(command, env=environment, check=False, capture_output=True, text=True)
        if done.returncode:
            raise SystemExit(f"pgcopydb failed: {done.stderr[-2000:]}")
        return 0

    try:
        return _run_and_drop_target(place, lambda: timed(place, work))
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _url(place: Installation, name: str) -> str:
    return conninfo_for(place.database).replace_database(name).url()


def _time_queued_job(
    place: Installation,
    model: type[RestoreJob] | type[MigrationJob],
    enqueue: Callable[[], UUID],
    pids: Sequence[int],
    stored: int,
) -> Run:
    before, server = cpu(pids), server_cpu_seconds(place)
    job_id = enqueue()
    until(lambda: _ended(job_id), "the job ends", seconds=LONGEST_JOB)
    spent = cpu(pids).since(before)
    row, queued = model.objects.get(id=job_id), QueuedJob.objects.get(id=job_id)
    if row.status != "completed" or row.started_at is None or row.completed_at is None:
        raise SystemExit(f"The {row.queue} ended with status {row.status}: {row.error}")
    run = Run(
        seconds=(row.completed_at - row.started_at).total_seconds(),
        waited=(row.completed_at - queued.created_at).total_seconds(),
        cpu=spent.own,
        tools_cpu=spent.tools,
        server_cpu=server_cpu_seconds(place) - server,
        stored=stored or getattr(row, "size", 0) or 0,
    )
    return _run_and_drop_target(place, lambda: run)


def _ended(job_id: UUID) -> bool:
    return QueuedJob.objects.values_list("status", flat=True).get(id=job_id) not in {"pending", "active"}


def _pg_restore(place: Installation) -> list[str]:
    return [str(place.toolset.tool("pg_restore")), "--exit-on-error", f"--dbname={TARGET}"]


def _run_and_drop_target(place: Installation, work: Callable[[], Run]) -> Run:
    try:
        return work()
    finally:
        _statement(place, "DROP DATABASE IF EXISTS {} WITH (FORCE)")
        _statement(place, "CHECKPOINT")


def _statement(place: Installation, statement: str, database: str = "postgres") -> None:
    conninfo = conninfo_for(place.database).replace_database(database)
    with conninfo.connect(place.scratch, "bench") as session, psycopg.ClientCursor(session) as cursor:
        cursor.execute(sql.SQL(statement).format(sql.Identifier(TARGET)))
