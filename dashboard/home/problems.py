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
from dashboard.home import problem_kinds as kinds
from dashboard.home.databases import DatabaseRow, DatabaseState
from dashboard.home.problem_kinds import AttentionItem, LazyUrl, ProblemKind
from dashboard.home.schedules import ScheduleWithHealth
from jobs.backup.anomalies import open_alarms
from jobs.catalog.copier.offsite import backups_without_offsite_copy
from jobs.catalog.sweep.task import last_sweep_error, last_sweep_time
from jobs.health.pitr import server_path
from jobs.health.problems import (
    ALL_OPERATIONS,
    WorkerState,
    is_stranded,
    last_test_error,
    roles_without_worker,
)
from jobs.host.identity import host_of
from jobs.models import BackupJob, Database, NotificationTarget, PitrServer, Storage
from jobs.models.worker import UPKEEP
from jobs.notifications.channel_settings import with_last_error
from jobs.pgtools.dump.scope import Coverage
from jobs.pgtools.programs.binaries import INSTALLABLE, install_advice
from jobs.pitr.problems import problems_of
from jobs.roles import owner_label
from jobs.services import visible_to
from pgbr.invocation import command
from schedules import self_backup
from schedules.admin.columns import OVERDUE_DETAIL
from schedules.models import Schedule
from schedules.pings import HAS_PING_URL
from schedules.problems import blocking_error, overdue_since

