"""Queue, workers, activity and accounts."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now
from django.test import Client

from jobs.models import QueuedJob, WorkerProcess
from tests.dashboard.pages.conftest import Belongings


def test_a_job_shows_its_payload_and_timeline(ada: Belongings) -> None:
    page = ada.client.get(f"/admin/jobs/queuedjob/{ada.waiting.pk}/change/").content.decode()
    assert ada.database.name in page
    assert "<strong>Queued</strong>" in page


@pytest.mark.parametrize("payload", [[], "text", {"database_name": 7}, {"flags": "x"}])
def test_pages_render_with_a_malformed_queued_job_payload(ada: Belongings, payload: Any) -> None:
    QueuedJob.objects.filter(pk=ada.waiting.pk).update(payload=payload)
    for url in (
        f"/admin/jobs/queuedjob/{ada.waiting.pk}/change/",
        "/admin/jobs/queuedjob/",
        "/admin/jobs/backupjob/",
        "/admin/",
    ):
        assert ada.client.get(url).status_code == 200, url


def test_bulk_cancel_cancels_queued_jobs_and_reports_finished_ones(ada: Belongings) -> None:
    ended = QueuedJob.objects.create(queue="backup", user=ada.user, status="completed")
    chosen = [ada.waiting.pk, ended.pk]
    page = ada.client.post(
        "/admin/jobs/queuedjob/", {"action": "cancel", "_selected_action": chosen}, follow=True
    ).content.decode()
    assert "1 job cancelled." in page
    assert "has already finished" in page
    ada.waiting.refresh_from_db()
    assert ada.waiting.status == "cancelled"


def test_queue_workers_and_activity_cannot_be_edited(ada: Belongings, root: Client) -> None:
    for client in (ada.client, root):
        for model in ("queuedjob", "workerprocess", "activityevent", "backupjob"):
            assert client.get(f"/admin/jobs/{model}/add/").status_code == 403
        assert client.post(f"/admin/jobs/queuedjob/{ada.waiting.pk}/change/").status_code == 403
        assert client.post(f"/admin/jobs/queuedjob/{ada.waiting.pk}/delete/").status_code == 403


def test_worker_list_marks_a_worker_without_heartbeats_as_unresponsive(ada: Belongings) -> None:
    silent = Now() - timedelta(days=1)
    WorkerProcess.objects.create(name="w1", host="h", pid=1, role="backup")
    WorkerProcess.objects.create(name="w2", host="h", pid=2, role="restore", heartbeat_at=silent)
    page = ada.client.get("/admin/jobs/workerprocess/").content.decode()
    assert page.count("badge-good") == 1
    assert page.count("unresponsive") == 1


def test_ordinary_user_cannot_open_user_admin_pages_or_promote_themselves(
    ada: Belongings, superuser: User
) -> None:
    for url in ("/admin/auth/user/", "/admin/auth/user/add/", f"/admin/auth/user/{superuser.pk}/change/"):
        assert ada.client.get(url).status_code == 403
    form = {"username": "ada", "is_active": "on", "is_superuser": "on"}
    assert ada.client.post(f"/admin/auth/user/{ada.user.pk}/change/", form).status_code == 403
    ada.user.refresh_from_db()
    assert not ada.user.is_superuser
    assert "/admin/auth/user/" not in ada.client.get("/admin/settings/").content.decode()


def test_user_who_owns_objects_is_not_deleted_without_a_new_owner(ada: Belongings, root: Client) -> None:
    url = f"/admin/auth/user/{ada.user.pk}/delete/"
    page = root.post(url, {"word": "ada"}).content.decode()
    assert "Select a new owner" in page
    assert User.objects.filter(pk=ada.user.pk).exists()


def test_user_who_owns_nothing_is_deleted_after_typing_the_username(user: User, root: Client) -> None:
    url = f"/admin/auth/user/{user.pk}/delete/"
    assert root.post(url, {"word": "eve"}).status_code == 400
    root.post(url, {"word": "ada"})
    assert not User.objects.filter(pk=user.pk).exists()


def test_nobody_deletes_their_own_account(superuser: User, root: Client) -> None:
    page = root.post(f"/admin/auth/user/{superuser.pk}/delete/", {"word": "root"}).content.decode()
    assert "your own account" in page
    assert User.objects.filter(pk=superuser.pk).exists()


def test_activity_page_lists_the_users_database(ada: Belongings) -> None:
    page = ada.client.get("/admin/jobs/activityevent/").content.decode()
    assert ada.database.name in page


def test_queue_list_labels_a_drill_as_a_drill(ada: Belongings) -> None:
    QueuedJob.objects.update(
        queue="restore", kind="drill", payload={"mode": "drill", "database_name": "shop"}
    )
    assert ">Drill</a>" in ada.client.get("/admin/jobs/queuedjob/").content.decode()


def test_the_maintenance_process_is_listed_without_a_concurrency(ada: Belongings) -> None:
    WorkerProcess.objects.create(name="w", host="h", pid=1, role="upkeep")
    page = ada.client.get("/admin/jobs/workerprocess/").content.decode()
    assert "maintenance (upkeep)" in page
    assert 'field-concurrency_">\N{EN DASH}<' in page
