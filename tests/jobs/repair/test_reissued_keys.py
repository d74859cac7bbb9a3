"""After a restore or a restart of a sequence, a key that was issued again names a stranger."""

import pytest

from jobs import services
from jobs.repair.key_evidence import KeyEvidence
from jobs.repair.keys import sequence_log
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr import base_backups
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_set_rule import download

pytestmark = pytest.mark.slow
SITE = """
CREATE TABLE users (id serial PRIMARY KEY, name text, plan text DEFAULT 'free');
CREATE TABLE posts (title text PRIMARY KEY, user_id int REFERENCES users);
INSERT INTO users (name) SELECT translate(md5(n::text), '0123456789', '') FROM generate_series(1, 100) n;
"""
STRANGER = "INSERT INTO users (name) VALUES ('stranger')"
SET_BACK = "SELECT setval('users_id_seq', max(id)) FROM users"
RESTART = "ALTER SEQUENCE users_id_seq RESTART"
AUTHORS = "SELECT title || ': ' || name FROM posts JOIN users ON id = user_id ORDER BY 1"


def dump(shop):
    services.enqueue_backup(shop.database, {}, by=shop.user)
    return base_backups.start_queued().result()


def restore(repairs, backup, mode="replace"):
    options = f"--mode={mode}", "--no-advance-sequences", "--yes"
    said = repairs.call("enqueue_restore", str(backup.id), "--into=shop", *options)
    assert said.code == 0, said.err
    complete_queued()


def sign_up(*names):
    return ";".join(f"INSERT INTO users (name) VALUES ('{name}')" for name in names)


@pytest.mark.parametrize(("mode", "kind"), [("replace", "time"), ("new", "period"), ("replace", "backup")])
def test_post_does_not_pass_to_the_user_who_got_its_authors_id_after_a_restore(repairs, mode, kind):
    shop = repairs.start(SITE)
    backup = dump(shop)
    # Only the WAL shows that the highest restored key was not issued again, if its row was edited.
    edited = 99 if kind == "backup" else 100
    shop.run(
        f"{sign_up('ann', 'bob')}; INSERT INTO posts VALUES ('ann', 101), ('bob', 102), ('old', {edited})"
    )
    origin = [f"--from={dump(shop).id}"] if kind == "backup" else [f"--at={shop.store()}"]
    if kind == "period":
        origin += ["--until=now", "--only=deleted"]
    if mode == "new":
        shop.source.drop_database("shop")
    restore(repairs, backup, mode)
    shop.run(f"{sign_up('stranger')}; UPDATE users SET name = 'renamed' WHERE id = {edited}")

    preview = repairs.repair(*origin, "--table", "users", "posts", "--preview")
    shop.run(" ".join(preview.repair["result"]["sequence_statements"]))
    repairs.repair(*origin, "--table=posts", "--skip-conflicts")
    assert shop.run(AUTHORS) == ["old: renamed"]
    job = repairs.repair(*origin, "--table", "users", "posts", "--skip-conflicts")

    assert shop.run(AUTHORS) == ["bob: bob", "old: renamed"]
    for lines in (download(preview), download(job)):
        assert sorted((line["name"], line["title"]) for line in lines) == [("", "ann"), ("ann", "")]


@pytest.mark.parametrize(
    "restart",
    ["ALTER SEQUENCE users_id_seq RESTART", "SELECT setval('users_id_seq', 1, false)"],
    ids=["restart", "setval"],
)
def test_posts_return_only_to_their_own_authors_after_the_users_were_deleted_too(repairs, restart):
    shop = repairs.start(
        SITE + "UPDATE users SET name = 'cy' WHERE id = 3; INSERT INTO posts VALUES ('a', 1), ('cy', 3)"
    )
    posts = shop.commit("DELETE FROM posts")
    users = shop.commit("DELETE FROM users")
    shop.run(restart)
    shop.run(f"{sign_up('new', 'newer')}; SELECT setval('users_id_seq', 500)")
    for selection in (each(posts), [*each(posts, users), "--table=posts"]):
        assert "taken the key of its parent" in repairs.attempt(*selection).error

    repairs.repair(*each(users), "--skip-conflicts")
    shop.run("UPDATE users SET plan = 'pro'")
    repairs.repair(*each(posts), "--skip-conflicts")
    assert shop.run(AUTHORS) == ["cy: cy"]


