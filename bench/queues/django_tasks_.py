"""django-tasks-db, whose worker runs one task at a time and polls ten times per second."""

from __future__ import annotations

import os

import django
from django.conf import settings
from psycopg.conninfo import conninfo_to_dict

from bench.queues.wire import URL, body, parse_command, pings

given = conninfo_to_dict(os.environ[URL])
settings.configure(
    INSTALLED_APPS=["django_tasks", "django_tasks_db"],
    TASKS={"default": {"BACKEND": "django_tasks_db.DatabaseBackend"}},
    USE_TZ=True,
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "NAME": given["dbname"],
            "USER": given["user"],
            "PASSWORD": given["password"],
            "HOST": given["host"],
            "PORT": given["port"],
        }
    },
)
django.setup()

from django.core.management import call_command  # noqa: E402
from django.db import transaction  # noqa: E402
from django_tasks import task  # noqa: E402


@task()
def noop() -> None:
    body()


def main() -> None:
    order, count = parse_command()
    if order == "setup":
        call_command("migrate", verbosity=0)
    elif order == "fill":
        with transaction.atomic():
            for _ in range(count):
                noop.enqueue()
    elif order == "ping":
        pings(noop.enqueue)
    elif order == "work":
        call_command("db_worker", interval=0.1, startup_delay=False, reload=False, verbosity=0)


if __name__ == "__main__":
    main()
