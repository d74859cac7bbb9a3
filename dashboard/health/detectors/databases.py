"""The problems of databases: their backups, client tools, recent changes and auto-discovery.

The scan for alerts skips this module, so a problem that is notified belongs elsewhere.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any
from uuid import UUID

from django.db.models import F, QuerySet

from dashboard.health import problem_kinds as kinds
from dashboard.health.database_rows import DatabaseRow, database_rows, recent_changes
from dashboard.health.detectors.lost import loss_problems
from dashboard.health.problem_kinds import ProblemKind
from dashboard.health.problems import Problem, Scope, admin_path
from jobs.catalog.offsite import offsite_gaps
from jobs.models import Database
from jobs.switch_over.replacement import Move, moves_into
from pgbr.invocation import command
from pgbr.postgres.client.programs.binaries import INSTALLABLE, install_advice
from pgbr.postgres.dump.scope import Coverage
from pgbr.util.text import format_utc

TARGET_HINT = "A database that only receives copies can be marked “Only a target” in its settings."


def pending_moves(scope: Scope) -> list[Move]:
    """Return the restores that may await Switch over, oldest first. Use it with `Scope.load`.

    A restore into a known target is a copy.
    """
    ids = set()
    for row in scope.load(database_rows):
        if row.database.added_for_restore or (row.good is None and not row.is_target):
            ids.add(row.database.pk)
    return moves_into(ids, scope.viewer)[::-1]


def replacements(scope: Scope) -> dict[UUID, Move]:
    """Return the newest restore on a new server of each database that awaits Switch over."""
    return {move.source.pk: move for move in scope.load(pending_moves) if move.target.added_for_restore}


def switch_problems(scope: Scope) -> Iterator[Problem]:
    return map(_not_switched, replacements(scope).values())


def change_problems(scope: Scope) -> Iterator[Problem]:
    for database, incident in scope.load(recent_changes):
        if incident.is_open:
            url = admin_path("jobs/database", database.pk)
            detail = f"{incident}, at {format_utc(incident.time, seconds=True)}."
            yield Problem(kinds.DATA_CHANGED, database.name, url, detail, incident.time)


def client_tool_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem for each database that is too new for every live worker's client tools.

    A version that pgbr can install is reported only once the database's backups fail. Nothing is reported
    unless a live backup worker has tools.
    """
    workers = [one for one in scope.workers if one.is_live and one.role == "backup"]
    newest = max((one.newest_tools for one in workers), default=0)
    for row in scope.load(database_rows):
        major = row.version_num // 10000 if isinstance(row.version_num, int) else 0
        # The first backup installs a missing version, so that is a problem only once a backup has failed.
        installs_itself = major in INSTALLABLE and not row.is_failing
        if not newest or major <= newest or installs_itself:
            continue
        detail = f"The server runs PostgreSQL {major}, but the newest client tools are version {newest}."
        yield _item(kinds.CLIENT_TOOLS_TOO_OLD, row, detail=detail, remedy=install_advice(major))


def backup_problems(scope: Scope) -> Iterator[Problem]:
    """Yield problems for databases with no URL, a failed run, or missing backups or schedules."""
    moves = {move.target.pk: move for move in scope.load(pending_moves)}
    lost = {one.about[0] for one in scope.load(loss_problems) if one.kind is kinds.NO_SURVIVOR}
    for row in scope.load(database_rows):
        if row.database.pk in lost and not row.is_failing:
            continue
        backup_url = f"/admin/jobs/database/{row.database.pk}/backup/"
        schedule_url = f"/admin/schedules/schedule/add/?database={row.database.pk}"
        if not row.has_url:
            yield _item(kinds.NO_URL, row, admin_path("jobs/database", row.database.pk))
        elif row.run is not None and row.is_failing:
            run = row.run
            yield _of_backup(kinds.BACKUP_FAILED, row, run.id, detail=run.error, since=run.completed_at)
        elif row.is_target:
            continue
        elif row.good is None and (move := moves.get(row.database.pk)):
            detail = f"{move.source.name} was restored here, but its backups still use the old server."
            yield _item(kinds.NO_GOOD_BACKUP, row, detail=f"{detail} {TARGET_HINT}", **_switch_advice(move))
        elif row.good is None:
            added = row.database.created_at
            yield _item(kinds.NO_GOOD_BACKUP, row, fix_url=backup_url, since=added, detail=TARGET_HINT)
        elif not row.good.scope.has_data:
            yield _item(kinds.SCHEMA_ONLY_BACKUPS, row, fix_url=backup_url)
        elif not row.schedules.has_enabled:
            disabled = "Its schedule is disabled." if row.schedules.exists else ""
            yield _item(kinds.NOT_SCHEDULED, row, fix_url="" if disabled else schedule_url, detail=disabled)
        elif not row.schedules.includes_data:
            detail = "Its scheduled backups are schema only."
            yield _item(kinds.NOT_SCHEDULED, row, fix_url=schedule_url, detail=detail)
        if row.good is not None and row.good.scope.coverage is Coverage.SOME_DATA:
            detail = f"Latest backup with data: {row.good.scope.description}."
            yield _item(kinds.NO_FULL_BACKUP, row, detail=detail)


