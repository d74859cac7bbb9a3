"""The problems listed on the Overview: the shared list, and those of the user's databases and channels.

Data that other parts of the page have already loaded is passed in rather than queried again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any
from uuid import UUID

from django.conf import settings
from django.contrib.auth.models import User
from django.db.models import F, QuerySet

from dashboard.health import problem_kinds as kinds
from dashboard.health.database_rows import DatabaseRow
from dashboard.health.problem_kinds import ProblemKind
from dashboard.health.problems import (
    Problem,
    Scope,
    WorkerState,
    admin_path,
    find_problems,
)
from dashboard.health.server_problems import tie_to_databases
from dashboard.monitoring import queries
from jobs.access.roles import owner_label
from jobs.backup.offsite import offsite_gaps
from jobs.models import Database, NotificationTarget
from jobs.notifications.channel_settings import with_last_error
from jobs.services import visible_to
from jobs.switch_over.replacement import Move, moves_into
from pgbr.invocation import command
from pgbr.postgres.client.programs.binaries import INSTALLABLE, install_advice
from pgbr.postgres.dump.scope import Coverage
from schedules.models import Schedule
from schedules.pings import HAS_PING_URL

ASK_SUPERUSER_ADVICE = "Ask a pgbr superuser, who can see the error and fix it."
TARGET_HINT = "A database that only receives copies can be marked “Only a target” in its settings."


def overview_problems(user: User, scope: Scope, rows: Sequence[DatabaseRow]) -> list[Problem]:
    """Return all problems visible to the user, likely root causes first. `scope` is the user's."""
    moves = _pending_moves(user, rows)
    replacements = {move.source.pk: move for move in moves if move.target.added_for_restore}
    shared = list(tie_to_databases(_without_repetitions(find_problems(scope), rows), scope, replacements))
    found = [
        *map(_not_switched, replacements.values()),
        *shared,
        *client_tool_problems(rows, scope.workers),
        *_backup_problems(rows, shared, moves),
        *damage_problems(rows),
        *drill_problems(rows),
        *discovery_problems(user),
        *offsite_problems(rows),
        *notification_problems(user, rows),
    ]
    owners = _owner_labels(user, rows, found)
    return [
        replace(
            _for_viewer(one, scope),
            owner=owners.get(one.user_id, ""),
            url=settings.BASE_PATH + one.url,
            fix_url=one.fix_url and settings.BASE_PATH + one.fix_url,
        )
        for one in found
    ]


def _pending_moves(user: User, rows: Iterable[DatabaseRow]) -> list[Move]:
    """Return the restores that may await Switch over, oldest first. One into a known target is a copy."""
    ids = set()
    for row in rows:
        if row.database.added_for_restore or (row.good is None and not row.is_target):
            ids.add(row.database.pk)
    return moves_into(ids, user)[::-1]


def _backup_problems(
    rows: Sequence[DatabaseRow], shared: Iterable[Problem], moves: Iterable[Move]
) -> Iterable[Problem]:
    """Return the databases' problems. Skip those that `shared` reports as lost, unless they are failing."""
    lost = {problem.about[0] for problem in shared if problem.kind is kinds.NO_SURVIVOR}
    to_check = [row for row in rows if row.database.pk not in lost or row.is_failing]
    return database_problems(to_check, {move.target.pk: move for move in moves})


def _owner_labels(user: User, rows: Sequence[DatabaseRow], found: Iterable[Problem]) -> dict[int | None, str]:
    """Return the labels of the problems' owners by user id. The viewer's own label is empty."""
    owners: dict[int | None, str] = {row.database.user_id: row.owner for row in rows}
    owners[user.pk] = ""
    owner_ids = {problem.user_id for problem in found if problem.user_id}
    for other in User.objects.filter(pk__in=owner_ids - owners.keys()):
        owners[other.pk] = owner_label(other)
    return owners


def _without_repetitions(problems: Iterable[Problem], rows: Sequence[DatabaseRow]) -> Iterator[Problem]:
    """Leave out a schedule's failed run or drill if it is reported for its database."""
    reported = {
        kinds.SCHEDULE_FAILING: {row.database.pk for row in rows if row.is_failing},
        kinds.SCHEDULE_DRILL_FAILED: {row.failed_drill.id for row in rows if row.failed_drill},
    }
    return (one for one in problems if reported.get(one.kind, set()).isdisjoint(one.about))


def _for_viewer(problem: Problem, scope: Scope) -> Problem:
    """Mark the default storage, and hide an instance-wide storage's error, which may have a path or a key."""
    if "storage" not in problem.facts or problem.user_id is not None:
        return problem
    default = queries.pick_default_storage(scope.storages)
    if default and problem.url == admin_path("jobs/storage", default.pk):
        problem = replace(problem, label=f"{problem.name} (the default storage)")
    return problem if scope.is_superuser else replace(problem, detail="", remedy=ASK_SUPERUSER_ADVICE)


