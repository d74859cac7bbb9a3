"""Measure a worker's memory growth while it backs up, restores and migrates a large database.

    python -m bench.memory [--size MB] [--methods NAME ...] [--major N] [--json FILE]

The baseline is a new, idle worker, so modules imported by the first job count as growth. Memory is the sum of
the proportional set sizes (PSS) of the worker's processes: their private memory plus their share of shared
memory.
"""

from __future__ import annotations

import argparse
import time
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass
from functools import partial
from typing import Any

from bench import restore_methods
from bench.backup_methods import PARALLEL
from bench.installation import Installation, house
from bench.processes import MB, Memory, own_processes, stable_memory, watched
from bench.report import Section, add_json_option, at_most, conclude
from jobs.models import BackupJob, Storage

# Growth limits in MB, for one job of any kind and for as many concurrent backups as a worker has slots.
LIMIT = 60.0
CONCURRENT_JOBS = 5
CONCURRENT_LIMITS = {"a directory": 60.0, "S3": 200.0}


@dataclass(frozen=True)
class Growth:
    """A worker's memory use during one workload, in MB.

    `peak` is the sum of each process's peak resident size, with shared pages counted in full.
    """

    target: str
    stored: float
    seconds: float
    idle: float
    highest: float
    growth: float
    idle_peak: float
    peak: float
    after: float


def measure(place: Installation, target: str, work: Callable[[], int]) -> Growth:
    """Measure the memory use of a new worker while `work` runs.

    `work` must run its jobs through the queue and return the number of bytes stored or transferred.
    """
    with place.worker() as worker:
        pids = own_processes(worker.pid)
        idle = stable_memory(pids)
        start = time.monotonic()
        with watched(pids) as watch:
            stored = work()
        seconds = time.monotonic() - start
        after = stable_memory(pids)
    print(f"{target}: {watch.highest.total - idle.total:+.1f} MB in {seconds:.1f} s", flush=True)
    return Growth(
        target=target,
        stored=round(stored / MB, 1),
        seconds=round(seconds, 1),
        idle=round(idle.total, 1),
        highest=round(watch.highest.total, 1),
        growth=round(watch.highest.total - idle.total, 1),
        idle_peak=round(_peak(idle), 1),
        peak=round(_peak(after), 1),
        after=round(after.total, 1),
    )


def back_up(place: Installation, storage: Storage, flags: Mapping[str, Any] | None = None) -> int:
    _, row = place.back_up(storage, flags)
    place.delete(row)
    return row.size or 0


def concurrent_backups(place: Installation) -> Iterator[Growth]:
    for name, storage in _storages(place).items():
        yield measure(
            place,
            f"{CONCURRENT_JOBS} concurrent backups to {name}",
            partial(back_up_together, place, storage),
        )


def back_up_together(place: Installation, storage: Storage) -> int:
    rows = [row for _, row in place.back_up_together(storage, CONCURRENT_JOBS)]
    for row in rows:
        place.delete(row)
    return sum(row.size or 0 for row in rows)


def _storages(place: Installation) -> dict[str, Storage]:
    return {"a directory": place.folder, "S3": place.bucket}


def backups(place: Installation) -> Iterator[Growth]:
    for name, storage in _storages(place).items():
        yield measure(place, f"backup to {name}", partial(back_up, place, storage))


def parallel_backups(place: Installation) -> Iterator[Growth]:
    for name, storage in _storages(place).items():
        yield measure(place, f"parallel backup to {name}", partial(back_up, place, storage, PARALLEL))


def restores(place: Installation) -> Iterator[Growth]:
    for name, storage in _storages(place).items():
        with place.worker():
            _, row = place.back_up(storage)
        yield measure(place, f"restore from {name}, streamed", partial(restored, place, row, {"jobs": 1}))
        yield measure(place, f"restore from {name}, default", partial(restored, place, row, {}))
        place.delete(row)


def migrations(place: Installation) -> Iterator[Growth]:
    yield measure(place, "parallel migration", lambda: restore_methods.migration(place, []).stored)


SINGLE_JOB_WORKLOADS = {
    "backup": backups,
    "parallel": parallel_backups,
    "restore": restores,
    "migration": migrations,
}


def restored(place: Installation, row: BackupJob, flags: Mapping[str, Any]) -> int:
    return restore_methods.restore(place, row, flags, []).stored


def _peak(memory: Memory) -> float:
    return sum(memory.peak.values())


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.memory", description=__doc__)
    parser.add_argument("--size", type=int, default=2000, help="database size in MB (default: %(default)s)")
    parser.add_argument(
        "--major", type=int, default=17, help="PostgreSQL major version (default: %(default)s)"
    )
    methods = [*SINGLE_JOB_WORKLOADS, "concurrent"]
    parser.add_argument(
        "--methods", nargs="+", choices=methods, default=methods, help="workloads to run (default: all)"
    )
    add_json_option(parser)
    given = parser.parse_args()
    with house(given.major, given.size) as place:
        alone = [
            one for name, run in SINGLE_JOB_WORKLOADS.items() if name in given.methods for one in run(place)
        ]
        crowded = list(concurrent_backups(place)) if "concurrent" in given.methods else []
        size = round(place.size / MB)
    aims = [at_most(f"memory: growth during a {one.target}", one.growth, LIMIT, " MB") for one in alone]
    for one, (name, limit) in zip(crowded, CONCURRENT_LIMITS.items(), strict=False):
        aims.append(
            at_most(
                f"memory: growth during {CONCURRENT_JOBS} concurrent backups to {name}",
                one.growth,
                limit,
                " MB",
            )
        )
    note = "MB, excluding the client tools. `peak` counts shared pages in full."
    sections = [Section("One job", alone, note), Section(f"{CONCURRENT_JOBS} concurrent backups", crowded)]
    conclude("memory", sections, aims, given.json, database=f"{size} MB")


if __name__ == "__main__":
    main()
