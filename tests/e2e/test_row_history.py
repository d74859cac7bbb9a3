"""A user who knows only a symptom finds the mistake in a row's history."""

import psycopg
import pytest
from playwright.sync_api import expect

from jobs.row_history.result import Gap
from tests.e2e.flows import COUNTING, PATIENCE, clicks, see_completed, see_preview, shot
from tests.e2e.test_repair import inspect
from tests.e2e.test_transaction_runs import shop as shop
from tests.e2e.walking import LOOKS, log_in
from tests.jobs.pitr import sources
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.row_history.reading import history_of
from tests.jobs.row_history.recorded import mark_caught_up, recorded_history, truncations, update
from tests.jobs.row_history.test_provisional import USERS, paused_search, two_mistakes
from tests.servers import APP

PROJECTS = """
CREATE TABLE projects (id int PRIMARY KEY, name text, archived_at date);
CREATE TABLE tasks (id int PRIMARY KEY, project int REFERENCES projects ON DELETE CASCADE, title text);
INSERT INTO projects SELECT n, 'Project ' || n FROM generate_series(1, 400) n;
INSERT INTO tasks SELECT n, 1 + n % 400, md5(n::text) FROM generate_series(1, 1200) n
"""
ROWS = "SELECT (p, t)::text FROM projects p LEFT JOIN tasks t ON project = p.id WHERE {} ORDER BY 1"


def test_a_project_returns_by_its_name_with_its_tasks_in_eight_clicks(open_page, shop):
    shop.run(PROJECTS)
    shop.back_up()
    shop.run("UPDATE projects SET name = 'Apollo launch' WHERE id = 23")
    expected = shop.run(ROWS.format("p.id = 23 OR p.id > 51"))
    with psycopg.connect(shop.source.url(sources.SHOP, APP), autocommit=True) as conn:
        for number in range(1, 52):
            conn.execute("DELETE FROM projects WHERE id = %s", [number])
    shop.store()
    mark_caught_up(shop.server)
    page = open_page(*LOOKS[0])
    log_in(page)
    page.add_init_script(COUNTING)
    page.goto("/admin/")

    def enter(field, text):
        field.click()
        page.keyboard.type(text)

    def run_job(button):
        button.click(timeout=PATIENCE)
        expect(page.get_by_text("Cancel …")).to_be_visible(timeout=PATIENCE)
        complete_queued()

    page.locator(".databases").get_by_role("link", name="Restore").first.click()
    page.get_by_role("link", name="Rows were deleted or changed").click()
    expect(page.locator("#history_search")).to_be_focused()
    page.keyboard.press("Tab")
    page.keyboard.type("projects")
    expect(page.locator("#history-columns [value=archived_at]")).to_have_count(1)
    enter(page.get_by_label("Column", exact=True), "name")
    enter(page.get_by_label("Value", exact=True), "Apollo launch")
    inspect(page, "history-form")
    page.get_by_role("button", name="Show history").click(timeout=PATIENCE)
    expect(page.locator(".notice").first).to_contain_text("WAL")
    shot(page, "history-queued")
    complete_queued()
    expect(page.locator("ins")).to_have_text("Apollo launch", timeout=PATIENCE)
    inspect(page, "history-timeline")
    run_job(page.get_by_role("listitem").filter(has_text="Deleted 1 matching row").get_by_role("button"))
    see_preview(page)
    enter(page.get_by_label("Type shop"), "shop")
    run_job(page.get_by_role("button", name="Apply"))
    see_completed(page)

    assert 0 < clicks(page) <= 8
    assert shop.run(ROWS.format("true")) == expected


