"""Re-running a schedule's backup, and submitting a form twice."""

from __future__ import annotations

import re

import pytest
from django.contrib.sessions.models import Session
from django.test import Client
from django.utils import timezone

from jobs.history.rerun import rerun_job
from jobs.models import BackupJob, QueuedJob
from schedules import services
from schedules.models import Schedule
from tests.at_once import at_once
from tests.dashboard.pages.conftest import Belongings
from tests.dashboard.pages.schedules.conftest import ADD, form_of, step_of

pytestmark = pytest.mark.slow


def failed_run(schedule: Schedule) -> BackupJob:
    return BackupJob.objects.create(
        user=schedule.user, database=schedule.database, schedule_id=schedule.pk, status="failed"
    )


def hidden_fields(client: Client, page: str) -> dict[str, str]:
    """Load a page, and return what its buttons submit."""
    text = client.get(page).content.decode()
    return dict(re.findall(r'name="(csrfmiddlewaretoken|_account)" value="([^"]+)"', text))


def test_a_rerun_of_a_scheduled_backup_belongs_to_its_schedule(ada: Belongings, nightly: Schedule) -> None:
    job = QueuedJob.objects.get(pk=rerun_job(failed_run(nightly).pk, by=ada.user))
    assert job.schedule_id == nightly.pk


def test_a_backup_of_a_deleted_schedule_is_rerun_as_a_manual_one(ada: Belongings, nightly: Schedule) -> None:
    failed = failed_run(nightly)
    services.delete(nightly, by=ada.user)
    assert QueuedJob.objects.get(pk=rerun_job(failed.pk, by=ada.user)).schedule_id is None


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("button", ["Run now", "Re-run"])
def test_a_double_click_queues_one_backup(ada: Belongings, nightly: Schedule, button: str) -> None:
    rerun = f"/admin/jobs/backupjob/{failed_run(nightly).pk}/rerun/"
    url = rerun if button == "Re-run" else step_of(nightly, "run")
    sent, before = hidden_fields(ada.client, step_of(nightly)), QueuedJob.objects.count()

    def click() -> str:
        connection = Client()
        connection.cookies.update(ada.client.cookies)
        return connection.post(url, sent)["Location"]

    first, second = at_once(2, click)
    assert QueuedJob.objects.count() == before + 1
    assert first == second


def test_the_second_submission_of_a_form_shows_the_result_of_the_first(ada: Belongings) -> None:
    sent = form_of(ada, f"{ADD}?database={ada.database.pk}").sent(name="mine")
    ada.client.post(ADD, sent)
    del ada.client.cookies["messages"]  # A browser discards the response to the first click.
    page = ada.client.post(ADD, sent, follow=True).content.decode()
    assert page.count("Schedule mine was saved") == 1


def test_a_form_works_again_after_a_reload_or_a_pause(ada: Belongings, nightly: Schedule) -> None:
    for _ in range(2):
        sent = hidden_fields(ada.client, step_of(nightly))
        ada.client.post(step_of(nightly, "run"), sent)
    Session.objects.exclude(pk=ada.client.session.session_key).update(expire_date=timezone.now())
    ada.client.post(step_of(nightly, "run"), sent)
    assert QueuedJob.objects.filter(schedule_id=nightly.pk).count() == 3
