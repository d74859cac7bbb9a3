"""Measure the upgrade that stores the kinds of 100,000 jobs, and the lists of jobs before and after it.

    python -m bench.kinds [--release COMMIT] [--rounds N] [--json FILE]

The release creates the jobs. This checkout migrates a copy of its database, with a writer on each table.
"""

from __future__ import annotations

import argparse
import json
import re
import subprocess
import time
from contextlib import ExitStack
from dataclasses import dataclass
from functools import partial
from statistics import median

import bench.disk
import bench.installation  # noqa: F401  # Sets up Django for the imports below.

# isort: split

import psycopg
from django.db import connection

from bench.instance import Instance, sampled
from bench.kinds_statements import ADD_JOBS, TIME_LISTS, WRITES
from bench.report import Aim, Section, add_json_option, at_most, conclude, format_range, ratio_with_range
from pgbr.embedded.server import superuser
from tests.environment import HOME
from tests.workers import CHECKOUT, database_url, process_environment


@dataclass(frozen=True)
class Timed:
    listing: str
    before: float
    after: float
    ratio: float
    rounds: str


def copies_of_release(release: str) -> tuple[Instance, Instance]:
    """Return an instance of the release with its jobs, and one of this checkout with a copy of them."""
    (checkout := HOME / "release").mkdir()
    archive = subprocess.check_output(["git", "archive", release], cwd=CHECKOUT)
    subprocess.run(["tar", "-x"], input=archive, cwd=checkout, check=True)
    server = database_url().rpartition("/")[0]
    old = Instance(HOME, variables=process_environment(DATABASE_URL=f"{server}/before"), checkout=checkout)
    with connection.cursor() as cursor:
        cursor.execute("CREATE DATABASE before")
        old.run("migrate")
        old.run("shell", "-c", ADD_JOBS)
        cursor.execute("CREATE DATABASE after TEMPLATE before")
    return old, Instance(HOME, variables=process_environment(DATABASE_URL=f"{server}/after"))


def make_server_durable() -> None:
    root = superuser(HOME)
    with psycopg.connect(
        host=root.host, port=root.port, user=root.user, password=root.password, autocommit=True
    ) as session:
        for name in ("fsync", "full_page_writes"):
            session.execute(f"ALTER SYSTEM RESET {name}")
        session.execute("SELECT pg_reload_conf()")
        session.execute("CHECKPOINT")


def timed_write(session: psycopg.Connection, statement: str) -> float:
    started = time.monotonic()
    try:
        session.execute(statement)
    except psycopg.errors.DeadlockDetected:
        print("A writer lost a deadlock with the migration.", flush=True)
    return time.monotonic() - started


def migrate_beside_writers(instance: Instance, migration: str) -> Aim:
    writers = []
    with ExitStack() as stack:
        for statement in WRITES:
            session = stack.enter_context(
                psycopg.connect(instance.variables["DATABASE_URL"], autocommit=True)
            )
            writers.append(stack.enter_context(sampled(partial(timed_write, session, statement), 0.01)))
        output = instance.run("migrate", "jobs", migration, "--verbosity=2")
    (seconds,) = re.findall(r"OK \(([\d.]+)s\)", output)
    longest = max(max(waits) for waits in writers)
    return at_most(f"longest write during {migration}", longest, 1, " s", f"the migration took {seconds} s")


def compare_lists(old: Instance, new: Instance, rounds: int) -> list[Timed]:
    before: list[dict[str, float]] = []
    after: list[dict[str, float]] = []
    turns = [(old, before), (new, after)]
    for _ in range(rounds):
        for instance, results in turns:
            results.append(json.loads(instance.run("shell", "-c", TIME_LISTS).splitlines()[-1]))
        turns.reverse()
    rows = []
    for name in before[0]:
        theirs, ours = [times[name] for times in before], [times[name] for times in after]
        ratio, lowest, highest = ratio_with_range(ours, theirs)
        spread = format_range(lowest, highest)
        rows.append(Timed(name, round(median(theirs), 1), round(median(ours), 1), ratio, spread))
    return rows


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.kinds", description=__doc__)
    parser.add_argument("--release", default="26d20bb4", help="the old code (default: %(default)s)")
    parser.add_argument("--rounds", type=int, default=5)
    add_json_option(parser)
    given = parser.parse_args()
    old, new = copies_of_release(given.release)
    make_server_durable()
    new.run("migrate", "jobs", "0062")
    aims = [migrate_beside_writers(new, migration) for migration in ("0063", "0064")]
    new.run("migrate")
    for instance in (old, new):
        instance.run("shell", "-c", "from bench import crowd; crowd.vacuum_analyze()")
    lists = Section("Lists", compare_lists(old, new, given.rounds), "Median milliseconds inside Django.")
    conclude("kinds", [lists], aims, given.json, release=given.release, rounds=given.rounds)


if __name__ == "__main__":
    main()
