"""Checks that backups restore correctly and that every target holds a consistent snapshot.

A backup must restore to a state that its source had while the backup ran.
"""

from __future__ import annotations

import random
from collections.abc import Iterator
from datetime import datetime
from uuid import UUID

import psycopg

from jobs.errors import ServiceError
from jobs.models import BackupJob, Database, MigrationJob, QueuedJob, RestoreJob, TimelineLine
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from jobs.target.undo_state import TargetJob
from jobs.undo.operations import drop_previous
from jobs.undo.reconcile import reconcile_interrupted_undos
from tests.chaos.flows.scene import Scene, drop
from tests.chaos.ledger import Snapshot, Torn, look
from tests.chaos.servers import Server
from tests.jobs.backup.conftest import in_a_thread
from tests.waiting import until

MOST = 12  # The number of backups that are restored at the end.
DATABASES = """
SELECT datname, oid::bigint FROM pg_database
WHERE NOT datistemplate AND datname <> 'postgres' AND datname <> ALL(%s)
"""
IN_PLACE = ("existing", "empty")

# Keyed by the server's major version and the database's OID.
Places = dict[tuple[int, int], tuple[Server, str]]
Contents = dict[tuple[int, int], Snapshot | None]


def restorable(scene: Scene, dice: random.Random) -> Iterator[str]:
    """Restore a sample of the backups and check their content.

    The sample covers each format and compression method, prefers backups that were started more than once,
    and is filled up with others.
    """
    chosen = _chosen(dice)
    wanted: dict[UUID, tuple[BackupJob, Server, str]] = {}
    for number, backup in enumerate(chosen):
        assert backup.database is not None
        server, name = scene.server(backup.database), f"proof_{number}"
        target = _registered_at(scene, server, backup)
        order = RestoreOrder(target, "new", name, {"analyze": False}, backup=backup)
        try:
            job = scene.promise(enqueue_restore(order, by=target.user))
        except ServiceError:
            if backup.copies.filter(state="good").exists():
                raise
            continue  # Retention has deleted it since it was chosen. `stored` checks what retention keeps.
        wanted[job] = (backup, server, name)
    ended = QueuedJob.objects.filter(id__in=wanted, completed_at__isnull=False)
    until(lambda: ended.count() == len(wanted), "the sample is restored")
    for row in RestoreJob.objects.filter(id__in=wanted):
        backup, server, name = wanted[row.pk]
        if row.status != "completed":
            yield f"the backup {backup.pk} ({backup.flags}) does not restore: {row.error}"
            continue
        yield from _check_snapshot_time(
            scene, backup, _look(server, name), f"the backup {backup.pk} {backup.flags}"
        )
        drop(server, name)


def inconsistent_targets(scene: Scene) -> Iterator[str]:
    """Check the content of every database on the target servers.

    Each must be empty or a consistent snapshot of a source. The database that a restore or migration reports
    must exist with data from the right time, and the previous database that it kept must exist too.
    """
    try:
        until(_previous_databases_reconciled, "what came of every undo, redo and drop is known", seconds=60)
    except AssertionError as error:
        yield str(error)
    for stopped in RestoreJob.objects.filter(held__isnull=False):
        if stopped.held_name:  # It accepts no connections, and would stay for a day.
            drop_previous(stopped, by=stopped.user)
    places, contents, torn = _contents(scene)
    yield from torn
    known_names = set()
    for model in (RestoreJob, MigrationJob):
        for row in model._default_manager.filter(landed_oid__isnull=False).order_by("completed_at"):
            known_names.add(row.kept_name)
            yield from _landed(scene, row, places, contents)
    yield from unrecognized_own_databases()
    for server, name in places.values():
        if ("_before_" in name or "_undone_" in name) and name not in known_names:
            yield f"{name} at {server.name} was kept, and no job knows of it"


def unrecognized_own_databases() -> Iterator[str]:
    """Check that a restarted job recognized the database that it had created itself.

    Only a rerun of the job, which has a different id, could also have created a database with that name.
    """
    rows = [row for model in (RestoreJob, MigrationJob) for row in model._default_manager.filter(mode="new")]
    for row in rows:
        if row.status == "failed" and "already exists and contains" in (row.error or ""):
            others = (one for one in rows if one.pk != row.pk and one.target_name == row.target_name)
            if not any(one.landed_oid for one in others):
                yield f"job {row.pk} failed as {row.target_name} is there, which no other job has made"


def _previous_databases_reconciled() -> bool:
    """Reconcile previous databases now, as upkeep does every minute; return whether all are done."""
    in_a_thread(reconcile_interrupted_undos)
    return not any(
        model._default_manager.filter(changing=True).exists() for model in (RestoreJob, MigrationJob)
    )


