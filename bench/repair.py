"""Measure reverting a DELETE against recovering its table: time, memory, and how long a writer is blocked.

    python -m bench.repair [--rows N ...] [--rounds N] [--major N] [--json FILE]

Both methods start from the same base backup, replay up to the DELETE and write to the source server. Each run
has a new worker, which also streams the WAL. The largest size runs `--rounds` times, and the others once.
"""

from __future__ import annotations

import argparse
import itertools
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field
from statistics import median
from threading import Event
from typing import Any
from uuid import UUID

import psycopg

import bench.disk  # noqa: F401
from bench.backup_methods import Run
from bench.compare import RATIOS, ratio, run_rounds
from bench.installation import LONGEST_JOB, Installation, house
from bench.pitr import wait_until_stored
from bench.processes import cpu, own_processes, stable_memory, watched
from bench.report import Section, add_json_option, at_most, conclude
from jobs.models import LargeTransaction, PitrServer, RestoreJob
from jobs.pitr.base_backup.enqueue import enqueue_base_backup, unfinished_base_backup
from jobs.pitr.recovery.enqueue import RecoveryOrder, enqueue_recovery
from jobs.pitr.setup.options import PitrSettings
from jobs.pitr.transactions import Transaction
from jobs.repair.enqueue import enqueue_repair
from jobs.requests.repair import build_revert, read_repair_choices
from jobs.undo.operations import drop_previous, undo
from schedules.pitr_schedules import enable_pitr
from tests.waiting import until

REVERT, RECOVERY = "revert", "table recovery"
TIME_AIM = 2.0
MEMORY_AIM = 1.1  # the worker's peak at the largest size, relative to that at the next smaller size
WRITE_PAUSE = 0.01
CREATE = """
DROP TABLE IF EXISTS orders, customers;
CREATE TABLE customers AS SELECT id, md5(id::text) AS name FROM generate_series(0, 9999) AS id;
ALTER TABLE customers ADD PRIMARY KEY (id);
CREATE TABLE orders AS
SELECT n::bigint AS id, (n * 7919::bigint % 10000)::int AS customer,
       timestamptz '2025-01-01Z' + n * interval '17 s' AS placed, round(n % 50000 / 100.0, 2) AS total,
       (ARRAY['new', 'paid', 'sent'])[n % 3 + 1] AS status, md5(n::text) || ' Long Street' AS address
FROM generate_series(1, {rows}) AS n;
ALTER TABLE orders ADD PRIMARY KEY (id), ADD FOREIGN KEY (customer) REFERENCES customers;
CREATE INDEX ON orders (customer)
"""
# The concurrent writer's rows have negative ids.
WRITE = "INSERT INTO orders (id, customer) VALUES (%s, 0)"
DELETE = "DELETE FROM orders WHERE id > 0"
CHECKSUM = "SELECT count(*), sum(hashtextextended(orders::text, 0)) FROM orders WHERE id > 0"


@dataclass(frozen=True)
class Measured:
    """A run's longest write in seconds, and its worker's memory in MB."""

    run: Run
    blocked: float
    idle: float
    peak: float


@dataclass(frozen=True)
class Line:
    rows: int
    way: str
    seconds: float
    blocked: float
    idle: float
    peak: float


@dataclass
class Accident:
    """A committed DELETE of all orders. Each method brings them back, checks them and removes them again."""

    place: Installation
    server: PitrServer
    transaction: Transaction
    checksum: Any
    found: dict[str, list[Measured]] = field(default_factory=lambda: {REVERT: [], RECOVERY: []})

    def revert(self) -> Run:
        place, choices = self.place, read_repair_choices(preview=False)
        order = build_revert(self.server, place.database, choices, str(self.transaction.id), by=place.user)
        row, writes = self._measure(REVERT, lambda: enqueue_repair(order, by=place.user))
        if query(place, "SELECT count(*) FROM orders WHERE id < 0") != (writes,):
            raise SystemExit("The revert lost concurrent writes.")
        undo(row, by=place.user, unlimited=True)  # Otherwise pgbr refuses to revert the transaction again.
        return self._reset(REVERT, row)

    def recover(self) -> Run:
        place, at, flags = self.place, self.transaction.just_before, {"tables": ["orders"]}
        order = RecoveryOrder(self.server, "source", at, None, place.database, "existing", "source", flags)
        row, _ = self._measure(RECOVERY, lambda: enqueue_recovery(order, by=place.user))
        return self._reset(RECOVERY, row)

    def _measure(self, way: str, enqueue: Callable[[], UUID]) -> tuple[RestoreJob, int]:
        """Run a job in a new worker, and return its history row and the number of concurrent writes."""
        with self.place.worker() as worker:
            wait_until_stored(self.place)
            pids = own_processes(worker.pid)
            idle, before = stable_memory(pids), cpu(pids)
            with watched(pids) as watch, writing(self.place) as waits:
                ended = RestoreJob.objects.filter(id=enqueue(), completed_at__isnull=False)
                until(ended.exists, "the job ends", seconds=LONGEST_JOB)
            row, spent = ended.get(), cpu(pids).since(before)
        if row.status != "completed" or row.started_at is None or row.completed_at is None:
            raise SystemExit(f"The {way} ended with status {row.status}: {row.error}")
        if query(self.place, CHECKSUM) != self.checksum:
            raise SystemExit(f"The rows after the {way} differ from the deleted ones.")
        seconds, waited = ((row.completed_at - at).total_seconds() for at in (row.started_at, row.created_at))
        run = Run(seconds, waited, spent.own, spent.tools, 0.0, 0)
        self.found[way].append(Measured(run, max(waits), idle.total, watch.highest.total))
        return row, len(waits)

    def _reset(self, way: str, row: RestoreJob) -> Run:
        row.refresh_from_db()
        drop_previous(row, by=self.place.user)
        query(self.place, "DELETE FROM orders", "VACUUM orders", "CHECKPOINT")
        return self.found[way][-1].run


