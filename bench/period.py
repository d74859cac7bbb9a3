"""Measure reverting a period in which few rows of a large table changed: traffic, memory and blocking.

    python -m bench.period [--rows N ...] [--rounds N] [--major N] [--json FILE]

The period starts with a backup, and ends with a second backup or now. Each run has a new worker, which
reaches the live database through a proxy that counts bytes. The backups do not use the proxy.
"""

from __future__ import annotations

import argparse
from dataclasses import dataclass, replace
from statistics import median
from threading import Lock
from typing import Any
from urllib.parse import urlsplit

import bench.disk  # noqa: F401
from bench.installation import LONGEST_JOB, Installation, house
from bench.processes import memory
from bench.repair import CHECKSUM, CREATE, query, writing
from bench.report import Aim, Section, add_json_option, at_most, conclude
from jobs.databases.registration import register
from jobs.models import BackupJob, Database, RestoreJob
from jobs.repair.enqueue import enqueue_repair
from jobs.repair.orders.source import State
from jobs.requests.repair import build_backup_repair, read_repair_choices, until_state
from jobs.undo.operations import drop_previous, undo
from tests.proxy import Proxy
from tests.waiting import until
from tests.workers import RunningWorker

SECOND_BACKUP, NOW = "second backup", "now"
CHANGED_ROWS = 1000
BYTES_AIM = 1000  # for each changed row, including all statements
GROWTH_AIM = 1.1  # the bytes and the peak memory at the largest size, relative to the smallest
BLOCKED_AIM = 1.0
# The changed rows are spread over the whole table.
MISTAKE = """
UPDATE orders SET total = -1 WHERE id IN (SELECT n * {step} FROM generate_series(1, {changed}, 2) AS n);
DELETE FROM orders WHERE id IN (SELECT n * {step} FROM generate_series(2, {changed}, 2) AS n)
"""


class CountingProxy(Proxy):
    """`sent` is the number of bytes that were forwarded to the server."""

    def __init__(self, target: tuple[str, int]) -> None:
        self.sent, self._counting = 0, Lock()
        super().__init__(target)

    def _upwards(self, pair: Any, data: bytes) -> bool:
        with self._counting:
            self.sent += len(data)
        return super()._upwards(pair, data)


@dataclass(frozen=True)
class Line:
    rows: int
    until: str
    sent: int
    peak: float
    blocked: float
    of_backup: float


