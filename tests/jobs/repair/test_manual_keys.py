"""Keys that no sequence issued do not move it, and are in doubt once it has reached them."""

import pytest

from jobs.repair.key_evidence import KeyEvidence
from jobs.repair.keys import sequence_log
from jobs.repair.keys.old_keys import OldKeys
from jobs.undo import operations
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_reissued_keys import AUTHORS, RESTART, SET_BACK, SITE, STRANGER, dump

pytestmark = pytest.mark.slow
SIGN_UP = f"{STRANGER} RETURNING id"
COUNT = "SELECT count(*) FROM users"


def manual(first, last):
    return f"INSERT INTO users SELECT n, 'manual' FROM generate_series({first}, {last}) n;"


def make_mistake(shop, kind, statements, *tables):
    """Commit the statements, and return the options that take them back from this kind of source."""
    if kind == "transaction":
        return each(shop.commit(statements))
    origin = f"--from={dump(shop).id}" if kind == "backup" else f"--at={shop.store()}"
    shop.run(statements)
    return [origin, *(f"--table={table}" for table in tables)]


@pytest.mark.parametrize("kind", ["transaction", "backup", "time"])
@pytest.mark.parametrize(
    ("keys", "deleted"),
    [
        ((1000, 1005), "id = 1000"),
        ((1000, 1005), "id >= 1000"),
        ((1_000_001, 1_003_000), "id BETWEEN 90 AND 1002000"),
        ((120, 140), "id = 120"),
    ],
    ids=["first", "all", "millions", "within-the-logged-numbers"],
)
def test_manual_keys_return_without_moving_the_sequence(repairs, superuser, kind, keys, deleted):
    shop = repairs.start(SITE + manual(*keys))
    before = shop.run(COUNT)
    options = make_mistake(shop, kind, f"DELETE FROM users WHERE {deleted}", "users")

    preview = repairs.repair(*options, "--preview")
    job = repairs.repair(f"--apply={preview.id}")

    assert preview.repair["result"]["sequence_statements"] == []
    assert shop.run(COUNT) == before
    operations.undo(job, by=superuser)
    job.refresh_from_db()
    operations.redo(job, by=superuser)
    assert shop.run(SIGN_UP) == [101]


@pytest.mark.parametrize("kind", ["transaction", "backup"])
def test_manual_text_key_returns_without_moving_the_sequence(repairs, kind):
    shop = repairs.start("""
        CREATE SEQUENCE numbers;
        CREATE TABLE users (id text PRIMARY KEY DEFAULT 'U-' || nextval('numbers'), name text);
        INSERT INTO users (name) SELECT 'user' FROM generate_series(1, 100);
        INSERT INTO users VALUES ('U-1000'), ('U-1001')""")
    repairs.repair(*make_mistake(shop, kind, "DELETE FROM users WHERE id = 'U-1000'", "users"))
    assert shop.run(SIGN_UP) == ["U-101"]


def test_manual_keys_do_not_move_a_sequence_that_was_never_used(repairs):
    shop = repairs.start("CREATE TABLE users (id serial PRIMARY KEY, name text);" + manual(1000, 1005))
    repairs.repair(*each(shop.commit("DELETE FROM users")))
    assert shop.run(SIGN_UP) == [1]


@pytest.mark.parametrize("kind", ["transaction", "backup", "time"])
@pytest.mark.parametrize(
    "mistake",
    [f"DELETE FROM users WHERE id > 50; {SET_BACK}", "TRUNCATE users RESTART IDENTITY CASCADE"],
    ids=["setval", "truncate"],
)
def test_sequence_that_was_set_back_passes_only_the_keys_that_it_had_issued(repairs, kind, mistake):
    shop = repairs.start(SITE + manual(1000, 1005))
    repairs.repair(*make_mistake(shop, kind, mistake, "users"))
    assert shop.run(COUNT) == [106]
    assert 100 < shop.run(SIGN_UP)[0] <= 133  # The WAL has a position up to 32 numbers ahead.