def cause_accident(place: Installation, server: PitrServer, rows: int) -> Accident:
    checksum = query(place, CREATE.format(rows=rows), "VACUUM (FREEZE, ANALYZE)", CHECKSUM)
    recorded = LargeTransaction.objects.filter(lost_rows=rows)
    with place.worker():
        until(lambda: not unfinished_base_backup(server), "the first base backup ends", seconds=LONGEST_JOB)
        place.completed(enqueue_base_backup(server, by=place.user))
        before = recorded.count()
        query(place, DELETE, "VACUUM orders", "CHECKPOINT")
        wait_until_stored(place)
        until(lambda: recorded.count() > before, "the DELETE is listed")
    return Accident(place, server, Transaction.from_row(recorded.latest("time")), checksum)


def writing(place: Installation) -> AbstractContextManager[list[float]]:
    """Insert orders one by one while the block runs, and yield the list of their durations."""
    return inserting(place.server.url("source"), WRITE)


@contextmanager
def inserting(url: str, statement: str, pause: float = WRITE_PAUSE) -> Iterator[list[float]]:
    """Run `statement` for the ids -1, -2 and so on during the block, and yield the list of its durations."""
    done, waits = Event(), []

    def write() -> None:
        with psycopg.connect(url, autocommit=True) as conn:
            for number in itertools.count(-1, -1):
                started = time.monotonic()
                conn.execute(statement, [number])
                waits.append(time.monotonic() - started)
                if done.wait(pause):
                    return

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write)
        try:
            yield waits
        finally:
            done.set()
        writer.result()


def query(place: Installation, *statements: str) -> Any:
    """Commit each statement, and return the last one's first row."""
    with psycopg.connect(place.server.url("source"), autocommit=True) as conn:
        for statement in statements:
            cursor = conn.execute(statement)
        return cursor.fetchone() if cursor.description else None


def _line(rows: int, way: str, runs: list[Measured]) -> Line:
    return Line(
        rows=rows,
        way=way,
        seconds=round(median(one.run.seconds for one in runs), 2),
        blocked=round(median(one.blocked for one in runs), 2),
        idle=round(median(one.idle for one in runs), 1),
        peak=round(median(one.peak for one in runs), 1),
    )


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.repair", description=__doc__)
    sizes = [1000, 100_000, 1_000_000]
    parser.add_argument("--rows", type=int, nargs="+", default=sizes, help="deleted rows, each at least 1000")
    parser.add_argument("--rounds", type=int, default=5, help="runs at the largest size (default: 5)")
    parser.add_argument("--major", type=int, default=17, help="PostgreSQL major version (default: 17)")
    add_json_option(parser)
    given = parser.parse_args()
    sizes, lines = sorted(given.rows), []
    with house(given.major, durable=True) as place:
        query(place, "ALTER SYSTEM SET max_slot_wal_keep_size = '8GB'", "SELECT pg_reload_conf()")
        enable_pitr(place.database, PitrSettings(drill_cron=""), by=place.user)
        for rows in sizes:
            print(f"{rows:,} rows", flush=True)
            accident = cause_accident(place, PitrServer.objects.get(), rows)
            ways = {REVERT: accident.revert, RECOVERY: accident.recover}
            found = run_rounds(ways, given.rounds if rows == sizes[-1] else 1)
            if len(found) < len(ways):
                raise SystemExit("A method failed.")
            lines += [_line(rows, way, runs) for way, runs in accident.found.items()]
        version = ".".join(map(str, place.server.version))
    compared = ratio(found, REVERT, RECOVERY)
    spread = f"{compared.lowest:.2f} to {compared.highest:.2f}"
    aims = [at_most(f"{REVERT} / {RECOVERY} of {sizes[-1]:,} rows", compared.ratio, TIME_AIM, "x", spread)]
    if len(sizes) > 1:
        *_, smaller, largest = (line for line in lines if line.way == REVERT)
        what = f"peak memory for {largest.rows:,} / {smaller.rows:,} rows"
        aims.append(at_most(what, largest.peak / smaller.peak, MEMORY_AIM, "x"))
    note = (
        "Medians. `blocked` is the longest INSERT of a concurrent writer, in seconds. `idle` and `peak` are "
        "the worker's memory in MB, without the client tools and the temporary server."
    )
    sections = [Section("Deleted rows", lines, note), Section("Ratios", [compared], RATIOS)]
    conclude("repair", sections, aims, given.json, server=version, rounds=given.rounds)


if __name__ == "__main__":
    main()
