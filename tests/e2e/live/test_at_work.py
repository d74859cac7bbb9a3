"""What moves by itself does not disturb whoever is at work on the page."""

from __future__ import annotations

import re
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from jobs.models import BackupJob, QueuedJob
from tests.e2e.live.conftest import BackUp, LogIn, MakePerson, page_of, stay, stayed, until_seen
from tests.waiting import until

WAIT = 90_000  # milliseconds: a bound for a machine that does other things, too
LIST = "/admin/jobs/backupjob/"


def refreshed(page: Page) -> Any:
    """Wait for the next refresh of a region."""
    return page.evaluate(
        """() => new Promise((done) => {
            document.addEventListener("pgbr:refreshed", () => done(true), { once: true });
        })"""
    )


def test_focus_and_what_is_open_and_read_survive_a_refresh(
    person: MakePerson, log_in: LogIn, under_way: BackUp
) -> None:
    job = under_way(person())
    page = log_in()
    page.goto(page_of(job))
    log = page.locator("pre.log")
    expect(log).to_contain_text("dumping contents", timeout=WAIT)
    page.get_by_text("Cancel …").press("Enter")
    button = page.get_by_role("button", name="Cancel the backup")
    button.focus()
    page.evaluate(
        """() => {
            window.kept = { button: document.activeElement, log: document.querySelector("pre.log") };
            const facts = document.querySelector("dl.facts dd");
            getSelection().selectAllChildren(facts);
            window.selected = String(getSelection());
        }"""
    )
    for _ in range(3):
        refreshed(page)
    assert page.evaluate("document.activeElement === window.kept.button")
    assert page.evaluate("document.querySelector('pre.log') === window.kept.log")
    assert page.evaluate("window.selected && String(getSelection()) === window.selected")
    expect(button).to_be_visible()


def test_the_log_follows_only_whoever_reads_its_end(
    person: MakePerson, log_in: LogIn, under_way: BackUp
) -> None:
    job = under_way(person())
    page = log_in()
    page.goto(page_of(job))
    log = page.locator("pre.log")
    expect(log).to_contain_text("dumping contents", timeout=WAIT)

    def shows_ours() -> bool:
        """Written again each time: the worker writes what pg_dump says, whenever that says more."""
        BackupJob.objects.filter(pk=job).update(log="\n".join(f"line {n}" for n in range(200)))
        return "line 199" in log.inner_text()

    at_end = "log => log.scrollHeight - log.clientHeight - log.scrollTop < 4"
    until_seen(page, shows_ours, "a long log is shown")
    assert log.evaluate(at_end)
    log.evaluate("log => { log.scrollTop = 40; }")
    refreshed(page)
    assert log.evaluate("log => log.scrollTop") == 40


def test_ticked_rows_stay_and_the_list_catches_up_when_they_are_let_go(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    ada = person()
    old = ada.ended(status="failed", error="disk full")
    page = log_in()
    page.goto(LIST)
    stay(page)
    box = page.locator(f'input.action-select[value="{old.pk}"]')
    box.check()
    start_worker()
    job = ada.back_up(2)
    until(lambda: QueuedJob.objects.get(pk=job).status == "completed", "the backup is completed")
    expect(page.get_by_text("Backup of shop completed")).to_be_visible(timeout=WAIT)  # the toast
    expect(box).to_be_checked()
    expect(page.locator("#result_list tbody tr")).to_have_count(1)
    expect(page.locator(".action-counter")).to_have_text("1 of 1 selected")
    box.uncheck()
    expect(page.locator("#result_list tbody tr")).to_have_count(2, timeout=WAIT)
    page.locator("#action-toggle").check()
    expect(page.locator(".action-counter")).to_have_text("2 of 2 selected")
    expect(page.locator("#result_list tbody tr.selected")).to_have_count(2)
    page.locator("input.action-select").first.uncheck()
    expect(page.locator(".action-counter")).to_have_text("1 of 2 selected")
    assert stayed(page)


@pytest.mark.parametrize("width", [1280, 390])
def test_a_toast_tells_of_a_job_that_ended(
    person: MakePerson, log_in: LogIn, start_worker: Any, width: int
) -> None:
    ada = person()
    page = log_in(width=width)
    page.goto("/admin/jobs/storage/")  # where nothing of jobs is shown
    start_worker()
    first = ada.back_up(1)
    toast = page.get_by_role("status").filter(has_text="Backup of shop completed")
    expect(toast).to_be_visible(timeout=WAIT)
    assert page.evaluate("document.documentElement.scrollWidth - window.innerWidth") <= 0
    toast.get_by_role("button", name="Close").focus()
    page.keyboard.press("Escape")
    expect(toast).to_have_count(0)
    ada.back_up(1)
    expect(toast).to_be_visible(timeout=WAIT)
    toast.get_by_role("link").press("Enter")
    page.wait_for_url(re.compile(r"/admin/jobs/backupjob/[0-9a-f-]{36}/change/"))
    assert str(first) not in page.url


def test_a_failure_stays_until_it_is_closed_and_many_are_summed_up(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    ada = person()
    page = log_in()
    page.goto("/admin/jobs/storage/")
    start_worker()
    ada.database.sealed_url = ""
    ada.database.save()
    ada.back_up(1)
    alert = page.get_by_role("alert").filter(has_text="Backup of shop failed")
    expect(alert).to_be_visible(timeout=WAIT)
    for _ in range(5):
        QueuedJob.objects.create(queue="backup", user=ada.user, payload={"database_id": "none"})
    expect(
        page.get_by_role("alert").filter(has_text=re.compile(r"\d jobs finished: \d failed\."))
    ).to_be_visible(timeout=WAIT)
    assert page.locator(".toast").count() <= 3
    expect(alert.first).to_be_visible()
    while page.locator(".toast").count():
        page.locator(".toast-close").first.press("Enter")
    expect(page.locator("#toasts")).to_have_count(0)
