"""The one list of problems, which feeds the Overview, `status`, `doctor`, the metrics and notifications."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

from dashboard.health import pitr_problems, schedule_problems
from dashboard.health.detectors import (
    blocking_jobs,
    databases,
    kept_data,
    lost,
    setup,
    storage_forecast,
    storages,
    suspect_jobs,
    workers,
)
from dashboard.health.problems import Problem, Scope

# Likely root causes come first.
DETECTORS: list[Callable[[Scope], Iterable[Problem]]] = [
    setup.config_problems,
    databases.switch_problems,
    databases.change_problems,
    blocking_jobs.blocking_problems,
    workers.worker_problems,
    schedule_problems.destination_problems,
    storages.storage_problems,
    storage_forecast.risk_problems,
    storages.extension_problems,
    lost.loss_problems,
    schedule_problems.schedule_problems,
    pitr_problems.server_problems,
    suspect_jobs.suspect_job_problems,
    kept_data.kept_data_problems,
    storages.anomaly_problems,
    storages.corrupt_copy_problems,
    schedule_problems.self_backup_problems,
    databases.client_tool_problems,
    databases.backup_problems,
    databases.latest_backup_problems,
    databases.discovery_problems,
    databases.offsite_problems,
    setup.channel_problems,
]


def find_problems(scope: Scope) -> list[Problem]:
    problems: list[Problem] = []
    for detect in DETECTORS:
        problems += detect(scope)
    return problems


def notified_problems() -> Iterator[Problem]:
    """Yield the problems that may have alerts. This runs every few seconds, so it skips the databases' rows.

    Their failed jobs and large changes are notified as events instead.
    """
    scope = Scope()
    for detect in DETECTORS:
        if detect.__module__ != databases.__name__:
            yield from detect(scope)
