"""Per-target notification metrics: whether deliveries are failing."""

from __future__ import annotations

from collections.abc import Iterable

from prometheus_client.core import Metric

from dashboard.metrics.gauges import Gauges
from jobs.models import NotificationTarget
from jobs.notifications.targets import with_last_error


def collect_metrics() -> Iterable[Metric]:
    """Return the notification metrics, using one query."""
    gauges = Gauges(
        ["target", "owner"],
        notification_target_failing="1 when the newest message to it did not get through, else 0.",
    )
    targets = with_last_error(NotificationTarget.objects.filter(enabled=True)).select_related("user")
    for target in targets.order_by("name", "user_id"):
        gauges.add([target.name, target.user.username], notification_target_failing=bool(target.trouble))
    return gauges
