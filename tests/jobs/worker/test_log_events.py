"""The manual's filters for JSON logs, run on the lines that jobs write."""

from __future__ import annotations

import json
import logging
import re
import subprocess
from typing import Any

import pytest
from django.db import transaction

from dashboard.wiring.handlers import KindProcessor
from jobs.models import BackupJob
from jobs.queue import finish
from jobs.queue.claim import claim
from jobs.queue.reap import _reap
from jobs.runtime.interface import JobFailed
from jobs.worker.runner import JobRun
from pgbr.logs import JsonFormatter
from tests.servers import CHECKOUT

pytestmark = pytest.mark.django_db(transaction=True)


def run_recipe(event: str, log: str) -> list[dict[str, Any]]:
    """Run the manual's command for an event, with `log` as the output of journalctl."""
    manual = (CHECKOUT / "docs" / "monitoring.md").read_text()
    (command,) = re.findall(rf'(?m)^    journalctl [^|]+\| (jq .*"{event}".*)$', manual)
    done = subprocess.run(
        ["sh", "-c", f"{command} | jq -s ."],
        input=f"Started pgbr.\n{log}",
        capture_output=True,
        text=True,
        check=True,
    )
    return list(json.loads(done.stdout))


@pytest.fixture(autouse=True)
def _json_log(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.INFO, "jobs")


def json_log(caplog: pytest.LogCaptureFixture) -> str:
    return "\n".join(map(JsonFormatter().format, caplog.records))


@pytest.mark.parametrize(
    ("error", "message"),
    [(JobFailed("No route."), "failed: No route."), (KeyError("a"), "failed with an internal error")],
)
def test_recipe_finds_a_failed_job_and_its_error(enqueue, caplog, monkeypatch, error, message) -> None:
    def work(_: JobRun) -> None:
        raise error

    enqueue()
    (job,) = claim("backup", 1, "host:1:aa")
    finish.start(job)
    monkeypatch.setattr(JobRun, "_work", work)
    JobRun(job, KindProcessor()).run()

    log = json_log(caplog)
    (found,) = run_recipe("failed", log)
    assert (found["kind"], found["error"]) == ("backup", BackupJob.objects.get().error)
    lines = [json.loads(line) for line in log.splitlines()]
    assert [(line["event"], line["message"]) for line in lines] == [
        ("started", "started"),
        ("failed", message),
    ]
    assert run_recipe("completed", log) == []


def test_recipe_finds_a_job_that_failed_because_its_worker_died(enqueue, caplog, settings) -> None:
    settings.STALL_LIMIT = 1
    enqueue()
    (job,) = claim("backup", 1, "host:1:aa")
    finish.start(job)
    with transaction.atomic():
        _reap(job, "its worker died", cancelled=False)

    (found,) = run_recipe("failed", json_log(caplog))
    assert found["error"] == BackupJob.objects.get(status="failed").error


def test_credentials_in_an_error_are_masked() -> None:
    record = logging.makeLogRecord({"event": "failed", "error": "postgresql://app:hunter2@db/shop is down"})
    assert json.loads(JsonFormatter().format(record))["error"] == "postgresql://app:...@db/shop is down"
