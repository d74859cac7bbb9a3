"""The body of /metrics, in the Prometheus text format.

Every value is read from the database at scrape time. Web processes keep no counters, so they all report the
same values and a restart loses nothing. Totals over a time window ("in the last day") are therefore gauges.

A good backup is a completed one that is still stored. Schema-only backups do not count, and other partial
backups count only if the database has no full one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Iterator
from datetime import datetime, timedelta
from typing import Any
from uuid import UUID

from django.db import connection
from django.db.models import Case, Count, F, Min, OuterRef, Q, QuerySet, Subquery, Sum, When
from django.db.models.expressions import Combinable
from django.db.models.functions import Now
from django.utils import timezone
from prometheus_client import generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from dashboard.health.current import find_problems
from dashboard.health.detectors.storage_forecast import sas_expiry_of
from dashboard.health.pitr_kinds import PITR_KINDS
from dashboard.health.pitr_problems import servers_with_problems
from dashboard.health.problems import Problem, Scope, is_usable
from jobs.catalog.backup_queries import drilled_backups, finished_backups, good_backups
from jobs.catalog.directory_reports import reporting_workers, reports_of
from jobs.catalog.disk_space import last_space
from jobs.kinds import ROW_HISTORY
from jobs.models import (
    BackupJob,
    Database,
    NotificationTarget,
    QueuedJob,
    RestoreJob,
    TimelineLine,
    UsageSample,
)
from jobs.models.activity import REQUEUE_EVENTS
from jobs.models.base import Queue
from jobs.models.history import HISTORY, DrillOutcome, Status
from jobs.models.queue import IN_QUEUE, UNCHECKED, QueueStatus
from jobs.models.scope_queries import has_data, is_full, preferred_value
from jobs.models.unfinished import UNFINISHED, unfinished_sql
from jobs.models.worker import UPKEEP
from jobs.notifications.channel_settings import with_last_error
from jobs.pitr.windows import usable_bases, windows_of
from pgbr.version import fingerprint
from schedules.health import health_by_schedule, lagging_copies
from schedules.locks.status import database_locks
from schedules.models import Schedule

DATABASE_COLUMNS = (
    "name", "user__username", "has_full", "at", "size", "took", "last", "last_with_data", "tested_at",
    "restored_in", "proof", "preferred_proof",
)  # fmt: skip
DAY = timedelta(days=1)
FINAL_STATUSES = (Status.COMPLETED, Status.FAILED, Status.CANCELLED, UNFINISHED)
QUANTILES = {
    "job_duration_p50_seconds": 0.5,
    "job_duration_p95_seconds": 0.95,
    "job_duration_max_seconds": 1.0,
}
STATE_LABELS = {QueueStatus.PENDING.value: "waiting", QueueStatus.ACTIVE.value: "running"}

# Filtering on created_at lets the query use the same index as the job lists.
LAST_DAY_SQL = """
SELECT {status}, count(*) AS jobs,
    percentile_cont(%(quantiles)s) WITHIN GROUP (
        ORDER BY extract(epoch FROM completed_at - started_at)::double precision
    ) AS seconds