@pytest.mark.parametrize(("deleted", "following"), [("id <= 1000", 101), ("id = 1000", 6)])
def test_sequence_stays_clear_of_manual_keys_if_the_wal_lacks_its_earlier_position(
    repairs, monkeypatch, deleted, following
):
    monkeypatch.setattr(sequence_log, "EARLIER_WAL_BYTES", 0)
    shop = repairs.start(SITE + "DELETE FROM users WHERE id BETWEEN 6 AND 59;" + manual(1000, 1005))
    if following == 6:
        shop.run("DELETE FROM users WHERE id BETWEEN 6 AND 100")
    mistake = shop.commit(f"DELETE FROM users WHERE id > 5 AND {deleted}; SELECT setval('users_id_seq', 5)")
    repairs.repair(*each(mistake))
    assert shop.run(SIGN_UP) == [following]


@pytest.mark.parametrize(
    ("kind", "reset", "first"),
    [
        ("backup", RESTART, 60),
        ("time", RESTART, 60),
        ("backup", "SELECT setval('users_id_seq', 1, false)", 2),
    ],
    ids=["backup", "time", "setval"],
)
def test_sequence_that_was_set_back_before_the_source_advances(repairs, kind, reset, first):
    shop = repairs.start(f"{SITE} DELETE FROM users WHERE id < {first}")
    shop.run(reset)
    repairs.repair(*make_mistake(shop, kind, "DELETE FROM users", "users"))
    assert shop.run(SIGN_UP) == [101]


def test_sequence_that_was_renamed_since_the_backup_advances(repairs):
    shop = repairs.start(f"{SITE} DELETE FROM users WHERE id < 60")
    mistake = "ALTER SEQUENCE users_id_seq RENAME TO ids; DELETE FROM users; SELECT setval('ids', 1, false)"
    repairs.repair(*make_mistake(shop, "backup", mistake, "users"))
    assert shop.run(SIGN_UP) == [101]


@pytest.mark.parametrize(
    ("kind", "mistake", "options"),
    [
        ("time", "DELETE FROM users WHERE id = 120", ["--trust-keys"]),
        ("transaction", "DELETE FROM users WHERE id BETWEEN 51 AND 100", []),
        (
            "transaction",
            "DELETE FROM users WHERE id < 100 AND id <> 70; SELECT setval('users_id_seq', 1)",
            [],
        ),
    ],
    ids=["trusted-keys", "set-back-later", "surviving-rows"],
)
def test_sequence_stops_between_its_own_keys_and_manual_ones_among_the_logged_numbers(
    repairs, kind, mistake, options
):
    shop = repairs.start("SELECT")
    shop.run(SITE + manual(120, 140))
    origin = make_mistake(shop, kind, mistake, "users")
    if "BETWEEN" in mistake:
        shop.run("SELECT setval('users_id_seq', 50)")
    repairs.repair(*origin, *options)
    assert shop.run(SIGN_UP) == [101]


# The sequence has issued 50 of the 100 keys.
IMPORTED = """
CREATE TABLE users (id serial PRIMARY KEY, name text UNIQUE, plan text);
CREATE TABLE posts (title text PRIMARY KEY, user_id int REFERENCES users);
INSERT INTO users (name) SELECT md5(n::text) FROM generate_series(1, 50) n;
INSERT INTO users SELECT n, md5(n::text) FROM generate_series(51, 100) n;
UPDATE users SET name = 'cy' WHERE id = 50;
INSERT INTO posts VALUES ('ann', 51), ('cy', 50)
"""
DELETE_ANN = "DELETE FROM users WHERE id = 51"


