"""The body of /api/status: workers, storages, and schedules with problems."""

from __future__ import annotations

from typing import Any

from django.contrib.auth.models import User

from dashboard import queries
from dashboard.home import attention, findings, planned
from jobs.services import visible_to
from jobs.stores import default_storage
from pgbr.invocation import command
from schedules.models import Schedule

MOST = 50  # The limit on sentences in "attention".
WORDS = {
    attention.BROKEN: "broken",
    attention.UNTIMELY: "overdue",
    attention.REPEATED: "failing",
    attention.DRILL: "drill_failed",
}


def status(user: User | None) -> dict[str, Any]:
    """Return the instance's status as seen by `user`, or all of it for a monitoring token (None).

    `problems` lists sentences about the instance and is empty when it is working. `schedules` counts the
    schedules with problems and `attention` describes them.
    """
    workers, default = queries.workers_per_queue(queries.processes()), default_storage()
    storages = [queries.storage_state(row, default) for row in queries.storages_of(user).order_by("name")]
    problems = [
        f"No worker takes {queue} jobs: start one with `{command('runworker')}`."
        for queue in queries.idle_queues(workers)
    ]
    problems += [
        f"The default storage {state['name']!r} failed its last test: see /admin/jobs/storage/."
        for state in storages
        if state["default"] and state["usable"] is False
    ]
    troubles = _troubles(user)
    verdict = "attention" if troubles["attention"] else "ok"
    return {
        "status": "down" if problems else verdict,
        "problems": problems,
        "queues": workers,
        "storages": storages,
        **troubles,
    }


def _troubles(user: User | None) -> dict[str, Any]:
    schedules = Schedule.objects.all() if user is None else visible_to(user, Schedule.objects.all())
    troubles = planned.in_trouble_of(schedules)
    items = [item for item in findings.schedules([], troubles) if item.kind in WORDS]
    counts = {word: sum(item.kind is kind for item in items) for kind, word in WORDS.items()}
    sentences = [f"The schedule {item.sentence}" for item in items[:MOST]]
    return {"schedules": {"total": schedules.count(), **counts}, "attention": sentences}
