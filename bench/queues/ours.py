"""pgbr's queue, including history rows and the timeline. `work` runs a worker with a no-op processor."""

from __future__ import annotations

import os

from bench.queues.wire import CONCURRENCY, URL, parse_command, pings

os.environ["DATABASE_URL"] = os.environ[URL]
os.environ["DJANGO_SETTINGS_MODULE"] = "pgbr.settings"

import django

django.setup()

from django.contrib.auth.models import User  # noqa: E402
from django.core.management import call_command  # noqa: E402
from django.db import transaction  # noqa: E402

from bench.queues.noop import Noop  # noqa: E402
from dashboard.wiring.upkeep import TASKS  # noqa: E402
from jobs import services  # noqa: E402
from jobs.models import Database  # noqa: E402
from jobs.worker.supervisor import create_supervisor  # noqa: E402


def enqueue() -> None:
    database = Database.objects.select_related("user").get()
    services.enqueue_backup(database, {}, by=database.user)


def main() -> None:
    order, count = parse_command()
    if order == "setup":
        call_command("migrate", verbosity=0)
        Database.objects.create(user=User.objects.create_superuser("bench"), name="shop")
    elif order == "fill":
        with transaction.atomic():
            for _ in range(count):
                enqueue()
    elif order == "ping":
        pings(enqueue)
    elif order == "work":
        create_supervisor(["backup"], CONCURRENCY, Noop(), TASKS).run()


if __name__ == "__main__":
    main()
