"""Creating a worker with its processors and maintenance tasks.

Importing this module loads all the code that its processes run. They then share its memory, and an upgrade of
the files cannot mix two versions.
"""

from __future__ import annotations

import schedules.reruns  # noqa: F401  # The hooks would import it only when a backup fails.
from dashboard.wiring.handlers import KindProcessor
from dashboard.wiring.upkeep import TASKS
from jobs.worker.supervisor import Supervisor, create_supervisor


def create_worker(queues: list[str], concurrency: int, *, drain: bool = False) -> Supervisor:
    return create_supervisor(queues, concurrency, KindProcessor(), TASKS, drain=drain)