def test_stranger_gets_no_old_value_or_child_unless_the_keys_are_trusted(repairs):
    shop = repairs.start(
        SITE + "UPDATE users SET plan = 'pro'; INSERT INTO posts VALUES ('a', 99), ('b', 100)"
    )
    mistake = shop.commit("UPDATE users SET plan = 'free' WHERE id > 98; DELETE FROM posts")
    shop.run("DELETE FROM users WHERE id = 100; SELECT setval('users_id_seq', max(id)) FROM users")
    shop.run(f"{sign_up('stranger')}; UPDATE users SET name = 'renamed' WHERE id = 99")
    stopped = repairs.attempt(*each(mistake))
    assert sorted(line["id"] or line["user_id"] for line in download(stopped)) == ["100", "100"]
    assert "--trust-keys" in str(stopped.warnings)
    repairs.repair(f"--apply={stopped.id}", "--trust-keys")
    assert shop.run(AUTHORS) == ["a: renamed", "b: stranger"]


def test_setval_inside_the_mistake_protects_children_whose_parents_are_not_selected(repairs):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 1)")
    mistake = shop.commit("DELETE FROM posts; DELETE FROM users; SELECT setval('users_id_seq', 1, false)")
    shop.run(sign_up("stranger"))
    repairs.repair(*each(mistake), "--table=posts", "--skip-conflicts")
    assert shop.run(AUTHORS) == []


def test_stranger_gets_no_post_after_the_sequence_was_restarted_further_on(repairs):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 100)")
    mistake = shop.commit("DELETE FROM posts")
    shop.run(f"DELETE FROM users WHERE id = 100; {SET_BACK}")
    shop.run(STRANGER)
    shop.run("SELECT setval('users_id_seq', 500, false)")
    repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run(AUTHORS) == []


@pytest.mark.parametrize(
    ("set_back", "alter"),
    [(f"{RESTART} 100", f"{RESTART} 501"), (SET_BACK, "ALTER SEQUENCE users_id_seq AS bigint")],
    ids=["restart", "type"],
)
def test_altering_a_sequence_does_not_hide_that_it_went_back(repairs, set_back, alter):
    shop = repairs.start(SITE + f"{RESTART} 101; INSERT INTO posts VALUES ('a', 99), ('b', 100)")
    mistake = shop.commit("DELETE FROM posts; UPDATE users SET plan = 'old' WHERE id = 1")
    shop.run(f"DELETE FROM users WHERE id = 100; {set_back}")
    shop.run(STRANGER)
    shop.run(alter)
    repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run("SELECT title FROM posts") == ["a"]


@pytest.mark.parametrize("options", [[], ["--replay"]], ids=["without-replay", "replay"])
def test_sequence_that_was_unused_since_a_data_load_is_seen_to_go_back(repairs, options):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 99), ('b', 100)")
    shop.run("SELECT setval('users_id_seq', max(id) + 1, false) FROM users")
    mistake = shop.commit("DELETE FROM posts")
    shop.run(f"DELETE FROM users WHERE id = 100; {SET_BACK}")
    shop.run(STRANGER)
    repairs.repair(*each(mistake), *options, "--skip-conflicts")
    assert shop.run("SELECT title FROM posts") == ["a"]


