"""A backup that somebody else started appears, moves and completes on open pages, without a reload."""

from __future__ import annotations

import re
from typing import Any
from uuid import UUID

import pytest
from playwright.sync_api import Page, expect

from jobs.models import BackupJob
from schedules.models import Schedule
from tests.e2e.live.conftest import (
    LIVE_INDICATOR,
    BackUp,
    LogIn,
    MakePerson,
    mark_page,
    page_of,
    paused,
    until_seen,
    was_not_reloaded,
)

WAIT = 90_000  # Milliseconds, generous enough for a busy machine.
LIST = "/admin/jobs/backupjob/"
RECORD_SHARES = """() => {
    window.shares = [];
    setInterval(() => {
        const bar = document.querySelector(".moving progress");
        if (bar) window.shares.push(bar.value);
    }, 50);
}"""


def badge(page: Page, status: str) -> Any:
    return expect(page.locator(f"#result_list .badge-{status}"))


def test_backup_list_shows_a_new_backup_progress_and_complete_without_a_reload(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    ada = person()
    page = log_in()
    page.goto(LIST)
    mark_page(page)
    start_worker()
    with paused(ada.back_up(8)):
        badge(page, "running").to_have_count(1, timeout=WAIT)
        badge(page, "running").to_contain_text(re.compile(r"[1-9]\d? %"), timeout=WAIT)
    badge(page, "completed").to_have_count(1, timeout=WAIT)
    expect(page.get_by_text("1 backup", exact=True)).to_be_visible()
    assert was_not_reloaded(page)
    expect(page.locator(LIVE_INDICATOR)).to_have_count(0)


def test_queue_page_follows_a_job_from_queued_to_completed_without_a_reload(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    ada = person()
    page = log_in()
    page.goto("/admin/jobs/queuedjob/")
    mark_page(page)
    job = ada.back_up(8)
    expect(page.locator("#result_list tbody").get_by_text("queued")).to_be_visible(timeout=WAIT)
    start_worker()
    with paused(job):
        badge(page, "active").to_have_count(1, timeout=WAIT)
    badge(page, "completed").to_have_count(1, timeout=WAIT)
    assert was_not_reloaded(page)


def test_overview_shows_a_backup_start_and_complete_without_a_reload(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    ada = person()
    page = log_in()
    mark_page(page)
    start_worker()
    job = ada.back_up(8)
    bar = page.locator(f'[data-live="now"] [data-job="{job}"] progress')
    with paused(job):
        expect(bar).to_be_visible(timeout=WAIT)
        expect(bar).to_have_attribute("value", re.compile(r"^0\.[1-9]"), timeout=WAIT)
    expect(page.locator(f'[data-live="latest"] [data-job="{job}"] .badge-completed')).to_be_visible(
        timeout=WAIT
    )
    expect(bar).to_have_count(0)
    assert was_not_reloaded(page)


def test_job_page_progress_never_decreases_and_ends_in_the_completed_view(
    person: MakePerson, log_in: LogIn, start_backup: BackUp
) -> None:
    ada = person()
    page = log_in()
    job = start_backup(ada, 30)  # Not paused, because a paused job has no rate and then catches up at once.
    page.goto(page_of(job))
    mark_page(page)
    page.evaluate(RECORD_SHARES)
    expect(page.locator("pre.log")).to_contain_text("dumping contents of table", timeout=WAIT)
    expect(page.locator(".moving-figures")).to_contain_text("/s")
    expect(page.locator("h1 .badge")).to_have_text(re.compile("completed"), timeout=WAIT)
    shares = page.evaluate("window.shares")
    assert len(set(shares)) > 2
    assert shares == sorted(shares)
    assert was_not_reloaded(page)
    expect(page.locator(".moving")).to_have_count(0)
    expect(page.get_by_role("link", name="Download")).to_be_visible()
    expect(page.locator(".copy .badge-good")).to_be_visible()
    assert page.locator("ol.timeline li").evaluate_all("all => all.map((li) => li.dataset.event)") == [
        "enqueued", "claimed", "completed",
    ]  # fmt: skip
    expect(page.locator("#toasts")).to_have_count(0)  # its own page is open


def test_queued_job_page_switches_to_the_backup_page_when_the_job_starts(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    job = person().back_up(3)
    page = log_in()
    page.goto(page_of(job))  # there is no such backup yet
    page.wait_for_url(f"**{page_of(job, 'queuedjob')}*")
    expect(page.get_by_text("No worker for backup jobs is running")).to_be_visible()
    start_worker()
    page.wait_for_url(f"**{page_of(job)}", timeout=WAIT)
    expect(page.locator("h1 .badge")).to_have_text(re.compile("completed"), timeout=WAIT)


def test_a_cancelled_job_says_who_cancelled_it(
    person: MakePerson, log_in: LogIn, start_backup: BackUp
) -> None:
    job = start_backup(person())
    page = log_in()
    page.goto(page_of(job))
    page.get_by_text("Cancel …").press("Enter")
    assert BackupJob.objects.get(pk=job).status == "running"  # The cancellation is not confirmed yet.
    page.get_by_role("button", name="Cancel the backup").press("Enter")
    expect(page.get_by_text("Cancelled by ada.").first).to_be_visible(timeout=WAIT)
    expect(page.locator("h1 .badge")).to_have_text(re.compile("cancelled"), timeout=WAIT)
    expect(page.get_by_role("button", name="Re-run")).to_be_visible()


@pytest.mark.parametrize("where", ["home", "list", "job"])
def test_a_job_that_ends_between_the_page_and_its_stream_shows_as_ended(
    person: MakePerson, log_in_allowing_errors: LogIn, start_backup: BackUp, where: str
) -> None:
    """The stream is delayed until the job has ended, so the page's token shows that events were missed."""
    ada = person()
    job = start_backup(ada)
    page = log_in_allowing_errors()
    held: list[Any] = []
    page.route("**/api/events?**", lambda route: held.append(route) if not held else route.continue_())
    page.goto({"home": "/admin/", "list": LIST, "job": page_of(job)}[where])
    mark_page(page)
    until_seen(page, lambda: bool(held), "the stream is asked for")
    ada.cancel(job)
    held[0].continue_()
    expect(page.locator(shown(where, job))).to_be_visible(timeout=WAIT)
    assert was_not_reloaded(page)


def shown(where: str, job: UUID) -> str:
    return {
        "home": f'[data-live="latest"] [data-job="{job}"] .badge-cancelled',
        "list": "#result_list .badge-cancelled",
        "job": "h1 .badge-cancelled",
    }[where]


def test_schedule_page_shows_its_run_complete_without_a_reload(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    ada = person()
    schedule = Schedule.objects.create(
        user=ada.user, database=ada.database, name="nightly", cron_expression="30 3 29 2 *", enabled=False
    )
    page = log_in()
    page.goto(f"/admin/schedules/schedule/{schedule.pk}/change/")
    page.get_by_role("button", name="Run now").click()
    runs = page.locator("section", has=page.get_by_role("heading", name="Recent runs"))
    expect(runs.locator(".badge-waiting")).to_have_count(1)
    mark_page(page)
    start_worker()
    expect(runs.locator(".badge-completed")).to_have_count(1, timeout=WAIT)
    assert was_not_reloaded(page)
