"""The problem of a queue that has no worker, or of missing maintenance."""

from __future__ import annotations

from collections.abc import Iterator

from dashboard.health import problem_kinds as kinds
from dashboard.health.problems import Problem, Scope, roles_without_worker
from jobs.models.base import Queue
from jobs.models.worker import UPKEEP

WORKERS_PATH = "/admin/jobs/workerprocess/"


def worker_problems(scope: Scope) -> Iterator[Problem]:
    """Yield a problem for each queue, and for upkeep, that has no live process.

    If no process is alive at all, yield a single problem instead.
    """
    roles = [*Queue.values, UPKEEP]
    unserved = roles_without_worker(scope.workers, roles)
    seen = {one.role: one.heartbeat_at for one in sorted(scope.workers, key=lambda one: one.heartbeat_at)}
    if unserved == roles:
        yield Problem(
            kinds.NO_WORKERS, "No worker is running", WORKERS_PATH,
            "Jobs stay queued and schedules do not run.", max(seen.values(), default=None),
            key="", covers=tuple(f"worker {role}" for role in roles),
        )  # fmt: skip
        return
    for role in unserved:
        if role == UPKEEP:
            detail = "Schedules do not run, and expired backups are not deleted."
            yield Problem(
                kinds.NO_UPKEEP, "Maintenance (upkeep)", WORKERS_PATH, detail, seen.get(role), key=role
            )
        else:
            yield Problem(
                kinds.QUEUE_WITHOUT_WORKER, f"The {role} queue", WORKERS_PATH,
                "Its jobs stay queued until a worker starts.", seen.get(role),
                key=role, facts={"queue": role},
            )  # fmt: skip
