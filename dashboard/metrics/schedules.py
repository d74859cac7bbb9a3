"""Per-schedule metrics: whether it runs on time and whether its runs succeed."""

from __future__ import annotations

from collections.abc import Iterable

from prometheus_client.core import Metric

from dashboard.metrics.gauges import Gauges
from jobs.models import BackupJob
from schedules.health import health_by_schedule
from schedules.models import Schedule


def collect_metrics() -> Iterable[Metric]:
    """Return the schedule metrics, using four queries for any number of schedules."""
    gauges = Gauges(
        ["schedule", "database", "owner"],
        schedule_enabled="1 when it is switched on, else 0.",
        schedule_overdue="1 when a run of it should have begun and has not, else 0.",
        schedule_broken="1 when it cannot run as it is: its page says why.",
        schedule_failures="Failed runs since the last one that succeeded.",
        schedule_drill_failing="1 when its last scheduled drill failed or could not run, else 0.",
        schedule_copies_lagging="Copies to its further storages that failed or are late.",
        schedule_next_run_timestamp_seconds="When it fires next.",
        schedule_last_success_timestamp_seconds="When its newest good backup was finished.",
        schedule_last_success_size_bytes="Of its newest good backup, as stored.",
    )
    everything = Schedule.objects.order_by("name", "user_id")
    states = health_by_schedule(everything)
    newest = [state.last_success_id for state in states.values() if state.last_success_id]
    sizes = dict(BackupJob.objects.filter(pk__in=newest).values_list("pk", "size"))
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
            schedule_last_success_size_bytes=sizes.get(state.last_success_id)
            if state.last_success_id
            else None,
        )
    return gauges
