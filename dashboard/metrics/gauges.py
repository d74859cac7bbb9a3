"""A helper for building Prometheus gauge families row by row."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from prometheus_client.core import GaugeMetricFamily, Metric


class Gauges:
    """Gauge families that share their labels. Each row adds a sample to some of them."""

    def __init__(self, labels: list[str], **descriptions: str) -> None:
        """Create the families from their names, without the `pgbr_` prefix, and their help texts."""
        self._families = {
            name: GaugeMetricFamily(f"pgbr_{name}", text, labels=labels)
            for name, text in descriptions.items()
        }

    def add(self, labels: list[str], **values: float | datetime | None) -> None:
        """Add one sample per value. Datetimes become Unix timestamps, and None adds no sample."""
        for name, value in values.items():
            if value is not None:
                number = value.timestamp() if isinstance(value, datetime) else float(value)
                self._families[name].add_metric(labels, number)

    def __iter__(self) -> Iterator[Metric]:
        return iter(self._families.values())
