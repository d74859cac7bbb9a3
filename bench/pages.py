"""Measure page response times with 500 databases and 200,000 backups.

    python -m bench.pages [--rounds N] [--databases N] [--history N] [--json FILE]

Each page is requested as a superuser and as an ordinary user. The time covers the whole request inside
Django, including rendering but not the network. Each URL is requested once before timing starts.
"""

from __future__ import annotations

import argparse
import statistics
import time
from dataclasses import dataclass

import bench.installation  # noqa: F401  # Sets up Django for the imports below.

# isort: split

from django.contrib.auth.models import User
from django.core.management import call_command
from django.db import connection
from django.test import Client
from django.test.utils import CaptureQueriesContext
from django.urls import reverse

from bench import crowd
from bench.report import Section, add_json_option, at_most, conclude

LIMIT = 300.0  # milliseconds
BACKEND = "django.contrib.auth.backends.ModelBackend"
MODELS = (
    "database", "backupjob", "restorejob", "migrationjob", "queuedjob", "upload", "storage", "workerprocess",
    "activityevent",
)  # fmt: skip


@dataclass(frozen=True)
class Timed:
    """The response time of one page for one user, in milliseconds.

    `p95` is the 95th percentile. `cpu` is the median CPU time in Python; the rest is spent in the database
    or, under load, waiting for other processes. `kilobytes` is the size of the response.
    """

    page: str
    account: str
    median: float
    p95: float
    cpu: float
    queries: int
    kilobytes: int


def addresses() -> dict[str, str]:
    lists = {f"{model} list": reverse(f"admin:jobs_{model}_changelist") for model in MODELS}
    return {
        "home": reverse("admin:index"),
        "home, 90 days": f"{reverse('admin:index')}?days=90",
        "home, failing": f"{reverse('admin:index')}?state=failing",
        "now": reverse("live-now"),
        **lists,
        "schedule list": reverse("admin:schedules_schedule_changelist"),
    }


def measure(page: str, address: str, account: str, user: User, rounds: int) -> Timed:
    client = Client(HTTP_HOST="127.0.0.1")
    client.force_login(user, backend=BACKEND)
    with CaptureQueriesContext(connection) as queries:
        answer = client.get(address)
    assert answer.status_code == 200, (address, answer.status_code)
    asked = len(queries)
    both = [_timed(client, address) for _ in range(rounds)]
    taken = sorted(wall for wall, _ in both)
    return Timed(
        page=page,
        account=account,
        median=round(statistics.median(taken), 1),
        p95=round(taken[min(int(rounds * 0.95), rounds - 1)], 1),
        cpu=round(statistics.median(cpu for _, cpu in both), 1),
        queries=asked,
        kilobytes=round(len(answer.content) / 1000),
    )


def _timed(client: Client, address: str) -> tuple[float, float]:
    """Return the wall-clock time and this process's CPU time for one request, in milliseconds."""
    started, spent = time.perf_counter(), time.process_time()
    client.get(address)
    return (time.perf_counter() - started) * 1000, (time.process_time() - spent) * 1000


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m bench.pages", description=__doc__)
    parser.add_argument(
        "--rounds", type=int, default=20, help="runs of each measurement (default: %(default)s)"
    )
    parser.add_argument(
        "--databases", type=int, default=500, help="number of databases (default: %(default)s)"
    )
    parser.add_argument(
        "--history", type=int, default=200_000, help="number of backups (default: %(default)s)"
    )
    add_json_option(parser)
    given = parser.parse_args()
    call_command("migrate", verbosity=0)
    made = crowd.make(crowd.Size(databases=given.databases, history=given.history))
    crowd.vacuum_analyze()
    accounts = {"superuser": made.superuser, "ordinary": made.ordinary}
    found = [
        measure(page, address, account, user, given.rounds)
        for page, address in addresses().items()
        for account, user in accounts.items()
    ]
    worst = max(found, key=lambda one: one.median)
    what = f"slowest page with {given.databases} databases and {given.history} backups, median"
    aim = at_most(what, worst.median, LIMIT, " ms", f"{worst.page}, {worst.account}")
    note = "Milliseconds per request inside Django. `cpu` is Python's CPU time."
    facts = {"databases": given.databases, "backups": given.history}
    conclude("pages", [Section("Pages", found, note)], [aim], given.json, **facts)


if __name__ == "__main__":
    main()