@pytest.mark.parametrize(
    ("kind", "options"), [("transaction", []), ("transaction", ["--replay"]), ("backup", []), ("time", [])]
)
@pytest.mark.parametrize("when", ["with-the-posts", "later"])
def test_post_does_not_pass_to_the_user_who_got_an_imported_key(repairs, kind, options, when):
    shop = repairs.start(IMPORTED)
    mistake = "DELETE FROM posts" if when == "later" else f"DELETE FROM posts; {DELETE_ANN}"
    origin = make_mistake(shop, kind, mistake)
    shop.run(f"{DELETE_ANN}; UPDATE users SET plan = 'pro'")
    assert shop.run(SIGN_UP) == [51]
    shop.run(SET_BACK)

    assert "taken the key of its parent" in repairs.attempt(*origin, *options, "--table=posts").error
    repairs.repair(*origin, *options, "--table=posts", "--skip-conflicts")
    assert shop.run(AUTHORS) == ["cy: cy"]


def test_imported_key_is_in_doubt_if_the_sequence_was_idle(repairs, monkeypatch):
    monkeypatch.setattr(sequence_log, "EARLIER_WAL_BYTES", 0)
    shop = repairs.start(IMPORTED)
    mistake = shop.commit("DELETE FROM posts")
    shop.run(f"{DELETE_ANN}; {STRANGER}")
    shop.run("SELECT setval('users_id_seq', 5000)")
    repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run(AUTHORS) == ["cy: cy"]


@pytest.mark.parametrize(
    ("when", "afterwards"),
    [("with-the-posts", "DELETE FROM users WHERE id > 51"), ("later", ""), ("later", SET_BACK)],
    ids=["deleted-key-in-use", "rows-ahead", "set-ahead"],
)
def test_imported_key_is_in_doubt_although_the_wal_has_no_record_of_its_issue(repairs, when, afterwards):
    shop = repairs.start("SELECT")  # Without a checkpoint after the import, 51 is among the logged numbers.
    shop.run(IMPORTED)
    mistake = shop.commit("DELETE FROM posts" if when == "later" else f"DELETE FROM posts; {DELETE_ANN}")
    shop.run(f"{DELETE_ANN}; {STRANGER}")
    if afterwards:
        shop.run(afterwards)
    repairs.repair(*each(mistake), "--table=posts", "--skip-conflicts")
    assert shop.run(AUTHORS) == ["cy: cy"]


def test_posts_of_the_newest_users_return_without_reading_the_users(repairs, monkeypatch):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 100), ('b', 99)")
    mistake = shop.commit("DELETE FROM posts; DELETE FROM users WHERE id = 100; UPDATE users SET plan = ''")
    shop.run(STRANGER)
    monkeypatch.setattr(KeyEvidence, "_add_with_digests", lambda *_: pytest.fail("It read the users again."))
    repairs.repair(*each(mistake))
    assert shop.run("SELECT title FROM posts ORDER BY 1") == ["a", "b"]


def test_harmless_setval_casts_no_doubt_on_the_newest_users(repairs, monkeypatch):
    monkeypatch.setattr(sequence_log, "EARLIER_WAL_BYTES", 0)  # The setval is then the first record.
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 100)")
    mistake = shop.commit("DELETE FROM posts")
    shop.run(SET_BACK)
    shop.run(f"{STRANGER}; UPDATE users SET name = 'renamed'")
    repairs.repair(*each(mistake))
    assert shop.run(AUTHORS) == ["a: renamed"]


@pytest.mark.parametrize(
    "attempt",
    ["BEGIN; {}; ROLLBACK", "BEGIN; SAVEPOINT s; {}; ROLLBACK TO s; COMMIT"],
    ids=["transaction", "savepoint"],
)
def test_delete_that_was_rolled_back_casts_no_doubt_on_the_newest_users(repairs, attempt):
    shop = repairs.start("SELECT")
    shop.run(SITE + "INSERT INTO posts VALUES ('a', 100)")
    mistake = shop.commit("DELETE FROM posts")
    shop.run(attempt.format("DELETE FROM users WHERE id = 7"))
    shop.run(f"{STRANGER}; UPDATE users SET name = 'renamed'")
    repairs.repair(*each(mistake))
    assert shop.run(AUTHORS) == ["a: renamed"]


