"""Repairs from a backup, driven through the commands that a user runs."""

import json
import uuid

from jobs.models import RestoreJob
from tests.jobs.restore.tables.conftest import Live


def enqueue(live: Live, *arguments: str):
    source = f"--from={live.backup.id}"
    return live.command("enqueue_repair", live.database.name, source, "--yes", "--json", *arguments)


def attempt(live: Live, *arguments: str) -> RestoreJob:
    said = enqueue(live, *arguments)
    assert said.code == 0, said.err
    return live.restores.finish(uuid.UUID(said.objects[0]["id"]))


def repair(live: Live, *arguments: str) -> RestoreJob:
    row = attempt(live, *arguments)
    assert row.status == "completed", row.error
    return row


def refusal(live: Live, *arguments: str) -> str:
    """Return the message with which the command refuses a repair before it enqueues a job."""
    said = enqueue(live, *arguments)
    assert said.code != 0, said.out
    return " ".join(said.err.split())


def failure(live: Live, *arguments: str) -> RestoreJob:
    before = live.state()
    row = attempt(live, *arguments)
    assert row.status == "failed", row.warnings
    assert live.state() == before
    return row


def warned(row: RestoreJob) -> str:
    return "\n".join([*row.warnings, *(risk.text for risk in row.found_risks)])


def recorded(row: RestoreJob) -> str:
    """Return everything that the job's history row shows."""
    return json.dumps(RestoreJob.objects.values().get(id=row.id), default=str)


def narrow(live: Live, preview: RestoreJob, *arguments: str) -> RestoreJob:
    """Run `--apply` with a preview, and return the finished job."""
    said = live.command(
        "enqueue_repair", live.database.name, f"--apply={preview.id}", "--yes", "--json", *arguments
    )
    assert said.code == 0, said.err
    return live.restores.finish(uuid.UUID(said.objects[0]["id"]))


def printed(live: Live, row: RestoreJob) -> str:
    return live.command("wait_job", str(row.id)).out
