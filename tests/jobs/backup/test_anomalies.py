"""Which differences from earlier backups raise an anomaly alert, and which do not."""

from __future__ import annotations

import random
from collections.abc import Mapping

import pytest

from jobs.backup.anomalies import HISTORY_BACKUPS, BackupStats, compare_with_history
from pgbr.postgres.fingerprint import Difference, Listing

MB = 10**6
TABLES = {"public.orders": 1000, "public.customers": 300, "public.plans": 3, "public.log_2026_11": 500}


def backup_stats(tables: Mapping[str, int | str], size: int = 10 * MB, schema: str = "same") -> BackupStats:
    named = {name: str(rows) for name, rows in sorted(tables.items())}
    return BackupStats(size, Listing(named), schema)


def without(name: str) -> dict[str, int | str]:
    return {table: rows for table, rows in TABLES.items() if table != name}


@pytest.mark.parametrize(
    ("now", "said"),
    [
        (without("public.orders"), ["Table public.orders is missing. It had 1,000 rows."]),
        (TABLES | {"public.orders": 0}, ["Table public.orders is empty. It had 1,000 rows."]),
        (TABLES | {"public.orders": 500}, ["Table public.orders has only 500 rows. It had 1,000 rows."]),
        (TABLES | {"public.plans": 0}, ["Table public.plans is empty. It had 3 rows."]),
        (TABLES | {"public.orders": 700}, []),
        (TABLES | {"public.orders": "?"}, []),  # locked, this time
        (without("public.log_2026_11") | {"public.log_2026_12": 0}, []),
    ],
)
def test_missing_emptied_or_halved_table_is_an_anomaly(now: dict[str, int | str], said: list[str]) -> None:
    assert compare_with_history(backup_stats(now), [backup_stats(TABLES)] * 3, []) == said


def test_anomaly_detection_needs_one_earlier_backup() -> None:
    now = backup_stats(TABLES | {"public.orders": 0})
    assert compare_with_history(now, [], []) == []
    assert len(compare_with_history(now, [backup_stats(TABLES)], [])) == 1


def test_row_count_drop_within_a_tables_past_variation_is_no_anomaly() -> None:
    weekly = [backup_stats({"public.sessions": rows}) for rows in (900, 400, 950, 400, 500, 600)]
    assert compare_with_history(backup_stats({"public.sessions": 260}), weekly, []) == []
    assert len(compare_with_history(backup_stats({"public.sessions": 60}), weekly, [])) == 1
    restless = [backup_stats({"public.queue": rows}) for rows in (900, 10, 800, 20, 700)]
    assert compare_with_history(backup_stats({"public.queue": 0}), restless, []) == []


@pytest.mark.parametrize("counts", [(900, 0, 900), (900, 0, 0, 0, 900), (0, 0, 900, 910), (900, 10, 900)])
def test_table_that_was_empty_once_before_is_an_anomaly_again(counts: tuple[int, ...]) -> None:
    before = [backup_stats({"public.orders": rows}) for rows in counts]
    (found,) = compare_with_history(backup_stats({"public.orders": 0}), before, [])
    assert "public.orders is empty" in found


def test_second_loss_of_a_table_or_of_most_bytes_is_an_anomaly_but_a_third_is_not() -> None:
    whole, damaged = backup_stats(TABLES), backup_stats(without("public.orders"), 2 * MB)
    assert len(compare_with_history(damaged, [whole, damaged, whole], [])) == 2
    assert compare_with_history(damaged, [whole, damaged, whole, damaged, whole], []) == []


def test_table_that_is_emptied_every_week_is_an_anomaly_only_twice() -> None:
    days = [backup_stats({"public.sessions": 100 * (day % 7)}) for day in range(1, 60)]
    alerts = [
        day for day, now in enumerate(days) if compare_with_history(now, days[:day][-HISTORY_BACKUPS:], [])
    ]
    assert alerts == [6, 13]


def test_dropping_a_recently_added_table_is_no_anomaly() -> None:
    before = [backup_stats(TABLES), backup_stats(TABLES | {"public.import": 5000})]
    assert compare_with_history(backup_stats(TABLES), before, []) == []


@pytest.mark.parametrize(("size", "count"), [(4 * MB, 1), (6 * MB, 0), (25 * MB, 0), (40 * MB, 1)])
def test_backup_size_far_from_the_usual_is_an_anomaly(size: int, count: int) -> None:
    assert len(compare_with_history(backup_stats(TABLES, size), [backup_stats(TABLES)] * 3, [])) == count


def test_missing_index_is_an_anomaly_only_if_the_schema_was_stable() -> None:
    changed = [
        Difference("index", "public.by_time", "it is missing"),
        Difference("table", "public.orders", "new"),
    ]
    steady, busy = (
        [backup_stats(TABLES)] * 7,
        [*[backup_stats(TABLES)] * 6, backup_stats(TABLES, schema="other")],
    )
    assert compare_with_history(backup_stats(TABLES), steady, changed) == [
        "The index public.by_time is missing."
    ]
    assert compare_with_history(backup_stats(TABLES), busy, changed) == []


def test_backup_without_row_counts_raises_no_table_anomalies() -> None:
    unread = BackupStats(10 * MB, None, "")
    assert compare_with_history(unread, [backup_stats(TABLES)], []) == []
    assert compare_with_history(backup_stats(TABLES), [unread], []) == []


@pytest.mark.parametrize("seed", range(20))
def test_thirty_days_of_ordinary_growth_raise_no_anomaly_alert(seed: int) -> None:
    """Orders come, sessions are cleared every week, a queue is nearly empty each night, each day has a log of
    its own that is kept for a week, and now and then somebody adds a table or loads something for a day."""
    chance = random.Random(seed)  # noqa: S311
    tables: dict[str, int | str] = {"app.orders": 20_000, "app.customers": 900, "app.sessions": 4000}
    orders, sessions, size = 20_000.0, 4000.0, 30.0 * MB
    before: list[BackupStats] = []
    for day in range(30):
        orders *= chance.uniform(0.995, 1.05)
        size *= chance.uniform(0.97, 1.08)
        sessions = sessions * 0.55 if day % 7 == 6 else sessions * chance.uniform(1.0, 1.15)
        tables |= {"app.orders": int(orders), "app.sessions": int(sessions), "app.queue": chance.randrange(9)}
        tables[f"log.day_{day}"] = chance.randrange(1000, 5000)
        tables.pop(f"log.day_{day - 7}", None)
        tables.pop("app.staging", None)
        if day > 2 and chance.random() < 0.1:
            tables["app.staging"] = 100_000
        if chance.random() < 0.1:
            tables[f"app.feature {chance.randrange(10**6)}"] = 0
        now = backup_stats(tables, int(size), schema=str(len(tables)))
        assert compare_with_history(now, before[-HISTORY_BACKUPS:], []) == [], day
        before.append(now)
