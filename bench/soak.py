"""Check for resource leaks by running three workers and the web server at one backup per second.

    python -m bench.soak [--seconds N] [--trace] [--json FILE]

The default duration is 30 minutes. A warm-up first fills all worker slots with every kind of job and requests
every page many times, so that anything loaded only once, such as a storage client, is already in memory. The
analysis uses the minimum of each ten-second interval over the last two thirds of the run. By least squares,
each process must grow by less than 1 MB of resident memory, one file descriptor, one thread and one metadata
database connection per ten minutes. For a process that exceeds a limit, the report shows what grew. Runs
shorter than 20 minutes are noisier. `--trace` is slow, but also reports the Python lines that allocated the
memory.
"""

from __future__ import annotations

import argparse
import sys
import threading
from collections import Counter
from collections.abc import Mapping
from contextlib import ExitStack
from dataclasses import dataclass
from typing import Any

from bench.installation import ROLES, TIMINGS, Installation, house  # Sets up Django for the imports below.

# isort: split

from django.db import connection

from bench.processes import own_processes
from bench.report import Aim, Section, add_json_option, at_least, conclude
from bench.sampling import FIGURES, Sampler
from bench.slopes import Trend, fit_trend, floor
from bench.soak_load import LoadGenerator
from bench.states import State, describe_growth, states
from jobs.models import QueuedJob, WorkerProcess
from tests.census import FOLDER
from tests.waiting import until
from tests.website import Website
from tests.workers import RunningWorker

WORKERS = 3
LIMITS = {"rss": 1.0, "descriptors": 1.0, "threads": 1.0, "connections": 1.0}  # Growth per ten minutes.
# Each running job has its own threads and pipes, so these metrics use the minimum over six intervals (one
# minute), during which the process is idle at least once.
IN_FLIGHT = {"descriptors": 6, "threads": 6, "connections": 6}
WARM = 1 / 3  # The initial fraction of the run that is ignored.
# The fraction of the run after which the first snapshot is taken. Its side effects are over by `WARM`.
FIRST_SNAPSHOT_AT = 1 / 4
MIN_SECONDS = 300.0
# The minimum backups per second. The load generator skips backups while too many jobs are unfinished.
MIN_BACKUP_RATE = 0.9
FLAT = "flat"


@dataclass(frozen=True)
class Growth:
    """One process's results. Each metric shows its start, its end and its slope per ten minutes."""

    process: str
    RSS_MB: str
    private_MB: str
    descriptors: str
    threads: str
    connections: str
    verdict: str


class Soak:
    """The workers and web server under test, with snapshots of their resource usage."""

    def __init__(self, place: Installation, stack: ExitStack, trace: bool) -> None:
        self.place = place
        self.folder = place.scratch / "census"
        self.folder.mkdir()
        given: dict[str, Any] = TIMINGS | {"DJANGO_SETTINGS_MODULE": "tests.settings_soak"}
        given |= {FOLDER: self.folder} | ({"PYTHONTRACEMALLOC": 12} if trace else {})
        WorkerProcess.objects.all().delete()
        workers = {
            f"worker {n}": self._worker(f"worker-{n}.log", given, stack) for n in range(1, WORKERS + 1)
        }
        self.website = Website(place.scratch / "web.log", **given)
        stack.callback(self.website.stop)
        until(lambda: WorkerProcess.objects.count() == WORKERS * len(ROLES), "all workers register")
        self.pids = {name: worker.pid for name, worker in workers.items()}
        self.pids |= {
            f"{name} {role}": workers[name].child(role) for name in workers for role in sorted(ROLES)
        }
        master, worker = own_processes(self.website.process.pid)
        self.pids |= {"web master": master, "web worker": worker}

    def states(self) -> dict[str, State]:
        return states(self.pids, self.folder)

    def _worker(self, log: str, given: Mapping[str, Any], stack: ExitStack) -> RunningWorker:
        worker = RunningWorker(self.place.scratch / log, [], noop=False, environment=dict(given))
        stack.callback(worker.terminate)
        return worker


