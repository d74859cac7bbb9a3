"""Time the checks for risks in a restore, and the acceptance of a risk that stopped one before its swap.

    python -m bench.risks [--size MB] [--rounds N] [--json FILE]

Jobs run in this process, so that the time inside the checks can be measured. The risk is a privilege on the
schema public, which only shows in the loaded database.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from statistics import median
from typing import Any
from unittest.mock import patch

from psycopg import sql

from bench.installation import Installation, house
from bench.report import Section, add_json_option, at_most, conclude, ratio_with_range
from dashboard.wiring.handlers import KindProcessor
from jobs import services
from jobs.models import BackupJob, RestoreJob
from jobs.queue.claim import claim
from jobs.restore import apply, prepare
from jobs.restore.access_check.check import AccessCheck
from jobs.restore.enqueue import RestoreOrder
from jobs.worker.runner import JobRun

MAJOR = 17
MAX_CHECKS, MAX_ACCEPTING = 0.05, 0.1
CHECKS = (
    (prepare, "_find_risks"),
    (prepare, "check_suspect_backup"),
    (AccessCheck, "before_load"),
    (AccessCheck, "after_load"),
    (AccessCheck, "compare"),
    (apply, "decide_swap"),
)


@dataclass(frozen=True)
class Row:
    step: str
    seconds: float
    ratio: float
    lowest: float
    highest: float


@contextmanager
def timed_checks() -> Iterator[list[float]]:
    """Yield a list that receives the duration of each check."""
    durations: list[float] = []

    def timed(function: Callable[..., Any]) -> Callable[..., Any]:
        def call(*arguments: Any) -> Any:
            start = time.perf_counter()
            try:
                return function(*arguments)
            finally:
                durations.append(time.perf_counter() - start)

        return call

    with ExitStack() as stack:
        for owner, name in CHECKS:
            stack.enter_context(patch.object(owner, name, timed(getattr(owner, name))))
        yield durations


def run_queued(queue: str) -> float:
    (job,) = claim(queue, 1, "bench")
    start = time.perf_counter()
    JobRun(job, KindProcessor()).run()
    return time.perf_counter() - start


def run_round(site: Installation, backup: BackupJob) -> tuple[float, float, float]:
    """Return the seconds of an ordinary replace, of its checks, and of accepting a stopped one."""
    order = RestoreOrder(site.database, "replace", "source", backup=backup)
    ordinary = services.enqueue_restore(order, by=site.user)
    with timed_checks() as checks:
        restoring = run_queued("restore")
    services.drop_previous(RestoreJob.objects.get(id=ordinary, status="completed"), by=site.user)

    site.server.execute(sql.SQL("GRANT CREATE ON SCHEMA public TO contractor"), "source")
    stopped = services.enqueue_restore(order, by=site.user)
    run_queued("restore")
    assert RestoreJob.objects.get(id=stopped).held_name
    accepted = services.rerun_job(stopped, by=site.user, confirmed=True, accept=["access-lost"])
    accepting = run_queued("restore")
    services.drop_previous(RestoreJob.objects.get(id=accepted, status="completed"), by=site.user)
    return restoring, sum(checks), accepting


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.risks", description=__doc__)
    parser.add_argument("--size", type=int, default=1500, help="MB; default: %(default)s")
    parser.add_argument("--rounds", type=int, default=3, help="default: %(default)s")
    add_json_option(parser)
    given = parser.parse_args()
    with house(MAJOR, given.size, durable=True) as site:
        site.server.execute(sql.SQL("CREATE ROLE contractor LOGIN"))
        backup_id = services.enqueue_backup(site.database, {}, by=site.user, storage=site.folder)
        run_queued("backup")
        backup = BackupJob.objects.get(id=backup_id)
        rounds = [run_round(site, backup) for _ in range(given.rounds)]
    restoring, checks, accepting = zip(*rounds, strict=True)
    steps = {"A replace": restoring, "Its checks for risks": checks, "Accepting a stopped replace": accepting}
    rows = []
    for step, times in steps.items():
        rows.append(Row(step, round(median(times), 3), *ratio_with_range(times, restoring)))
    aims = [
        at_most("The checks / the replace", rows[1].ratio, MAX_CHECKS, "x"),
        at_most("Accepting / the replace", rows[2].ratio, MAX_ACCEPTING, "x"),
    ]
    facts = {"megabytes": round(site.size / 10**6), "rounds": given.rounds, "major": MAJOR}
    conclude("risks", [Section("Median times", rows)], aims, given.json, **facts)


if __name__ == "__main__":
    main()
