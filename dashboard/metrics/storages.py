"""Per-storage metrics: the last test result, usage, and lagging copies."""

from __future__ import annotations

from collections.abc import Iterable
from uuid import UUID

from django.db.models import Count, Sum
from prometheus_client.core import Metric

from dashboard import queries
from dashboard.metrics.gauges import Gauges
from jobs.health.problems import is_usable
from jobs.models import Storage, UsageSample
from schedules.health import lagging_copies


def collect_metrics() -> Iterable[Metric]:
    """Return the storage metrics, using four queries."""
    gauges = Gauges(
        ["storage", "owner"],
        storage_usable="1 when it passed its last test, 0 when not; no sample before the first.",
        storage_tested_timestamp_seconds="When it was tested last.",
        storage_used_bytes="Of all that is stored there, as last counted (every few minutes).",
        storage_copies="Artifacts that are stored there, as last counted.",
        storage_copies_lagging="Copies that failed, or are not there 15 minutes after their backup began.",
    )
    used = _usage_by_storage()
    late = dict(lagging_copies().order_by().values_list("storage_id").annotate(number=Count("*")))
    everything = list(Storage.objects.select_related("user").order_by("name", "user_id"))
    default = queries.pick_default_storage(everything)
    for storage in everything:
        usable = is_usable(storage) if default else None
        stored, copies = used.get(storage.pk, (0, 0))
        gauges.add(
            [storage.name, storage.user.username if storage.user else ""],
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
