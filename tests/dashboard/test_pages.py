from __future__ import annotations

from typing import Any

import pytest
from django.http import HttpRequest
from django.test import Client
from django.views.defaults import permission_denied, server_error

from dashboard.middleware import CONTENT_SECURITY_POLICY
from jobs.access.roles import Role, set_role
from jobs.models import BackupJob, Database, QueuedJob, WorkerProcess
from jobs.models.base import Queue
from tests.dashboard.markup import INLINE
from tests.dashboard.pages.conftest import Belongings


def test_root_url_redirects_to_the_dashboard() -> None:
    assert Client().get("/").headers["Location"] == "/admin/"


def test_django_app_index_page_redirects_to_the_overview(root: Client) -> None:
    assert root.get("/admin/jobs/").headers["Location"] == "/admin/"


def test_overview_warns_when_no_worker_runs(ada: Belongings) -> None:
    assert "No worker is running" in ada.client.get("/admin/").content.decode()
    for queue in Queue.values:
        WorkerProcess.objects.create(name=queue, host="h", pid=1, role=queue, concurrency=5)
    page = ada.client.get("/admin/").content.decode()
    assert "No worker is running" not in page
    assert "5 backups at a time" in page


def test_overview_shows_the_last_successful_backup_and_a_later_failure(ada: Belongings) -> None:
    failed = BackupJob.objects.create(
        user=ada.user, database=ada.database, database_name="x", status="failed", error="disk full",
        completed_at="2100-01-01T00:00Z",
    )  # fmt: skip
    page = ada.client.get("/admin/").content.decode()
    assert f"/admin/jobs/backupjob/{ada.backup.pk}/change/" in page
    assert "10.0 kB" in page
    assert f"/admin/jobs/backupjob/{failed.pk}/change/" in page
    assert "disk full" in page


def test_overview_does_not_count_a_backup_without_a_valid_copy(ada: Belongings) -> None:
    ada.backup.copies.update(state="failed")
    assert "No usable backup" in ada.client.get("/admin/").content.decode()


def test_overview_counts_running_and_queued_jobs(ada: Belongings) -> None:
    assert "0 running, 1 queued" in ada.client.get("/admin/").content.decode()


def test_empty_overview_tells_admins_and_operators_how_to_get_started(ada: Belongings) -> None:
    BackupJob.objects.all().delete()
    QueuedJob.objects.all().delete()
    Database.objects.all().delete()
    page = ada.client.get("/admin/").content.decode()
    assert "No databases have been added yet" in page
    assert "Get started" in page
    set_role(ada.user, Role.OPERATOR)
    page = ada.client.get("/admin/").content.decode()
    assert "Get started" not in page
    assert "Ask a pgbr superuser to transfer" in page


def test_pages_have_the_content_security_policy_and_no_inline_scripts_or_styles(
    ada: Belongings, root: Client
) -> None:
    urls = [
        "/admin/", "/admin/password_change/", "/admin/jobs/", "/admin/auth/user/", "/admin/auth/user/add/",
        *(f"/admin/jobs/{model}/" for model in ("database", "backupjob", "storage", "queuedjob")),
        "/admin/jobs/workerprocess/", "/admin/jobs/activityevent/", "/admin/jobs/database/add/",
        f"/admin/jobs/database/{ada.database.pk}/change/", f"/admin/jobs/database/{ada.database.pk}/backup/",
        f"/admin/jobs/database/{ada.database.pk}/history/", f"/admin/jobs/storage/{ada.storage.pk}/change/",
        f"/admin/jobs/backupjob/{ada.backup.pk}/change/", f"/admin/jobs/backupjob/{ada.backup.pk}/delete/",
        f"/admin/jobs/queuedjob/{ada.waiting.pk}/change/", f"/admin/auth/user/{ada.user.pk}/delete/",
        f"/admin/auth/user/{ada.user.pk}/password/", "/nowhere/",
    ]  # fmt: skip
    for url in urls:
        response = root.get(url)
        assert response.headers["Content-Security-Policy"] == CONTENT_SECURITY_POLICY, url
        assert not INLINE.search(response.content.decode()), url
    login = Client().get("/admin/login/").content.decode()
    assert not INLINE.search(login)


@pytest.mark.parametrize(("status", "heading"), [(404, "Page not found"), (403, "Permission denied")])
def test_403_and_404_pages_have_plain_language_headings(ada: Belongings, status: int, heading: str) -> None:
    url = {404: "/nowhere/", 403: "/admin/auth/user/"}[status]
    response = ada.client.get(url)
    assert response.status_code == status
    assert heading in response.content.decode()


def test_error_pages_render_without_a_database_or_session_and_hide_the_exception() -> None:
    request = HttpRequest()
    for view, arguments in ((server_error, ()), (permission_denied, (Exception("secret reason"),))):
        page: Any = view(request, *arguments)
        assert "pgbr" in page.content.decode()
        assert "secret reason" not in page.content.decode()
