"""The contents of job pages, and their attributes for live updates."""

from __future__ import annotations

import re
import shlex
from datetime import timedelta
from typing import Any

import pytest
from django.test import Client
from django.utils import timezone
from django.utils.html import strip_tags

from dashboard.pages.common.progress import job_progress
from dashboard.pages.restore.detail import format_restore_command
from jobs.access.roles import Role, set_role
from jobs.catalog.storages import default_storage
from jobs.connections.conninfo import save_server_facts
from jobs.kinds import BACKUP, MIGRATION, RESTORE
from jobs.models import (
    BackupCopy,
    BackupJob,
    MigrationJob,
    QueuedJob,
    RestoreJob,
    TimelineLine,
    WorkerProcess,
)
from jobs.models.activity import TimelineEvent
from jobs.queue.history import record_event
from jobs.services import cancel_job
from pgbr.postgres.restore.flags import RestoreFlags
from tests.dashboard.pages.conftest import Belongings

FIRST = {
    "phase": "dumping",
    "share": 0.4267,
    "table": "public.orders",
    "bytes": 12_400_000,
    "rate": 3_100_000,
}
NONSENSE: list[Any] = [
    None, [], "x", {"share": "x", "bytes": [], "rate": -1, "eta": {}, "tables": "n", "table": 7, "phase": []},
    {"share": True}, {"share": float("1e300"), "bytes": 1e300},
]  # fmt: skip


def page(client: Client, row: BackupJob | RestoreJob | MigrationJob, **headers: str) -> str:
    url = f"/admin/jobs/{row._meta.model_name}/{row.pk}/change/"
    return str(client.get(url, **headers).content.decode())  # type: ignore[arg-type]


def made(ada: Belongings, status: str, **columns: Any) -> BackupJob:
    return BackupJob.objects.create(
        user=ada.user, database=ada.database, database_name=ada.database.name, status=status, **columns
    )


def test_job_progress_is_formatted_as_percentage_table_rate_and_eta() -> None:
    told = job_progress(BackupJob(kind=BACKUP, progress=FIRST | {"eta": 12, "tables_done": 3, "tables": 12}))
    assert (told.percent, told.what) == ("42 %", "dumping public.orders")
    assert told.figures == ["12.4 MB", "3.10 MB/s", "about 12s left", "3 of 12 tables"]
    assert (
        job_progress(BackupJob(kind=BACKUP, progress={"phase": "dumping", "table": "dumping x"})).what
        == "dumping x"
    )
    assert (
        job_progress(BackupJob(kind=BACKUP, progress={"phase": "dumping", "table": "reading x"})).what
        == "reading x"
    )
    assert job_progress(RestoreJob(kind=RESTORE, progress={"errors": 1, "tables": 0})).figures == [
        "1 error so far"
    ]


@pytest.mark.parametrize("progress", NONSENSE)
def test_malformed_job_progress_is_formatted_without_an_error(progress: Any) -> None:
    told = job_progress(BackupJob(kind=BACKUP, progress=progress))
    assert told.percent in ("", "100 %")
    assert told.figures == []


@pytest.mark.parametrize(
    ("row", "phases"),
    [
        (BackupJob(kind=BACKUP, flags={}), []),
        (BackupJob(kind=BACKUP, flags={"format": "directory"}), ["dumping now", "storing to come"]),
        (
            MigrationJob(
                kind=MIGRATION, mode="replace", flags={"staged": True, "restore": {"analyze": False}}
            ),
            ["dumping now", "restoring to come", "renaming to come"],
        ),
        (RestoreJob(kind=RESTORE, flags=[]), []),
    ],
)
def test_job_progress_lists_the_current_and_upcoming_phases(row: BackupJob, phases: list[str]) -> None:
    row.progress = {"phase": "dumping"}
    assert [f"{phase.label} {phase.state}" for phase in job_progress(row).phases] == phases


def test_running_backups_page_shows_its_progress(ada: Belongings) -> None:
    row = made(
        ada,
        "running",
        progress=FIRST,
        started_at=timezone.now() - timedelta(hours=2, minutes=5, seconds=9),
        log="said",
    )
    shown = page(ada.client, row)
    for words in (
        "dumping public.orders",
        "42 %",
        'value="0.4267"',
        "3.10 MB/s",
        "2h 5m",
        "said",
        "data-follow",
    ):
        assert words in shown, words
    assert f'data-job="{row.pk}" data-queue="backup" data-state="running"' in shown
    assert "data-live-poll" not in shown


