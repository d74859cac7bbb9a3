"""Keys are in doubt only on evidence, and a job says when that costs a replay."""

import re

import pytest

from jobs.pitr.recovery import latest
from jobs.repair import processor
from jobs.repair.keys import sequence_log
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_manual_keys import IMPORTED, make_mistake
from tests.jobs.repair.test_reissued_keys import AUTHORS, RESTART, SET_BACK, SITE, STRANGER, dump, restore

pytestmark = pytest.mark.slow
SYSTEM_USER = "INSERT INTO users VALUES (999999, 'system');"
PLANS = "SELECT DISTINCT plan FROM users"


@pytest.mark.parametrize("sign_ups", [0, 50])
def test_system_row_far_ahead_of_an_idle_sequence_causes_no_conflict(repairs, monkeypatch, sign_ups):
    monkeypatch.setattr(sequence_log, "EARLIER_WAL_BYTES", 0)
    shop = repairs.start(SITE + SYSTEM_USER)
    mistake = shop.commit("UPDATE users SET plan = 'oops'")
    shop.run("UPDATE users SET name = 'renamed'")
    shop.run(f"INSERT INTO users (name) SELECT 'new' FROM generate_series(1, {sign_ups})")

    job = repairs.repair(*each(mistake))

    assert shop.run(PLANS) == ["free"]
    # After 33 sign-ups, the sequence's first record looks like a setval() that went back from the system row.
    assert bool(job.repair["replay_notice"]) == bool(sign_ups)
    assert job.repair["key_check_notice"] is None


@pytest.mark.parametrize("kind", ["time", "backup"])
def test_system_row_and_a_harmless_setval_do_not_make_a_table_look_emptied(repairs, kind):
    shop = repairs.start(SITE + SYSTEM_USER + "SELECT nextval('users_id_seq')")
    origin = make_mistake(shop, kind, "UPDATE users SET plan = 'oops'", "users")
    shop.run(f"{SET_BACK} WHERE id < 999999; UPDATE users SET name = 'renamed'")
    repairs.repair(*origin, "--column=plan")
    assert shop.run(PLANS) == ["free"]


def test_harmless_setval_between_the_commits_casts_no_doubt_on_a_later_row(repairs):
    shop = repairs.start(SITE)
    shop.run("INSERT INTO users (name) VALUES ('bob')")  # The WAL now has the sequence 32 numbers ahead.
    first = shop.commit("UPDATE users SET plan = 'oops' WHERE id = 1")
    shop.run(SET_BACK)
    shop.run("INSERT INTO users (name) VALUES ('ann')")
    last = shop.commit("UPDATE users SET plan = 'oops' WHERE name = 'ann'")
    shop.run("UPDATE users SET name = 'anne' WHERE name = 'ann'")

    job = repairs.repair(*each(first, last))

    assert shop.run(PLANS) == ["free"]
    assert job.repair["key_check_notice"] is None


def test_column_that_is_named_after_a_table_has_no_values_of_its_other_unique_columns(repairs):
    shop = repairs.start("""
        CREATE TABLE team (id serial PRIMARY KEY);
        CREATE TABLE seat (id serial PRIMARY KEY, person int, team_id int REFERENCES team,
            UNIQUE (person, team_id));
        CREATE TABLE badge (id serial PRIMARY KEY, seat_id int);
        INSERT INTO team DEFAULT VALUES;
        INSERT INTO seat (person, team_id) SELECT n, 1 FROM generate_series(1, 20) n;
        INSERT INTO badge (seat_id) VALUES (20)""")
    job = repairs.repair(*each(shop.commit("DELETE FROM badge; DELETE FROM seat WHERE id = 20")))
    assert job.repair["replay_notice"] is None
    assert shop.run("SELECT person FROM badge JOIN seat ON seat.id = seat_id") == [20]


def test_job_gives_the_reason_and_the_cost_of_the_replay_that_checks_keys(repairs):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 100)")
    mistake = shop.commit("DELETE FROM posts")
    shop.run(f"DELETE FROM users WHERE id = 100; {SET_BACK}; {STRANGER}")

    preview = repairs.repair(*each(mistake), "--preview")

    reason = "because the sequence of public.users was set back."
    notice = preview.repair["key_check_notice"]
    assert reason in notice
    assert re.search(r"downloads about [\d.]+ \w+, unpacks [\d.]+ \w+ and applies", notice)
    assert notice in repairs.call("job", "wait", str(preview.id)).out
    assert reason in str(preview.warnings)


def test_second_restart_does_not_hide_a_key_that_the_first_one_gave_away(repairs):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 3), ('b', 50)")
    mistake = shop.commit("DELETE FROM posts")
    shop.run(f"DELETE FROM users WHERE id < 4; {RESTART}")
    shop.run(";".join([STRANGER] * 3))
    shop.run(RESTART)
    repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run("SELECT title FROM posts") == ["b"]


