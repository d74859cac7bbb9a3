"""Folding tells a script from other writes by its shape, size and pace."""

import random
from datetime import UTC, datetime, timedelta
from itertools import accumulate, count

import pytest

from jobs.pitr.transactions.runs import MAX_RUN, fold
from jobs.pitr.transactions.summary import TableCounts, Transaction, TransactionId

START = datetime(2026, 1, 31, tzinfo=UTC)
NUMBERS = count(1)


def commits(seconds, table="products", database=1, **rows):
    tables = (TableCounts("public", table, **(rows or {"updated": 1})),)
    return [
        Transaction(
            TransactionId(1, next(NUMBERS), 1), START + timedelta(seconds=each), database, "db", tables
        )
        for each in seconds
    ]


def paced(start, number, gap):
    return [start + gap * each for each in range(number)]


def test_interleaved_transactions_are_folded_by_database_table_kind_and_size():
    times = paced(0, 30, 1)
    kinds = [{}, {"database": 2}, {"table": "orders"}, {"deleted": 1}, {"updated": 500}]
    writers = [commits(times, **kind) for kind in kinds]
    runs = fold(each for writer in writers for each in writer)
    assert [run.transactions for run in reversed(runs)] == writers
    assert runs[-1].summary == "each updated 1 row in products"


@pytest.mark.parametrize("seed", range(5))
def test_script_with_stalls_is_separated_from_random_traffic_of_the_same_shape(seed):
    draw = random.Random(seed)  # noqa: S311
    application = commits(accumulate(draw.expovariate(1) for _ in range(3000)))
    script = commits(paced(1000, 5, 0.002) + paced(1001, 500, 0.002) + paced(1003.5, 477, 0.002))
    steady, burst = fold(application + script)
    assert (steady.is_burst, burst.is_burst) == (False, True)
    assert "row history" in burst.warnings[0]
    assert set(script) <= set(burst.transactions)
    assert len(burst.transactions) < len(script) + 15


def test_script_alone_stays_whole_despite_a_stall_and_a_long_gap_starts_another_run():
    first, second = commits(paced(0, 4, 0.2) + paced(1, 100, 0.001)), commits(paced(100, 50, 0.5))
    assert [(run.transactions, run.warnings) for run in fold(first + second)] == [(second, []), (first, [])]


def test_batches_of_about_a_hundred_rows_are_one_run():
    sizes = [96, 104, 99, 100, 112, 91]
    batches = [commits([second], deleted=rows)[0] for second, rows in enumerate(sizes)]
    assert [run.transactions for run in fold(batches)] == [batches]


def test_last_smaller_batch_belongs_to_its_run_but_a_larger_change_does_not():
    batches = commits(paced(0, 6, 1), deleted=500) + commits([6], deleted=37)
    accident = commits([6.5], deleted=9000)
    alone, run = fold(batches + accident)
    assert (alone.transactions, run.transactions) == (accident, batches)
    assert run.summary == "together deleted 3,037 rows from products"


def test_run_says_that_it_is_cut_by_its_maximum_or_by_the_period():
    parts = fold(commits(paced(0, MAX_RUN + 7, 0.01)))
    assert [(len(run.transactions), run.is_cut) for run in parts] == [(7, True), (MAX_RUN, True)]
    script = commits(paced(10, 10, 1))
    periods = [(0, 30), (9.5, 30), (0, 19.5)]
    runs = [fold(script, *(START + timedelta(seconds=each) for each in period))[0] for period in periods]
    assert [run.is_cut for run in runs] == [False, True, True]
