"""A search for updates finds a row that one transaction deleted and inserted again."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from jobs.row_history import matches
from tests.jobs.row_history.reading import changes_in
from tests.jobs.row_history.test_reader import scores
from tests.jobs.row_history.test_reader import source as source
from tests.jobs.row_history.test_reader import start as start
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

DELETE = "DELETE FROM users WHERE id = 1"


def test_delete_and_insert_are_an_update_only_within_one_transaction(start):
    shop = start()
    shop.commit("DELETE FROM users; INSERT INTO users VALUES (1, 1), (2, 0), (3, 9)")
    shop.commit(f"""
        SAVEPOINT a; {DELETE}; RELEASE a;
        SAVEPOINT b; INSERT INTO users VALUES (1, 8); ROLLBACK TO b;
        INSERT INTO users VALUES (1, 2); UPDATE users SET score = 3 WHERE id = 1
    """)
    with ThreadPoolExecutor(1) as pool, shop.connect() as conn:
        conn.execute(DELETE)
        pool.submit(shop.run, "INSERT INTO users VALUES (1, 7)")
        until(lambda: shop.admin("SELECT 1 FROM pg_locks WHERE NOT granted"), "the insert waits")

    history = shop.history("users", columns=("score",))

    assert scores(history) == [("0", "1"), ("1", "2"), ("2", "3")]
    assert history.is_complete
    by_values = shop.history("users", "score=0", "score=7", where_new=["score>0"])
    assert scores(by_values) == [("0", "1"), (None, "7")]


def test_too_many_deleted_rows_are_reported_only_if_rows_were_inserted(start, monkeypatch):
    shop = start()
    monkeypatch.setattr(matches, "MAX_BYTES", 1)
    shop.commit("DELETE FROM users; INSERT INTO users VALUES (1, 0), (2, 5)")
    between = shop.now()
    shop.commit("DELETE FROM users")

    history = shop.history("users", columns=("score",))

    assert changes_in(history) == []
    (gap,) = history.gaps
    assert gap.end < between