def test_delete_that_was_rolled_back_does_not_hide_an_earlier_one(repairs):
    shop = repairs.start("SELECT")
    shop.run(IMPORTED)
    mistake = shop.commit("DELETE FROM posts")
    shop.run(f"{DELETE_ANN}; {STRANGER}; DELETE FROM users WHERE id > 51")
    shop.run("BEGIN; DELETE FROM users WHERE id = 7; ROLLBACK")
    repairs.repair(*each(mistake), "--table=posts", "--skip-conflicts")
    assert shop.run(AUTHORS) == ["cy: cy"]


def test_sign_up_during_the_job_is_not_taken_for_a_manual_key(repairs, monkeypatch):
    shop = repairs.start("SELECT")
    shop.run(SITE + "INSERT INTO posts VALUES ('a', 100)")
    mistake = shop.commit("DELETE FROM posts")
    shop.run("UPDATE users SET name = 'renamed'")
    numbers = OldKeys.numbers

    def with_sign_up(*arguments):
        shop.run(STRANGER)
        return numbers(*arguments)

    monkeypatch.setattr(OldKeys, "numbers", with_sign_up)
    repairs.repair(*each(mistake))
    assert shop.run(AUTHORS) == ["a: renamed"]
    assert shop.run(COUNT)[0] > 100


@pytest.mark.parametrize(
    ("key", "others"),
    [
        ("text DEFAULT md5(nextval('numbers')::text)", ""),
        ("bigint DEFAULT nextval('numbers') * 10 + 1", ""),
        ("int GENERATED BY DEFAULT AS IDENTITY (INCREMENT 2)", "INSERT INTO users VALUES (1002), (1004)"),
    ],
    ids=["hash", "arithmetic", "other-node"],
)
def test_keys_that_the_sequence_cannot_have_issued_again_are_not_in_doubt(repairs, key, others):
    sign_ups = "INSERT INTO users (name) SELECT 'new' FROM generate_series(1, {})"
    shop = repairs.start(f"""
        CREATE SEQUENCE numbers;
        CREATE TABLE users (id {key} PRIMARY KEY, name text, plan text DEFAULT 'pro');
        {sign_ups.format(500)}; {others}""")
    origin = make_mistake(shop, "backup", "UPDATE users SET plan = 'free'", "users")
    shop.run(sign_ups.format(100))
    repairs.repair(*origin, "--column=plan")
    assert shop.run("SELECT DISTINCT plan FROM users") == ["pro"]


def test_post_does_not_pass_to_the_user_who_got_an_imported_text_key(repairs):
    shop = repairs.start("""
        CREATE SEQUENCE numbers;
        CREATE TABLE users (id text PRIMARY KEY DEFAULT 'U-' || nextval('numbers'), name text);
        CREATE TABLE posts (title text PRIMARY KEY, user_id text REFERENCES users);
        INSERT INTO users (name) VALUES ('cy'); INSERT INTO users VALUES ('U-2', 'ann');
        INSERT INTO posts VALUES ('cy', 'U-1'), ('ann', 'U-2')""")
    origin = make_mistake(shop, "backup", "DELETE FROM posts; DELETE FROM users WHERE name = 'ann'", "posts")
    shop.run(STRANGER)
    repairs.repair(*origin, "--skip-conflicts")
    assert shop.run(AUTHORS) == ["cy: cy"]


def test_sequence_that_was_set_back_passes_the_manual_keys_that_directly_follow_its_own(repairs):
    shop = repairs.start(SITE)
    origin = make_mistake(shop, "backup", f"DELETE FROM users; {RESTART}", "users")
    shop.run(manual(101, 103))
    repairs.repair(*origin)
    assert shop.run(SIGN_UP) == [104]
