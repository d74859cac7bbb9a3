"""Measure how long 10,000 simultaneously due schedules take to fire, and the heartbeat delay.

    python -m bench.tick [--schedules N] [--cases NAME ...] [--json FILE]

The workers run no backups, so only their upkeep process is measured, with production timings. That process
sends its heartbeat from the thread that runs the scheduler. The benchmark reports the longest gap between two
heartbeats in any worker, from before the schedules become due until after all have fired.
"""

from __future__ import annotations

import argparse
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from datetime import datetime, timedelta
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from bench.installation import TIMINGS  # Sets up Django for the imports below.

# isort: split

from django.contrib.auth.models import User
from django.core.management import call_command
from django.db.models import Max, Min
from django.db.models.functions import Now

from bench.processes import own_processes, stable_memory, watched
from bench.report import Section, add_json_option, at_most, conclude
from jobs.models import Database, QueuedJob, WorkerProcess
from schedules.models import Schedule
from tests.waiting import until
from tests.workers import RunningWorker

GROWTH_LIMIT = 60.0  # MB, for all processes of a worker together.
# The maximum seconds between heartbeats, which are due every 15. This is a third of the heartbeat timeout.
MAX_HEARTBEAT_GAP = 30.0
ZONES = ("UTC", "Europe/Berlin", "America/New_York", "Asia/Kolkata", "Australia/Lord_Howe")
BATCH = 1000


@dataclass(frozen=True)
class CaseResult:
    """The results of one case.

    `seconds` is the time from the first job to the last, including the pauses between ticks. `growth` is the
    largest memory growth of any worker, in MB. `longest_gap` is the longest time between two heartbeats, in
    seconds.
    """

    schedules: str
    workers: int
    seconds: float
    growth: float
    longest_gap: float


class HeartbeatTracker:
    """A tracker of the longest gap between two heartbeats of any one upkeep process."""

    def __init__(self) -> None:
        self.longest = 0.0
        self.beats = 0
        self._last: dict[str, datetime] = {}

    def look(self) -> int:
        """Poll for new heartbeats and return the number seen so far."""
        for name, at in WorkerProcess.objects.filter(role="upkeep").values_list("name", "heartbeat_at"):
            if name in self._last and self._last[name] != at:
                self.longest = max(self.longest, (at - self._last[name]).total_seconds())
                self.beats += 1
            self._last[name] = at
        return self.beats


def same(_: int) -> dict[str, Any]:
    return {"cron_expression": "30 2 * * *", "timezone": "Europe/Berlin"}


def different(number: int) -> dict[str, Any]:
    fields = (number % 60, number // 60 % 24, 1 + number // 1440 % 28)
    expression = "{} {} {} * *".format(*fields)
    return {"cron_expression": expression, "timezone": ZONES[number % len(ZONES)]}


def missed(number: int) -> dict[str, Any]:
    minutes = f"{number % 30}-{30 + number // 30 % 30}"
    return {"cron_expression": f"{minutes} * * * *", "timezone": ZONES[number // 900 % len(ZONES)]}


CASES: Mapping[str, tuple[Any, timedelta, int]] = {
    "one expression": (same, timedelta(0), 1),
    "distinct expressions": (different, timedelta(0), 1),
    "distinct expressions, three workers": (different, timedelta(0), 3),
    "a year of missed runs": (missed, timedelta(days=365), 1),
}


def measure(database: Database, name: str, count: int) -> CaseResult:
    timing, missed_for, number = CASES[name]
    _schedules(database, count, timing)
    with workers(number) as running:
        pids = [own_processes(worker.pid) for worker in running]
        idle = [stable_memory(of_one).total for of_one in pids]
        pulse = HeartbeatTracker()
        until(lambda: pulse.look() >= number, "every worker has sent a heartbeat", seconds=60)
        with ExitStack() as stack:
            watches = [stack.enter_context(watched(of_one)) for of_one in pids]
            Schedule.objects.update(next_run_at=Now() - missed_for)
            until(lambda: pulse.look() and _all_ticked(), "all schedules fire", seconds=600)
            times = QueuedJob.objects.aggregate(first=Min("created_at"), last=Max("created_at"))
            seen = pulse.beats
            until(lambda: pulse.look() >= seen + number, "the workers send another heartbeat", seconds=60)
    growth = max(watch.highest.total - before for watch, before in zip(watches, idle, strict=True))
    return CaseResult(
        schedules=name,
        workers=number,
        seconds=round((times["last"] - times["first"]).total_seconds(), 1),
        growth=round(growth, 1),
        longest_gap=round(pulse.longest, 1),
    )


def _all_ticked() -> bool:
    return not Schedule.objects.filter(last_slot__isnull=True).exists()


def _schedules(database: Database, count: int, timing: Any) -> None:
    QueuedJob.objects.all().delete()
    Schedule.objects.all().delete()
    Schedule.objects.bulk_create(
        (
            Schedule(
                user=database.user,
                database=database,
                name=f"schedule {number}",
                next_run_at=Now() + timedelta(days=1),
                **timing(number),
            )
            for number in range(count)
        ),
        batch_size=BATCH,
    )


@contextmanager
def workers(number: int) -> Iterator[list[RunningWorker]]:
    """Start workers that do not serve the backup queue, and wait for their upkeep processes."""
    WorkerProcess.objects.all().delete()
    with TemporaryDirectory() as folder:
        logs = [Path(folder) / f"worker-{place}.log" for place in range(number)]
        arguments = ["--queue", "restore"]
        running = [RunningWorker(log, arguments, noop=True, environment=TIMINGS) for log in logs]
        try:
            signed_on = WorkerProcess.objects.filter(role="upkeep")
            until(lambda: signed_on.count() == number, "the workers register")
            yield running
        finally:
            for worker in running:
                worker.terminate()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.tick", description=__doc__)
    parser.add_argument(
        "--schedules", type=int, default=10_000, help="number of schedules (default: %(default)s)"
    )
    parser.add_argument(
        "--cases", nargs="+", choices=CASES, default=list(CASES), help="cases to run (default: all)"
    )
    add_json_option(parser)
    given = parser.parse_args()
    call_command("migrate", verbosity=0)
    user = User.objects.create_superuser("bench")
    database = Database.objects.create(user=user, name="shop")
    found = [measure(database, name, given.schedules) for name in given.cases]
    what = f"{given.schedules:,} simultaneously due schedules"
    aims = [
        at_most(
            f"{what}: longest gap between heartbeats",
            max(one.longest_gap for one in found),
            MAX_HEARTBEAT_GAP,
            " s",
        ),
        at_most(f"{what}: growth", max(one.growth for one in found), GROWTH_LIMIT, " MB"),
    ]
    section = Section("Simultaneously due schedules", found, "Seconds and MB.")
    conclude("tick", [section], aims, given.json, schedules=given.schedules)


if __name__ == "__main__":
    main()