def test_stranger_gets_no_value_of_a_row_that_a_set_changed_twice(repairs):
    shop = repairs.start(SITE + "UPDATE users SET plan = 'pro'")
    run = [shop.commit(f"UPDATE users SET plan = '{plan}' WHERE id > 98") for plan in ("trial", "free")]
    shop.run(f"DELETE FROM users WHERE id = 100; {SET_BACK}")
    shop.run(STRANGER)
    repairs.repair(*each(*run), "--skip-conflicts")
    assert shop.run("SELECT plan FROM users WHERE id > 98 ORDER BY id") == ["pro", "free"]


def test_stranger_gets_nothing_through_a_table_that_shares_the_users_key(repairs):
    shop = repairs.start(f"""{SITE}
        CREATE TABLE customers (user_id int PRIMARY KEY REFERENCES users, address text);
        CREATE TABLE cards (number text PRIMARY KEY, customer_id int REFERENCES customers)""")
    backup = dump(shop)
    shop.run("""INSERT INTO users (name) VALUES ('ann'); INSERT INTO customers VALUES (101, 'of ann');
        INSERT INTO cards VALUES ('of ann', 101)""")
    origin = f"--from={dump(shop).id}"
    restore(repairs, backup)
    shop.run(f"{STRANGER}; INSERT INTO customers VALUES (101, 'own')")
    repairs.repair(origin, "--table", "users", "customers", "cards", "--skip-conflicts")
    repairs.repair(origin, "--table=customers", "--column=address", "--skip-conflicts")
    assert shop.run("SELECT address FROM customers UNION ALL SELECT number FROM cards") == ["own"]


def test_stranger_whom_the_mistake_itself_seeded_gets_no_post(repairs):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 1), ('b', 2)")
    mistake = shop.commit(
        f"DELETE FROM posts; DELETE FROM users; SELECT setval('users_id_seq', 1, false); {STRANGER}"
    )
    shop.run(STRANGER)
    repairs.repair(*each(mistake), "--table=posts", "--skip-conflicts")
    assert shop.run(AUTHORS) == []


WITH_WALLETS = """
CREATE TABLE wallets (user_id int PRIMARY KEY REFERENCES users ON DELETE CASCADE, coins int, note text);
INSERT INTO wallets SELECT id, 5 FROM users WHERE id < 3;
UPDATE users SET name = 'member', plan = 'pro'; INSERT INTO posts VALUES ('a', 2), ('b', 50)
"""
FIRST_USERS = "SELECT concat_ws(' ', name, plan) FROM users WHERE id < 3 ORDER BY id"


def test_restart_after_a_period_does_not_turn_its_updates_into_deletions(repairs):
    shop = repairs.start(SITE + WITH_WALLETS)
    start = shop.store()
    shop.run("UPDATE users SET plan = 'free' WHERE id = 2; DELETE FROM posts")
    period = [f"--at={start}", f"--until={shop.store()}", "--table", "users", "posts"]
    shop.run(RESTART)
    repairs.repair(*period, "--only=deleted")
    assert shop.run(FIRST_USERS) == ["member pro", "member free"]
    assert shop.run(AUTHORS) == ["a: member", "b: member"]


@pytest.mark.parametrize("kind", ["time", "transaction"])
def test_setval_is_noticed_although_the_next_transaction_used_the_sequence_too(repairs, monkeypatch, kind):
    monkeypatch.setattr(sequence_log, "EARLIER_WAL_BYTES", 0)  # The setval is then the first record.
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 99), ('b', 100)")
    start = shop.store()
    mistake = shop.commit(f"DELETE FROM posts; DELETE FROM users WHERE id = 100; {SET_BACK}; {STRANGER}")
    origin = [f"--at={start}"] if kind == "time" else each(mistake)
    repairs.repair(*origin, "--table=posts", "--skip-conflicts")
    assert shop.run("SELECT title FROM posts") == ["a"]