def test_post_does_not_pass_to_the_user_who_gets_an_imported_key_during_the_job(repairs, monkeypatch):
    shop = repairs.start(IMPORTED)
    mistake = shop.commit("DELETE FROM posts; DELETE FROM users WHERE id = 51")

    def after_sign_up(*arguments, apply=processor.apply_repair):
        shop.run(STRANGER)
        return apply(*arguments)

    monkeypatch.setattr(processor, "apply_repair", after_sign_up)
    repairs.repair(*each(mistake), "--table=posts", "--skip-conflicts")
    assert shop.run(AUTHORS) == ["cy: cy"]


def test_system_row_does_not_hide_that_a_restore_gave_a_key_away(repairs):
    shop = repairs.start(SITE + SYSTEM_USER)
    backup = dump(shop)
    shop.run("INSERT INTO users (name) VALUES ('ann'); INSERT INTO posts VALUES ('ann', 101)")
    origin = f"--from={dump(shop).id}"
    restore(repairs, backup)
    shop.run(STRANGER)
    repairs.repair(origin, "--table=posts", "--skip-conflicts")
    assert shop.run(AUTHORS) == []


def test_post_does_not_pass_to_a_new_user_through_a_column_that_was_renamed_since(repairs):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 99), ('b', 100)")
    mistake = shop.commit("DELETE FROM posts")
    shop.run(f"ALTER TABLE posts RENAME user_id TO author; DELETE FROM users WHERE id = 100; {SET_BACK}")
    shop.run(STRANGER)
    repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run("SELECT title FROM posts") == ["a"]


def test_card_does_not_pass_to_a_new_user_through_a_table_that_shares_the_users_key(repairs):
    shop = repairs.start(f"""{SITE}
        CREATE TABLE customers (user_id int PRIMARY KEY REFERENCES users ON DELETE CASCADE);
        CREATE TABLE cards (customer int PRIMARY KEY, holder int REFERENCES customers);
        INSERT INTO customers VALUES (99), (100); INSERT INTO cards VALUES (1, 99), (2, 100)""")
    mistake = shop.commit("DELETE FROM cards")
    shop.run(f"DELETE FROM users WHERE id = 100; {SET_BACK}; {STRANGER}; INSERT INTO customers VALUES (100)")
    repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run("SELECT holder FROM cards") == [99]


WITHOUT_FOREIGN_KEY = SITE.replace("REFERENCES users", "") + "INSERT INTO posts VALUES ('a', 1), ('b', 2)"


@pytest.mark.parametrize("kind", ["transaction", "backup", "time"])
def test_post_without_a_foreign_key_does_not_pass_to_a_new_user_in_an_emptied_table(repairs, kind):
    shop = repairs.start(WITHOUT_FOREIGN_KEY)
    origin = make_mistake(shop, kind, "TRUNCATE users RESTART IDENTITY; DELETE FROM posts", "users", "posts")
    shop.run(STRANGER)
    repairs.repair(*origin, "--skip-conflicts")
    assert shop.run("SELECT title FROM posts") == ["b"]


def test_post_without_a_foreign_key_is_not_handed_back_to_a_new_user(repairs):
    shop = repairs.start(WITHOUT_FOREIGN_KEY + ", ('c', 100)")
    mistake = shop.commit("UPDATE posts SET user_id = 5")
    shop.run(f"DELETE FROM users WHERE id = 100; {SET_BACK}; {STRANGER}")
    repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run("SELECT user_id FROM posts ORDER BY title") == [1, 2, 5]


@pytest.mark.parametrize("kind", ["backup", "period"])
def test_repair_from_a_backup_notices_a_restart_in_the_wal_after_the_sequence_has_caught_up(repairs, kind):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 99), ('b', 100)")
    origin = make_mistake(shop, "backup", "DELETE FROM posts", "posts")
    if kind == "period":
        origin.append(f"--until={dump(shop).id}")
    shop.run(f"DELETE FROM users WHERE id = 100; {SET_BACK}; {STRANGER}; {STRANGER}")
    repairs.repair(*origin, "--skip-conflicts")
    assert shop.run("SELECT title FROM posts") == ["a"]


def test_sequence_that_was_created_between_the_commits_casts_no_doubt(repairs):
    shop = repairs.start(SITE)
    first = shop.commit("UPDATE users SET plan = 'oops'")
    shop.run("CREATE TABLE teams (LIKE users); ALTER TABLE teams DROP id, ADD id serial PRIMARY KEY")
    shop.run("INSERT INTO teams (plan) VALUES ('free')")
    last = shop.commit("UPDATE teams SET plan = 'oops'")
    shop.run("UPDATE teams SET name = 'renamed'")
    repairs.repair(*each(first, last))
    assert shop.run("SELECT plan FROM teams") == ["free"]


