"""The problems listed on the Overview.

Data that other parts of the page have already loaded is passed in rather than queried again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from datetime import datetime
from typing import Any

from django.conf import settings
from django.contrib.auth.models import User
from django.db.models import F, QuerySet
from django.urls import reverse_lazy
from django.utils import timezone

from dashboard import queries
from dashboard.home import problem_kinds
from dashboard.home.databases import DatabaseRow, DatabaseState
from dashboard.home.problem_kinds import AttentionItem, LazyUrl
from dashboard.home.schedules import ScheduleWithHealth
from jobs.backup.anomalies import open_alarms
from jobs.catalog.copier.offsite import backups_without_offsite_copy
from jobs.catalog.sweep.task import last_sweep_error, last_sweep_time
from jobs.health.problems import (
    ALL_OPERATIONS,
    WorkerState,
    is_stranded,
    last_test_error,
    roles_without_worker,
)
from jobs.host.identity import host_of
from jobs.models import BackupJob, Database, NotificationTarget, Storage
from jobs.models.worker import UPKEEP
from jobs.notifications.channel_settings import with_last_error
from jobs.pgtools.dump.scope import Coverage
from jobs.pgtools.programs.binaries import INSTALLABLE
from jobs.services import visible_to
from pgbr.invocation import command
from schedules import self_backup
from schedules.admin.columns import OVERDUE_DETAIL
from schedules.models import Schedule
from schedules.pings import HAS_PING_URL
from schedules.problems import blocking_error, overdue_since

NO_WORKERS_DETAIL = "Jobs wait until a worker is started."
IDLE_QUEUE_DETAIL = "Its jobs wait until one takes them."
ASK_SUPERUSER_REMEDY = "Whoever manages pgbr sees why, and can mend it."
NO_UPKEEP_DETAIL = "Schedules do not run, and nothing is cleared away."


def find_problems(
    user: User,
    rows: Sequence[DatabaseRow],
    unhealthy: Iterable[ScheduleWithHealth],
    processes: Sequence[WorkerState],
) -> Iterator[AttentionItem]:
    """Yield all problems visible to the user, likely root causes first."""
    yield from worker_problems(processes)
    yield from storage_problems(user)
    yield from client_tool_problems(rows, processes)
    yield from schedule_problems(rows, unhealthy)
    yield from database_problems(rows)
    yield from alarm_problems(user)
    yield from damage_problems(rows)
    yield from drill_problems(rows)
    yield from discovery_problems(user)
    yield from offsite_problems(rows)
    yield from self_backup_problems(user)
    yield from notification_problems(user, rows)


def worker_problems(processes: Sequence[WorkerState]) -> Iterator[AttentionItem]:
    """Yield a problem for each queue without a worker, or just one if no queue has any."""
    url = reverse_lazy("admin:jobs_workerprocess_changelist")
    idle = roles_without_worker(processes, settings.PROCESSORS)
    last_seen: dict[str, datetime] = {}
    for one in processes:
        last_seen[one.role] = max(one.heartbeat_at, last_seen.get(one.role, one.heartbeat_at))
    if len(idle) == len(settings.PROCESSORS):
        yield AttentionItem(
            problem_kinds.NO_WORKERS,
            "No worker is running",
            url,
            NO_WORKERS_DETAIL,
            max(last_seen.values(), default=None),
        )
        return
    for queue in idle:
        yield AttentionItem(
            problem_kinds.QUEUE_WITHOUT_WORKER,
            f"The queue {queue}",
            url,
            IDLE_QUEUE_DETAIL,
            last_seen.get(queue),
        )
    if roles_without_worker(processes, [UPKEEP]):
        yield AttentionItem(
            problem_kinds.QUEUE_WITHOUT_WORKER, "Upkeep", url, NO_UPKEEP_DETAIL, last_seen.get(UPKEEP)
        )


def storage_problems(user: User) -> Iterator[AttentionItem]:
    """Yield a problem for each storage that failed its test or cannot be scanned.

    Only superusers see the error of an instance-wide storage, because it may contain a path or a key.
    """
    found = list(queries.visible_storages(user).select_related("user").order_by("name"))
    default = queries.pick_default_storage(found)
    for storage in found:
        if (problem := _storage_problem(storage)) is None:
            continue
        kind, detail, since = problem
        url = reverse_lazy("admin:jobs_storage_change", args=[storage.pk])
        name = f"{storage.name} (the default storage)" if storage == default else storage.name
        owner = _owner_label(user, storage.user) if storage.user else ""
        if user.is_superuser or storage.user_id == user.pk:
            yield AttentionItem(kind, name, url, detail, since, owner)
        else:
            yield AttentionItem(kind, name, url, since=since, remedy=ASK_SUPERUSER_REMEDY)


def _storage_problem(storage: Storage) -> tuple[problem_kinds.ProblemKind, str, datetime | None] | None:
    if error := last_test_error(storage, ALL_OPERATIONS):
        return problem_kinds.STORAGE_TEST_FAILED, error, storage.tested_at
    if error := last_sweep_error(storage):
        return problem_kinds.SWEEP_FAILED, error, last_sweep_time(storage)
    if is_stranded(storage):
        detail = (
            f"It is a folder of the machine {host_of(storage.home)}, where no worker has run for days: what "
            "lies in it is out of reach. Start one there; a bucket is within reach of every machine."
        )
        return problem_kinds.SWEEP_FAILED, detail, last_sweep_time(storage)
    return None


def client_tool_problems(
    rows: Iterable[DatabaseRow], processes: Iterable[WorkerState]
) -> Iterator[AttentionItem]:
    """Yield a problem for each database that is too new for every live worker's client tools.

    A version that pgbr can install is reported only once the database's backups fail. Nothing is reported
    unless a live backup worker has tools.
    """
    newest = max((one.newest_tools for one in processes if one.is_live and one.role == "backup"), default=0)
    for row in rows:
        major = row.version_num // 10000 if isinstance(row.version_num, int) else 0
        # The first backup installs a missing version, so that is a problem only once a backup has failed.
        installs_itself = major in INSTALLABLE and row.state is not DatabaseState.FAILING
        if not newest or major <= newest or installs_itself:
            continue
        remedy = f"Install them with `{command('pgtools install')} {major}` where the worker runs."
        detail = f"Its server runs PostgreSQL {major}, the newest tools are of {newest}."
        yield _database_item(problem_kinds.CLIENT_TOOLS_TOO_OLD, row, detail=detail, remedy=remedy)


def schedule_problems(
    rows: Iterable[DatabaseRow], unhealthy: Iterable[ScheduleWithHealth]
) -> Iterator[AttentionItem]:
    """Yield the problems of the given schedules.

    A failure that is already reported for the database is not repeated for its schedule.
    """
    of_database = {row.database.pk: row for row in rows}
    for one in unhealthy:
        row = of_database.get(one.schedule.database_id)
        failing = row is not None and row.state is DatabaseState.FAILING
        for kind, detail, since in _problems_of_schedule(one, failing=failing):
            url = reverse_lazy("admin:schedules_schedule_change", args=[one.schedule.pk])
            yield AttentionItem(kind, one.schedule.name, url, detail, since, row.owner if row else "")
        drill = one.health.failed_drill
        reported = row.disproven if row else None
        if one.schedule.enabled and drill and not (reported and reported.id == drill.backup_id):
            url = reverse_lazy("admin:jobs_restorejob_change", args=[drill.id])
            yield AttentionItem(
                problem_kinds.SCHEDULE_DRILL_FAILED,
                one.schedule.name,
                url,
                drill.error,
                drill.at,
                row.owner if row else "",
            )


def _problems_of_schedule(
    one: ScheduleWithHealth, *, failing: bool
) -> Iterator[tuple[problem_kinds.ProblemKind, str, Any]]:
    schedule, health = one.schedule, one.health
    if error := blocking_error(schedule):
        yield problem_kinds.SCHEDULE_BROKEN, error, None
    elif health.overdue:
        yield problem_kinds.SCHEDULE_OVERDUE, OVERDUE_DETAIL, overdue_since(schedule, timezone.now())
    if schedule.enabled and health.failures and not failing:
        times = "Its last run failed." if health.failures == 1 else f"{health.failures} runs failed in a row."
        yield problem_kinds.SCHEDULE_FAILING, times, health.last_success
    if health.copies_lagging:
        number = health.copies_lagging
        yield problem_kinds.COPIES_LAGGING, "1 copy." if number == 1 else f"{number} copies.", None
    if schedule.retention_error:
        yield problem_kinds.RETENTION_FAILED, schedule.retention_error, None


def database_problems(rows: Iterable[DatabaseRow]) -> Iterator[AttentionItem]:
    """Yield problems for databases with no URL, a failed run, or missing backups or schedules."""
    add_url = str(reverse_lazy("admin:schedules_schedule_add"))
    for row in rows:
        if not row.has_url:
            yield _database_item(problem_kinds.NO_URL, row)
        elif row.run is not None and row.state is DatabaseState.FAILING:
            run = reverse_lazy("admin:jobs_backupjob_change", args=[row.run.id])
            ended = row.run.completed_at
            yield _database_item(problem_kinds.BACKUP_FAILED, row, run, detail=row.run.said, since=ended)
        elif row.good is None:
            now = reverse_lazy("admin:jobs_database_backup", args=[row.database.pk])
            yield _database_item(problem_kinds.NO_GOOD_BACKUP, row, go=now, since=row.database.created_at)
        elif not row.good.scope.has_data:
            now = reverse_lazy("admin:jobs_database_backup", args=[row.database.pk])
            yield _database_item(problem_kinds.SCHEMA_ONLY_BACKUPS, row, go=now)
        elif not row.planned.runs:
            disabled = "Its schedule is switched off." if row.planned.exists else ""
            go = f"{add_url}?database={row.database.pk}"
            yield _database_item(problem_kinds.NOT_SCHEDULED, row, go="" if disabled else go, detail=disabled)
        elif not row.planned.includes_data:
            go = f"{add_url}?database={row.database.pk}"
            yield _database_item(
                problem_kinds.NOT_SCHEDULED, row, go=go, detail="Its scheduled backups are schema only."
            )
        if row.good is not None and row.good.scope.coverage is Coverage.SOME_DATA:
            detail = f"Newest backup with data: {row.good.scope.description}."
            yield _database_item(problem_kinds.NO_FULL_BACKUP, row, detail=detail)


def alarm_problems(user: User) -> Iterator[AttentionItem]:
    """Yield a problem for each backup with an unacknowledged anomaly alarm."""
    visible = visible_to(user, BackupJob.objects.filter(open_alarms())).select_related("user")
    for backup in visible.only("database_name", "user", "alarm", "completed_at").order_by("-completed_at"):
        url = reverse_lazy("admin:jobs_backupjob_change", args=[backup.pk])
        alarms = backup.alarm or []
        detail = " ".join(alarms[:1]) + (f" And {len(alarms) - 1} more." if len(alarms) > 1 else "")
        owner = _owner_label(user, backup.user)
        yield AttentionItem(
            problem_kinds.BACKUP_SHRANK, backup.database_name, url, detail, backup.completed_at, owner
        )


def damage_problems(rows: Iterable[DatabaseRow]) -> Iterator[AttentionItem]:
    """Yield a problem for each database whose newest backup has no intact copy."""
    for row in rows:
        if row.damaged is not None:
            url = reverse_lazy("admin:jobs_backupjob_change", args=[row.damaged.id])
            yield _database_item(problem_kinds.BACKUP_DAMAGED, row, url, detail=row.damaged.said)


def drill_problems(rows: Iterable[DatabaseRow]) -> Iterator[AttentionItem]:
    """Yield a problem for each database whose most recently tested backup failed its drill."""
    for row in rows:
        if row.disproven is not None:
            url = reverse_lazy("admin:jobs_backupjob_change", args=[row.disproven.id])
            yield _database_item(
                problem_kinds.BACKUP_FAILED_DRILL, row, url, since=row.disproven.completed_at
            )


def discovery_problems(user: User) -> Iterator[AttentionItem]:
    """Yield problems found by database auto-discovery: vanished databases and scan errors."""
    visible = visible_to(user, Database.objects.filter(watch=True, watched__isnull=False))
    for database in _with_discovery_results(visible).select_related("user").order_by("name"):
        url = reverse_lazy("admin:jobs_database_change", args=[database.pk])
        owner, since = _owner_label(user, database.user), database.watched_at
        vanished, problems = _json_strings(database.vanished), _json_strings(database.problems)
        if vanished:
            detail = f"{len(vanished)} vanished from its server: {', '.join(vanished[:5])}."
            yield AttentionItem(problem_kinds.DATABASES_VANISHED, database.name, url, detail, since, owner)
        if problems:
            yield AttentionItem(problem_kinds.DISCOVERY_FAILED, database.name, url, problems[0], since, owner)


def _with_discovery_results(visible: QuerySet[Database]) -> QuerySet[Any]:
    selected = visible.only("name", "user", "watched_at")
    return selected.annotate(vanished=F("watched__vanished"), problems=F("watched__problems"))


def _json_strings(value: Any) -> list[str]:
    """Convert a JSON list of auto-discovery results to a list of strings.

    An item that is a pair of database names is reduced to the first (local) name.
    """
    items = value if isinstance(value, list) else []
    return [str(one[0]) if isinstance(one, list) and one else str(one) for one in items]


def offsite_problems(rows: Iterable[DatabaseRow]) -> Iterator[AttentionItem]:
    """Yield a problem for each database whose newest good backup has no off-site copy."""
    newest = {row.good.id: row for row in rows if row.good is not None}
    found: Mapping[Any, str] = (
        backups_without_offsite_copy(BackupJob.objects.filter(pk__in=list(newest))) if newest else {}
    )
    for pk, row in newest.items():
        if pk in found:
            url = reverse_lazy("admin:jobs_backupjob_change", args=[pk])
            yield _database_item(problem_kinds.NO_OFFSITE_COPY, row, url, detail=found[pk])


def self_backup_problems(user: User) -> Iterator[AttentionItem]:
    """Yield a problem if backups are scheduled, but none of pgbr's own metadata database.

    Only superusers see it, because only they can fix it.
    """
    if user.is_superuser and self_backup.is_missing():
        add_url = reverse_lazy("self-backup")
        url = reverse_lazy("admin:schedules_schedule_changelist")
        yield AttentionItem(problem_kinds.NO_SELF_BACKUP, "pgbr's own database", url, press=add_url)


def notification_problems(user: User, rows: Sequence[DatabaseRow]) -> Iterator[AttentionItem]:
    """Yield problems with notifications.

    These are targets whose latest delivery failed, and the absence of any tested target when no external
    monitoring is configured either.
    """
    targets = with_last_error(NotificationTarget.objects.filter(user=user, enabled=True))
    for target in targets:
        if target.trouble:
            url = reverse_lazy("admin:jobs_notificationtarget_change", args=[target.pk])
            yield AttentionItem(problem_kinds.NOTIFICATION_FAILED, target.name, url, target.trouble)
    proven = any(target.proven_at for target in targets)
    owns = any(not row.owner for row in rows)
    if owns and not (
        proven or settings.METRICS_TOKEN or Schedule.objects.filter(HAS_PING_URL, user=user).exists()
    ):
        url = reverse_lazy("admin:jobs_notificationtarget_changelist")
        yield AttentionItem(problem_kinds.NO_NOTIFICATIONS, "Nobody", url, "No address was added and tested.")


def _database_item(
    kind: problem_kinds.ProblemKind, row: DatabaseRow, url: LazyUrl | None = None, **more: Any
) -> AttentionItem:
    page = reverse_lazy("admin:jobs_database_change", args=[row.database.pk]) if url is None else url
    return AttentionItem(kind, row.database.name, page, owner=row.owner, **more)


def _owner_label(user: User, owner: User | None) -> str:
    return "" if owner is None or owner.pk == user.pk else owner.get_username()
