"""Light commands import little, and servers import their code before an upgrade replaces it."""

from __future__ import annotations

import subprocess
import sys

import pytest

from dashboard.wiring.handlers import HANDLERS
from jobs import services
from tests.workers import CHECKOUT, process_environment

pytestmark = pytest.mark.slow

LIGHT_COMMANDS = ("list_backups", "list_jobs", "list_tokens", "enqueue_backup", "pin_backup")
HEAVY_PACKAGES = {
    *(
        f"jobs.{name}"
        for name in ("drill", "guide", "migrate", "repair", "requests", "restore", "target", "undo")
    ),
    *("dashboard.health", "dashboard.pages", "argcomplete", "botocore", "ninja"),
}
MAX_MODULES = 246  # of pgbr's own packages
OWN_PACKAGES = ("pgbr.", "jobs.", "schedules.", "dashboard.")


def modules_after(code):
    script = f"import sys, django\ndjango.setup()\n{code}\nprint(*sys.modules)"
    environment = process_environment(DJANGO_SETTINGS_MODULE="pgbr.settings")
    output = subprocess.check_output([sys.executable, "-c", script], cwd=CHECKOUT, env=environment, text=True)
    return set(output.split())


def test_light_commands_do_not_import_the_code_that_runs_jobs():
    loaded = modules_after(
        "\n".join(f"import dashboard.management.commands.{name}" for name in LIGHT_COMMANDS)
    )

    assert loaded & HEAVY_PACKAGES == set()
    assert sum(name.startswith(OWN_PACKAGES) for name in loaded) <= MAX_MODULES


def test_web_server_imports_every_service_at_startup():
    needed = {getattr(services, name).__module__ for name in services.__all__}
    needed |= {"dashboard.wiring.handlers", "schedules.prune.task"}

    assert needed - modules_after("import pgbr.wsgi") == set()


def test_worker_imports_every_processor_before_it_forks():
    needed = {type(handler.processor).__module__ for handler in HANDLERS.values()}
    needed |= {"jobs.worker.wal_process", "schedules.reruns", "schedules.prune.task"}
    loaded = modules_after("import dashboard.management.commands.runworker")

    assert needed - loaded == set()
    assert "dashboard.pages" not in loaded
