from __future__ import annotations

import uuid
from datetime import timedelta
from typing import Any

import pytest
from django.db.models.functions import Now
from django.test import Client

from jobs.models import BackupJob, MigrationJob, QueuedJob, RestoreJob
from tests.dashboard.pages.conftest import Belongings


def job_summary(client: Client, queue: str, job_id: Any) -> dict[str, str]:
    response = client.get(f"/api/jobs/{queue}/{job_id}")
    assert response.status_code == 200
    found: dict[str, str] = response.json()
    return found


def test_job_endpoint_describes_a_completed_backup_from_its_history_row(ada: Belongings) -> None:
    BackupJob.objects.update(started_at=Now() - timedelta(seconds=3), size=12_400_000)
    assert job_summary(ada.client, "backup", ada.backup.pk) == {
        "id": str(ada.backup.pk),
        "queue": "backup",
        "status": "completed",
        "name": "shop-ada",
        "text": "Backup of shop-ada completed: 12.4 MB in 3s.",
        "url": f"/admin/jobs/backupjob/{ada.backup.pk}/change/",
    }


def test_job_endpoint_describes_a_queued_job_that_has_not_started(ada: Belongings) -> None:
    found = job_summary(ada.client, "backup", ada.waiting.pk)
    assert (found["status"], found["text"]) == ("pending", "Backup of shop-ada is queued.")
    assert found["url"] == f"/admin/jobs/queuedjob/{ada.waiting.pk}/change/"


@pytest.mark.parametrize(
    ("columns", "text"),
    [
        ({"status": "running"}, "Backup of shop-ada is running."),
        ({"status": "cancelled", "error": "Cancelled by ada."}, "Backup of shop-ada was cancelled."),
        ({"status": "failed", "error": "disk full.\nmore"}, "Backup of shop-ada failed: disk full."),
        ({"status": "failed", "error": None}, "Backup of shop-ada failed."),
        (
            {"status": "failed", "error": "No drill. Run `python manage.py drill`."},
            "Backup of shop-ada failed: No drill. Use “Run drill” on the backup's page.",
        ),
        (
            {"status": "failed", "error": "No `pg_dump`. To see why, run `python manage.py doctor`. Retry."},
            "Backup of shop-ada failed: No `pg_dump`.",
        ),
        ({"status": "failed", "error": "Run `pgbr doctor`."}, "Backup of shop-ada failed."),
        ({"status": "failed", "error": "x" * 500}, f"Backup of shop-ada failed: {'x' * 200}…."),
    ],
)
def test_job_endpoint_summarizes_each_backup_status_in_one_sentence(
    ada: Belongings, columns: dict[str, Any], text: str
) -> None:
    BackupJob.objects.update(**columns)
    assert job_summary(ada.client, "backup", ada.backup.pk)["text"] == text


def test_job_endpoint_names_the_target_of_restores_and_migrations(ada: Belongings) -> None:
    ended = {"user": ada.user, "status": "completed", "started_at": Now() - timedelta(seconds=12)}
    restore = RestoreJob.objects.create(
        **ended, database_name="shop", target_name="shop_yesterday", completed_at=Now()
    )
    migration = MigrationJob.objects.create(
        **ended, source_database_name="shop", target_database_name="", size=5000, completed_at=Now()
    )
    text = job_summary(ada.client, "restore", restore.pk)["text"]
    assert text == "Restore of shop into shop_yesterday completed in 12s."
    text = job_summary(ada.client, "migration", migration.pk)["text"]
    assert text == "Migration of shop → a URL completed: 5.00 kB in 12s."


@pytest.mark.parametrize("payload", [{}, [], "nonsense", {"database_name": 7}])
def test_job_endpoint_returns_a_name_for_a_job_with_a_malformed_payload(
    ada: Belongings, payload: Any
) -> None:
    QueuedJob.objects.update(payload=payload)
    assert job_summary(ada.client, "backup", ada.waiting.pk)["name"] in ("a database", "7")


def test_job_endpoint_returns_404_for_other_users_jobs_even_to_a_superuser(
    ada: Belongings, eve: Belongings, root: Client
) -> None:
    for client in (eve.client, root):
        for job in (ada.backup, ada.waiting):
            assert client.get(f"/api/jobs/backup/{job.pk}").status_code == 404


def test_job_endpoint_returns_404_for_an_unknown_id_or_the_wrong_queue(ada: Belongings) -> None:
    for queue, job in (("backup", uuid.uuid4()), ("restore", ada.backup.pk), ("nonsense", ada.waiting.pk)):
        assert ada.client.get(f"/api/jobs/{queue}/{job}").status_code == 404
    assert ada.client.get("/api/jobs/backup/7").status_code == 404


def test_job_endpoint_requires_a_login_and_rejects_post(ada: Belongings) -> None:
    assert Client().get(f"/api/jobs/backup/{ada.backup.pk}").status_code == 401
    assert ada.client.post(f"/api/jobs/backup/{ada.backup.pk}").status_code == 405
