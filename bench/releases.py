"""Compare this checkout with another one, such as the last release, on the same source server.

    python -m bench.releases CHECKOUT [--size MB] [--rows N] [--rounds N]
        [--logical] [--main-jobs] [--json FILE]

Run `make setup` in the other one first. `--size 0` skips the backups, the restore and the migration.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path
from secrets import token_hex

from cryptography.fernet import Fernet

import bench.disk  # noqa: F401
from bench import data, fleet
from bench.backup_methods import Run
from bench.compare import RATIOS, ratio, run_rounds
from bench.installation import Installation, house
from bench.instance import Instance, job_seconds, running_instance
from bench.processes import cpu, own_processes
from bench.repair import CHECKSUM, CREATE, query, writing
from bench.report import Section, add_json_option, at_most, conclude
from bench.startup import cpu_seconds

# These run in an instance's shell, because a command for each of 100 databases would take minutes.
REGISTER = """
from jobs.databases.registration import register
user = User.objects.get()
for name, url in {urls}.items():
    register(user, name, url, by=user)
"""
BACK_UP_SMALL = """
import time
from django.db import transaction
from jobs.services import enqueue_backup
with transaction.atomic():
    small = Database.objects.filter(name__startswith="small")
    ids = [enqueue_backup(database, {}, by=database.user) for database in small]
started = time.monotonic()
while QueuedJob.objects.filter(id__in=ids, completed_at=None).exists():
    time.sleep(0.1)
assert BackupJob.objects.filter(id__in=ids, status="completed").count() == len(ids)
print(time.monotonic() - started)
"""
REPAIR = ("repair", "source", "--from", "latest", "--table", "orders", "--column", "status")
RESTORE = ("restore", "latest:source", "--into", "source", "--table", "orders")
WHOLE_RESTORE = ("restore", "latest:large", "--into", "large")
MIGRATION = ("enqueue_migration", "--from", "large", "--to", "large", "--wait")
MAIN_JOB_AIM = 1.05


def large_backup(instance: Instance) -> float:
    return job_seconds(instance.result("backup", "large"))


def large_copy(place: Installation, command: tuple[str, ...], instance: Instance) -> float:
    """Time a restore or migration into a new database, and drop that."""
    seconds = job_seconds(instance.result(*command, "--as", "copy"))
    place.server.drop_database("copy")
    query(place, "CHECKPOINT")
    return seconds


def small_backups(instance: Instance) -> float:
    return float(instance.run("shell", "-c", BACK_UP_SMALL).split()[-1])


def first_migrate(place: Installation, instance: Instance) -> float:
    """Return the CPU seconds of a `migrate` process that creates the tables in an empty database."""
    variables = {"DATABASE_URL": place.server.create_database("metadata")}
    variables |= {"SECRET_KEY": token_hex(32), "ENCRYPTION_KEY": Fernet.generate_key().decode()}
    try:
        return cpu_seconds(partial(replace(instance, variables=variables).run, "migrate"))
    finally:
        place.server.drop_database("metadata")


def longest_write(place: Installation, command: tuple[str, ...], instance: Instance) -> float:
    """Damage the orders, bring them back with `command`, and return a concurrent writer's longest wait."""
    expected = query(place, "DELETE FROM orders WHERE id < 0", CHECKSUM)
    instance.run("backup", "source")
    query(place, "UPDATE orders SET status = 'lost'", "VACUUM FULL orders", "CHECKPOINT")
    with writing(place) as waits:
        job = instance.result(*command, "--yes")
    if query(place, CHECKSUM) != expected:
        raise SystemExit(f"The rows after the {command[0]} are wrong.")
    instance.run("undo", job["id"], "--drop", "--yes")
    return max(waits)


def _run(measure: Callable[[Instance], float], instance: Instance) -> Run:
    workers = own_processes(instance.worker)
    before = cpu(workers)
    seconds = measure(instance)
    spent = cpu(workers).since(before)
    return Run(seconds, seconds, spent.own, spent.tools, 0.0, 0)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.releases", description=__doc__)
    parser.add_argument("checkout", type=Path)
    parser.add_argument("--size", type=int, default=1500, help="of the large database (default: 1500 MB)")
    parser.add_argument("--rows", type=int, default=200_000, help="to repair and restore (default: 200000)")
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--logical", action="store_true", help="set wal_level = logical on the source")
    parser.add_argument(
        "--main-jobs", action="store_true", help="only back up, restore and migrate the large database"
    )
    add_json_option(parser)
    given = parser.parse_args()
    with (
        house(17, durable=True) as place,
        running_instance() as ours,
        running_instance(given.checkout.resolve()) as theirs,
    ):
        if given.logical:
            query(place, "ALTER SYSTEM SET wal_level = logical")
            place.server.stop("fast")
            place.server.start()
        query(place, CREATE.format(rows=given.rows))
        names = ["source"]
        measures: dict[str, Callable[[Instance], float]] = {
            "creating tables (CPU)": partial(first_migrate, place),
            "repair's lock": partial(longest_write, place, REPAIR),
            "table restore's lock": partial(longest_write, place, RESTORE),
        }
        main_jobs: dict[str, Callable[[Instance], float]] = {
            "large backup": large_backup,
            "large restore": partial(large_copy, place, WHOLE_RESTORE),
            "large migration": partial(large_copy, place, MIGRATION),
        }
        if given.size:
            place.with_database("large", partial(data.fill, megabytes=given.size))
            names.append("large")
            measures |= main_jobs
        if given.main_jobs:
            measures = main_jobs
        elif given.size:
            names += [database.name for database in fleet.create(place, 100)]
            measures["100 small backups"] = small_backups
        urls = json.dumps({name: place.server.url(name) for name in names})
        for instance in (ours, theirs):
            instance.run("shell", "-c", REGISTER.format(urls=urls))
        ratios = []
        for name, measure in measures.items():
            ways = {name: partial(_run, measure, ours), "other checkout": partial(_run, measure, theirs)}
            found = run_rounds(ways, given.rounds)
            if len(found) < len(ways):
                raise SystemExit("A method failed.")
            ratios.append(ratio(found, *ways))
    aims = [
        at_most(f"{one.of} / {one.to}", one.ratio, MAIN_JOB_AIM, "x") for one in ratios if one.of in main_jobs
    ]
    conclude("releases", [Section("Ratios", ratios, RATIOS)], aims, given.json, rounds=given.rounds)


if __name__ == "__main__":
    main()
