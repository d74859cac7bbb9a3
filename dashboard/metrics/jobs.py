"""Queue metrics: queued and running jobs, and the last day's results and requeued jobs."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from datetime import timedelta
from typing import Any

from django.conf import settings
from django.db import connection
from django.db.models import Count, Min
from django.db.models.functions import Now
from prometheus_client.core import Metric

from dashboard.metrics.gauges import Gauges
from jobs.models import QueuedJob, TimelineLine
from jobs.models.activity import PUT_BACK
from jobs.models.history import HISTORY, Status
from jobs.models.queue import IN_QUEUE, QueueStatus

DAY = timedelta(days=1)
FINAL_STATUSES = (Status.COMPLETED, Status.FAILED, Status.CANCELLED)
QUANTILES = {
    "job_duration_p50_seconds": 0.5,
    "job_duration_p95_seconds": 0.95,
    "job_duration_max_seconds": 1.0,
}
STATE_LABELS = {QueueStatus.PENDING.value: "waiting", QueueStatus.ACTIVE.value: "running"}

# Filtering on created_at lets the query use the same index as the job lists.
LAST_DAY_SQL = """
SELECT status, count(*) AS jobs,
    percentile_cont(%(quantiles)s) WITHIN GROUP (
        ORDER BY extract(epoch FROM completed_at - started_at)::double precision
    ) AS seconds
FROM {table}
WHERE created_at >= now() - interval '1 day' AND status = ANY(%(ended)s)
GROUP BY status
"""


def collect_metrics() -> Iterator[Metric]:
    yield from _queue_metrics()
    yield from _last_day_metrics()
    yield from _requeue_metrics()


def _queue_metrics() -> Iterable[Metric]:
    gauges = Gauges(["queue", "state"], queue_jobs="Jobs that wait or run.")
    oldest = Gauges(
        ["queue"], queue_oldest_seconds="How long the oldest job that is due has waited; 0: none."
    )
    counted = QueuedJob.objects.filter(status__in=IN_QUEUE).order_by().values_list("queue", "status")
    found = {(queue, status): number for queue, status, number in counted.annotate(number=Count("*"))}
    due = QueuedJob.objects.filter(status=QueueStatus.PENDING, run_at__lte=Now()).order_by()
    waits = dict(due.values_list("queue").annotate(waits=Now() - Min("run_at")))
    for queue in settings.PROCESSORS:
        for status, label in STATE_LABELS.items():
            gauges.add([queue, label], queue_jobs=found.get((queue, status), 0))
        oldest.add([queue], queue_oldest_seconds=waits[queue].total_seconds() if queue in waits else 0)
    return [*gauges, *oldest]


def _last_day_metrics() -> Iterable[Metric]:
    ends = Gauges(["queue", "status"], jobs_last_day="Jobs made in the last 24 hours, by how they ended.")
    times = Gauges(
        ["queue"],
        job_duration_p50_seconds="From start to end, of jobs of the last 24 hours that completed: median.",
        job_duration_p95_seconds="Of the same jobs: 95 in 100 were as fast or faster.",
        job_duration_max_seconds="Of the same jobs: the longest.",
    )
    for queue, model in HISTORY.items():
        found = _last_day_stats(model._meta.db_table)
        for status in FINAL_STATUSES:
            ends.add([queue, status], jobs_last_day=found[status][0] if status in found else 0)
        if Status.COMPLETED in found:
            times.add([queue], **dict(zip(QUANTILES, found[Status.COMPLETED][1], strict=True)))
    return [*ends, *times]


def _last_day_stats(table: str) -> dict[str, tuple[int, list[float]]]:
    aggregates: dict[str, Any] = {
        "quantiles": list(QUANTILES.values()),
        "ended": [status.value for status in FINAL_STATUSES],
    }
    with connection.cursor() as cursor:
        cursor.execute(LAST_DAY_SQL.format(table=table), aggregates)
        return {status: (number, seconds) for status, number, seconds in cursor.fetchall()}


def _requeue_metrics() -> Iterable[Metric]:
    gauges = Gauges(
        ["event"],
        job_put_back_last_day="Times in 24 hours that a job was taken from a silent worker (stalled) "
        "or handed back by one that stopped (handed_back).",
    )
    recent = TimelineLine.objects.filter(event__in=PUT_BACK, at__gte=Now() - DAY).order_by()
    found = dict(recent.values_list("event").annotate(number=Count("*")))
    for event in PUT_BACK:
        gauges.add([event], job_put_back_last_day=found.get(event, 0))
    return gauges