def _not_switched(move: Move) -> Problem:
    source, url = move.source, admin_path("jobs/restorejob", move.job.pk)
    detail = f"Its backups still use the old server. If this was a test, delete the entry {move.target.name}."
    return Problem(
        kinds.NOT_SWITCHED, source.name, url, detail, move.job.completed_at,
        user_id=source.user_id, about=(source.pk,), **_switch_advice(move),
    )  # fmt: skip


def _switch_advice(move: Move) -> dict[str, Any]:
    """Return the fields of a problem that lead to Switch over, on the page and in `status`."""
    purpose = f"To back up {move.source.name} on the new server"
    return {
        "remedy": f"{purpose}, switch over.",
        "fix_url": admin_path("jobs/restorejob", move.job.pk),
        "doctor_advice": f"{purpose}, run `{command(f'database switch-over {move.job.pk}')}`.",
    }


def latest_backup_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem if a database's newest backup has no intact copy, or its last drill failed."""
    for row in scope.load(database_rows):
        if backup := row.damaged:
            yield _of_backup(kinds.BACKUP_CORRUPT, row, backup.id, detail=backup.error)
        if backup := row.failed_drill:
            yield _of_backup(kinds.BACKUP_FAILED_DRILL, row, backup.id, since=backup.completed_at)


def _of_backup(kind: ProblemKind, row: DatabaseRow, backup_id: UUID, **more: Any) -> Problem:
    """Return a problem that links to a backup on pages, and names it in commands."""
    advice = f"{kind.remedy} The backup's ID is {backup_id}."
    return _item(kind, row, admin_path("jobs/backupjob", backup_id), doctor_advice=advice, **more)


def discovery_problems(scope: Scope) -> Iterator[Problem]:
    """Yield problems found by database auto-discovery: vanished databases and scan errors."""
    visible = scope.visible(Database.objects.filter(watch=True, watched__isnull=False))
    for database in _with_discovery_results(visible).order_by("name"):
        url = admin_path("jobs/database", database.pk)
        owner, since = database.user_id, database.watched_at
        vanished, problems = _json_strings(database.vanished), _json_strings(database.problems)
        if vanished:
            detail = f"{len(vanished)} no longer found on the server: {', '.join(vanished[:5])}."
            yield Problem(kinds.DATABASES_VANISHED, database.name, url, detail, since, user_id=owner)
        if problems:
            yield Problem(kinds.DISCOVERY_FAILED, database.name, url, problems[0], since, user_id=owner)


def _with_discovery_results(visible: QuerySet[Database]) -> QuerySet[Any]:
    selected = visible.only("name", "user", "watched_at")
    return selected.annotate(vanished=F("watched__vanished"), problems=F("watched__problems"))


def _json_strings(value: Any) -> list[str]:
    """Convert a JSON list of auto-discovery results to a list of strings.

    An item that is a pair of database names is reduced to the first (local) name.
    """
    items = value if isinstance(value, list) else []
    return [str(one[0]) if isinstance(one, list) and one else str(one) for one in items]


def offsite_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem for each database whose newest good backup has no off-site copy."""
    rows = scope.load(database_rows)
    newest = {row.good.id: row for row in rows if row.good is not None and not row.is_target}
    found = offsite_gaps(list(newest))
    for pk, row in newest.items():
        if pk in found:
            url = admin_path("jobs/backupjob", pk)
            place, advice = found[pk]
            yield _item(kinds.NO_OFFSITE_COPY, row, url, detail=f"Stored {place}", remedy=advice)


def _item(kind: ProblemKind, row: DatabaseRow, url: str | None = None, **more: Any) -> Problem:
    page = f"/admin/jobs/database/{row.database.pk}/overview/" if url is None else url
    return Problem(
        kind, row.database.name, page, user_id=row.database.user_id, about=(row.database.pk,), **more
    )
