"""The body of /metrics, in the Prometheus text format.

Every value is read from the database at scrape time. Web processes keep no counters, so they all report the
same values and a restart loses nothing. Totals over a time window ("in the last day") are therefore gauges.
"""

from __future__ import annotations

from collections.abc import Iterator

from prometheus_client import CONTENT_TYPE_LATEST, CollectorRegistry, generate_latest
from prometheus_client.core import GaugeMetricFamily, Metric
from prometheus_client.registry import Collector

from dashboard.metrics import databases, jobs, notifications, schedules, storages, workers
from pgbr.version import fingerprint

CONTENT_TYPE = CONTENT_TYPE_LATEST


class MetricsCollector(Collector):
    """A collector of all metrics, created per scrape. Global registration would collect them twice."""

    def collect(self) -> Iterator[Metric]:
        yield _build_info()
        for part in (databases, schedules, jobs, workers, storages, notifications):
            yield from part.collect_metrics()


def render_metrics() -> bytes:
    registry = CollectorRegistry(auto_describe=False)
    registry.register(MetricsCollector())
    return generate_latest(registry)


def _build_info() -> Metric:
    family = GaugeMetricFamily("pgbr_build_info", "Always 1: which code answers.", labels=["code"])
    family.add_metric([fingerprint()], 1)
    return family