@pytest.mark.parametrize(("written", "authors"), [("before", ["a: ann"]), ("after", ["a: seed"])])
def test_post_without_a_foreign_key_keeps_the_user_for_whom_it_was_written(repairs, written, authors):
    post = "INSERT INTO posts VALUES ('a', 1)"
    shop = repairs.start(SITE.replace("REFERENCES users", "") + "UPDATE users SET name = 'ann'")
    if written == "before":
        shop.run(post)
    mistake = shop.commit("TRUNCATE users RESTART IDENTITY; INSERT INTO users (name) VALUES ('seed')")
    if written == "after":
        shop.run(post)
    repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run(AUTHORS) == authors


@pytest.mark.parametrize("kind", ["transaction", "backup"])
@pytest.mark.parametrize(
    ("key_type", "default"),
    [
        ("numeric(12, 2)", "nextval('s')"),
        ("bigint", "10000 + nextval('s')"),
        ("text", "nextval('s') || '/2027'"),
    ],
    ids=["scale", "offset", "suffix"],
)
def test_post_does_not_pass_to_a_new_user_whose_key_is_not_the_bare_number(repairs, kind, key_type, default):
    shop = repairs.start(f"""
        CREATE SEQUENCE s;
        CREATE TABLE users (id {key_type} PRIMARY KEY DEFAULT {default}, name text);
        CREATE TABLE posts (title text PRIMARY KEY, user_id {key_type} REFERENCES users);
        INSERT INTO users (name) SELECT 'u' || n FROM generate_series(1, 100) n;
        INSERT INTO posts SELECT name, id FROM users WHERE name IN ('u99', 'u100')""")
    origin = make_mistake(shop, kind, "DELETE FROM posts", "posts")
    shop.run(f"DELETE FROM users WHERE name = 'u100'; SELECT setval('s', 99); {STRANGER}")
    repairs.repair(*origin, "--skip-conflicts")
    assert shop.run(AUTHORS) == ["u99: u99"]


def test_system_row_causes_no_conflict_if_the_sequence_is_unreadable(repairs):
    shop = repairs.start(SITE + SYSTEM_USER + "REVOKE SELECT, UPDATE ON SEQUENCE users_id_seq FROM app")
    origin = make_mistake(shop, "time", "UPDATE users SET plan = 'oops'", "users")
    shop.run("UPDATE users SET name = 'renamed'")
    repairs.repair(*origin, "--column=plan")
    assert shop.run(PLANS) == ["free"]


def test_deleted_row_does_not_return_beside_one_that_got_its_id_in_a_longer_key(repairs):
    shop = repairs.start("""
        CREATE TABLE events (id serial, day int, PRIMARY KEY (id, day)) PARTITION BY LIST (day);
        CREATE TABLE all_events PARTITION OF events DEFAULT;
        INSERT INTO events (day) SELECT 1 FROM generate_series(1, 100)""")
    mistake = shop.commit("DELETE FROM events WHERE id > 98")
    shop.run("SELECT setval('events_id_seq', 99); INSERT INTO events (day) VALUES (2)")
    repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run("SELECT day FROM events WHERE id > 98 ORDER BY id") == [1, 2]


def test_imported_key_is_in_doubt_after_the_first_use_of_a_restarted_sequence(repairs):
    shop = repairs.start("SELECT")
    shop.run(f"{SITE} SELECT setval('users_id_seq', 101, false); INSERT INTO users DEFAULT VALUES")
    shop.run("INSERT INTO users VALUES (102, 'ann'); INSERT INTO posts VALUES ('ann', 102)")
    shop.admin("CHECKPOINT")
    mistake = shop.commit("DELETE FROM posts; DELETE FROM users WHERE id = 102")
    shop.run(STRANGER)
    repairs.repair(*each(mistake), "--table=posts", "--skip-conflicts")
    assert shop.run(AUTHORS) == []


@pytest.mark.parametrize("other_key", ["serial", "int"])
def test_truncation_whose_wal_is_not_stored_yet_is_reported(repairs, monkeypatch, other_key):
    shop = repairs.start(f"""
        CREATE TABLE other (id {other_key} PRIMARY KEY);
        CREATE TABLE plans (code int PRIMARY KEY, name text);
        CREATE TABLE accounts (email text PRIMARY KEY, plan int REFERENCES plans);
        INSERT INTO plans VALUES (1, 'free'); INSERT INTO accounts VALUES ('a', 1)""")
    mistake = shop.commit("DELETE FROM accounts")
    assert repairs.enqueue(*each(mistake)).code == 0
    shop.run("TRUNCATE plans CASCADE; INSERT INTO plans VALUES (1, 'gold')")
    monkeypatch.setattr(latest, "request_upload", lambda _: shop.store())  # as a stream would

    job = run_queued()

    assert "public.plans was emptied" in " ".join(job.warnings)
