"""A preview offers the other transactions of an action, and advice that does no harm."""

import html
import re
import shlex

import pytest
from django.urls import reverse

from jobs.repair.sources.from_transaction.nearby import listing
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source

pytestmark = pytest.mark.slow

FORGE = """
CREATE TABLE "user" (id bigint PRIMARY KEY, name text, is_active bool);
CREATE TABLE log ();
CREATE TABLE team_user (id bigint PRIMARY KEY, uid int, seen int DEFAULT 0);
INSERT INTO "user" SELECT n, 'user ' || n, true FROM generate_series(1, 100) n;
INSERT INTO team_user SELECT 101 - n, n FROM generate_series(1, 100) n
"""
SHOP = """
CREATE TABLE accounts (id int PRIMARY KEY);
CREATE TABLE orders (code text PRIMARY KEY, buyer bigint REFERENCES accounts);
CREATE TABLE items (id int PRIMARY KEY, part_of text REFERENCES orders);
INSERT INTO accounts SELECT generate_series(1, 100);
INSERT INTO orders SELECT 'o' || id, id FROM accounts; INSERT INTO items SELECT buyer, code FROM orders
"""
ISSUES = """
CREATE TABLE issue (id int PRIMARY KEY, content text, comments int, cost money,
    updated_unix bigint, seen bigint);
CREATE TABLE content_history (id int PRIMARY KEY, content text);
INSERT INTO issue VALUES (1, 'old', 0, 0, extract(epoch FROM now()), extract(epoch FROM now()) * 1000)
"""
PAGES = """
CREATE TABLE page (id int PRIMARY KEY, path text UNIQUE, title text);
INSERT INTO page VALUES (1, '01', 'Home'), (2, '0101', 'Section'), (3, '010101', 'Child'), (4, '0102', 'Leaf')
"""


@pytest.fixture(autouse=True)
def margin_for_a_slow_machine(monkeypatch):
    monkeypatch.setattr(listing, "MARGIN", listing.MARGIN * 20)


def page_of(repairs, job):
    return html.unescape(browser(repairs.shop.user).get(job.kind.url(job.pk)).text)


def printed(repairs, job):
    return repairs.call("wait_job", str(job.id)).out


def follow(repairs, text, after):
    """Run the repair command that a text prints after some words."""
    words = shlex.split(re.search(rf"{after} `[^`]*? repair ([^`]*)`", text)[1])
    said = repairs.call("enqueue_repair", *words, "--yes")
    assert said.code == 0, said.err
    return complete_queued()


def test_one_click_adds_the_other_transactions_of_a_purge_and_no_unrelated_one(repairs):
    shop = repairs.start(FORGE)
    purge = [shop.commit('UPDATE "user" SET is_active = false WHERE id = 7')]
    purge.append(shop.commit("DELETE FROM team_user WHERE uid = 7"))
    with shop.connect(autocommit=True) as conn:
        for number in range(51, 101):
            conn.execute("UPDATE team_user SET seen = 1 WHERE uid = %s", [number])
            conn.execute("INSERT INTO log DEFAULT VALUES")
    preview = repairs.repair(*each(shop.commit('DELETE FROM "user" WHERE id = 7')), "--preview")

    page = page_of(repairs, preview)
    assert "is exact" not in page
    assert "Only the database is repaired" in page
    assert "100 other transactions" in page
    assert page.count('name="add"') == 3 + 2  # The 100 others did two things.
    assert [table["name"] for table in preview.repair["result"]["tables"]] == ["public.user"]
    ids = re.search(r'value="([^"]*)"[^>]*>Add these 2 transactions', page)[1]
    assert ids.split(",") == list(map(str, purge))
    browser(shop.user).post(reverse("repair-apply", args=[preview.pk]), {"add": ids})
    repairs.repair("--apply", complete_queued().id)
    assert shop.run('SELECT is_active FROM "user" u JOIN team_user ON uid = u.id WHERE u.id = 7') == [True]
    assert shop.run("SELECT sum(seen) FROM team_user") == [50]


def test_preview_says_that_a_write_to_an_updated_row_may_be_normal_use(repairs):
    shop = repairs.start(FORGE)
    mistake = shop.commit('UPDATE "user" SET is_active = false')
    shop.run('UPDATE "user" SET is_active = true WHERE id = 7')
    preview = repairs.repair(*each(mistake), "--preview")
    assert "Normal use can explain them" in page_of(repairs, preview)
    for text in (printed(repairs, preview), page_of(repairs, preview)):
        assert "set is_active to true" in text
        assert "may be part of the same action" not in text


