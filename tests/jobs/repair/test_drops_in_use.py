"""Reverts of drops, with a selection or in a database that the application keeps using."""

import html
import re

import pytest

from jobs.undo.operations import redo, undo
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.following import RECOMMENDED, Follower
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_bursts import DEFINITIONS
from tests.jobs.repair.test_drops import POSTS, SHOP

pytestmark = pytest.mark.slow

TABLES = "SELECT tablename FROM pg_tables WHERE tablename IN ('posts', 'tags', 'empty') ORDER BY 1"


def test_dropped_table_that_is_left_out_is_not_created(repairs):
    shop = repairs.start(f"""{SHOP}; CREATE TABLE empty (id int);
        CREATE TABLE tags (id serial PRIMARY KEY); INSERT INTO tags VALUES (1), (2)""")
    mistake = shop.commit("DROP TABLE posts, tags, empty; DELETE FROM fields")
    after = shop.run(DEFINITIONS)
    preview = repairs.repair("--transaction", mistake, "--preview")
    parts = {part["table"]: part["id"] for part in preview.repair["result"]["parts"]}
    job = repairs.repair("--apply", preview.id, "--leave-out", parts["public.posts"])
    assert shop.run(TABLES) == ["empty", "tags"]
    assert shop.run("SELECT to_regclass('posts_id_seq')") == [None]
    assert not job.risks
    undo(job, by=shop.user)
    assert shop.run(DEFINITIONS) == after
    redo(job, by=shop.user)
    assert shop.run("TABLE tags") == [1, 2]
    assert shop.run(TABLES) == ["empty", "tags"]


def test_preview_of_a_dropped_table_does_not_wait_for_a_writer_of_its_parent(repairs):
    shop = repairs.start(SHOP)
    mistake = shop.commit("DROP TABLE posts; DELETE FROM fields")
    shop.run("DELETE FROM users WHERE id = 1")
    shop.store()
    with shop.connect() as writer:
        writer.execute("UPDATE users SET name = 'open' WHERE id = 2")
        preview = repairs.repair("--transaction", mistake, "--preview", "--lock-timeout", 1)
    assert [(one["table"], one["rows"]) for one in preview.repair["result"]["conflicts"]] == [
        ("public.posts", 1)
    ]


def test_failure_recommends_no_other_way_unless_the_user_asks_and_it_will_last(repairs):
    user = Follower.start(repairs, SHOP)
    shop = user.shop
    mistake = shop.commit("DROP TABLE posts; DELETE FROM fields")
    (url,) = user.alarms()

    def recommended(url):
        return RECOMMENDED.search(user.client.get(url, follow=True).text)[0]

    def next_way(job):
        return html.unescape(re.search(r'href="([^"]*)">Try the next way', user.page_of(job))[1])

    assert repairs.enqueue("--transaction", mistake, "--lock-timeout", 1).code == 0
    with shop.connect() as writer:
        writer.execute("UPDATE users SET name = 'open' WHERE id = 2")
        blocked = run_queued()
    assert "holds a lock" in blocked.error
    assert "Revert this transaction" in recommended(url)
    assert "Revert this transaction" in recommended(next_way(blocked))

    mistyped = repairs.attempt("--transaction", mistake, "--keep-table", "typo")
    assert "Revert this transaction" in recommended(url)
    assert "Revert this transaction" not in recommended(next_way(mistyped))


def test_undo_keeps_later_rows_and_values_and_redo_completes_the_tables(repairs):
    shop = repairs.start(f"""{SHOP}; ALTER TABLE users ADD number int GENERATED ALWAYS AS IDENTITY;
        CREATE TABLE likes (post_id int REFERENCES posts); INSERT INTO likes VALUES (2)""")
    before = shop.run(DEFINITIONS)
    mistake = shop.commit("DROP TABLE posts CASCADE; ALTER TABLE users DROP number")
    job = repairs.repair("--transaction", mistake)
    assert not job.risks
    assert shop.run("INSERT INTO users (name) VALUES ('later') RETURNING number")[0] > 30
    shop.run("INSERT INTO posts (user_id, title) VALUES (7, 'later')")
    undo(job, by=shop.user)
    assert shop.run(POSTS) == [7]
    assert shop.run("SELECT count(number) FROM users") == [1]
    redo(job, by=shop.user)
    assert shop.run(POSTS) == [*range(1, 31), 7]
    assert shop.run(DEFINITIONS) == before
    shop.run("INSERT INTO users (name) VALUES ('last')")
    assert shop.run("SELECT count(DISTINCT number) FROM users") == [32]


def test_dropped_column_in_a_table_without_a_key_is_refused_with_the_reason(repairs):
    user = Follower.start(repairs, f"{SHOP}; CREATE TABLE log AS SELECT id, name FROM users")
    user.shop.run("ALTER TABLE log DROP name")
    user.follow()
    assert "public.log has no primary key" in user.jobs[0].error
    assert user.shop.run("SELECT count(name) FROM log") == [30]


def test_dropped_identity_column_returns_although_a_later_row_has_no_value(repairs):
    shop = repairs.start(f"{SHOP}; ALTER TABLE users ADD number int GENERATED ALWAYS AS IDENTITY")
    mistake = shop.commit("ALTER TABLE users DROP number")
    shop.run("INSERT INTO users (name) VALUES ('later')")
    job = repairs.repair("--transaction", mistake)
    assert shop.run("SELECT count(number) FROM users") == [30]
    assert [risk["name"] for risk in job.risks] == ["incomplete-column"]