def test_the_newest_match_appears_while_the_search_runs_and_the_result_replaces_it(
    open_page, shop, monkeypatch
):
    shop.run(USERS)
    shop.back_up()
    shop.run("INSERT INTO users VALUES (3, 'wrong and new')")
    early, late = two_mistakes(shop)
    page = open_page(*LOOKS[0])
    log_in(page)

    def open_job(row):
        page.goto(row.kind.url(row.id))

    with paused_search(shop, monkeypatch, open_job, table="", search="wrong", inserted_apart=True):
        expect(page.locator("ins")).to_have_text("wrong late", timeout=PATIENCE)
        expect(page.locator("#provisional")).to_be_in_viewport()
        inspect(page, "history-provisional")
    page.get_by_label("Select all 2").check(timeout=PATIENCE)
    expect(page.locator("#provisional")).to_have_count(0)
    expect(page.locator("#inserted")).to_contain_text("wrong and new")
    inspect(page, "history-inserted")
    ticked = page.locator("ol input:checked").evaluate_all("boxes => boxes.map(box => box.value)")
    assert ticked == [late, early]


def test_thousands_are_selected_without_one_and_with_a_truncation(open_page, shop):
    entries = [update(number, {"plan": "pro"}, {"plan": "free"}) for number in range(3000, 0, -1)]
    own = update(4000, {"plan": None}, {"plan": "x" * 500}, by_pgbr=True)
    gap = Gap(own.time, own.time, "The table was truncated.", "1-FFFF-9000")
    row = recorded_history(shop.server, shop.database, shop.user, [own, *entries], [gap])
    page = open_page(*LOOKS[0])
    log_in(page)
    page.goto(row.kind.url(row.id))
    expect(page.get_by_text("This history is incomplete")).to_be_in_viewport()
    page.get_by_label("Select all 3,000").check()
    page.get_by_label("Updated 1 matching row").first.uncheck()
    expect(page.get_by_text("2,999 selected")).to_be_visible()
    page.get_by_label("Select the transaction").check()
    page.get_by_role("button", name="Preview selected").click(timeout=PATIENCE)

    # These transactions are in no WAL, so the repair's form comes back with them.
    received = page.locator(".repair-form [name=transaction]").input_value().split(",")
    assert set(received) == {each.transaction for each in (gap, *entries[1:])}


def test_the_gaps_of_many_tables_leave_the_results_on_the_screen(open_page, shop):
    entry = update(1, {"plan": "pro"}, {"plan": "free"})
    entry.changes[0].key["id"] = entry.changes[0].labels["id"] = key = "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
    row = recorded_history(shop.server, shop.database, shop.user, [entry], truncations(13), search=key)
    page = open_page(*LOOKS[0])
    log_in(page)
    page.goto(row.kind.url(row.id))
    expect(page.get_by_text("public.table_12")).to_be_hidden()
    expect(page.locator("mark")).to_be_in_viewport()
    inspect(page, "history-gaps")
    page.get_by_text("This history is incomplete for 13 tables").click()
    expect(page.get_by_text("public.table_12")).to_be_visible()


@pytest.mark.parametrize("updates", [1, 30])
def test_every_change_of_the_selected_transactions_can_be_applied(open_page, shop, updates):
    shop.run("CREATE TABLE users (id int PRIMARY KEY, plan text)")
    shop.run("INSERT INTO users SELECT generate_series(0, 39), 'pro'")
    shop.back_up()
    shop.run("DELETE FROM users WHERE id = 39")
    for number in range(updates):
        shop.run(f"UPDATE users SET plan = 'free' WHERE id = {number}")
    history = history_of(shop.server, shop.database, "users", until=shop.store())
    row = recorded_history(shop.server, shop.database, shop.user, history.entries, [])
    page = open_page(*LOOKS[0])
    log_in(page)
    page.goto(row.kind.url(row.id))

    def run_job(button):
        page.get_by_role("button", name=button).click(timeout=PATIENCE)
        expect(page.get_by_text("Cancel …")).to_be_visible(timeout=PATIENCE)
        complete_queued()

    page.get_by_label("Select all").check()
    run_job("Preview selected")
    see_preview(page)
    if updates > 1:
        page.get_by_label("all of these").check()
        run_job("Preview this selection")
        see_preview(page)
    expect(page.locator(".tables :checked")).to_have_count(2)
    shot(page, f"all-ticked-{updates}")
    page.get_by_label("Type shop").fill("shop")
    run_job("Apply")
    see_completed(page)
    assert shop.run("SELECT count(*) FROM users WHERE plan = 'pro'") == [40]