def test_many_inserts_of_a_mistake_cast_no_doubt_on_keys(repairs, monkeypatch):
    monkeypatch.setattr(sequence_log, "EARLIER_WAL_BYTES", 0)  # The first record is then the mistake's.
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 100)")
    shop.store()
    mistake = shop.commit(
        "DELETE FROM posts; INSERT INTO users (name) SELECT 'new' FROM generate_series(1, 200)"
    )
    monkeypatch.setattr(KeyEvidence, "_add_with_digests", lambda *_: pytest.fail("It read the users again."))
    repairs.repair(*each(mistake), "--table=posts")
    assert shop.run("SELECT title FROM posts") == ["a"]


def test_stranger_from_inside_a_period_counts_as_a_deletion(repairs):
    shop = repairs.start(SITE + WITH_WALLETS)
    start = shop.store()
    shop.run(f"DELETE FROM users WHERE id = 100; {SET_BACK}")
    shop.run(STRANGER)
    period = [f"--at={start}", f"--until={shop.store()}", "--table=users"]
    stopped = repairs.attempt(*period, "--only=deleted")
    assert [(line["id"], line["name"]) for line in download(stopped)] == [("100", "member")]


def test_row_that_a_period_between_backups_changed_may_be_a_stranger(repairs):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 99)")
    start = dump(shop)
    shop.run(f"DELETE FROM posts; DELETE FROM users WHERE id > 98; {SET_BACK}; {STRANGER}; {STRANGER}")
    period = [f"--from={start.id}", f"--until={dump(shop).id}", "--table", "users", "posts"]
    shop.run(f"DELETE FROM users WHERE id = 100; {SET_BACK}")
    repairs.repair(*period, "--skip-conflicts")
    assert shop.run("SELECT name FROM users WHERE id = 99") == ["stranger"]
    assert shop.run(AUTHORS) == []


@pytest.mark.parametrize(
    "set_back", [RESTART, "SELECT setval('users_id_seq', 1, false)"], ids=["restart", "setval"]
)
@pytest.mark.parametrize("afterwards", ["SELECT setval('users_id_seq', 1)", f"{RESTART} 2", f"{RESTART} 501"])
def test_stranger_from_inside_a_period_stays_one_although_the_sequence_caught_up(
    repairs, set_back, afterwards
):
    shop = repairs.start(SITE + WITH_WALLETS + f"; {RESTART} 101")
    start = shop.store()
    shop.run(f"DELETE FROM users WHERE id = 1; {set_back}")
    shop.run(f"{STRANGER}; INSERT INTO wallets VALUES (1, 0); SELECT setval('users_id_seq', 500)")
    period = [f"--at={start}", f"--until={shop.store()}", "--table", "users", "wallets"]
    shop.run(afterwards)
    repairs.repair(*period, "--skip-conflicts")
    assert shop.run(FIRST_USERS) == ["stranger free", "member pro"]
    assert shop.run("SELECT coins FROM wallets WHERE user_id = 1") == [0]


def test_stranger_gets_nothing_although_it_equals_the_row_that_a_period_blanked(repairs):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 100)")
    start = shop.store()
    shop.run("UPDATE users SET name = NULL WHERE id = 100; DELETE FROM posts")
    period = [f"--at={start}", f"--until={shop.store()}", "--table", "users", "posts"]
    shop.run(f"DELETE FROM users WHERE id = 100; {SET_BACK}; INSERT INTO users DEFAULT VALUES")
    repairs.repair(*period, "--skip-conflicts")
    assert shop.run("SELECT name FROM users WHERE id = 100") == [None]
    assert shop.run("SELECT title FROM posts") == []


def test_column_returns_from_the_backup_that_was_restored(repairs):
    shop = repairs.start(SITE)
    backup = dump(shop)
    restore(repairs, backup)
    shop.run("UPDATE users SET name = 'oops'")
    repairs.repair(f"--from={backup.id}", "--table=users", "--column=name")
    assert shop.run("SELECT count(*) FROM users WHERE name = 'oops'") == [0]


