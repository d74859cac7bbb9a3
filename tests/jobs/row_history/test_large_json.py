"""Conditions on a jsonb value that is stored outside its row, of which the WAL shows only the size."""

import json
from hashlib import sha256

import pytest

from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.row_history.test_jobs import history as history

pytestmark = pytest.mark.slow
USERS = """
CREATE DOMAIN options AS jsonb;
CREATE TABLE users (id int PRIMARY KEY, logins int, opts {type});
ALTER TABLE users ALTER opts SET STORAGE {storage};
INSERT INTO users VALUES (1, 0, '[]'), (2, 0, '{large}')
"""
LOG_IN = "UPDATE users SET logins = 1 WHERE id = 2"
IS_OUTSIDE = "SELECT pg_relation_size(reltoastrelid) > 0 FROM pg_class WHERE relname = 'users'"


def start(repairs, large, column_type="jsonb", storage="EXTERNAL"):
    shop = repairs.start(USERS.format(type=column_type, storage=storage, large=large))
    assert shop.run(IS_OUTSIDE) == [True]
    return shop


@pytest.mark.parametrize(
    ("column_type", "storage", "value"),
    [("jsonb", "EXTERNAL", "{}"), ("options", "EXTENDED", '{"seats": 1.0}')],
)
def test_value_of_another_size_does_not_hide_the_ids(repairs, history, column_type, storage, value):
    shop = start(repairs, json.dumps([f"option {n}" for n in range(5000)]), column_type, storage)
    mistake = shop.commit(f"UPDATE users SET opts = '{value}' WHERE id = 1")
    other = shop.commit(LOG_IN)

    equal = history("--table=users", f"--where-new=opts={value}", "--ids")
    unequal = history("--table=users", f"--where-new=opts!={value}", "--ids")

    assert equal.out == f"--transaction={mistake}\n"
    assert unequal.out == f"--transaction={other}\n"


def test_equal_numbers_of_another_size_leave_the_history_incomplete(repairs, history):
    short, long = ("[" + ",".join([number] * 300) + "]" for number in ("1", "1." + "0" * 70))
    shop = start(repairs, long)
    assert shop.run(f"SELECT opts = '{short}' FROM users WHERE id = 2") == [True]
    assert shop.run(f"SELECT pg_column_size('{long}'::jsonb) > pg_column_size('{short}'::jsonb)") == [True]
    shop.commit(LOG_IN)

    said = history("--table=users", f"--where-new=opts={short}", "--ids")

    assert said.out == ""
    assert "TOAST" in said.err


def test_equal_value_that_is_compressed_leaves_the_history_incomplete(repairs, history):
    without_digits = str.maketrans("0123456789", "ghijklmnop")
    large = json.dumps([2 * sha256(bytes(n)).hexdigest().translate(without_digits) for n in range(70)])
    shop = start(repairs, large, storage="EXTENDED")
    assert shop.run("SELECT pg_column_compression(opts) IS NOT NULL FROM users WHERE id = 2") == [True]
    shop.commit(LOG_IN)

    said = history("--table=users", f"--where-new=opts={large}", "--ids")

    assert said.out == ""
    assert "TOAST" in said.err


def test_size_does_not_decide_an_order(repairs, history):
    shop = start(repairs, json.dumps("x" * 9000))
    shop.commit(LOG_IN)

    said = history("--table=users", "--where-new=opts>{}", "--ids")

    assert said.out == ""
    assert "TOAST" in said.err
