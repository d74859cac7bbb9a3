"""A key that is only spelled differently is still the same key to the rows that refer to it."""

import pytest

from tests.jobs.repair.rows import reasons
from tests.jobs.repair.rows import shop as shop

# The type, a value, and an equal one with another text.
EQUAL_VALUES = {
    "citext": ("citext", "Ann", "ann"),
    "numeric": ("numeric", "1.50", "1.5"),
    "interval": ("interval", "1 day", "24:00:00"),
    "collation": ("text COLLATE any_case", "Ann", "ann"),
    "domain": ("address", "Ann", "ann"),
}
TYPES = "CREATE EXTENSION citext; CREATE DOMAIN address AS citext"
COLLATION = "CREATE COLLATION any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false)"
REFERRED_TO = {("users", "rows of public.posts still refer to it"): 1}


def create(shop, action, kind="citext"):
    key_type, value, _ = EQUAL_VALUES[kind]
    shop.run(COLLATION if kind == "collation" else TYPES)
    shop.run(f"""
        CREATE TABLE users (uid int, name {key_type} PRIMARY KEY, note text);
        CREATE TABLE posts (uid int PRIMARY KEY, author {key_type} REFERENCES users ON UPDATE {action});
        INSERT INTO users VALUES (1, '{value}'); INSERT INTO posts VALUES (1, '{value}'), (2, '{value}')""")


@pytest.mark.parametrize("action", ["NO ACTION", "CASCADE"])
@pytest.mark.parametrize(
    ("shop", "kind"), [(14, "citext"), *((18, kind) for kind in EQUAL_VALUES)], indirect=["shop"]
)
def test_a_respelled_key_is_reverted_and_undone(shop, kind, action):
    create(shop, action, kind)
    before = shop.state()
    changes = shop.mistake(f"UPDATE users SET name = '{EQUAL_VALUES[kind][2]}'")
    damaged = shop.state()

    shop.repair(changes)
    assert shop.state() == before
    shop.reverse()
    assert shop.state() == damaged


def test_a_later_child_keeps_its_own_spelling(shop):
    create(shop, "NO ACTION")
    changes = shop.mistake("UPDATE users SET name = lower(name)")
    shop.run("INSERT INTO posts VALUES (3, 'ann')")
    shop.repair(changes)
    assert shop.state() == {"users": ["(1,Ann,)"], "posts": ["(1,Ann)", "(2,Ann)", "(3,ann)"]}


@pytest.mark.parametrize("action", ["CASCADE", "SET NULL", "SET DEFAULT", "RESTRICT"])
def test_a_later_child_that_the_action_would_change_or_refuse_is_a_conflict(shop, action):
    create(shop, action)
    shop.run("DELETE FROM posts")
    changes = shop.mistake("UPDATE users SET name = lower(name)")
    shop.run("INSERT INTO posts VALUES (3, 'ann')")
    current = shop.state()

    report = shop.repair(changes, skip_conflicts=True)
    assert shop.state() == current
    assert reasons(report) == REFERRED_TO


def test_a_cascade_does_not_overwrite_the_spelling_that_a_child_gets_back(shop):
    create(shop, "CASCADE")
    shop.run("UPDATE posts SET author = 'ANN' WHERE uid = 2")
    changes = shop.mistake("UPDATE users SET name = lower(name)")

    report = shop.repair(changes, skip_conflicts=True)
    assert shop.ask("SELECT author::text FROM posts ORDER BY uid") == ["Ann", "ANN"]
    assert reasons(report) == REFERRED_TO


def test_children_return_to_a_skipped_parent_whose_key_is_only_respelled(shop):
    create(shop, "NO ACTION")
    changes = shop.mistake("UPDATE users SET name = lower(name), note = 'wrong'; DELETE FROM posts")
    shop.run("UPDATE users SET note = 'later'")
    shop.repair(changes, skip_conflicts=True)
    assert shop.state() == {"users": ["(1,ann,later)"], "posts": ["(1,Ann)", "(2,Ann)"]}


def test_a_period_that_only_overlaps_is_another_key(shop):
    shop.run("""CREATE TABLE users (uid int, id int4range, valid int4range,
            PRIMARY KEY (id, valid WITHOUT OVERLAPS));
        CREATE TABLE posts (id int4range, valid int4range, FOREIGN KEY (id, PERIOD valid) REFERENCES users);
        INSERT INTO users VALUES (1, '[1,2)', '[1,5)')""")
    changes = shop.mistake("UPDATE users SET valid = '[1,9)'")
    shop.run("INSERT INTO posts VALUES ('[1,2)', '[6,8)')")
    current = shop.state()
    shop.repair(changes, skip_conflicts=True)
    assert shop.state() == current