def test_the_printed_command_adds_the_children_and_grandchildren_of_a_script(repairs):
    shop = repairs.start(SHOP)
    accounts = []
    for number in range(1, 8):
        shop.run(f"DELETE FROM items WHERE id = {number}")
        shop.run(f"DELETE FROM items WHERE id = {101 - number}")  # intended
        shop.run(f"DELETE FROM orders WHERE buyer = {number}")
        accounts.append(shop.commit(f"DELETE FROM accounts WHERE id = {number}"))
    text = printed(repairs, repairs.repair(*each(*accounts), "--keep-column=id", "--preview"))
    assert "--keep-column=id --preview" in text
    assert "deleted 7 rows from items" in text
    assert "Normal use" not in text
    repairs.repair("--apply", follow(repairs, text, "add them with").id)
    assert shop.run("SELECT id FROM items ORDER BY id") == list(range(1, 94))


def test_the_advice_keeps_the_time_of_the_last_change_and_restores_the_text(repairs):
    shop = repairs.start(ISSUES)
    mistake = shop.commit("""
        UPDATE issue SET content = 'oops', updated_unix = updated_unix + 1;
        INSERT INTO content_history VALUES (1, 'old')""")
    shop.run("UPDATE issue SET comments = 1, updated_unix = updated_unix + 1")
    strict = *each(mistake), "--no-keep-bookkeeping"
    assert "--skip-conflicts" not in repairs.attempt(*strict).error
    preview = repairs.repair(*strict, "--preview")
    assert [line["relation"] for line in preview.repair["result"]["nearby"]["related"]] == ["same_rows"]
    assert "Keep later changes of updated_unix" in page_of(repairs, preview)
    text = printed(repairs, preview)
    assert "--adjust-column" not in text
    assert "--skip-conflicts" not in text
    follow(repairs, text, "run")
    assert shop.run("SELECT content || comments FROM issue") == ["old1"]


def test_only_a_counter_is_offered_for_adjusting_and_is_not_ticked(repairs):
    shop = repairs.start(ISSUES)
    shop.run("INSERT INTO issue (id, seen) VALUES (2, 1)")
    mistake = shop.commit("UPDATE issue SET cost = 1, seen = seen + 1")
    shop.run("UPDATE issue SET cost = 2, seen = seen + 1")
    page = page_of(repairs, repairs.repair(*each(mistake), "--preview"))
    assert set(re.findall(r"<span>Adjust ([^<]*) <", page)) == {"cost"}
    assert not re.search(r'type="radio"[^>]* checked', page)


def test_one_click_adjusts_the_counts_and_a_count_outside_the_repair_is_named(repairs):
    shop = repairs.start("""
        CREATE TABLE repository (id int PRIMARY KEY, num_issues int); INSERT INTO repository VALUES (1, 1);
        CREATE TABLE label (id int PRIMARY KEY, num_issues int, num_stars int);
        CREATE TABLE issue (id int PRIMARY KEY, repo_id int, label_id int);
        INSERT INTO label VALUES (1, 1, 0); INSERT INTO issue VALUES (1, 1, 1)""")
    mistake = shop.commit("DELETE FROM issue; UPDATE repository SET num_issues = 0")
    shop.run("INSERT INTO issue VALUES (2, 1); UPDATE repository SET num_issues = 1")
    shop.run("UPDATE label SET num_issues = 0")
    preview = repairs.repair(*each(mistake), "--preview")
    page = page_of(repairs, preview)
    assert "does not change public.label.num_issues in 1 row, which" in page
    data = {"adjust_counts": "on", "group": re.findall(r'name="group" value="(.*?)"', page)}
    browser(shop.user).post(reverse("repair-apply", args=[preview.pk]), data)
    repairs.repair("--apply", complete_queued().id)
    assert shop.run("SELECT num_issues FROM repository") == shop.run("SELECT count(*) FROM issue") == [2]


def test_restoring_only_the_time_of_a_change_is_no_reason_to_skip(repairs):
    shop = repairs.start(f"{ISSUES}; CREATE TABLE repo AS SELECT now() AS updated_at")
    mistake = shop.commit("""
        UPDATE issue SET content = 'oops'; UPDATE repo SET updated_at = now();
        INSERT INTO content_history VALUES (1, 'old')""")
    shop.run("UPDATE issue SET content = 'worse'")
    assert "bring nothing back" in printed(repairs, repairs.repair(*each(mistake), "--preview"))


def test_skipping_is_advised_only_for_a_row_that_no_other_depends_on(repairs):
    shop = repairs.start(PAGES)
    mistake = shop.commit("DELETE FROM page WHERE id > 1")
    shop.run("INSERT INTO page VALUES (5, '0101', 'Newcomer')")
    preview = repairs.repair(*each(mistake), "--preview")
    text = printed(repairs, preview)
    for shown in (page_of(repairs, preview), text):
        assert "Do not skip" in shown
        assert re.search("conflicting row.*Newcomer", shown, re.IGNORECASE | re.DOTALL)
    assert "--skip-conflicts" not in text

    shop.run("UPDATE page SET path = '0102' WHERE id = 5")
    job = follow(repairs, printed(repairs, follow(repairs, text, "run")), "run")
    assert shop.run("SELECT id FROM page ORDER BY id") == [1, 2, 3, 5]
    assert "unfinished" in page_of(repairs, job).lower()