def measure(soak: Soak, seconds: float) -> tuple[Sampler, dict[str, list[str]], LoadGenerator]:
    """Run the load and return the samples, what grew in each process, and the load generator.

    Growth is relative to the first snapshot.
    """
    trickle = LoadGenerator(soak.place, soak.website)
    trickle.warm_up()
    print(f"Warm-up finished. Measuring for {seconds:.0f} s.", flush=True)
    looks, asked = Sampler(soak.pids, int(connection.settings_dict["PORT"])), list[dict[str, State]]()
    asking = threading.Timer(seconds * FIRST_SNAPSHOT_AT, lambda: asked.append(soak.states()))
    asking.start()
    looks.start()
    trickle.run(seconds)
    looks.stop()
    asking.join()
    before, after = asked[0], soak.states()
    return looks, {name: describe_growth(before[name], after[name]) for name in soak.pids}, trickle


def process_trends(looks: Sampler, seconds: float) -> dict[str, dict[str, Trend]]:
    """Return the trend of each metric for each process, ignoring the warm-up period."""
    found = {}
    for name, points in looks.found.items():
        late = [(at, look) for at, look in points if at >= seconds * WARM]
        values = {figure: [(at, float(getattr(look, figure))) for at, look in late] for figure in FIGURES}
        found[name] = {each: fit_trend(floor(values[each], IN_FLIGHT.get(each, 1))) for each in FIGURES}
    return found


def evaluate_growth(name: str, seen: Mapping[str, Trend]) -> Growth:
    too_much = [
        f"{figure} {seen[figure].described(limit)}"
        for figure, limit in LIMITS.items()
        if seen[figure].slope >= limit
    ]
    return Growth(
        process=name,
        RSS_MB=_shown(seen["rss"], 1),
        private_MB=_shown(seen["private"], 1),
        descriptors=_shown(seen["descriptors"], 0),
        threads=_shown(seen["threads"], 0),
        connections=_shown(seen["connections"], 0),
        verdict="; ".join(too_much) or FLAT,
    )


def _shown(seen: Trend, digits: int) -> str:
    return f"{seen.start:.{digits}f} → {seen.end:.{digits}f}, {seen.slope:+.2f}"


def _restarted(soak: Soak, looks: Sampler) -> list[str]:
    """Return the names of the processes that did not survive the whole run."""
    full = max(len(points) for points in looks.found.values())
    return [name for name in soak.pids if len(looks.found.get(name, ())) < full - 1]


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.soak", description=__doc__)
    parser.add_argument(
        "--seconds", type=float, default=1800, help="duration of the measurement (default: %(default)s)"
    )
    parser.add_argument("--trace", action="store_true", help="trace allocations, which slows the run")
    add_json_option(parser)
    given = parser.parse_args()
    if given.seconds < MIN_SECONDS:
        parser.error(f"--seconds must be at least {MIN_SECONDS:.0f} to distinguish a trend from noise")
    with ExitStack() as stack:
        place = stack.enter_context(house(17, 1))
        soak = Soak(place, stack, given.trace)
        looks, more, trickle = measure(soak, given.seconds)
        outcome, gone = trickle.outcome(), _restarted(soak, looks)
        failed = Counter(QueuedJob.objects.exclude(status="completed").values_list("queue", "last_error"))
    found = [evaluate_growth(name, seen) for name, seen in process_trends(looks, given.seconds).items()]
    rate = trickle.done["backups"] / given.seconds
    print(f"\n{rate:.2f} backups per second. Backups are deferred if the machine cannot keep up.")
    print(f"Requested: {dict(trickle.done)}. Jobs: {outcome}. Events received: {trickle.heard}.")
    for growth in found:
        if growth.verdict != FLAT or given.trace:
            print(f"\n{growth.process}, since {given.seconds * FIRST_SNAPSHOT_AT:.0f} s:")
            print("  " + "\n  ".join(more[growth.process]))
    troubles = [f"{count} x {queue}: {error}" for (queue, error), count in failed.items()]
    troubles += [f"{name} exited during the run" for name in gone]
    troubles += [f"{growth.process}: {growth.verdict}" for growth in found if growth.verdict != FLAT]
    print(
        "\n" + ("\n".join(["MISSED:", *troubles]) if troubles else "No process grew, and all jobs completed.")
    )
    aims = [
        at_least("soak: backups per second", rate, MIN_BACKUP_RATE),
        Aim("soak: process growth", "none", "; ".join(troubles) or "none", not troubles),
    ]
    note = "Start → end, and the slope per ten minutes by least squares."
    section = Section("Resource use by process", found, note)
    conclude("soak", [section], aims, given.json, seconds=given.seconds)
    sys.exit(1 if troubles else 0)


if __name__ == "__main__":
    main()
