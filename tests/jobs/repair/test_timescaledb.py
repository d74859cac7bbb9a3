"""A repair never writes TimescaleDB's own tables. These imitations share only names with them."""

import pytest

from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source

pytestmark = pytest.mark.slow
TABLES = """
CREATE SCHEMA _timescaledb_catalog; CREATE SCHEMA _timescaledb_internal;
CREATE TABLE _timescaledb_catalog.chunk (id int PRIMARY KEY);
CREATE TABLE _timescaledb_internal.compress_hyper_2_2_chunk (_ts_meta_count int, degrees bytea);
CREATE TABLE readings (degrees int);
CREATE TABLE _timescaledb_internal._hyper_1_1_chunk () INHERITS (readings);
INSERT INTO _timescaledb_internal._hyper_1_1_chunk VALUES (20)
"""


@pytest.mark.parametrize(
    "table", ["_timescaledb_catalog.chunk", "_timescaledb_internal.compress_hyper_2_2_chunk"]
)
def test_only_plain_chunks_are_repaired(repairs, table):
    shop = repairs.start(f"{TABLES}; INSERT INTO {table} VALUES (1)")
    (before,) = shop.run("SELECT now()")
    internal = shop.commit(f"DELETE FROM {table}")
    plain = shop.commit("DELETE FROM readings")

    assert "TimescaleDB" in repairs.attempt(*each(internal)).error
    assert "TimescaleDB" in repairs.attempt(*each(internal, plain)).error
    assert "TimescaleDB" in repairs.enqueue(f"--at={before}", "--until=now", f"--table={table}").err
    repairs.repair(*each(plain))

    assert shop.run(f"TABLE {table}") == []
    assert shop.run("TABLE readings") == [20]
