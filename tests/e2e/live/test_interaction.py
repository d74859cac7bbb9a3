"""Live updates do not disturb a user who is interacting with the page."""

from __future__ import annotations

import re
from typing import Any

import pytest
from playwright.sync_api import Page, expect

from jobs.databases.registration import register
from jobs.models import BackupJob, QueuedJob
from jobs.services import enqueue_backup
from tests.e2e.live.conftest import (
    BackUp,
    LogIn,
    MakePerson,
    mark_page,
    page_of,
    until_seen,
    was_not_reloaded,
)
from tests.waiting import until

WAIT = 90_000  # Milliseconds, generous enough for a busy machine.
LIST = "/admin/jobs/backupjob/"
IS_ABOVE_TOAST = """(selector) => document.querySelector(selector).getBoundingClientRect().bottom
    <= document.querySelector(".toast").getBoundingClientRect().top"""


def refreshed(page: Page) -> Any:
    """Wait for the next refresh of a region."""
    return page.evaluate(
        """() => new Promise((done) => {
            document.addEventListener("pgbr:refreshed", () => done(true), { once: true });
        })"""
    )


def test_live_update_keeps_focus_open_sections_and_selected_text(
    person: MakePerson, log_in: LogIn, start_backup: BackUp
) -> None:
    job = start_backup(person())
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


def test_live_job_log_scrolls_to_the_end_unless_the_user_has_scrolled_up(
    person: MakePerson, log_in: LogIn, start_backup: BackUp
) -> None:
    job = start_backup(person())
    page = log_in()
    page.goto(page_of(job))
    log = page.locator("pre.log")
    expect(log).to_contain_text("dumping contents", timeout=WAIT)

    def shows_ours() -> bool:
        """Rewrite the log on each poll, because the worker overwrites it with new pg_dump output."""
        BackupJob.objects.filter(pk=job).update(log="\n".join(f"line {n}" for n in range(200)))
        return "line 199" in log.inner_text()

    at_end = "log => log.scrollHeight - log.clientHeight - log.scrollTop < 4"
    until_seen(page, shows_ours, "a long log is shown")
    assert log.evaluate(at_end)
    log.evaluate("log => { log.scrollTop = 40; }")
    refreshed(page)
    assert log.evaluate("log => log.scrollTop") == 40


def test_live_list_pauses_while_rows_are_checked_and_catches_up_afterwards(
    person: MakePerson, log_in: LogIn, start_worker: Any
) -> None:
    ada = person()
    old = ada.ended(status="failed", error="disk full")
    page = log_in()
    page.goto(f"{LIST}?database=shop")  # A single row has a checkbox only in a filtered list.
    mark_page(page)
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
    assert was_not_reloaded(page)


@pytest.mark.parametrize("width", [1280, 390])
def test_finished_job_shows_a_toast_that_can_be_closed_or_followed(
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


def test_failure_toast_stays_until_closed_and_many_toasts_are_summarized(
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


@pytest.mark.parametrize("width", [1280, 390])
def test_toast_covers_neither_a_sticky_bar_nor_the_end_of_the_page(
    person: MakePerson, log_in: LogIn, start_worker: Any, noise: str, width: int
) -> None:
    ada = person()
    away = register(ada.user, "away", noise.replace("/live_", "/missing_"), by=ada.user)
    page = log_in(width=width)
    page.goto(f"/admin/jobs/database/{ada.database.pk}/backup/")
    page.set_viewport_size({"width": width, "height": 400})
    start_worker("--queue", "backup")
    enqueue_backup(away, {}, by=ada.user)
    expect(page.get_by_role("alert").filter(has_text="away failed")).to_be_visible(timeout=WAIT)
    page.wait_for_function(IS_ABOVE_TOAST, arg=".submit-bar", timeout=10_000)
    page.evaluate("scrollTo(0, document.documentElement.scrollHeight)")
    page.wait_for_function(IS_ABOVE_TOAST, arg=".version", timeout=10_000)
