"""Untrusted names and errors cannot forge output lines or send control sequences to a terminal."""

from __future__ import annotations

import json
import logging
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now

from dashboard.wiring.handlers import KindProcessor
from jobs.models import ActivityEvent, BackupJob, Database, QueuedJob, RestoreJob, Storage, WorkerProcess
from jobs.queue.claim import claim
from jobs.runtime.interface import JobFailed
from jobs.worker.runner import JobRun
from pgbr.logs import KeyValueFormatter
from schedules.models import Schedule
from tests.conftest import Enqueue
from tests.dashboard.management.conftest import Call, call
from tests.dashboard.pages.conftest import Belongings, belongings_of
from tests.jobs.backup.conftest import in_a_thread

__all__ = ["belongings_of", "call"]

FORGED = "2026-01-02T03:04:05+0000 INFO jobs.worker forged"
# Line breaks, escape sequences that clear the screen or set the title, and a right-to-left override.
NASTY = f"x\n{FORGED}\r\x1b[2J\x1b]0;y\x07\x9b31m\u2028\u202e\x7f\x85"
COMMANDS = [
    ["list_jobs"], ["list_jobs", "--queue", NASTY], ["list_jobs", "--status", NASTY], ["list_schedules"],
    ["report"], ["report", "--drills"], ["report", "--since", NASTY],
    ["doctor"], ["prune", "--dry-run"], ["prune", "--dry-run", "--schedule", NASTY], ["cancel_job", NASTY],
    ["rerun_job", NASTY], ["enqueue_backup", NASTY], ["enqueue_backup", "shop", "--storage", NASTY],
    ["enqueue_backup", "shop", "--format", NASTY], ["enqueue_backup", "shop", "--encoding", NASTY],
    ["enqueue_restore", NASTY, "--into", NASTY], ["enqueue_restore", "--file", NASTY, "--into", "shop"],
    ["enqueue_recovery", NASTY, "--at", NASTY, "--into", NASTY],
    ["enqueue_migration", "--from", NASTY, "--to", NASTY], ["discover", NASTY], ["discover", "shop"],
    ["add_database", NASTY, "--url", "postgresql://u:p@h/d"],
    ["add_database", "new", "--url", f"postgresql://u:p@h/{NASTY}"],
    ["add_schedule", NASTY, "--database", "shop", "--cron", "0 3 * * *"],
    ["add_schedule", "n", "--database", NASTY, "--cron", NASTY], ["run_schedule", NASTY],
    ["add_schedule", "n", "--database", "shop", "--cron", "@daily", "--timezone", NASTY],
    ["undo_restore", NASTY], ["undo_restore"], ["list_jobs", "--user", NASTY], ["abandon_deletions", NASTY],
]  # fmt: skip


def hostile(text: str) -> set[str]:
    return {char for char in text if not char.isprintable()} - {"\n"}


@pytest.fixture
def nasty(superuser: User, belongings_of: Any) -> Belongings:
    """A superuser's, with hostile text in every column that came from a server, a tool or a form."""
    made: Belongings = belongings_of(superuser)
    url = made.database.sealed_url
    Database.objects.create(user=superuser, name="shop", sealed_url=url)
    Database.objects.filter(pk=made.database.pk).update(
        name=NASTY, facts={"failure": {"reason": NASTY, "at": NASTY}, "version": NASTY}
    )
    Storage.objects.filter(pk=made.storage.pk).update(name=NASTY, folder=f"/dev/null/{NASTY}")
    BackupJob.objects.filter(pk=made.backup.pk).update(
        database_name=NASTY, status="failed", error=NASTY, warnings=[NASTY], log=NASTY
    )
    RestoreJob.objects.create(
        user=superuser, database_name=NASTY, mode="replace", target_name=NASTY, status="completed",
        kept_name=NASTY, warnings=[NASTY], started_at=Now(), completed_at=Now(),
    )  # fmt: skip
    payload = {"database_name": NASTY, "target_name": NASTY, "flags": {}}
    QueuedJob.objects.filter(pk=made.waiting.pk).update(payload=payload, last_error=NASTY)
    Schedule.objects.create(
        user=superuser, database=made.database, name=NASTY, cron_expression=NASTY, timezone=NASTY,
        enabled=True, retention_error=NASTY,
    )  # fmt: skip
    WorkerProcess.objects.create(name=NASTY, host=NASTY, pid=1, role="backup", heartbeat_at=Now())
    ActivityEvent.objects.all().delete()
    return made


def test_commands_escape_terminal_control_characters_in_their_output(nasty: Belongings, call: Call) -> None:
    driven, said_it = {}, 0
    for command in COMMANDS:
        said = call(*command)
        shown = said.out + said.err
        said_it += FORGED in shown
        if hostile(shown) or any(line.startswith(FORGED) for line in shown.splitlines()):
            driven[" ".join(command)] = shown
    assert driven == {}, "\n".join(map(repr, driven.items()))
    assert said_it > len(COMMANDS) / 2


def test_json_output_stays_one_object_per_line_with_hostile_names(nasty: Belongings, call: Call) -> None:
    for command in ("list_jobs", "list_schedules", "doctor"):
        said = call(command, "--json")
        assert hostile(said.out) == set()
        for line in said.out.split("\n"):
            assert not line or isinstance(json.loads(line), dict)
        assert FORGED in said.out


def test_job_error_with_line_breaks_cannot_forge_worker_log_lines(
    enqueue: Enqueue,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    transactional_db: None,
) -> None:
    def fails(*_: object) -> None:
        raise JobFailed(NASTY)

    monkeypatch.setattr(KindProcessor, "work", fails)
    enqueue()
    (claimed,) = claim("backup", 1, NASTY)
    with caplog.at_level(logging.INFO):
        in_a_thread(JobRun(claimed, KindProcessor()).run)
    lines = [KeyValueFormatter("%(message)s").format(record) for record in caplog.records]
    assert any(FORGED in line for line in lines)
    assert hostile("".join(lines)) == set()
    assert not [line for line in "\n".join(lines).splitlines() if line.startswith(FORGED)]
