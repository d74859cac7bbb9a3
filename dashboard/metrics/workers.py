"""Worker metrics: live processes and their job slots."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable

from django.conf import settings
from prometheus_client.core import Metric

from dashboard.metrics.gauges import Gauges
from jobs.health.problems import worker_states
from jobs.models.worker import UPKEEP


def collect_metrics() -> Iterable[Metric]:
    """Return the worker metrics, using one query."""
    alive = Gauges(
        ["role"], workers="Worker processes alive, by the queue they serve; upkeep runs schedules."
    )
    slots = Gauges(["queue"], worker_slots="Jobs that the workers alive run at once.")
    working = [process for process in worker_states() if process.is_live]
    counted = Counter(process.role for process in working)
    for role in (*settings.PROCESSORS, UPKEEP):
        alive.add([role], workers=counted[role])
    for queue in settings.PROCESSORS:
        slots.add([queue], worker_slots=sum(one.concurrency for one in working if one.role == queue))
    return [*alive, *slots]