def client_tool_problems(rows: Iterable[DatabaseRow], processes: Iterable[WorkerState]) -> Iterator[Problem]:
    """Yield a problem for each database that is too new for every live worker's client tools.

    A version that pgbr can install is reported only once the database's backups fail. Nothing is reported
    unless a live backup worker has tools.
    """
    newest = max((one.newest_tools for one in processes if one.is_live and one.role == "backup"), default=0)
    for row in rows:
        major = row.version_num // 10000 if isinstance(row.version_num, int) else 0
        # The first backup installs a missing version, so that is a problem only once a backup has failed.
        installs_itself = major in INSTALLABLE and not row.is_failing
        if not newest or major <= newest or installs_itself:
            continue
        detail = f"The server runs PostgreSQL {major}, but the newest client tools are version {newest}."
        yield _item(kinds.CLIENT_TOOLS_TOO_OLD, row, detail=detail, remedy=install_advice(major))


def database_problems(rows: Iterable[DatabaseRow], moves: Mapping[UUID, Move]) -> Iterator[Problem]:
    """Yield problems for databases with no URL, a failed run, or missing backups or schedules."""
    for row in rows:
        backup_url = f"/admin/jobs/database/{row.database.pk}/backup/"
        schedule_url = f"/admin/schedules/schedule/add/?database={row.database.pk}"
        if not row.has_url:
            yield _item(kinds.NO_URL, row, admin_path("jobs/database", row.database.pk))
        elif row.run is not None and row.is_failing:
            run = admin_path("jobs/backupjob", row.run.id)
            ended = row.run.completed_at
            yield _item(kinds.BACKUP_FAILED, row, run, detail=row.run.error, since=ended)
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


def damage_problems(rows: Iterable[DatabaseRow]) -> Iterator[Problem]:
    """Yield a problem for each database whose newest backup has no intact copy."""
    for row in rows:
        if row.damaged is not None:
            url = admin_path("jobs/backupjob", row.damaged.id)
            yield _item(kinds.BACKUP_CORRUPT, row, url, detail=row.damaged.error)


def drill_problems(rows: Iterable[DatabaseRow]) -> Iterator[Problem]:
    """Yield a problem for each database whose most recently tested backup failed its drill."""
    for row in rows:
        if row.failed_drill is not None:
            url = admin_path("jobs/backupjob", row.failed_drill.id)
            yield _item(kinds.BACKUP_FAILED_DRILL, row, url, since=row.failed_drill.completed_at)


def discovery_problems(user: User) -> Iterator[Problem]:
    """Yield problems found by database auto-discovery: vanished databases and scan errors."""
    visible = visible_to(user, Database.objects.filter(watch=True, watched__isnull=False))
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


def offsite_problems(rows: Iterable[DatabaseRow]) -> Iterator[Problem]:
    """Yield a problem for each database whose newest good backup has no off-site copy."""
    newest = {row.good.id: row for row in rows if row.good is not None and not row.is_target}
    found = offsite_gaps(list(newest))
    for pk, row in newest.items():
        if pk in found:
            url = admin_path("jobs/backupjob", pk)
            place, advice = found[pk]
            yield _item(kinds.NO_OFFSITE_COPY, row, url, detail=f"Stored {place}", remedy=advice)


def notification_problems(user: User, rows: Sequence[DatabaseRow]) -> Iterator[Problem]:
    """Yield problems with notifications.

    These are targets whose latest delivery failed, and the absence of any tested target when no external
    monitoring is configured either.
    """
    targets = with_last_error(NotificationTarget.objects.filter(user=user, enabled=True))
    for target in targets:
        if target.trouble:
            url = admin_path("jobs/notificationtarget", target.pk)
            yield Problem(kinds.NOTIFICATION_FAILED, target.name, url, target.trouble)
    tested = any(target.proven_at for target in targets)
    owns = any(not row.owner for row in rows)
    monitored = Schedule.objects.filter(HAS_PING_URL, user=user)
    if owns and not (tested or settings.METRICS_TOKEN or monitored.exists()):
        url = "/admin/jobs/notificationtarget/"
        detail = "There is no tested notification channel."
        advice = f"Add one with `{command('channel add NAME --address ADDRESS --test')}`."
        yield Problem(kinds.NO_NOTIFICATIONS, "Nobody", url, detail, doctor_advice=advice, fix_url=url)


def _item(kind: ProblemKind, row: DatabaseRow, url: str | None = None, **more: Any) -> Problem:
    page = f"/admin/jobs/database/{row.database.pk}/overview/" if url is None else url
    return Problem(
        kind, row.database.name, page, user_id=row.database.user_id, about=(row.database.pk,), **more
    )