def test_column_returns_after_setval_closed_a_gap(repairs):
    shop = repairs.start(SITE + "SELECT nextval('users_id_seq')")
    backup = dump(shop)
    shop.run(f"{SET_BACK}; UPDATE users SET name = 'oops' WHERE id < 10")
    repairs.repair(f"--from={backup.id}", "--table=users", "--column=name")
    assert shop.run("SELECT count(*) FROM users WHERE name = 'oops'") == [0]


def test_column_of_last_years_invoices_returns_after_the_yearly_restart(repairs):
    shop = repairs.start("""
        CREATE TABLE invoices (year int, number serial, total int DEFAULT 10, PRIMARY KEY (year, number));
        INSERT INTO invoices (year) SELECT 2026 FROM generate_series(1, 100)""")
    backup = dump(shop)
    shop.run("""ALTER SEQUENCE invoices_number_seq RESTART; UPDATE invoices SET total = 0;
        INSERT INTO invoices (year) SELECT 2027 FROM generate_series(1, 20)""")
    repairs.repair(f"--from={backup.id}", "--table=invoices", "--column=total")
    assert shop.run("SELECT DISTINCT total FROM invoices") == [10]


def test_stranger_gets_no_post_of_a_user_who_signed_up_between_the_commits(repairs):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 1)")
    first = shop.commit("DELETE FROM posts")
    shop.run("INSERT INTO users (name) VALUES ('ann'); INSERT INTO posts VALUES ('ann', 101)")
    last = shop.commit("DELETE FROM posts")
    shop.run(f"DELETE FROM users WHERE id > 90; {SET_BACK}")
    shop.run(";".join([STRANGER] * 11))
    repairs.repair(*each(first, last), "--skip-conflicts")
    assert shop.run("SELECT title FROM posts") == ["a"]


def test_second_restore_does_not_hide_the_stranger_that_it_contains(repairs):
    shop = repairs.start(SITE)
    backup = dump(shop)
    shop.run(f"{sign_up('ann')}; INSERT INTO posts VALUES ('ann', 101), ('old', 1)")
    origin = f"--at={shop.store()}"
    restore(repairs, backup)
    shop.run(f"{STRANGER}; UPDATE users SET plan = 'pro'")
    restore(repairs, dump(shop))
    repairs.repair(origin, "--table", "users", "posts", "--skip-conflicts")
    assert shop.run("SELECT title FROM posts") == ["old"]


def test_ids_that_no_constraint_guards_do_not_pass_to_a_stranger(repairs):
    shop = repairs.start(f"""{SITE}
        CREATE TABLE events (id serial, day int, user_id int, PRIMARY KEY (id, day)) PARTITION BY LIST (day);
        CREATE TABLE all_events PARTITION OF events DEFAULT""")
    backup = dump(shop)
    shop.run(f"{sign_up('ann')}; INSERT INTO events (day, user_id) VALUES (1, 1), (1, 101), (1, 2)")
    origin = f"--from={dump(shop).id}"
    restore(repairs, backup)
    shop.run(f"{STRANGER}; INSERT INTO events (day, user_id) VALUES (2, 3)")
    repairs.repair(origin, "--table=events", "--skip-conflicts")
    assert shop.run("SELECT e::text FROM events e ORDER BY 1") == ["(1,2,3)", "(3,1,2)"]


def test_check_says_that_a_truncated_parent_is_loaded_whole_although_its_old_size_is_unknown(repairs):
    shop = repairs.start(
        "CREATE TABLE a (id int PRIMARY KEY); CREATE TABLE b (id int PRIMARY KEY REFERENCES a)"
    )
    before = shop.store().isoformat()
    shop.run("TRUNCATE a, b")
    said = repairs.enqueue(f"--at={before}", "--table=a", "--table=b", "--where=a.id=1", "--preview")
    assert "all rows of public.a (of unknown size at that time)" in said.err