def _landed(scene: Scene, row: TargetJob, places: Places, contents: Contents) -> Iterator[str]:
    server = _server_of(scene, row)
    if server is None:
        return
    if row.kept_name is not None and places.get((server.major, row.kept_oid or 0)) != (server, row.kept_name):
        yield f"job {row.pk} keeps {row.kept_name}, which is not there"
    if row.status != "completed" or _written_again(scene, row):
        return
    restored = row.kept_oid if row.undone_at else row.landed_oid
    place = (server.major, restored or 0)
    if place not in contents:
        return  # It was replaced or dropped later, which the row of that job covers.
    what = f"job {row.pk} ({row.mode}) into {row.target_name}"
    if isinstance(row, MigrationJob):
        yield from _check_snapshot_time(scene, row, contents[place], what)
    elif row.backup is not None:
        yield from _check_snapshot_time(scene, row.backup, contents[place], what)


def _check_snapshot_time(
    scene: Scene, run: BackupJob | MigrationJob, found: Snapshot | str | None, what: str
) -> Iterator[str]:
    if not isinstance(found, Snapshot):
        yield f"{what}: {found or 'it is empty'}"
        return
    assert run.completed_at is not None
    try:
        scene.sources[found.source].require(found, _begun(run), run.completed_at)
    except AssertionError as error:
        yield f"{what}: {error}"


def _begun(run: BackupJob | MigrationJob) -> datetime:
    """Return the start time of the attempt that produced the data.

    An attempt that resumes after the swap finds the work done and records a warning. In that case, use the
    first claim.
    """
    if not any("right after the swap" in warning for warning in run.warnings):
        assert run.started_at is not None
        return run.started_at
    first = TimelineLine.objects.filter(job_id=run.pk, event="claimed").earliest("at")
    return first.at


def _contents(scene: Scene) -> tuple[Places, Contents, list[str]]:
    sources = [scene.name_at(database) for database in scene.stage.databases]
    places: Places = {}
    contents: Contents = {}
    torn = []
    for server in scene.stage.servers:
        with server.session() as session:
            found = session.execute(DATABASES, [sources]).fetchall()
        for name, oid in found:
            places[server.major, oid] = (server, name)
            content = _look(server, name)
            if isinstance(content, str):
                torn.append(f"{name} at {server.name}: {content}")
            else:
                contents[server.major, oid] = content
    return places, contents, torn


def _look(server: Server, name: str) -> Snapshot | str | None:
    """Return the database's snapshot, None if it is empty, or a message if it is not consistent."""
    try:
        return look(server.itself.superuser_url(name))
    except (Torn, psycopg.Error) as error:
        return str(error)


def _written_again(scene: Scene, row: TargetJob) -> bool:
    """Return whether a later job wrote into the same target in place, even if its record was deleted."""
    jobs = list(scene.deleted_writes)
    for model in (RestoreJob, MigrationJob):
        jobs += model._default_manager.filter(target_name=row.target_name, completed_at__isnull=False)
    return any(
        job.target_name == row.target_name and job.mode in IN_PLACE and job.completed_at >= row.started_at
        for job in jobs
    )


def _server_of(scene: Scene, row: TargetJob) -> Server | None:
    """Return the job's target server, found by the target name, which is unique across servers."""
    for target in scene.stage.targets:
        server, name = scene.stage.at[target.name]
        if row.target_name == name or row.target_name.startswith(f"{name}_"):
            return server
    return None


def _chosen(dice: random.Random) -> list[BackupJob]:
    rows = list(BackupJob.objects.filter(status="completed", copies__state="good").distinct())
    dice.shuffle(rows)
    lines = TimelineLine.objects.filter(event__in=["stalled", "handed_back", "retry"])
    again = set(lines.values_list("job_id", flat=True))
    rows.sort(key=lambda row: row.pk not in again)
    kinds: dict[tuple[str, str], BackupJob] = {}
    for row in rows:
        kinds.setdefault((str(row.flags.get("format")), str(row.flags.get("compress"))), row)
    chosen = list(kinds.values())[:MOST]
    return chosen + [row for row in rows if row not in chosen][: MOST - len(chosen)]


def _registered_at(scene: Scene, server: Server, backup: BackupJob) -> Database:
    """Return a database that the backup's owner has registered on the backup's source server."""
    if backup.user_id == scene.stage.other.pk:
        return scene.theirs[0]
    return next(one for one in scene.stage.targets if scene.server(one) is server)
