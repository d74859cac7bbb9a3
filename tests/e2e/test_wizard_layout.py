"""The restore and migration forms run from top to bottom, and keep their options under Advanced."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise

import pytest
from django.template.loader import render_to_string
from playwright.sync_api import Page, expect

from jobs.models import BackupJob, Database
from jobs.runtime.finding import Finding
from tests.conftest import StartWorker
from tests.e2e.conftest import OpenPage, Site
from tests.e2e.flows import PATIENCE, Server, backed_up, change_options, log_in, real_server, registered, shot

SCREENS = ((1280, "light"), (390, "dark"))
MAX_DEFAULT_FIELDS = 8
STEPS = """() => [...document.querySelectorAll("[data-step]")].map((step) => {
  const box = step.getBoundingClientRect();
  return [step.dataset.step, box.top, box.bottom];
})"""
# A group of radio buttons is one field.
VISIBLE_FIELDS = """() => [...new Set(
  [...document.querySelectorAll(".wizard :is(input, select, textarea)")]
    .filter((field) => field.checkVisibility()).map((field) => field.name))]"""


@pytest.fixture
def shop(site: Site) -> Iterator[Server]:
    with real_server() as server:
        registered(server)
        yield server


def assert_steps_in_order(page: Page, target_field: str) -> None:
    steps = page.evaluate(STEPS)
    assert [name for name, _, _ in steps] == ["source", "target", "checks", "confirmation"]
    assert all(bottom <= top for (_, _, bottom), (_, top, _) in pairwise(steps)), steps
    expect(page.locator(f"[data-step=target] [name={target_field}]")).to_be_visible()
    expect(page.locator("[data-step=checks] .findings")).to_be_visible()
    expect(page.locator("[data-step=confirmation] button[value=go]")).to_be_visible()


def run_checks(page: Page) -> None:
    with page.expect_navigation(timeout=PATIENCE):
        page.get_by_role("button", name="Run pre-flight checks").click()


def test_the_restore_form_runs_from_source_to_confirmation(
    open_page: OpenPage, shop: Server, start_worker: StartWorker
) -> None:
    start_worker("--queue", "backup")
    backed_up(Database.objects.get())
    for width, scheme in SCREENS:
        page = open_page(width, scheme)
        log_in(page)
        page.goto(f"/admin/jobs/backupjob/{BackupJob.objects.get().pk}/restore/?check=1")
        expect(page.get_by_role("heading", name="Summary")).to_be_in_viewport()
        assert page.evaluate(VISIBLE_FIELDS) == ["word"]
        shot(page, "restore-review")
        change_options(page)
        expect(page.get_by_role("heading", name="1. Source")).to_be_in_viewport()
        assert_steps_in_order(page, "database")
        shot(page, "restore-steps")
        run_checks(page)
        expect(page.locator("[data-step=checks]")).to_be_focused()
        expect(page.locator(".verdict .target")).to_be_in_viewport()

    # While a new check is running, the previous one can no longer be confirmed.
    page.route("**/restore/", lambda _: None)
    page.get_by_label("New database:").check()
    expect(page.get_by_text("Running pre-flight checks")).to_be_visible()
    expect(page.get_by_role("button", name="Restore", exact=True)).to_have_count(0)
    expect(page.get_by_text("after the pre-flight checks pass")).to_be_visible()


def test_the_migration_form_runs_in_the_same_order_with_few_fields(open_page: OpenPage, shop: Server) -> None:
    with real_server() as other:
        for width, scheme in SCREENS:
            page = open_page(width, scheme)
            log_in(page)
            page.goto(f"/admin/jobs/migrationjob/add/?source={Database.objects.get().pk}")
            assert page.evaluate(VISIBLE_FIELDS) == [
                "source-database", "target-database", "target-url", "target-mode", "target-name",
                "missing_roles", "advance_sequences",
            ]  # fmt: skip
            page.locator("#id_target-url").fill(other.url)
            run_checks(page)
            assert_steps_in_order(page, "target-database")
            assert len(page.evaluate(VISIBLE_FIELDS)) <= MAX_DEFAULT_FIELDS
            shot(page, "migration-steps")

            page.locator("#advanced > summary").click()
            with page.expect_navigation(timeout=PATIENCE):
                page.get_by_role("button", name="Other server").click()
            expect(page.locator("[name=no_owner]")).to_be_visible()
            expect(page.locator("[name=no_owner]")).to_be_checked()
            assert_steps_in_order(page, "target-database")
            shot(page, "migration-advanced")

        # An automatic check that finds an error under Advanced opens it again.
        page.locator("[name=jobs]").fill("1000")
        page.locator("#advanced > summary").click()
        page.get_by_label("New database:").check()
        expect(page.locator("[name=jobs]")).to_be_visible(timeout=PATIENCE)


def test_an_advised_statement_keeps_the_spaces_in_its_literals(open_page, site):
    statement = "ALTER TABLE t ADD CHECK (n !~~ '%  %');"
    findings = [Finding("warning", "A check reads another table", remedy=statement)]
    page = open_page(*SCREENS[0])
    page.goto("/admin/login/")
    html = render_to_string("common/findings.html", {"findings": findings, "labelled": ""})
    page.locator("#content").evaluate("(content, html) => content.innerHTML = html", html)
    assert page.locator(".remedy").inner_text() == statement
