"""A setval() acts before its transaction commits, and can give away a key that the mistake freed."""

import pytest

from jobs.repair.keys import sequence_log
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_migrated_sequences import POSTS, TITLES, WITH_TEXT_KEYS
from tests.jobs.repair.test_reissued_keys import SET_BACK, SITE, STRANGER

pytestmark = pytest.mark.slow
DELETE = "DELETE FROM posts; DELETE FROM users WHERE id = 100"


@pytest.fixture
def idle_sequence(monkeypatch):
    """Start the search after the sequence's last use, as on a server that has written much since."""
    monkeypatch.setattr(sequence_log, "EARLIER_WAL_BYTES", 0)


def test_stranger_gets_no_post_if_the_commit_is_in_a_later_segment(repairs):
    shop = repairs.start(SITE + POSTS)
    with shop.connect() as conn:
        conn.execute(f"{DELETE}; {SET_BACK}")
        shop.admin("SELECT pg_switch_wal()::text")
        mistake = shop.finish(conn)
    shop.run(STRANGER)
    repairs.repair(*each(mistake), "--table=posts", "--skip-conflicts")
    assert shop.run(TITLES) == ["a"]


@pytest.mark.parametrize("kind", ["time", "transaction"])
def test_stranger_gets_no_post_after_a_setval_in_a_savepoint(repairs, idle_sequence, kind):
    shop = repairs.start(SITE + POSTS)
    start = shop.store()
    mistake = shop.commit(f"{DELETE}; SAVEPOINT s; {SET_BACK}; RELEASE s; {STRANGER}")
    origin = [f"--at={start}"] if kind == "time" else each(mistake)
    repairs.repair(*origin, "--table=posts", "--skip-conflicts")
    assert shop.run(TITLES) == ["a"]


def test_stranger_with_a_text_key_gets_no_post(repairs, idle_sequence):
    shop = repairs.start(WITH_TEXT_KEYS)
    mistake = shop.commit(f"""DELETE FROM posts; DELETE FROM users WHERE id = 'U-100';
        SELECT setval('users_id_seq', 99); {STRANGER}""")
    repairs.repair(*each(mistake), "--table=posts", "--skip-conflicts")
    assert shop.run(TITLES) == ["a"]


@pytest.mark.parametrize("options", [[], ["--replay"]], ids=["default", "replay"])
@pytest.mark.parametrize("position", ["1, false", "98"])
def test_stranger_gets_no_post_if_its_author_was_deleted_later(repairs, idle_sequence, options, position):
    shop = repairs.start(SITE + "INSERT INTO posts VALUES ('a', 99)")
    mistake = shop.commit(f"DELETE FROM posts; SELECT setval('users_id_seq', {position})")
    shop.run("DELETE FROM users; INSERT INTO users (name) SELECT 'stranger' FROM generate_series(1, 100)")
    repairs.repair(*each(mistake), *options, "--skip-conflicts")
    assert shop.run(TITLES) == []


def test_digits_in_a_hashed_key_cast_no_doubt(repairs, idle_sequence):
    shop = repairs.start("""
        CREATE SEQUENCE users_id_seq;
        CREATE TABLE users (id text PRIMARY KEY DEFAULT md5(nextval('users_id_seq')::text),
            name text, plan text);
        INSERT INTO users (name) SELECT 'member' FROM generate_series(1, 100)""")
    mistake = shop.commit("UPDATE users SET name = 'oops'")
    shop.run("UPDATE users SET plan = 'pro'")
    repairs.repair(*each(mistake))
    assert shop.run("SELECT DISTINCT name || ' ' || plan FROM users") == ["member pro"]
