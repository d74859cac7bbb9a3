"""A backup that somebody else started appears, moves and completes on open pages, without a reload."""

from __future__ import annotations

import re
from typing import Any
from uuid import UUID

import pytest
from playwright.sync_api import Page, expect

from jobs.models import BackupJob
from schedules.models import Schedule
from tests.e2e.live.conftest import SIGN, BackUp, LogIn, MakePerson, page_of, paused, stay, stayed, until_seen

WAIT = 90_000  # milliseconds: a bound for a machine that does other things, too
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


def test_a_backup_appears_moves_and_completes_in_the_list(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    ada = person()
    page = log_in()
    page.goto(LIST)
    stay(page)
    start_worker()
    with paused(ada.back_up(8)):
        badge(page, "running").to_have_count(1, timeout=WAIT)
        badge(page, "running").to_contain_text(re.compile(r"[1-9]\d? %"), timeout=WAIT)
    badge(page, "completed").to_have_count(1, timeout=WAIT)
    expect(page.get_by_text("1 backup", exact=True)).to_be_visible()
    assert stayed(page)
    expect(page.locator(SIGN)).to_have_count(0)


def test_the_queue_shows_what_was_queued_since_and_that_it_runs(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    ada = person()
    page = log_in()
    page.goto("/admin/jobs/queuedjob/")
    stay(page)
    job = ada.back_up(8)
    expect(page.locator("#result_list tbody").get_by_text("queued")).to_be_visible(timeout=WAIT)
    start_worker()
    with paused(job):
        badge(page, "active").to_have_count(1, timeout=WAIT)
    badge(page, "completed").to_have_count(1, timeout=WAIT)
    assert stayed(page)


def test_home_shows_a_backup_that_begins_and_ends(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    ada = person()
    page = log_in()
    stay(page)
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
    assert stayed(page)


def test_the_page_of_a_job_moves_only_forwards_and_ends(
    person: MakePerson, log_in: LogIn, under_way: BackUp
) -> None:
    ada = person()
    page = log_in()
    job = under_way(ada, 30)  # Not paused, because a paused job has no rate and then catches up at once.
    page.goto(page_of(job))
    stay(page)
    page.evaluate(RECORD_SHARES)
    expect(page.locator("pre.log")).to_contain_text("dumping contents of table", timeout=WAIT)
    expect(page.locator(".moving-figures")).to_contain_text("/s")
    expect(page.locator("h1 .badge")).to_have_text(re.compile("completed"), timeout=WAIT)
    shares = page.evaluate("window.shares")
    assert len(set(shares)) > 2
    assert shares == sorted(shares)
    assert stayed(page)
    expect(page.locator(".moving")).to_have_count(0)
    expect(page.get_by_role("link", name="Download")).to_be_visible()
    expect(page.locator(".copy .badge-good")).to_be_visible()
    assert page.locator("ol.timeline li").evaluate_all("all => all.map((li) => li.dataset.event)") == [
        "enqueued", "claimed", "completed",
    ]  # fmt: skip
    expect(page.locator("#toasts")).to_have_count(0)  # its own page is open


def test_a_waiting_jobs_page_becomes_its_own(person: MakePerson, log_in: LogIn, start_worker: Any) -> None:
    job = person().back_up(3)
    page = log_in()
    page.goto(page_of(job))  # there is no such backup yet
    page.wait_for_url(f"**{page_of(job, 'queuedjob')}*")
    expect(page.get_by_text("No worker for backup jobs is running")).to_be_visible()
    start_worker()
    page.wait_for_url(f"**{page_of(job)}", timeout=WAIT)
    expect(page.locator("h1 .badge")).to_have_text(re.compile("completed"), timeout=WAIT)


def test_a_cancelled_job_says_who_cancelled_it(person: MakePerson, log_in: LogIn, under_way: BackUp) -> None:
    job = under_way(person())
    page = log_in()
    page.goto(page_of(job))
    page.get_by_text("Cancel …").press("Enter")
    assert BackupJob.objects.get(pk=job).status == "running"  # it was only asked
    page.get_by_role("button", name="Cancel the backup").press("Enter")
    expect(page.get_by_text("Cancelled by ada.").first).to_be_visible(timeout=WAIT)
    expect(page.locator("h1 .badge")).to_have_text(re.compile("cancelled"), timeout=WAIT)
    expect(page.get_by_role("button", name="Re-run")).to_be_visible()


@pytest.mark.parametrize("where", ["home", "list", "job"])
def test_a_job_that_ends_between_the_page_and_its_stream_shows_as_ended(
    person: MakePerson, rough_page: LogIn, under_way: BackUp, where: str
) -> None:
    """The stream is held back until the job has ended: its token says that something fell between."""
    ada = person()
    job = under_way(ada)
    page = rough_page()
    held: list[Any] = []
    page.route("**/api/events?**", lambda route: held.append(route) if not held else route.continue_())
    page.goto({"home": "/admin/", "list": LIST, "job": page_of(job)}[where])
    stay(page)
    until_seen(page, lambda: bool(held), "the stream is asked for")
    ada.cancel(job)
    held[0].continue_()
    expect(page.locator(shown(where, job))).to_be_visible(timeout=WAIT)
    assert stayed(page)


def shown(where: str, job: UUID) -> str:
    return {
        "home": f'[data-live="latest"] [data-job="{job}"] .badge-cancelled',
        "list": "#result_list .badge-cancelled",
        "job": "h1 .badge-cancelled",
    }[where]


def test_a_run_completes_on_the_page_of_its_schedule(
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
    stay(page)
    start_worker()
    expect(runs.locator(".badge-completed")).to_have_count(1, timeout=WAIT)
    assert stayed(page)
