"""What somebody has typed is not lost without a word, to another button or a server that does not answer."""

from __future__ import annotations

import pytest
from playwright.sync_api import Browser, Dialog, Page, expect

from jobs.models import QueuedJob
from tests.e2e import walking
from tests.e2e.conftest import Site
from tests.e2e.live.conftest import LogIn, MakePerson, Person

URL = "postgresql://ada@elsewhere.example.com/shop"
WORDS = "You have unsaved changes"
WITHOUT_SCRIPT = "Save your changes first"


def page_of(ada: Person) -> str:
    return f"/admin/jobs/database/{ada.database.pk}/change/"


def asked(page: Page, *, going_on: bool) -> list[str]:
    """What the page asks from now on."""
    found: list[str] = []

    def answer(dialog: Dialog) -> None:
        found.append(dialog.message)
        dialog.accept() if going_on else dialog.dismiss()

    page.on("dialog", answer)
    return found


@pytest.mark.parametrize("going_on", [False, True])
def test_a_url_that_was_typed_is_not_lost_to_a_backup_without_a_question(
    person: MakePerson, log_in: LogIn, going_on: bool
) -> None:
    ada = person()
    page = log_in()
    page.goto(page_of(ada))
    questions = asked(page, going_on=going_on)
    page.get_by_label("URL:").fill(URL)
    page.get_by_role("button", name="Back up now").click()
    if going_on:
        page.wait_for_url("**/queuedjob/**")
    else:
        expect(page.get_by_label("URL:")).to_have_value(URL)
    assert len(questions) == 1
    assert questions[0].startswith(WORDS)
    assert QueuedJob.objects.exists() is going_on


def test_nobody_is_asked_who_changed_nothing_or_saves(person: MakePerson, log_in: LogIn) -> None:
    ada = person()
    page = log_in()
    page.goto(page_of(ada))
    questions = asked(page, going_on=False)
    page.get_by_label("Name:").fill("till")
    page.get_by_role("button", name="Save", exact=True).click()
    expect(page.get_by_role("heading", name="till")).to_be_visible()
    page.get_by_role("button", name="Back up now").click()
    page.wait_for_url("**/queuedjob/**")
    assert questions == []


def test_without_a_script_it_is_said_beforehand(
    person: MakePerson, log_in: LogIn, chromium: Browser, site: Site
) -> None:
    ada = person()
    context = chromium.new_context(base_url=site.url, java_script_enabled=False)
    plain = context.new_page()
    walking.log_in(plain, "ada")
    plain.goto(page_of(ada))
    expect(plain.locator("noscript p").filter(has_text=WITHOUT_SCRIPT)).to_be_visible()
    context.close()
    page = log_in()
    page.goto(page_of(ada))
    assert WITHOUT_SCRIPT not in page.locator("body").inner_text()


@pytest.mark.parametrize("status", [500, 302])
def test_a_check_that_is_not_answered_leaves_the_form_as_it_is(
    person: MakePerson, rough_page: LogIn, status: int
) -> None:
    """As when the session has ended, or the server is about to."""
    ada = person()
    page = rough_page()
    address = f"/admin/jobs/migrationjob/add/?source={ada.database.pk}"
    page.goto(address)
    page.get_by_label("Target database name").fill("half typed")
    page.locator("[name=target-database]").select_option(label="shop")
    page.route(
        "**/migrationjob/add/",
        lambda route: route.fulfill(status=status, headers={"Location": "/admin/login/"}),
    )
    page.get_by_label("New database:").check()
    expect(page.get_by_text("The automatic check failed")).to_be_visible()
    expect(page.get_by_label("Target database name")).to_have_value("half typed")
    assert page.url.endswith(address)