@dataclass(frozen=True)
class Accident:
    """Changed orders between two backups. `live` is their database behind `proxy`."""

    place: Installation
    live: Database
    proxy: CountingProxy
    rows: int
    checksum: Any
    earlier: BackupJob
    later: BackupJob

    def revert(self, end: str) -> Line:
        """Revert the period in a new worker, check the rows, and bring the mistake back."""
        place, choices = self.place, read_repair_choices(preview=False, tables=["orders"])
        order = build_backup_repair(self.earlier, self.live, choices)
        order = until_state(order, State(self.later) if end == SECOND_BACKUP else State())
        with place.worker() as worker, writing(place) as waits:
            self.proxy.sent = 0
            row, peak = _wait(RestoreJob.objects.get(id=enqueue_repair(order, by=place.user)), worker)
        sent = self.proxy.sent
        if row.status != "completed":
            raise SystemExit(f"The repair ended with status {row.status}: {row.error}")
        if query(place, CHECKSUM) != self.checksum:
            raise SystemExit("The rows after the repair differ from those before the mistake.")
        if query(place, "SELECT count(*) FROM orders WHERE id < 0") != (len(waits),):
            raise SystemExit("The repair lost concurrent writes.")
        undo(row, by=place.user, unlimited=True)
        row.refresh_from_db()
        drop_previous(row, by=place.user)
        query(place, "DELETE FROM orders WHERE id < 0", "CHECKPOINT")
        return Line(self.rows, end, sent // 1000, peak, max(waits), _seconds(row) / _seconds(self.later))


def cause_accident(place: Installation, live: Database, proxy: CountingProxy, rows: int) -> Accident:
    checksum = query(place, CREATE.format(rows=rows), "VACUUM (FREEZE, ANALYZE)", "CHECKPOINT", CHECKSUM)
    with place.worker():
        _, earlier = place.back_up(place.folder)
        query(place, MISTAKE.format(step=rows // CHANGED_ROWS, changed=CHANGED_ROWS))
        _, later = place.back_up(place.folder)
    return Accident(place, live, proxy, rows, checksum, earlier, later)


def _wait(row: RestoreJob, worker: RunningWorker) -> tuple[RestoreJob, float]:
    """Return the finished job, and the peak memory in MB of the worker with all its descendants."""
    ended, samples = RestoreJob.objects.filter(id=row.id, completed_at__isnull=False), []

    def sample() -> bool:
        samples.append(memory(worker.pids()).total)
        return ended.exists()

    until(sample, "the repair ends", seconds=LONGEST_JOB)
    return ended.get(), max(samples)


def _seconds(row: BackupJob | RestoreJob) -> float:
    if row.started_at is None or row.completed_at is None:
        raise SystemExit(f"Job {row.id} has not run.")
    return (row.completed_at - row.started_at).total_seconds()


def _summary(runs: list[Line]) -> Line:
    return replace(
        runs[0],
        sent=max(run.sent for run in runs),
        peak=round(median(run.peak for run in runs), 1),
        blocked=round(max(run.blocked for run in runs), 2),
        of_backup=round(median(run.of_backup for run in runs), 2),
    )


def _aims(lines: list[Line]) -> list[Aim]:
    """Return the targets for one end of the period. `lines` are ordered by size."""
    smallest, largest = lines[0], lines[-1]
    case, sizes = f"until {largest.until}", f"{largest.rows:,} / {smallest.rows:,} rows"
    return [
        at_most(f"bytes sent per changed row, {case}", largest.sent * 1000 / CHANGED_ROWS, BYTES_AIM),
        at_most(f"bytes sent for {sizes}, {case}", largest.sent / smallest.sent, GROWTH_AIM, "x"),
        at_most(f"peak memory for {sizes}, {case}", largest.peak / smallest.peak, GROWTH_AIM, "x"),
        at_most(f"longest write at {largest.rows:,} rows, {case}", largest.blocked, BLOCKED_AIM, " s"),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.period", description=__doc__)
    sizes = [500_000, 5_000_000]
    parser.add_argument("--rows", type=int, nargs="+", default=sizes, help="table sizes, each at least 1000")
    parser.add_argument("--rounds", type=int, default=3, help="runs of each repair (default: 3)")
    parser.add_argument("--major", type=int, default=17, help="PostgreSQL major version (default: 17)")
    add_json_option(parser)
    given = parser.parse_args()
    lines, aims = [], []
    with house(given.major, durable=True) as place:
        url = place.server.url("source")
        port = urlsplit(url).port or 0
        with CountingProxy(("127.0.0.1", port)) as proxy:
            live = register(place.user, "live", url.replace(f":{port}/", f":{proxy.port}/"), by=place.user)
            for rows in sorted(given.rows):
                print(f"{rows:,} rows", flush=True)
                accident = cause_accident(place, live, proxy, rows)
                for end in (SECOND_BACKUP, NOW):
                    runs = [accident.revert(end) for _ in range(given.rounds)]
                    lines.append(_summary(runs))
        version = ".".join(map(str, place.server.version))
    for end in (SECOND_BACKUP, NOW):
        aims += _aims([line for line in lines if line.until == end])
    note = (
        "`sent` is the most that the live server received in a run, in kB. `peak` is the median peak memory "
        "of the worker and all its child processes, in MB. `blocked` is the longest INSERT of a concurrent "
        "writer in any run, in seconds. `of backup` is the median time, relative to that of a backup."
    )
    facts = {"server": version, "rounds": given.rounds, "changed_rows": CHANGED_ROWS}
    conclude("period", [Section("Periods", lines, note)], aims, given.json, **facts)


if __name__ == "__main__":
    main()