def test_displayed_pg_dump_command_uses_the_server_version_until_a_client_is_chosen(ada: Belongings) -> None:
    save_server_facts(ada.database, {"version": "14.9 (Debian 14.9-1)"})
    row = made(ada, "running")
    assert "--format=custom --compress=1 " in strip_tags(page(ada.client, row))
    BackupJob.objects.filter(pk=row.pk).update(manifest={"client_version": "17.4"})
    assert "--format=custom --compress=zstd:3 " in strip_tags(page(ada.client, row))


def test_failed_backup_page_shows_error_then_advice_then_last_successful_backup(
    ada: Belongings,
) -> None:
    row = made(ada, "failed", error="permission denied for table orders")
    shown = page(ada.client, row)
    places = [
        shown.index(words)
        for words in ("permission denied", "Fix the", "last successful", ">Re-run<", "Details")
    ]
    assert places == sorted(places)
    assert f"/admin/jobs/backupjob/{ada.backup.pk}/change/" in shown


def test_a_cancelled_job_says_who_cancelled_it(ada: Belongings) -> None:
    cancel_job(ada.waiting.pk, by=ada.user)
    assert "Cancelled by ada." in page(ada.client, BackupJob.objects.get(pk=ada.waiting.pk))
    row = made(ada, "cancelled", error="Cancelled.")
    record_event(row.pk, TimelineEvent.CANCEL_REQUESTED, detail="Cancelled by root.")
    record_event(row.pk, TimelineEvent.CANCELLED, detail="Cancelled.")
    assert '<p class="pre">Cancelled by root.</p>' in page(ada.client, row)
    BackupJob.objects.filter(pk=row.pk).update(error="Cancelled. The target holds it.")
    assert "Cancelled by root. The target holds it." in page(ada.client, row)


def test_the_timeline_says_how_long_each_step_took(ada: Belongings) -> None:
    row = made(ada, "completed", size=1, sha256="0", storage_key="x")
    for event, seconds in (("enqueued", 0), ("claimed", 12), ("stalled", 192), ("completed", 200)):
        at = row.created_at + timedelta(seconds=seconds)
        TimelineLine.objects.create(job_id=row.pk, event=event, at=at)
    passed = re.findall(r'<span class="passed">after ([^<]+)</span>', page(ada.client, row))
    assert passed == ["12s", "3m", "8s"]


def test_queued_job_page_warns_if_no_worker_is_running(ada: Belongings) -> None:
    url = f"/admin/jobs/queuedjob/{ada.waiting.pk}/change/"
    assert "No worker for backup jobs is running" in ada.client.get(url).content.decode()
    WorkerProcess.objects.create(name="w", host="h", pid=1, role="backup", concurrency=5)
    assert "No worker for backup jobs is running" not in ada.client.get(url).content.decode()


def test_queued_job_page_forwards_to_the_backup_page_once_the_job_starts(ada: Belongings) -> None:
    url = f"/admin/jobs/queuedjob/{ada.waiting.pk}/change/"
    assert "data-live-go" not in ada.client.get(url).content.decode()
    made(ada, "running", id=ada.waiting.pk)
    own = f"/admin/jobs/backupjob/{ada.waiting.pk}/change/"
    assert f'data-live-go="{own}"' in ada.client.get(url).content.decode()


def test_backup_page_polls_while_a_copy_is_being_written(ada: Belongings) -> None:
    assert "data-live-poll" not in page(ada.client, ada.backup)
    BackupCopy.objects.create(
        backup=ada.backup, storage=default_storage(), storage_key="k", is_first=False, state="writing"
    )
    assert "data-live-poll" in page(ada.client, ada.backup)


def test_superusers_pages_poll_for_another_users_running_job(ada: Belongings, root: Client) -> None:
    row = made(ada, "running", started_at=timezone.now())
    assert page(root, row).count("data-live-poll") == 2, "what runs, and the title that says so"
    assert "data-live-poll" in root.get("/admin/jobs/backupjob/").content.decode()
    assert "data-live-poll" not in ada.client.get("/admin/jobs/backupjob/").content.decode()


