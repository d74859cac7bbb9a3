"""A preview counts conflicts by their cause, names the blocking rows, and shows only what is true."""

import re
import shlex

import pytest

from jobs.repair.sources.from_transaction.later_wal import LaterWal
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.reading import form_of, plain, unfolded
from tests.jobs.repair.reading import reader as reader
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_decision_page import with_users
from tests.jobs.repair.test_pages import apply, choose, decide, finish, preview, text, values

FORUM = """
CREATE TABLE users (uid serial PRIMARY KEY, name text UNIQUE, seen int);
CREATE TABLE posts (uid serial PRIMARY KEY, writer int REFERENCES users ON DELETE CASCADE, words int);
CREATE TABLE votes (uid serial PRIMARY KEY, post int REFERENCES posts ON DELETE CASCADE);
INSERT INTO users (name, seen) VALUES ('ann', 7), ('mei', 8);
INSERT INTO posts (writer, words) SELECT 1, generate_series(1, 49);
INSERT INTO votes (post) SELECT uid FROM posts
"""
USERS = """SELECT concat_ws(' ', uid, name, (SELECT count(*) FROM posts WHERE writer = u.uid))
    FROM users u ORDER BY 1"""
WIKI = """
CREATE TABLE page (uid int PRIMARY KEY, latest int, views int);
CREATE TABLE revision (uid int PRIMARY KEY, rev_page int, site int DEFAULT 1);
INSERT INTO page VALUES (1, 7, 20), (2, 10, 0);
INSERT INTO revision SELECT n, CASE WHEN n IN (7, 74, 77) THEN 1 ELSE 2 END FROM generate_series(1, 80) AS n
"""


def added_by_button(page):
    return re.search(r'name="add" value="([^"]*)"[^>]*>Also revert', page.text)[1]


@pytest.mark.slow
def test_user_created_again_is_one_conflict_whose_transactions_can_be_added(reader, monkeypatch):
    shop = reader.repairs.start(FORUM)
    mistake = shop.commit("DELETE FROM users WHERE name = 'ann'")
    created = shop.commit("INSERT INTO users (name, seen) VALUES ('ann', 0)")
    shop.commit("UPDATE users SET seen = 9 WHERE name = 'mei'")
    with shop.connect() as connection:
        connection.execute("SAVEPOINT login; UPDATE users SET seen = 1 WHERE name = 'ann'; RELEASE login")
        logged_in = shop.finish(connection)
    page = reader.preview(mistake)

    shown = plain(unfolded(page))
    assert "1 conflict, which blocks 98 rows" in shown
    assert 'In the way: "ann" (uid 3) of public.users' in shown
    assert "its parent in" not in shown
    assert added_by_button(page) == f"{created},{logged_in}"
    command = re.search(r"that wrote it, run `[^`]*? repair ([^`]*)`", reader.printed(page))[1]
    assert f"--transaction={mistake},{created},{logged_in}" in shlex.split(command)
    with monkeypatch.context() as patch:
        patch.delattr(LaterWal, "batches")
        assert added_by_button(reader.press(page)) == added_by_button(page)

    reader.apply(reader.press(page, add=added_by_button(page)))
    assert shop.run(USERS) == ["1 ann 49", "2 mei 0"]
    assert shop.run("SELECT seen FROM users WHERE name = 'mei'") == [9]


@pytest.mark.slow
def test_batch_job_that_also_wrote_the_row_in_the_way_is_not_offered(reader):
    shop = reader.repairs.start(f"{FORUM}; INSERT INTO users (name) VALUES ('bo'), ('cy')")
    mistake = shop.commit("DELETE FROM users WHERE name = 'ann'")
    shop.run("INSERT INTO users (name, seen) VALUES ('ann', 0)")
    shop.run("UPDATE users SET seen = seen + 100")
    shown = plain(form_of(reader.preview(mistake)))
    assert 'In the way: "ann"' in shown
    assert "Also revert" not in shown


def test_rows_above_an_edited_one_are_blocked_but_a_later_child_is_a_cause(shop):
    shop.run(FORUM)
    changes = shop.mistake("""INSERT INTO users VALUES (3, 'spam'), (4, 'eggs');
        INSERT INTO posts VALUES (50, 3, 1)""")
    shop.run("UPDATE posts SET words = 2 WHERE uid = 50; INSERT INTO posts VALUES (51, 4, 1)")

    report = shop.preview(changes)

    assert (report.conflict_rows, report.blocked_rows) == (2, 1)
    assert list(map(str, report.blockers)) == ["uid 51 of public.posts"]


def test_children_of_a_row_that_violates_a_constraint_are_blocked(shop):
    shop.run(FORUM)
    changes = shop.mistake("DELETE FROM users WHERE name = 'ann'")
    shop.run("ALTER TABLE users ADD CHECK (seen > 7)")
    report = shop.preview(changes)
    assert (report.conflict_rows, report.blocked_rows) == (1, 98)


@pytest.mark.slow
def test_after_keys_were_reused_each_title_is_that_of_the_old_row(reader):
    shop = reader.repairs.start(FORUM)
    mistake = shop.commit("TRUNCATE users RESTART IDENTITY CASCADE")
    shop.run("INSERT INTO users (name) VALUES ('bob')")
    page = reader.preview(mistake)

    summaries = [plain(one) for one in re.findall("<summary>(.*?)</summary>", form_of(page), re.S)]
    assert "users 1 to bring back: mei; 1 in conflict : ann" in summaries
    assert "posts 49 blocked" in summaries
    assert 'In the way: "bob" (uid 1)' in plain(form_of(page))


@pytest.mark.slow
def test_conflict_of_an_update_is_not_named_after_the_row_that_took_its_key(reader):
    shop = reader.repairs.start(FORUM)
    mistake = shop.commit("UPDATE users SET seen = 0 WHERE uid = 1")
    shop.run("TRUNCATE users RESTART IDENTITY CASCADE; INSERT INTO users (name, seen) VALUES ('bob', 0)")
    assert "another row may have taken its key : ann." in plain(form_of(reader.preview(mistake)))


def test_including_the_referring_tables_restores_references_that_were_set_to_null(backed_up):
    backed_up.run("""
        CREATE TABLE owners (id int PRIMARY KEY, name text); INSERT INTO owners VALUES (1, 'ada'), (2, 'mei');
        CREATE TABLE tasks (id int PRIMARY KEY, owner int REFERENCES owners ON DELETE SET NULL, note text);
        INSERT INTO tasks VALUES (1, 1, 'old'), (2, 2, 'old')""")
    with_users(backed_up, "DELETE FROM owners WHERE id = 2; UPDATE tasks SET note = 'later'")
    client = browser(backed_up.user)
    page = preview(client, backed_up, tables="owners")
    assert "public.tasks. Include these tables" in text(page)

    page = finish(client, decide(client, page, "referring"))
    page = choose(client, page, group=values(page, "group", "deleted", "owner"))
    apply(client, page, backed_up.name)

    assert backed_up.run(
        "SELECT name || ' ' || note FROM tasks JOIN owners o ON o.id = owner ORDER BY 1"
    ) == [
        "ada later",
        "mei later",
    ]


def test_number_that_is_the_id_of_rows_which_refer_back_cannot_be_adjusted(shop):
    shop.run(WIKI)
    changes = shop.mistake("UPDATE page SET latest = 74, views = 25 WHERE uid = 1")
    shop.run("UPDATE page SET latest = 77, views = 27 WHERE uid = 1")
    assert shop.preview(changes).counters == ["public.page.views"]
