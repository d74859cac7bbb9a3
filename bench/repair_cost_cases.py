"""The mistakes of `bench.repair_cost`. Each function makes one, repairs it, and checks the rows."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from statistics import median
from typing import Any

from bench.instance import Instance, growth_samples, job_seconds, sampled
from bench.processes import MB, cpu, own_processes, stable_memory, watched
from bench.repair import CREATE, inserting
from bench.repair_cost_site import Site
from tests.workers import CHECKOUT

Figures = dict[str, float]

TIME = "time (s)"
COMMAND_TIME = "time of the whole command (s)"
SCRATCH = "scratch space (MB)"
SERVER_DISK = "growth of the server's disk (MB)"
PROGRESS = "different percentages shown"
BARE = "bare UPDATE (s)"
OTHER_ROWS_WAIT = "longest wait of a writer of other rows / bare UPDATE"
SAME_ROWS_WAIT = "longest wait of a writer of those rows / bare UPDATE"
PREVIEW = "preview (s)"
APPLY = "Apply (s)"
CPU = "CPU time (s)"
PREVIEW_CPU = "preview's CPU time (s)"
FAILED = "Apply failed"
GROWTH = "growth of the worker (MB)"
TRIPS = "writers' wait (round trips)"
UNDO_TRIPS = "writers' wait for the Undo (round trips)"

PREVIEWS = 7
WRITE_PAUSE = 0.05
ACCOUNT_BYTES = 73  # of a row without its filler, but with its index entry
# FREEZE saves VACUUM from writing the whole table again.
ACCOUNTS = """
CREATE TABLE accounts (id int, branch int DEFAULT 1, balance int DEFAULT 0, filler char({filler}) DEFAULT '');
COPY accounts (id) FROM PROGRAM 'seq {rows}' (FREEZE);
ALTER TABLE accounts ADD PRIMARY KEY (id)
"""
TRAFFIC = """
UPDATE accounts SET balance = balance + 1
WHERE id = ANY (ARRAY(SELECT ceil(random() * {rows})::int FROM generate_series(1, 2000)))
"""
CUSTOMERS = "CREATE TABLE customers (id int PRIMARY KEY); INSERT INTO customers SELECT generate_series(0, 99)"
SMALL_TABLE = """
CREATE TABLE {table} (id bigserial PRIMARY KEY, customer int REFERENCES customers, status text, note text);
INSERT INTO {table} (customer, status, note)
SELECT n % 100, 'paid', md5(n::text) FROM generate_series(1, {rows}) AS n
"""
TENANTS = """DO $$ BEGIN FOR tenant IN 1..{count} LOOP EXECUTE format($each$
    CREATE SCHEMA tenant_%1$s;
    CREATE TABLE tenant_%1$s.items (id bigserial PRIMARY KEY, customer int REFERENCES customers, status text);
    INSERT INTO tenant_%1$s.items (customer, status) SELECT generate_series(1, 20), 'paid'
$each$, tenant); END LOOP; END $$"""


def write_wal(site: Site, rows: int, megabytes: int) -> None:
    """Update random accounts until the server has written this much WAL."""
    end = site.lsn() + megabytes * MB
    while site.lsn() < end:
        site.query(TRAFFIC.format(rows=rows))
    site.settle()


def revert_row(keys: Iterator[int], site: Site, instance: Instance) -> Figures:
    expected = site.checksums(["accounts"])
    mistake = f"UPDATE accounts SET balance = -1 WHERE id = {next(keys)}"
    transaction, _ = _commit(site, instance, mistake, "accounts")
    with instance.scratch_samples() as scratch:
        _, times = _repair(instance, "--transaction", transaction)
    _require_rows(site, ["accounts"], expected)
    return times | {SCRATCH: max(scratch) / MB}


def preview_rows(keys: Iterator[int], site: Site, instance: Instance) -> Figures:
    """Return the median time of previews of one updated row each, which leave the rows wrong."""
    seconds = []
    for _ in range(PREVIEWS):
        mistake = f"UPDATE accounts SET balance = -1 WHERE id = {next(keys)}"
        transaction, _ = _commit(site, instance, mistake, "accounts")
        preview = instance.result("repair", "source", "--transaction", transaction, "--preview")
        seconds.append(job_seconds(preview))
    return {TIME: median(seconds)}


def row_from_dump(keys: Iterator[int], backup: str, site: Site, instance: Instance) -> Figures:
    expected = site.checksums(["accounts"])
    key = next(keys)
    site.query(f"DELETE FROM accounts WHERE id = {key}")
    site.settle()
    start = site.lsn()
    # `base` has temporary tables and files too. The size of `pg_wal` says little, as segments are recycled.
    with growth_samples(site.source.cluster.data / "base") as disk, sampled(site.percent) as percents:
        _, times = _repair(instance, "--from", backup, "--table", "accounts", "--where", f"id={key}")
    wal = site.lsn() - start
    _require_rows(site, ["accounts"], expected)
    return times | {SERVER_DISK: (max(disk) + wal) / MB, PROGRESS: len(set(percents) - {None})}


def revert_update(rows: int, site: Site, instance: Instance) -> Figures:
    # A new table and base backup spare the second checkout the dead rows and the WAL of the first.
    site.query(CREATE.format(rows=rows), "VACUUM (FREEZE, ANALYZE)")
    instance.back_up()
    expected = site.checksums(["orders"])
    site.query("ALTER SYSTEM SET autovacuum = off", "SELECT pg_reload_conf()")  # It would start at any time.
    transaction, bare = _commit(site, instance, "UPDATE orders SET status = 'lost'")
    pids = own_processes(instance.worker)
    idle = stable_memory(pids).total
    with _writers(site, ["orders"]) as waits, _editing(site) as edits, watched(pids, 0.2) as watch:
        job, times = _repair(instance, "--transaction", transaction)
    _require_rows(site, ["orders"], expected)
    instance.run("undo", job["id"], "--drop", "--yes")
    relative = {SAME_ROWS_WAIT: max(edits) / bare, OTHER_ROWS_WAIT: max(waits) / bare}
    return times | {BARE: bare, **relative, GROWTH: watch.highest.total - idle}


def revert_tenants(count: int, site: Site, instance: Instance) -> Figures:
    """Preview and apply the revert of one row in each tenant's schema. Another checkout's Apply may fail."""
    tables = [f"tenant_{number}.items" for number in range(1, count + 1)]
    expected = site.checksums(tables)
    mistake = "; ".join(f"UPDATE {table} SET status = status || '?' WHERE id = 1" for table in tables)
    transaction, _ = _commit(site, instance, mistake, tables[-1])
    before = _cpu_seconds(site, instance)
    preview = instance.result("repair", "source", "--transaction", transaction, "--preview")
    figures = {PREVIEW: job_seconds(preview), PREVIEW_CPU: _cpu_seconds(site, instance) - before}
    # The command prints its job even if that fails.
    options = ["--apply", preview["id"], "--yes", "--json"]
    with instance.start(
        "repair", "source", *options, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL
    ) as apply:
        job = json.loads(apply.communicate()[0].splitlines()[-1])
    figures |= {APPLY: job_seconds(job), CPU: _cpu_seconds(site, instance) - before}
    has_failed = job["status"] != "completed"
    if instance.checkout == CHECKOUT or not has_failed:
        _require_rows(site, tables, expected)
        instance.run("undo", job["id"], "--drop", "--yes")
    return {TIME: figures[PREVIEW] + figures[APPLY], **figures, FAILED: has_failed}


def _cpu_seconds(site: Site, instance: Instance) -> float:
    """Return the CPU time so far of the worker with its tools, and of the source's ended sessions."""
    spent = cpu([*own_processes(instance.worker), site.source.cluster.pid() or 0])
    return spent.own + spent.tools


