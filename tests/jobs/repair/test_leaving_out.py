"""A row that is left out stays as it is, and so do the rows that need it."""

import pytest

from jobs.repair.engine.explaining import listed_rows
from jobs.runtime.interface import JobFailed
from tests.jobs.repair.rows import on_14_and_18, said
from tests.jobs.repair.rows import shop as shop

FAMILY = """
CREATE TABLE users (uid int PRIMARY KEY, name text, boss int REFERENCES users);
CREATE TABLE posts (uid int PRIMARY KEY, title text, author int REFERENCES users ON DELETE CASCADE);
CREATE TABLE likes (post_id int, note text)
"""
ROWS = """
INSERT INTO users VALUES (1, 'Ada', NULL), (2, 'Bo', 1), (3, 'Cy', NULL);
INSERT INTO posts VALUES (1, 'By Ada', 1), (2, 'By Bo', 2), (3, 'By Cy', 3);
INSERT INTO likes VALUES (2, 'of Bo'), (3, 'of Cy')
"""
NAMES = "SELECT name FROM users UNION ALL SELECT title FROM posts UNION ALL SELECT note FROM likes ORDER BY 1"


def ids_of(shop, changes, *texts):
    rows = shop.preview(changes).row_list.rows
    return tuple(next(row.id for row in rows if text in row.values.values()) for text in texts)


@on_14_and_18
def test_children_stay_deleted_with_their_parent_and_undo_takes_back_the_rest(shop):
    shop.run(f"{FAMILY}; {ROWS}")
    changes = shop.mistake("DELETE FROM likes; DELETE FROM users")
    left_out = ids_of(shop, changes, "Ada")
    preview = shop.preview(changes, leave_out=left_out)
    assert "1 row of public.likes, 2 rows of public.posts and 1 row of public.users" in " ".join(
        said(preview)
    )
    assert sum(row.is_left_out for row in preview.row_list.rows) == 5

    shop.repair(changes, leave_out=left_out)
    assert shop.ask(NAMES) == ["By Cy", "Cy", "of Cy"]
    shop.reverse()
    assert shop.ask(NAMES) == []


def test_inserted_parents_stay_for_the_child_that_stays(shop):
    shop.run(FAMILY)
    changes = shop.mistake(ROWS)
    shop.repair(changes, leave_out=ids_of(shop, changes, "of Bo"))
    assert shop.ask(NAMES) == ["Ada", "Bo", "By Bo", "of Bo"]


def test_reference_is_not_set_back_to_a_parent_that_stays_deleted(shop):
    shop.run(f"{FAMILY}; {ROWS}")
    changes = shop.mistake("UPDATE posts SET author = 1; DELETE FROM users WHERE uid > 1")
    shop.repair(changes, leave_out=ids_of(shop, changes, "Cy"))
    assert shop.ask("SELECT author FROM posts ORDER BY uid") == [1, 2, 1]


def test_edit_of_a_parent_that_is_left_out_does_not_hold_back_its_children(shop):
    shop.run(f"{FAMILY}; {ROWS}")
    changes = shop.mistake("UPDATE users SET name = 'x'; DELETE FROM posts WHERE uid = 1")
    shop.repair(changes, leave_out=ids_of(shop, changes, "Ada"))
    assert shop.ask("SELECT name FROM users ORDER BY uid") == ["x", "Bo", "Cy"]
    assert shop.ask("SELECT count(*) FROM posts") == [3]


def test_table_takes_its_children_with_it(shop):
    shop.run(f"{FAMILY}; {ROWS}")
    changes = shop.mistake("DELETE FROM likes; DELETE FROM users")
    (post,) = ids_of(shop, changes, "By Bo")
    shop.repair(changes, leave_out=(post.partition("-")[0],))
    assert shop.ask(NAMES) == ["Ada", "Bo", "Cy"]


def test_one_of_several_identical_rows_is_left_out(shop):
    shop.run("CREATE TABLE visits (page text)")
    changes = shop.mistake("INSERT INTO visits VALUES ('a'), ('a'), ('a'), ('b')")
    shop.repair(changes, leave_out=ids_of(shop, changes, "a"))
    assert shop.ask("TABLE visits") == ["a"]


def test_total_that_is_split_from_its_rows_is_a_risk(shop):
    shop.run("""
        CREATE TABLE accounts (uid int PRIMARY KEY, name text, balance int);
        CREATE TABLE fees (uid int PRIMARY KEY, account int REFERENCES accounts, note text);
        INSERT INTO accounts VALUES (1, 'Ada', 100), (2, 'Bo', 100)""")
    changes = shop.mistake(
        "INSERT INTO fees VALUES (1, 1, 'due'), (2, 2, 'x'); UPDATE accounts SET balance = 90"
    )
    fee, account = ids_of(shop, changes, "due", "Ada")
    for alone in (fee, account):
        assert [risk.name for risk in shop.preview(changes, leave_out=(alone,)).risks] == ["stale-counts"]
    shop.run("UPDATE accounts SET balance = balance + 5")
    done = shop.repair(changes, leave_out=(fee, account), adjust_columns=("balance",))
    assert done.risks == []
    assert shop.ask("SELECT balance FROM accounts ORDER BY uid") == [95, 105]


def test_id_that_names_nothing_changes_nothing(shop):
    shop.run(f"{FAMILY}; {ROWS}")
    changes = shop.mistake("DELETE FROM likes; DELETE FROM users")
    (ada,) = ids_of(shop, changes, "Ada")
    for unknown in (f"{ada}00", "00000000-1", "00000000"):
        with pytest.raises(JobFailed, match=f"names nothing in this repair: {unknown}"):
            shop.repair(changes, leave_out=(unknown,))
    assert shop.ask(NAMES) == []


def test_large_table_does_not_crowd_a_small_one_out_of_the_list(shop, monkeypatch):
    monkeypatch.setattr(listed_rows, "MAX_LISTED_ROWS", 10)
    shop.run("CREATE TABLE big (n int); CREATE TABLE small (n int)")
    changes = shop.mistake("INSERT INTO big SELECT generate_series(1, 50); INSERT INTO small VALUES (1), (2)")
    listed = shop.preview(changes).row_list
    assert [row.table for row in listed.rows] == ["public.big"] * 8 + ["public.small"] * 2
    assert listed.notice.startswith("Only 10 of the 52 rows are listed")
    assert shop.preview(shop.mistake("INSERT INTO small VALUES (3)")).row_list is None