NO_WORKERS_DETAIL = "Jobs stay queued until a worker starts."
IDLE_QUEUE_DETAIL = "Its jobs stay queued until a worker starts."
ASK_SUPERUSER_REMEDY = "Ask a superuser, who can see the error and fix it."
NO_UPKEEP_DETAIL = "Schedules do not run, and expired backups are not deleted."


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
    yield from pitr_problems(user)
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
        since = max(last_seen.values(), default=None)
        yield AttentionItem(kinds.NO_WORKERS, "No worker is running", url, NO_WORKERS_DETAIL, since)
        return
    for queue in idle:
        yield AttentionItem(
            kinds.QUEUE_WITHOUT_WORKER, f"The {queue} queue", url, IDLE_QUEUE_DETAIL, last_seen.get(queue)
        )
    if roles_without_worker(processes, [UPKEEP]):
        yield AttentionItem(
            kinds.QUEUE_WITHOUT_WORKER, "Maintenance (upkeep)", url, NO_UPKEEP_DETAIL, last_seen.get(UPKEEP)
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
        url = _page("jobs_storage", storage.pk)
        name = f"{storage.name} (the default storage)" if storage == default else storage.name
        owner = _owner_label(user, storage.user) if storage.user else ""
        if user.is_superuser or storage.user_id == user.pk:
            yield AttentionItem(kind, name, url, detail, since, owner)
        else:
            yield AttentionItem(kind, name, url, since=since, remedy=ASK_SUPERUSER_REMEDY)


def _storage_problem(storage: Storage) -> tuple[ProblemKind, str, datetime | None] | None:
    if error := last_test_error(storage, ALL_OPERATIONS):
        return kinds.STORAGE_TEST_FAILED, error, storage.tested_at
    if error := last_sweep_error(storage):
        return kinds.SWEEP_FAILED, error, last_sweep_time(storage)
    if is_stranded(storage):
        detail = (
            f"It is a directory on the host {host_of(storage.home)}, where no worker has run for days, so "
            "its backups are unreachable. Start a worker there. An S3 bucket is reachable from every host."
        )
        return kinds.SWEEP_FAILED, detail, last_sweep_time(storage)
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
        remedy = f"Run `{command('pgtools install')} {major}` on the worker's host."
        remedy = remedy if major in INSTALLABLE else install_advice(major)
        detail = f"The server runs PostgreSQL {major}, but the newest client tools are version {newest}."
        yield _item(kinds.CLIENT_TOOLS_TOO_OLD, row, detail=detail, remedy=remedy)


def schedule_problems(
    rows: Iterable[DatabaseRow], unhealthy: Iterable[ScheduleWithHealth]
) -> Iterator[AttentionItem]:
    """Yield the problems of the given schedules.

    A failure that is already reported for the database is not repeated for its schedule.
    """
    of_database = {row.database.pk: row for row in rows}
    for one in unhealthy:
        row = of_database.get(one.schedule.database_id)
        owner = row.owner if row else ""
        failing = row is not None and row.state is DatabaseState.FAILING
        for kind, detail, since in _problems_of_schedule(one, failing=failing):
            url = _page("schedules_schedule", one.schedule.pk)
            yield AttentionItem(kind, one.schedule.name, url, detail, since, owner)
        drill = one.health.failed_drill
        reported = row.failed_drill if row else None
        if one.drill_failed and drill and not (reported and reported.id == drill.backup_id):
            url = _page("jobs_restorejob", drill.id)
            yield AttentionItem(
                kinds.SCHEDULE_DRILL_FAILED, one.schedule.name, url, drill.error, drill.at, owner
            )


def _problems_of_schedule(
    one: ScheduleWithHealth, *, failing: bool
) -> Iterator[tuple[ProblemKind, str, Any]]:
    schedule, health = one.schedule, one.health
    if error := blocking_error(schedule):
        yield kinds.SCHEDULE_BROKEN, error, None
    elif health.overdue:
        yield kinds.SCHEDULE_OVERDUE, OVERDUE_DETAIL, overdue_since(schedule, timezone.now())
    if schedule.enabled and health.failures and not failing:
        times = "Its last run failed." if health.failures == 1 else f"{health.failures} runs failed in a row."
        yield kinds.SCHEDULE_FAILING, times, health.last_success
    if health.copies_lagging:
        number = health.copies_lagging
        yield (
            kinds.COPIES_LAGGING,
            "1 copy is affected." if number == 1 else f"{number} copies are affected.",
            None,
        )
    if schedule.retention_error:
        yield kinds.RETENTION_FAILED, schedule.retention_error, None


def pitr_problems(user: User) -> Iterator[AttentionItem]:
    """Yield the problems of point-in-time recovery, which only superusers may know about."""
    for server in PitrServer.objects.all() if user.is_superuser else ():
        name, url = f"The server {server.name}", server_path(server)
        for one in problems_of(server):
            yield AttentionItem(
                kinds.PITR_KINDS[one.kind], name, url, one.detail, one.since, remedy=one.remedy
            )


def database_problems(rows: Iterable[DatabaseRow]) -> Iterator[AttentionItem]:
    """Yield problems for databases with no URL, a failed run, or missing backups or schedules."""
    add_url = str(reverse_lazy("admin:schedules_schedule_add"))
    for row in rows:
        backup_url = reverse_lazy("admin:jobs_database_backup", args=[row.database.pk])
        schedule_url = f"{add_url}?database={row.database.pk}"
        if not row.has_url:
            yield _item(kinds.NO_URL, row)
        elif row.run is not None and row.state is DatabaseState.FAILING:
            run = _page("jobs_backupjob", row.run.id)
            ended = row.run.completed_at
            yield _item(kinds.BACKUP_FAILED, row, run, detail=row.run.error, since=ended)
        elif row.good is None:
            yield _item(kinds.NO_GOOD_BACKUP, row, fix_url=backup_url, since=row.database.created_at)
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


def alarm_problems(user: User) -> Iterator[AttentionItem]:
    """Yield a problem for each backup with an unacknowledged anomaly alarm."""
    visible = visible_to(user, BackupJob.objects.filter(open_alarms())).select_related("user")
    for backup in visible.only("database_name", "user", "alarm", "completed_at").order_by("-completed_at"):
        url = _page("jobs_backupjob", backup.pk)
        alarms = backup.alarm or []
        detail = " ".join(alarms[:1]) + (f" And {len(alarms) - 1} more." if len(alarms) > 1 else "")
        owner = _owner_label(user, backup.user)
        yield AttentionItem(
            kinds.BACKUP_SHRANK, backup.database_name, url, detail, backup.completed_at, owner
        )


def damage_problems(rows: Iterable[DatabaseRow]) -> Iterator[AttentionItem]:
    """Yield a problem for each database whose newest backup has no intact copy."""
    for row in rows:
        if row.damaged is not None:
            url = _page("jobs_backupjob", row.damaged.id)
            yield _item(kinds.BACKUP_DAMAGED, row, url, detail=row.damaged.error)


def drill_problems(rows: Iterable[DatabaseRow]) -> Iterator[AttentionItem]:
    """Yield a problem for each database whose most recently tested backup failed its drill."""
    for row in rows:
        if row.failed_drill is not None:
            url = _page("jobs_backupjob", row.failed_drill.id)
            yield _item(kinds.BACKUP_FAILED_DRILL, row, url, since=row.failed_drill.completed_at)


def discovery_problems(user: User) -> Iterator[AttentionItem]:
    """Yield problems found by database auto-discovery: vanished databases and scan errors."""
    visible = visible_to(user, Database.objects.filter(watch=True, watched__isnull=False))
    for database in _with_discovery_results(visible).select_related("user").order_by("name"):
        url = _page("jobs_database", database.pk)
        owner, since = _owner_label(user, database.user), database.watched_at
        vanished, problems = _json_strings(database.vanished), _json_strings(database.problems)
        if vanished:
            detail = f"{len(vanished)} no longer found on the server: {', '.join(vanished[:5])}."
            yield AttentionItem(kinds.DATABASES_VANISHED, database.name, url, detail, since, owner)
        if problems:
            yield AttentionItem(kinds.DISCOVERY_FAILED, database.name, url, problems[0], since, owner)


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
    backups = BackupJob.objects.filter(pk__in=list(newest))
    found: Mapping[Any, str] = backups_without_offsite_copy(backups) if newest else {}
    for pk, row in newest.items():
        if pk in found:
            url = _page("jobs_backupjob", pk)
            yield _item(kinds.NO_OFFSITE_COPY, row, url, detail=found[pk])


def self_backup_problems(user: User) -> Iterator[AttentionItem]:
    """Yield a problem if backups are scheduled, but none of pgbr's own metadata database.

    Only superusers see it, because only they can fix it.
    """
    if user.is_superuser and self_backup.is_missing():
        add_url = reverse_lazy("self-backup")
        url = reverse_lazy("admin:schedules_schedule_changelist")
        yield AttentionItem(kinds.NO_SELF_BACKUP, "The metadata database", url, post_url=add_url)


def notification_problems(user: User, rows: Sequence[DatabaseRow]) -> Iterator[AttentionItem]:
    """Yield problems with notifications.

    These are targets whose latest delivery failed, and the absence of any tested target when no external
    monitoring is configured either.
    """
    targets = with_last_error(NotificationTarget.objects.filter(user=user, enabled=True))
    for target in targets:
        if target.trouble:
            url = _page("jobs_notificationtarget", target.pk)
            yield AttentionItem(kinds.NOTIFICATION_FAILED, target.name, url, target.trouble)
    tested = any(target.proven_at for target in targets)
    owns = any(not row.owner for row in rows)
    monitored = Schedule.objects.filter(HAS_PING_URL, user=user)
    if owns and not (tested or settings.METRICS_TOKEN or monitored.exists()):
        url = reverse_lazy("admin:jobs_notificationtarget_changelist")
        detail = "There is no tested notification channel."
        yield AttentionItem(kinds.NO_NOTIFICATIONS, "Nobody", url, detail, fix_url=url)


def _item(kind: ProblemKind, row: DatabaseRow, url: LazyUrl | None = None, **more: Any) -> AttentionItem:
    page = _page("jobs_database", row.database.pk) if url is None else url
    return AttentionItem(kind, row.database.name, page, owner=row.owner, **more)


def _page(model: str, pk: Any) -> LazyUrl:
    """Return the URL of an object's admin page. `model` has the form "jobs_database"."""
    return reverse_lazy(f"admin:{model}_change", args=[pk])


def _owner_label(user: User, owner: User | None) -> str:
    return "" if owner is None or owner.pk == user.pk else owner_label(owner)
