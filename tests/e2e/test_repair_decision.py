"""A user decides on a preview's first screen, while an application writes to the database and to a twin."""

import psycopg
import pytest
from django.contrib.auth.models import User
from playwright.sync_api import expect

from jobs.alarms.recent import recent_incidents
from jobs.databases.registration import register
from jobs.pitr.setup.enable import PitrSettings, enable
from jobs.pitr.windows import windows_of
from tests.e2e.flows import PATIENCE, backed_up, preview_selection, see_completed, see_preview, shot
from tests.e2e.test_repair import (
    WRITE_PAUSE,
    Application,
    assert_above_the_bar,
    confirm,
    inspect,
    run,
    table_line,
)
from tests.e2e.walking import LOOKS, PASSWORD, log_in
from tests.jobs.pitr import sources
from tests.waiting import until

LAPTOP, PHONE = {"width": 1366, "height": 768}, {"width": 390, "height": 844}
USERS = """
CREATE TABLE users (id uuid PRIMARY KEY, number int, email text, logins int, title text, plan text);
INSERT INTO users SELECT md5(n::text)::uuid, n, n || '@example.com', 0, 'Title ' || n, 'pro'
FROM generate_series(1, 200) n
"""
ROWS = "SELECT id, email, logins, title, plan FROM users ORDER BY id"
LOG_IN = "UPDATE users SET logins = logins + 1 WHERE number = 1 + %(n)s %% 200"
EDIT = "UPDATE users SET title = 'Edit ' || %(n)s WHERE number = 1 + %(n)s %% 53"


class TwinWriter(Application):
    """Runs a statement in the database, and in a twin to which no mistake happens."""

    def __init__(self, source, statement):
        self.twin, self.statement = source.url("twin"), statement
        super().__init__(source.url(sources.SHOP))

    def rows(self):
        return run(self.url, ROWS)

    def write(self):
        with (
            psycopg.connect(self.url, autocommit=True) as shop,
            psycopg.connect(self.twin, autocommit=True) as twin,
        ):
            while not self.stopped.wait(WRITE_PAUSE):
                for conn in (shop, twin):
                    conn.execute(self.statement, {"n": self.rounds})
                self.rounds += 1


@pytest.fixture
def source(site):
    with sources.started() as start:
        source = start(17)
        run(source.url(sources.SHOP), USERS)
        run(source.superuser_url("postgres"), f"CREATE DATABASE twin TEMPLATE {sources.SHOP}")
        yield source


@pytest.fixture
def database(source, start_worker):
    root = User.objects.create_superuser("root", password=PASSWORD)
    start_worker()
    return register(root, "shop", source.url(sources.SHOP), by=root)


def stream(database):
    server = enable(database, PitrSettings(drill_cron=""), by=database.user)
    until(lambda: windows_of(server), "the recovery window opens", seconds=120)


def open_overview(open_page, **options):
    page = open_page(*LOOKS[0], **options)
    page.set_default_timeout(PATIENCE)
    log_in(page)
    page.goto("/admin/")
    return page


def assert_fits(page, name, choices, button=None):
    """Check that a phone shows the changed column, and that a laptop's first screen has the decision."""
    page.set_viewport_size(PHONE)
    changed = page.locator(".sample-rows .marked").first
    is_folded = not changed.is_visible()  # That is so if every row is in conflict.
    if is_folded:
        table_line(page, "users").click()
    cell = changed.bounding_box()
    assert cell["x"] + cell["width"] <= PHONE["width"]
    shot(page, name)
    if is_folded:
        table_line(page, "users").click()
    page.set_viewport_size(LAPTOP)
    page.evaluate("scrollTo(0, 0)")
    shot(page, name)
    for part in (page.locator(".effect"), choices):
        expect(part).to_be_in_viewport(ratio=0.99)
    if button:
        expect(page.get_by_role("button", name=button)).to_be_in_viewport(ratio=0.99)
    assert_above_the_bar(page, choices)


@pytest.mark.parametrize("has_wal", [True, False], ids=["transactions", "period"])
def test_user_who_ticks_only_the_damaged_column_ends_equal_to_the_twin(open_page, source, database, has_wal):
    (stream if has_wal else backed_up)(database)
    writer = TwinWriter(source, LOG_IN)
    with writer.running():
        with psycopg.connect(writer.url, autocommit=True) as script:
            for number in range(1, 201):
                script.execute("UPDATE users SET plan = 'free' WHERE number = %s", [number])
                if number % 50 == 0:
                    writer.wait_for_writes()
        page = open_overview(open_page)
        page.locator(".databases").get_by_role("link", name="Restore").first.click()
        page.get_by_role("link", name="Rows were deleted or changed").click()
        if has_wal:
            page.get_by_role("button", name="Find transactions").click()
            expect(page.get_by_role("heading", name="Results")).to_be_visible(timeout=PATIENCE)
            lines = page.get_by_role("row").filter(has_text="shop")
            for box in lines.get_by_role("checkbox", name="updated 1 row in users").all():
                box.check()
            page.get_by_role("button", name="Revert selected").click()
        else:
            page.get_by_label("public.users").check()
            page.get_by_role("button", name="Use this backup").click()
            page.get_by_role("button", name="Preview", exact=True).click()
        see_preview(page)
        expect(page.locator(".tables :checked")).to_have_count(0)
        page.get_by_label("plan changed").check()
        expect(page.get_by_role("button", name="Apply")).to_be_hidden()
        name = "run" if has_wal else "period"
        boxes = page.get_by_role("group", name="Changes to revert in public.users")
        assert_fits(page, f"{name}-choice", boxes, "Preview this selection")

        preview_selection(page)
        expect(page.get_by_label("plan changed")).to_be_checked()
        expect(page.locator(".effect")).to_contain_text("Restores plan in 200 rows of users")
        assert_fits(page, f"{name}-chosen", boxes, "Apply")

        plain = open_overview(open_page, java_script_enabled=False)
        plain.goto(page.url)
        plain.get_by_label("logins changed").check()
        expect(plain.get_by_role("button", name="Apply")).to_be_hidden()
        plain.get_by_label("logins changed").uncheck()
        plain.get_by_label("Type shop").fill("shop")
        with plain.expect_navigation():
            plain.keyboard.press("Enter")
        page.goto(plain.url)
        see_completed(page)
        writer.wait_for_writes()
    assert writer.rows() == run(writer.twin, ROWS)


def test_user_who_accepts_the_proposal_for_a_replaced_column_ends_equal_to_the_twin(
    open_page, source, database
):
    stream(database)
    writer = TwinWriter(source, EDIT)
    with writer.running():
        run(writer.url, "ALTER TABLE users DROP title; ALTER TABLE users ADD title text")
        # The writer never returns to this row, so it would not hide a lost edit.
        for url in (writer.url, writer.twin):
            run(url, "UPDATE users SET title = 'Edited once' WHERE number = 200")
        until(lambda: recent_incidents(database.user), "the drop is noticed", seconds=120)
        page = open_overview(open_page)
        page.get_by_role("link", name="Get the data back").click()
        page.locator(".recommended").get_by_role("button", name="Preview repair").click()
        see_preview(page)
        inspect(page, "replaced-column")
        question = page.get_by_role("group", name="title was changed again")
        assert_fits(page, "replaced-column", question)  # Apply follows the conflicts, wherever they end.
        question.get_by_label("Leave as it is now").check()
        confirm(page, "shop", "Apply")
        expect(page.locator("h1")).to_contain_text("unfinished", timeout=120_000)
        writer.wait_for_writes()
    assert writer.rows() == run(writer.twin, ROWS)
