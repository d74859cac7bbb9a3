"""A helper for building Prometheus gauge families row by row."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime

from prometheus_client.core import GaugeMetricFamily, Metric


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
