"""The names of a user's tables and columns do not collide with those in pgbr's own statements."""

import string

import pytest

from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source

pytestmark = pytest.mark.slow
WORDS = "old new live one parent positions files xids wanted moved step text value place number tid lsn file"
MORE = "kind states reason domain updated root relation columns found k0 o0 n0"
NAMES = [*string.ascii_lowercase, *WORDS.split(), *MORE.split()]
TABLES = ["p", "t", "r", "l", "n", "o", "old", "live", "one", "positions", "xids", "moved"]
COLUMNS = ", ".join(f"\"{name}\" text DEFAULT 'old'" for name in NAMES)
SCHEMA = "".join(
    f"""CREATE TABLE "{table}" (id int PRIMARY KEY, up int REFERENCES p, {COLUMNS});
    INSERT INTO "{table}" (id, up) VALUES (1, 1), (2, 1);"""
    for table in TABLES
)
BLANKED = ", ".join(f"\"{name}\" = ''" for name in NAMES)
MISTAKE = "".join(
    f"""DELETE FROM "{table}" WHERE id = 2; UPDATE "{table}" SET {BLANKED};""" for table in TABLES
)


@pytest.mark.parametrize("method", ["transaction", "period", "time"])
def test_tables_and_columns_with_the_names_of_aliases_are_repaired(repairs, method):
    shop = repairs.start(SCHEMA)
    expected, (before,) = shop.snapshot(), shop.run("SELECT clock_timestamp()")
    mistake = shop.commit(MISTAKE)
    selection = ["--at", before, "--where=one=old", "--table", *TABLES]
    if method == "transaction":
        repairs.repair(*each(mistake), "--preview")
        repairs.repair(*each(mistake))
    elif method == "period":
        repairs.repair(*selection, "--until=now")
    else:
        repairs.repair(*selection)
        repairs.repair(*selection, *(f"--column={name}" for name in NAMES))
    found = shop.snapshot()
    assert {oid: found[oid] for oid in expected} == expected
