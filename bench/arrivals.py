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

from bench.house import LONGEST_JOB, House
from bench.processes import cpu, watched
from bench.ways import WATCHED_EACH, Run, served, timed
from jobs.catalog.download import require_good_copies
from jobs.databases.conninfo import conninfo_for
from jobs.migrate import enqueue as migrate_enqueue
from jobs.models import BackupJob, MigrationJob, QueuedJob, RestoreJob
from jobs.restore import enqueue as restore_enqueue
from tests.waiting import until

TARGET = "arrived"


def restore(place: House, backup: BackupJob, flags: Mapping[str, Any], pids: Sequence[int]) -> Run:
    """Time a pgbr restore into a new database. `pids` are the worker's processes."""
    order = restore_enqueue.RestoreOrder(place.database, "new", TARGET, {**flags, "analyze": False}, backup)
    return _through_the_queue(
        place,
        RestoreJob,
        lambda: restore_enqueue.enqueue_restore(order, by=place.user),
        pids,
        backup.size or 0,
    )


def migration(place: House, pids: Sequence[int], *, staged_jobs: int = 0) -> Run:
    """Time a pgbr migration into a new database.

    The dump is streamed, unless `staged_jobs` is set: then it is staged on disk, and both the dump and the
    restore use that many parallel jobs.
    """
    parallel = {"jobs": staged_jobs} if staged_jobs else {}
    order = migrate_enqueue.MigrationOrder(
        place.database,
        place.database,
        "new",
        TARGET,
        dump_flags=parallel,
        restore_flags={**parallel, "analyze": False},
        staged=bool(staged_jobs),
    )
    return _through_the_queue(
        place, MigrationJob, lambda: migrate_enqueue.enqueue_migration(order, by=place.user), pids, 0
    )


def bare_restore(place: House, backup: BackupJob, jobs: int) -> Run:
    """Time pg_restore on the file that pgbr stored. With one job, it reads from standard input."""
    copy = require_good_copies(backup)[0]
    path = f"{copy.storage.folder}/{copy.storage_key}"

    def work() -> int:
        _statement(place, "CREATE DATABASE {} TEMPLATE template0")
        command = _pg_restore(place)
        if jobs > 1:
            subprocess.run([*command, f"--jobs={jobs}", path], env=place.environment, check=True)
        else:
            with open(path, "rb") as file:
                subprocess.run(command, env=place.environment, stdin=file, check=True)
        return copy.size or 0

    return _dropped_after(place, lambda: timed(place, work))


def bare_migration(place: House) -> Run:
    """Time an uncompressed pg_dump piped into pg_restore."""

    def work() -> int:
        _statement(place, "CREATE DATABASE {} TEMPLATE template0")
        dump = [str(place.toolset.tool("pg_dump")), "-Fc", "-Z0"]
        with subprocess.Popen(dump, env=place.environment, stdout=subprocess.PIPE) as child:
            subprocess.run(_pg_restore(place), env=place.environment, stdin=child.stdout, check=True)
        if child.returncode:
            raise SystemExit("pg_dump failed")
        return 0

    return _dropped_after(place, lambda: timed(place, work))


def bare_staged_migration(place: House, jobs: int) -> Run:
    """Time a parallel pg_dump to a directory followed by a parallel pg_restore, as a script would."""
    folder = place.scratch / "between"

    def work() -> int:
        _statement(place, "CREATE DATABASE {} TEMPLATE template0")
        dump = [str(place.toolset.tool("pg_dump")), "-Fd", "-Z", "lz4:1", f"--jobs={jobs}", "-f", str(folder)]
        subprocess.run(dump, env=place.environment, check=True)
        load = [*_pg_restore(place), f"--jobs={jobs}", str(folder)]
        subprocess.run(load, env=place.environment, check=True)
        return sum(file.stat().st_size for file in folder.iterdir())

    try:
        return _dropped_after(place, lambda: timed(place, work))
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def copydb(place: House, jobs: int) -> Run:
    """Time pgcopydb, using the same pg_dump and pg_restore as the other methods.

    Raise `CalledProcessError` if pgcopydb fails, for example because it does not support the server's
    version.
    """
    folder = place.scratch / "pgcopydb"
    source, target = (_url(place, name) for name in (place.database.name, TARGET))
    command = ["pgcopydb", "clone", "--source", source, "--target", target, "--dir", str(folder)]
    command += [f"--table-jobs={jobs}", f"--index-jobs={jobs}"]
    environment = place.environment | {"PATH": f"{place.toolset.bin}{os.pathsep}{os.environ['PATH']}"}

    def work() -> int:
        _statement(place, "CREATE DATABASE {} TEMPLATE template0")
        subprocess.run(command, env=environment, check=True, capture_output=True, text=True)
        return 0

    try:
        return _dropped_after(place, lambda: timed(place, work))
    finally:
        shutil.rmtree(folder, ignore_errors=True)


def _url(place: House, name: str) -> str:
    return conninfo_for(place.database).replace_database(name).url()


def _through_the_queue(
    place: House,
    model: type[RestoreJob] | type[MigrationJob],
    enqueue: Callable[[], UUID],
    pids: Sequence[int],
    stored: int,
) -> Run:
    before, server = cpu(pids), served(place)
    job_id = enqueue()
    with watched(pids, WATCHED_EACH) as watch:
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
        server_cpu=served(place) - server,
        stored=stored or getattr(row, "size", 0) or 0,
        resident=watch.highest.total,
    )
    return _dropped_after(place, lambda: run)


def _ended(job_id: UUID) -> bool:
    return QueuedJob.objects.values_list("status", flat=True).get(id=job_id) not in {"pending", "active"}


def _pg_restore(place: House) -> list[str]:
    return [str(place.toolset.tool("pg_restore")), "--exit-on-error", f"--dbname={TARGET}"]


def _dropped_after(place: House, work: Callable[[], Run]) -> Run:
    try:
        return work()
    finally:
        _statement(place, "DROP DATABASE IF EXISTS {} WITH (FORCE)")
        _statement(place, "CHECKPOINT")


def _statement(place: House, statement: str) -> None:
    conninfo = conninfo_for(place.database).replace_database("postgres")
    with conninfo.connect(place.scratch, "bench") as session, psycopg.ClientCursor(session) as cursor:
        cursor.execute(sql.SQL(statement).format(sql.Identifier(TARGET)))
