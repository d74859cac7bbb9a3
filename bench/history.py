"""Measure what a million expired runs cost the Overview, the Jobs page and the retention task.

    python -m bench.history [--rounds N] [--expired N] [--json FILE]

The metadata database is copied, and only the copy gets the expired runs. The two then take turns.
"""

from __future__ import annotations

import argparse
import logging
import time
from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from functools import partial
from statistics import median

import bench.installation  # noqa: F401  # Sets up Django for the imports below.

# isort: split

from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection
from django.db.models.functions import Now
from django.test import Client
from django.urls import reverse

from bench import crowd
from bench.pages import BACKEND
from bench.report import Section, add_json_option, at_most, conclude, ratio_with_range
from jobs.catalog import expired_runs
from jobs.catalog.storages import default_storage, store_for
from jobs.models import BackupCopy, BackupJob
from schedules.models import Schedule
from schedules.prune.task import prune_due

MAX_RATIO = 1.5
SIZE = crowd.Size(databases=500, history=10_000, days=20, acts=20)  # About what retention keeps.
PRUNED, KEEP_LAST = 50, 17
LOADS = 5  # Per page and round.
COPY, PRUNED_COPY = "with_expired_runs", "pruned"


@dataclass(frozen=True)
class Comparison:
    """The median times of one task in milliseconds, their ratio, and the range of the rounds' ratios."""

    what: str
    without: float
    with_expired: float
    ratio: float
    lowest: float
    highest: float


def _use(database: str) -> None:
    connection.close()
    connection.settings_dict["NAME"] = database


def _page(user: User, address: str) -> float:
    client, times = Client(HTTP_HOST="127.0.0.1"), []
    client.force_login(user, backend=BACKEND)
    for _ in range(LOADS + 1):  # The first load fills the new connection's caches.
        started = time.perf_counter()
        assert client.get(address).status_code == 200
        times.append(time.perf_counter() - started)
    return median(times[1:])


def _copy_database(name: str) -> None:
    """Copy the database that is in use, and switch to the copy."""
    original = connection.ops.quote_name(connection.settings_dict["NAME"])
    with connection.cursor() as cursor:
        cursor.execute(f"CREATE DATABASE {name} TEMPLATE {original} STRATEGY FILE_COPY")
    _use(name)


def _retention() -> float:
    """Time a pass in which some schedules lose their oldest backups.

    It runs in a copy of the database. A transaction that is rolled back would hide commits and connections.
    """
    original = connection.settings_dict["NAME"]
    _copy_database(PRUNED_COPY)
    Schedule.objects.update(pruned_at=Now() + timedelta(days=1))
    due = Schedule.objects.order_by("name").values("pk")[:PRUNED]
    Schedule.objects.filter(pk__in=due).update(pruned_at=None, keep_last=KEEP_LAST, keep_failed=0)
    started = time.perf_counter()
    deleted = prune_due()
    seconds = time.perf_counter() - started
    assert deleted >= PRUNED, deleted
    _use(original)
    with connection.cursor() as cursor:
        cursor.execute(f"DROP DATABASE {PRUNED_COPY}")
    return seconds


def _compare(what: str, task: Callable[[], float], original: str, rounds: int) -> Comparison:
    times: dict[str, list[float]] = {original: [], COPY: []}
    for number in range(rounds):
        for database in sorted(times, reverse=bool(number % 2)):
            _use(database)
            times[database].append(task() * 1000)
    few, many = (round(median(each), 1) for each in times.values())
    return Comparison(what, few, many, *ratio_with_range(times[COPY], times[original]))


def _sizes() -> tuple[int, int]:
    """Return the bytes of the table of backup runs, and of its indexes."""
    with connection.cursor() as cursor:
        cursor.execute("SELECT pg_table_size('backup_jobs'), pg_indexes_size('backup_jobs')")
        heap, indexes = cursor.fetchone()
    return heap, indexes


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.history", description=__doc__)
    parser.add_argument("--rounds", type=int, default=5, help="rounds (default: %(default)s)")
    parser.add_argument("--expired", type=int, default=1_000_000, help="expired runs (default: %(default)s)")
    add_json_option(parser)
    given = parser.parse_args()
    logging.disable(logging.INFO)  # Retention logs each file that it deletes.
    call_command("migrate", verbosity=0)
    store_for(default_storage()).prepare()
    made = crowd.make(SIZE)
    BackupCopy.objects.exclude(storage=default_storage()).delete()  # The other storage does not exist.
    crowd.vacuum_analyze()
    original, before = connection.settings_dict["NAME"], _sizes()
    _copy_database(COPY)
    crowd.add_expired_runs(given.expired // SIZE.databases)
    crowd.vacuum_analyze()
    expired = expired_runs.records().count()
    heap, indexes = (round((new - old) / expired) for old, new in zip(before, _sizes(), strict=True))
    pages = {"Overview": reverse("admin:index"), "Jobs": reverse("job-list")}
    tasks: dict[str, Callable[[], float]] = {
        f"{page}, {account}": partial(_page, user, address)
        for page, address in pages.items()
        for account, user in (("superuser", made.superuser), ("ordinary user", made.ordinary))
    }
    tasks["Retention task"] = _retention
    found = [_compare(what, task, original, given.rounds) for what, task in tasks.items()]
    conclude(
        "history",
        [Section("Expired runs", found, "Times are in milliseconds.")],
        [at_most(f"{one.what}, relative to no expired runs", one.ratio, MAX_RATIO) for one in found],
        given.json,
        databases=SIZE.databases, backups=BackupJob.objects.filter(status="completed").count(),
        expired=expired, pruned=PRUNED, rounds=given.rounds, heap_bytes=heap, index_bytes=indexes,
    )  # fmt: skip


if __name__ == "__main__":
    main()