def revert_tables(tables: list[str], delay: float, site: Site, instance: Instance) -> Figures:
    expected = site.checksums(tables)
    mistake = "; ".join(f"UPDATE {table} SET status = status || '?'" for table in tables)
    transaction, _ = _commit(site, instance, mistake, tables[0])
    damaged = site.checksums(tables)
    with _writers(site, tables) as waits:
        job, times = _repair(instance, "--transaction", transaction)
    _require_rows(site, tables, expected)
    with _writers(site, tables) as undo_waits:
        instance.run("undo", job["id"], "--yes")
    _require_rows(site, tables, damaged)
    instance.run("undo", job["id"], "--drop", "--yes")
    return times | {TRIPS: max(waits) / delay, UNDO_TRIPS: max(undo_waits) / delay}


def _commit(site: Site, instance: Instance, mistake: str, table: str = "") -> tuple[str, float]:
    """Commit a mistake after a checkpoint, and return its transaction's ID and how many seconds it took.

    The ID is found by searching the WAL for `table`. A large transaction is listed without that.
    """
    site.query("CHECKPOINT")
    site.settle()
    since = site.query("SELECT clock_timestamp()").isoformat()
    started = time.monotonic()
    site.query(mistake)
    seconds = time.monotonic() - started
    site.settle()
    found = instance.result("list_transactions", "source", "--since", since, "--table", table, "--limit", "1")
    return found["id"], seconds


def _repair(instance: Instance, *options: str) -> tuple[dict[str, Any], Figures]:
    started = time.monotonic()
    job = instance.result("repair", "source", *options, "--yes")
    return job, {TIME: job_seconds(job), COMMAND_TIME: time.monotonic() - started}


def _require_rows(site: Site, tables: list[str], expected: list[str]) -> None:
    if site.checksums(tables) != expected:
        raise SystemExit("The rows are wrong.")


@contextmanager
def _writers(site: Site, tables: list[str]) -> Iterator[list[float]]:
    """Insert into each table during the block. Afterwards, the yielded list has the inserts' durations."""
    waits: list[float] = []
    by_table = {}
    with ExitStack() as stack:
        for table in tables:
            insert = f"INSERT INTO {table} (id, customer) VALUES (%s, 0)"
            by_table[table] = stack.enter_context(inserting(site.source.url("source"), insert, WRITE_PAUSE))
        yield waits
    for table, durations in by_table.items():
        kept = site.query(f"WITH d AS (DELETE FROM {table} WHERE id < 0 RETURNING 1) SELECT count(*) FROM d")
        if kept != len(durations):
            raise SystemExit(f"Concurrent writes to {table} were lost.")
        waits.extend(durations)


@contextmanager
def _editing(site: Site) -> Iterator[list[float]]:
    """Edit one order after another during the block. The yielded list has the durations.

    The repair locks these rows first. An edit moves its row, so editing one repeatedly would hide the wait.
    """
    edit = "UPDATE orders SET total = total + 1 WHERE id = -(%s::int)"
    with inserting(site.source.url("source"), edit, WRITE_PAUSE) as durations:
        yield durations
    # A lost edit now leaves a wrong total, which the checksum shows.
    site.query(f"UPDATE orders SET total = total - 1 WHERE id BETWEEN 1 AND {len(durations)}")