def test_live_refresh_does_not_consume_flash_messages(ada: Belongings) -> None:
    ada.client.post(f"/admin/jobs/backupjob/{ada.backup.pk}/pin/", {"pinned": "yes"})
    assert "Pinned. Retention" not in page(ada.client, ada.backup, HTTP_X_PGBR_LIVE="1")
    assert "Pinned. Retention" in page(ada.client, ada.backup)


def test_job_pages_show_a_viewer_no_action_buttons(ada: Belongings) -> None:
    set_role(ada.user, Role.VIEWER)
    rows = [made(ada, "running"), made(ada, "failed"), ada.backup]
    QueuedJob.objects.create(id=rows[0].pk, queue="backup", user=ada.user)
    rows += [RestoreJob.objects.create(user=ada.user, status="failed", kept_name="x", target_name="y")]  # type: ignore[list-item]
    for row in rows:
        shown = page(ada.client, row)
        tools = shown[shown.index('<div class="tools">') : shown.index('<dl class="facts">')]
        assert "<a " not in tools, row.status
        assert "<form" not in tools, row.status


def test_rerun_opens_the_new_job(ada: Belongings) -> None:
    response = ada.client.post(f"/admin/jobs/backupjob/{ada.backup.pk}/rerun/", follow=True)
    job = QueuedJob.objects.exclude(pk__in=[ada.waiting.pk, ada.backup.pk]).get()
    assert response.redirect_chain[0][0] == f"/admin/jobs/backupjob/{job.pk}/change/"
    assert "messagelist" not in response.content.decode()


@pytest.mark.parametrize(
    ("name", "shown"),
    [
        ("shop", "shop"),
        ("my shop", "my shop"),
        ("host=x", "dbname=host=x"),
        ("postgres://x", "dbname=postgres://x"),
    ],
)
def test_the_displayed_command_has_the_plain_database_name_if_it_can(name: str, shown: str) -> None:
    command = format_restore_command(RestoreJob(mode="new", target_name=name), RestoreFlags(), "custom")
    assert f"--dbname={shown}" in shlex.split(command)


def test_migration_page_shows_the_pg_dump_and_pg_restore_commands(ada: Belongings) -> None:
    row = MigrationJob.objects.create(
        user=ada.user, status="completed", mode="new", target_name="copy", target_database_name="copy",
        flags={"dump": {"no_owner": True}, "restore": {"no_privileges": True}},
    )  # fmt: skip
    shown = page(ada.client, row)
    for words in ("pg_dump --no-password", "--format=custom", "--compress=none", "--no-owner",
                  "pg_restore --no-password", "--no-privileges"):  # fmt: skip
        assert words in strip_tags(shown), words
    assert 'data-copy="restore-command"' in shown


@pytest.mark.parametrize(
    ("status", "log", "commands"),
    [
        ("completed", "pgbr: method: parallel, with 4 streams for rows and 4 jobs for indexes", False),
        ("cancelled", "pg_restore: processing data", False),
        ("completed", "pgbr: method: a single pipe, because the source has too few free connections", True),
    ],
)
def test_a_migration_shows_only_commands_that_ran(
    ada: Belongings, status: str, log: str, commands: bool
) -> None:
    row = MigrationJob.objects.create(
        user=ada.user, status=status, mode="new", target_name="copy", target_database_name="copy",
        flags={"restore": {"jobs": 4}}, log=log,
    )  # fmt: skip
    shown = strip_tags(page(ada.client, row))
    assert ("pg_dump --no-password" in shown, "pg_restore --no-password" in shown) == (commands, commands)
    assert "--jobs=4" not in shown
    method = log.removeprefix("pgbr: method: ").capitalize() if status == "completed" else "Stream: pipe"
    assert f"Transfer method{method}" in shown


def test_times_are_in_the_zone_that_the_browser_names(ada: Belongings) -> None:
    row = made(ada, "failed", error="x", started_at="2026-03-04T12:00:05Z")
    assert "2026-03-04 12:00:05 UTC" in page(ada.client, row)
    ada.client.cookies["pgbr_zone"] = "Asia/Tokyo"
    shown = page(ada.client, row)
    assert "2026-03-04 21:00:05 JST" in shown
    assert 'data-zone="Asia/Tokyo"' in shown
    for wrong in ("", "Nowhere/At_all", "../../etc/passwd", "x" * 100):
        ada.client.cookies["pgbr_zone"] = wrong
        assert "2026-03-04 12:00:05 UTC" in page(ada.client, row), wrong
