"""The body of /api/status: workers, storages, and schedules with problems."""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.contrib.auth.models import User

from dashboard import queries
from dashboard.home import problem_kinds
from dashboard.home.problems import schedule_problems
from dashboard.home.schedules import unhealthy_schedules
from jobs.catalog.storages import default_storage
from jobs.health.problems import roles_without_worker, worker_states
from jobs.services import visible_to
from pgbr.invocation import command
from schedules.models import Schedule

MAX_SENTENCES = 50  # The limit on sentences in "attention".
PROBLEM_KEYS = {
    problem_kinds.SCHEDULE_BROKEN: "broken",
    problem_kinds.SCHEDULE_OVERDUE: "overdue",
    problem_kinds.SCHEDULE_FAILING: "failing",
    problem_kinds.SCHEDULE_DRILL_FAILED: "drill_failed",
}


def instance_status(user: User | None) -> dict[str, Any]:
    """Return the state of workers, storages and schedules as the dict that /api/status serves.

    It covers what `user` can see, or everything for a monitoring token (None). `problems` lists sentences
    about the instance and is empty when it is working. `schedules` counts the schedules with problems and
    `attention` describes them.
    """
    processes, default = worker_states(), default_storage()
    storages = [
        queries.storage_state(row, default) for row in queries.visible_storages(user).order_by("name")
    ]
    problems = [
        f"No worker takes {queue} jobs: start one with `{command('runworker')}`."
        for queue in roles_without_worker(processes, settings.PROCESSORS)
    ]
    problems += [
        f"The default storage {state['name']!r} failed its last test: see /admin/jobs/storage/."
        for state in storages
        if state["default"] and state["usable"] is False
    ]
    schedules = _schedule_status(user)
    verdict = "attention" if schedules["attention"] else "ok"
    return {
        "status": "down" if problems else verdict,
        "problems": problems,
        "queues": queries.workers_per_queue(processes),
        "storages": storages,
        **schedules,
    }


def _schedule_status(user: User | None) -> dict[str, Any]:
    schedules = Schedule.objects.all() if user is None else visible_to(user, Schedule.objects.all())
    unhealthy = unhealthy_schedules(schedules)
    items = [item for item in schedule_problems([], unhealthy) if item.kind in PROBLEM_KEYS]
    counts = {key: sum(item.kind is kind for item in items) for kind, key in PROBLEM_KEYS.items()}
    sentences = [f"The schedule {item.sentence}" for item in items[:MAX_SENTENCES]]
    return {"schedules": {"total": schedules.count(), **counts}, "attention": sentences}