FROM {table} AS job
WHERE created_at >= now() - interval '1 day' AND status = ANY(%(ended)s) {condition}
GROUP BY 1
"""


class Gauges:
    """A set of Prometheus gauges with the same label names, filled one labelled object at a time."""

    def __init__(self, labels: list[str], **descriptions: str) -> None:
        """Create one Prometheus gauge per keyword: its name without `pgbr_`, mapped to its help text."""
        self._families = {
            name: GaugeMetricFamily(f"pgbr_{name}", text, labels=labels)
            for name, text in descriptions.items()
        }

    def add(self, labels: list[str], **values: float | datetime | None) -> None:
        """Add a sample with these labels to each gauge that is named by a keyword argument.

        Datetimes become Unix timestamps, and None adds no sample.
        """
        for name, value in values.items():
            if value is not None:
                number = value.timestamp() if isinstance(value, datetime) else float(value)
                self._families[name].add_metric(labels, number)

    def __iter__(self) -> Iterator[Metric]:
        return iter(self._families.values())


def _database_metrics() -> Iterable[Metric]:
    """Return the database metrics, using one query."""
    gauges = Gauges(
        ["database", "owner"],
        database_has_good_backup="1 if a successful backup with data is stored, otherwise 0.",
        database_has_full_backup="1 if a successful full backup is stored, otherwise 0.",
        database_last_success_timestamp_seconds="Completion time of the last successful backup.",
        database_last_success_size_bytes="Stored size of the last successful backup.",
        database_last_success_duration_seconds="Duration of the last successful backup.",
        database_last_proven_timestamp_seconds="Completion time of the last backup to pass a drill.",
        database_last_proven_restore_seconds="Restore time of the last backup to pass a drill.",
        database_disproven="1 if the last tested backup failed its drill, otherwise 0.",
        database_failing="1 if the last backup failed, otherwise 0. Cancelled backups are ignored.",
    )
    for row in _database_rows():
        gauges.add(
            [row.name, row.user__username],
            database_has_good_backup=row.at is not None,
            database_has_full_backup=row.has_full,
            database_last_success_timestamp_seconds=row.at,
            database_last_success_size_bytes=row.size,
            database_last_success_duration_seconds=row.took.total_seconds() if row.took is not None else None,
            database_last_proven_timestamp_seconds=row.tested_at,
            database_last_proven_restore_seconds=row.restored_in,
            database_disproven=DrillOutcome.FAILED in (row.proof, row.preferred_proof) if row.proof else None,
            database_failing=Status.FAILED in (row.last, row.last_with_data),
        )
    return gauges


def _database_rows() -> QuerySet[Any, Any]:
    of_this = BackupJob.objects.filter(database=OuterRef("pk"))
    took = F("completed_at") - F("started_at")
    good = good_backups(of_this).order_by("-completed_at")
    run = finished_backups(of_this).order_by("-completed_at")
    drilled = drilled_backups(of_this).order_by("-completed_at")
    passed = drilled.filter(proof=DrillOutcome.PASSED)
    return (
        Database.objects.order_by("name", "user_id")
        .annotate(full_at=Subquery(good.filter(is_full()).values("completed_at")[:1]))
        .annotate(
            has_full=Q(full_at__isnull=False),
            at=_newest(good, F("completed_at")),
            size=_newest(good, F("size")),
            took=_newest(good, took),
            last=Subquery(run.values("status")[:1]),
            last_with_data=Subquery(run.filter(has_data()).values("status")[:1]),
            tested_at=_newest(passed, F("completed_at")),
            restored_in=_newest(passed, F("restore_seconds")),
            proof=Subquery(drilled.values("proof")[:1]),
            preferred_proof=preferred_value(drilled, "proof"),
        )
        .values_list(*DATABASE_COLUMNS, named=True)
    )


def _newest(backups: QuerySet[BackupJob], value: Combinable) -> Case:
    """Return an SQL expression for `value` of a database's newest full backup.

    If there is no full backup, the newest backup that contains data is used.
    """
    full, with_data = (backups.filter(each).values(value=value)[:1] for each in (is_full(), has_data()))
    return Case(When(full_at__isnull=False, then=Subquery(full)), default=Subquery(with_data))


def _lock_metrics() -> Iterable[Metric]:
    labels = ["database", "owner", "source"]
    states = Gauges(
        [*labels, "state"],
        database_lock="Always 1. The state is compliance, governance, unlocked or unknown.",
    )
    times = Gauges(
        labels,
        database_locked_until_timestamp_seconds="End of the lock on the newest locked copy.",
        database_locked_backup_timestamp_seconds="Time of that copy's backup or base backup.",
    )
    databases = list(Database.objects.select_related("user").defer("facts", "watched").order_by("name"))
    found = database_locks(databases, with_pitr=True)
    for database in databases:
        for source, lock in found[database.pk].sources.items():
            values = [database.name, database.user.username, source]
            states.add([*values, lock.state], database_lock=1)
            times.add(
                values,
                database_locked_until_timestamp_seconds=lock.until,
                database_locked_backup_timestamp_seconds=lock.backup_at,
            )
    return [*states, *times]


def _queue_metrics() -> Iterable[Metric]:
    gauges = Gauges(["queue", "state"], queue_jobs="Number of queued or running jobs.")
    oldest = Gauges(
        ["queue"], queue_oldest_seconds="Wait time of the oldest job that is due, or 0 if there is none."
    )
    counted = QueuedJob.objects.filter(status__in=IN_QUEUE).order_by().values_list("queue", "status")
    found = {(queue, status): number for queue, status, number in counted.annotate(number=Count("*"))}
    due = QueuedJob.objects.filter(status=QueueStatus.PENDING, run_at__lte=Now()).order_by()
    due = due.filter(waits_for__in=("", UNCHECKED))  # More workers would not start a blocked job.
    waits = dict(due.values_list("queue").annotate(waits=Now() - Min("run_at")))
    for queue in Queue.values:
        for status, label in STATE_LABELS.items():
            gauges.add([queue, label], queue_jobs=found.get((queue, status), 0))
        oldest.add([queue], queue_oldest_seconds=waits[queue].total_seconds() if queue in waits else 0)
    return [*gauges, *oldest]


def _last_day_metrics() -> Iterable[Metric]:
    ends = Gauges(["queue", "status"], jobs_last_day="Jobs created in the last 24 hours, by final status.")
    times = Gauges(
        ["queue"],
        job_duration_p50_seconds="Median duration of successful jobs in the last 24 hours.",
        job_duration_p95_seconds="95th percentile duration of successful jobs in the last 24 hours.",
        job_duration_max_seconds="Maximum duration of successful jobs in the last 24 hours.",
    )
    for queue, model in HISTORY.items():
        found = _last_day_stats(model._meta.db_table)
        for status in FINAL_STATUSES:
            count = 0
            if status in found:
                count, _ = found[status]
            ends.add([queue, status], jobs_last_day=count)
        if Status.COMPLETED in found:
            _, durations = found[Status.COMPLETED]
            times.add([queue], **dict(zip(QUANTILES, durations, strict=True)))
    return [*ends, *times]


def _last_day_stats(table: str) -> dict[str, tuple[int, list[float]]]:
    """Return the number of jobs and the duration quantiles per final status, for the last 24 hours."""
    ended = [str(status) for status in FINAL_STATUSES]
    params: dict[str, Any] = {"quantiles": list(QUANTILES.values()), "ended": ended}
    # A row history only shares the queue and the table of restores.
    condition = f"AND kind <> '{ROW_HISTORY}'" if table == RestoreJob._meta.db_table else ""
    is_unfinished = "false" if table == BackupJob._meta.db_table else unfinished_sql("job")
    final_status = f"CASE WHEN {is_unfinished} THEN '{UNFINISHED}' ELSE status END"
    with connection.cursor() as cursor:
        cursor.execute(LAST_DAY_SQL.format(table=table, status=final_status, condition=condition), params)
        return {status: (number, seconds) for status, number, seconds in cursor.fetchall()}


def _requeue_metrics() -> Iterable[Metric]:
    gauges = Gauges(
        ["event"],
        job_put_back_last_day="Jobs requeued in the last 24 hours after a heartbeat timeout (stalled) "
        "or a worker shutdown (handed_back).",
    )
    recent = TimelineLine.objects.filter(event__in=REQUEUE_EVENTS, at__gte=Now() - DAY).order_by()
    found = dict(recent.values_list("event").annotate(number=Count("*")))
    for event in REQUEUE_EVENTS:
        gauges.add([event], job_put_back_last_day=found.get(event, 0))
    return gauges


def _notification_metrics() -> Iterable[Metric]:
    """Return the notification metrics, using one query."""
    gauges = Gauges(
        ["target", "owner"],
        notification_target_failing="1 if the channel's last notification was not delivered, otherwise 0.",
    )
    targets = with_last_error(NotificationTarget.objects.filter(enabled=True)).select_related("user")
    for target in targets.order_by("name", "user_id"):
        gauges.add([target.name, target.user.username], notification_target_failing=bool(target.trouble))
    return gauges


def _schedule_metrics() -> Iterable[Metric]:
    """Return the schedule metrics, using four queries for any number of schedules."""
    gauges = Gauges(
        ["schedule", "database", "owner"],
        schedule_enabled="1 if the schedule is enabled, otherwise 0.",
        schedule_overdue="1 if a scheduled run should have started and has not, otherwise 0.",
        schedule_broken="1 if the schedule cannot run, otherwise 0. Its page shows the reason.",
        schedule_failures="Number of failed runs since the last successful run.",
        schedule_drill_failing="1 if the last scheduled drill failed or could not run, otherwise 0.",
        schedule_copies_lagging="Number of failed or late copies to additional storages.",
        schedule_next_run_timestamp_seconds="Time of the next scheduled run.",
        schedule_last_success_timestamp_seconds="Completion time of the last successful backup.",
        schedule_last_success_size_bytes="Stored size of the last successful backup.",
    )
    everything = Schedule.objects.order_by("name", "user_id")
    states = health_by_schedule(everything)
    newest = [state.last_success_id for state in states.values() if state.last_success_id]
    sizes: dict[Any, int | None] = dict(BackupJob.objects.filter(pk__in=newest).values_list("pk", "size"))
    for pk, *labels in everything.values_list("pk", "name", "database__name", "user__username"):
        if (state := states.get(pk)) is None:  # It was created between the two queries.
            continue
        gauges.add(
            labels,
            schedule_enabled=state.enabled,
            schedule_overdue=state.overdue,
            schedule_broken=bool(state.broken),
            schedule_failures=state.failures,
            schedule_drill_failing=state.failed_drill is not None,
            schedule_copies_lagging=state.copies_lagging,
            schedule_next_run_timestamp_seconds=state.next_run_at if state.enabled else None,
            schedule_last_success_timestamp_seconds=state.last_success,
            schedule_last_success_size_bytes=sizes.get(state.last_success_id),
        )
    return gauges


def _storage_metrics(scope: Scope) -> Iterable[Metric]:
    """Return the storage metrics, using four queries."""
    gauges = Gauges(
        ["storage", "owner"],
        storage_usable="1 if the storage passed its last test, otherwise 0. Absent until the first test.",
        storage_tested_timestamp_seconds="Time of the last storage test.",
        storage_used_bytes="Total size of the stored backups, sampled every few minutes.",
        storage_copies="Number of stored backup files, sampled every few minutes.",
        storage_copies_lagging="Copies that failed or are missing 15 minutes after their backup started.",
        storage_free_bytes="Free space on a local storage's disk, as a worker measured it.",
        storage_size_bytes="Total size of a local storage's disk.",
        storage_needed_bytes="Free space that the next backups to a local storage's disk need.",
        storage_space_low="1 if a local storage is running out of space, otherwise 0.",
        storage_directory_wrong="1 if a worker does not see a local storage's directory, otherwise 0.",
        storage_sas_expiry_timestamp_seconds="Time at which an Azure storage's SAS token expires.",
    )
    used = _usage_by_storage()
    late = dict(lagging_copies().order_by().values_list("storage_id").annotate(number=Count("*")))
    workers = reporting_workers()
    for storage in scope.all_storages:
        usable = is_usable(storage)
        stored, copies = used.get(storage.pk, (0, 0))
        labels = [storage.name, storage.user.username if storage.user else ""]
        if (space := last_space(storage)) and space.is_current:
            gauges.add(
                labels,
                storage_free_bytes=space.free,
                storage_size_bytes=space.total,
                storage_needed_bytes=space.needed,
                storage_space_low=space.is_low,
            )
        errors = [error for _, error in reports_of(storage, workers)]
        gauges.add(
            labels,
            storage_directory_wrong=any(errors) if errors else None,
            storage_sas_expiry_timestamp_seconds=sas_expiry_of(storage),
            storage_usable=usable,
            storage_tested_timestamp_seconds=storage.tested_at,
            storage_used_bytes=stored,
            storage_copies=copies,
            storage_copies_lagging=late.get(storage.pk, 0),
        )
    return gauges


def _usage_by_storage() -> dict[UUID, tuple[int, int]]:
    """Return the bytes and number of copies in each storage, from the latest sample."""
    day = UsageSample.objects.order_by("-day").values_list("day", flat=True).first()
    if day is None:
        return {}
    rows = UsageSample.objects.filter(day=day).order_by().values_list("storage_id")
    return {pk: (stored, number) for pk, stored, number in rows.annotate(Sum("bytes"), Sum("copies"))}


def _worker_metrics(scope: Scope) -> Iterable[Metric]:
    alive = Gauges(["role"], workers="Live worker processes, by queue. The upkeep role runs schedules.")
    slots = Gauges(["queue"], worker_slots="Number of jobs that the live workers can run concurrently.")
    working = [process for process in scope.workers if process.is_live]
    counted = Counter(process.role for process in working)
    for role in (*Queue.values, UPKEEP):
        alive.add([role], workers=counted[role])
    for queue in Queue.values:
        slots.add([queue], worker_slots=sum(one.concurrency for one in working if one.role == queue))
    return [*alive, *slots]


def _problem_metrics(found: Iterable[Problem]) -> Iterable[Metric]:
    gauges = Gauges(["kind", "level"], problems="Number of current problems. Absent if there are none.")
    for kind, number in Counter(problem.kind for problem in found).items():
        gauges.add([kind.key, kind.label.lower()], problems=number)
    return gauges


def _pitr_metrics(scope: Scope) -> Iterable[Metric]:
    """Return the metrics of point-in-time recovery for every server, with or without problems."""
    gauges = Gauges(
        ["server"],
        pitr_enabled="1 if point-in-time recovery is enabled, otherwise 0.",
        pitr_windows="Number of recovery windows.",
        pitr_window_start_timestamp_seconds="Start of the newest recovery window.",
        pitr_window_end_timestamp_seconds="End of the newest recovery window.",
        pitr_lag_seconds="Time since all of the server's WAL was last known to be stored.",
        pitr_lag_bytes="WAL that is written but not yet stored.",
        pitr_retained_bytes="WAL that pgbr's slot keeps on the server.",
        pitr_base_backup_timestamp_seconds="Completion time of the newest base backup.",
        pitr_drill_timestamp_seconds="Completion time of the last recovery drill.",
        pitr_drill_duration_seconds="Duration of the last recovery drill, unless it failed.",
    )
    problems = Gauges(["server", "kind"], pitr_problem="1 if the server has this problem, otherwise 0.")
    for server, found in scope.load(servers_with_problems).items():
        windows, base = windows_of(server), usable_bases(server).last()
        gauges.add(
            [server.name],
            pitr_enabled=server.enabled,
            pitr_windows=len(windows),
            pitr_window_start_timestamp_seconds=windows[-1].start if windows else None,
            pitr_window_end_timestamp_seconds=windows[-1].end if windows else None,
            pitr_base_backup_timestamp_seconds=base.consistent_at if base else None,
            pitr_drill_timestamp_seconds=server.drill_at,
            pitr_drill_duration_seconds=server.drill_seconds,
        )
        if server.enabled:
            lag = timezone.now() - (server.caught_up_at or server.created_at)
            gauges.add(
                [server.name],
                pitr_lag_seconds=max(lag.total_seconds(), 0),
                pitr_lag_bytes=server.lag_bytes,
                pitr_retained_bytes=server.retained_bytes,
            )
        present = {problem.kind for problem in found}
        for kind in PITR_KINDS:
            problems.add([server.name, kind.short_key], pitr_problem=kind in present)
    return [*gauges, *problems]


def collect_metrics() -> Iterator[Metric]:
    """Yield every metric with its current values."""
    build = Gauges(["code"], build_info="Always 1. The label identifies the running build.")
    build.add([fingerprint()], build_info=1)
    yield from build
    scope = Scope()
    yield from _problem_metrics(find_problems(scope))
    yield from _database_metrics()
    yield from _lock_metrics()
    yield from _schedule_metrics()
    yield from _queue_metrics()
    yield from _last_day_metrics()
    yield from _requeue_metrics()
    yield from _worker_metrics(scope)
    yield from _storage_metrics(scope)
    yield from _notification_metrics()
    yield from _pitr_metrics(scope)


def render_metrics() -> bytes:
    """Return the body of /metrics."""
    return generate_latest(_Collector())


class _Collector(Collector):
    def collect(self) -> Iterator[Metric]:
        return collect_metrics()
