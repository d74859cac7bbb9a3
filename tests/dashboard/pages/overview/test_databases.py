"""The state of each database on the Overview, and the sentence that summarizes them."""

from __future__ import annotations

from datetime import timedelta

import pytest
from django.contrib.auth.models import User
from django.utils import timezone

from dashboard.health import database_rows as databases
from dashboard.health.database_rows import DatabaseState
from schedules.models import Schedule
from schedules.tick import MISSED_AFTER
from tests.dashboard.pages.overview.conftest import MakeDatabase, MakePlan, MakeRun
from tests.dashboard.pages.overview.overview import rows, state_of
from tests.schedules.conftest import ago

pytestmark = pytest.mark.django_db


def test_database_with_a_successful_backup_has_the_state_good(
    new_database: MakeDatabase, new_run: MakeRun
) -> None:
    shop = new_database("shop")
    run = new_run(shop)
    assert state_of(shop) is DatabaseState.GOOD
    (row,) = rows(shop.user)
    assert row.good is not None
    assert (row.good.id, row.good.size) == (run.pk, 1000)
    assert row.good_at == run.completed_at


def test_database_without_any_backup_has_the_state_never(new_database: MakeDatabase) -> None:
    assert state_of(new_database("shop")) is DatabaseState.NEVER


@pytest.mark.parametrize("lost", ["copies", "trash"])
def test_trashed_backup_or_backup_without_a_valid_copy_does_not_count_as_backed_up(
    new_database: MakeDatabase, new_run: MakeRun, lost: str
) -> None:
    shop = new_database("shop")
    run = new_run(shop)
    if lost == "copies":
        run.copies.update(state="failed")
    else:
        type(run).objects.filter(pk=run.pk).update(trashed_at=timezone.now())
    assert state_of(shop) is DatabaseState.NEVER


@pytest.mark.parametrize(
    ("ended", "expected"),
    [
        (["completed", "failed"], DatabaseState.FAILING),
        (["failed", "completed"], DatabaseState.GOOD),
        (["completed", "cancelled"], DatabaseState.GOOD),
        (["failed", "cancelled"], DatabaseState.FAILING),
        (["completed", "failed", "completed", "cancelled"], DatabaseState.GOOD),
        (["failed"], DatabaseState.FAILING),
        (["cancelled"], DatabaseState.NEVER),
    ],
)
def test_database_state_follows_the_last_completed_or_failed_backup(
    new_database: MakeDatabase, new_run: MakeRun, ended: list[str], expected: DatabaseState
) -> None:
    shop = new_database("shop")
    for hours, status in enumerate(reversed(ended), start=1):
        new_run(shop, status, at=ago(hours=hours))
    new_run(shop, "running", at=ago(minutes=1), completed_at=None)
    assert state_of(shop) is expected


@pytest.mark.parametrize(
    ("late", "expected"),
    [
        (MISSED_AFTER - timedelta(minutes=1), DatabaseState.GOOD),
        (MISSED_AFTER + timedelta(minutes=1), DatabaseState.OVERDUE),
    ],
)
def test_missed_run_of_an_enabled_schedule_makes_the_database_overdue(
    new_database: MakeDatabase, new_run: MakeRun, new_plan: MakePlan, late: timedelta, expected: DatabaseState
) -> None:
    shop = new_database("shop")
    new_run(shop)
    plan = new_plan(shop, next_run_at=timezone.now() - late)
    assert state_of(shop) is expected
    Schedule.objects.filter(pk=plan.pk).update(enabled=False)
    assert state_of(shop) is DatabaseState.GOOD


def test_broken_schedule_makes_the_database_overdue_immediately(
    new_database: MakeDatabase, new_run: MakeRun, new_plan: MakePlan
) -> None:
    shop = new_database("shop")
    new_run(shop)
    new_plan(shop, broken="no such zone")
    assert state_of(shop) is DatabaseState.OVERDUE


def test_databases_next_run_is_the_earliest_of_its_enabled_schedules(
    new_database: MakeDatabase, new_plan: MakePlan
) -> None:
    shop = new_database("shop")
    new_plan(shop, name="late")
    soon = new_plan(shop, name="soon", next_run_at=timezone.now() + timedelta(minutes=5))
    new_plan(shop, name="off", enabled=False, next_run_at=timezone.now() + timedelta(minutes=1))
    (row,) = rows(shop.user)
    assert row.schedules.next_run == soon.next_run_at


def test_overview_sorts_databases_with_problems_first(
    new_database: MakeDatabase, new_run: MakeRun, new_plan: MakePlan, user: User
) -> None:
    for name in ("c good", "a good"):
        new_run(new_database(name))
    new_database("b never")
    new_run(new_database("z failing"), "failed")
    overdue = new_database("y overdue")
    new_run(overdue)
    new_plan(overdue, next_run_at=ago(hours=1))
    names = [row.database.name for row in rows(user)]
    assert names == ["z failing", "y overdue", "b never", "a good", "c good"]
    counted = databases.count_by_state(rows(user))
    assert list(counted.items()) == [("good", 2), ("never", 1), ("overdue", 1), ("failing", 1)]


@pytest.mark.parametrize(
    ("state", "name", "expected"),
    [
        ("", "", ["beta", "Alpha"]),
        ("good", "", ["Alpha"]),
        ("never", "", ["beta"]),
        ("nonsense", "", ["beta", "Alpha"]),
        ("", "ALP", ["Alpha"]),
        ("never", "alp", []),
        ("", "%", []),
    ],
)
def test_overview_filters_databases_by_state_and_name(
    new_database: MakeDatabase, new_run: MakeRun, user: User, state: str, name: str, expected: list[str]
) -> None:
    new_run(new_database("Alpha"))
    new_database("beta")
    found = databases.filter_rows(rows(user), state, name)
    assert [row.database.name for row in found] == expected


@pytest.mark.parametrize(
    ("good", "bad", "expected"),
    [
        ([], 0, "No databases have been added yet."),
        ([9], 0, "good 0 is backed up. Last backup: 9 hours ago."),
        ([0], 0, "good 0 is backed up. Last backup: just now."),
        ([1, 9], 0, "Both databases are backed up. Least recent: 9 hours ago."),
        ([1, 50, 9], 0, "All 3 databases are backed up. Least recent: 2 days ago."),
        ([], 1, "bad 0 needs attention."),
        ([1, 2], 1, "1 of 3 databases needs attention."),
        ([1, 2], 3, "3 of 5 databases need attention."),
    ],
)
def test_overview_headline_summarizes_how_many_databases_are_backed_up(
    new_database: MakeDatabase, new_run: MakeRun, user: User, good: list[int], bad: int, expected: str
) -> None:
    for place, hours in enumerate(good):
        new_run(new_database(f"good {place}"), at=ago(hours=hours, seconds=5))
    for place in range(bad):
        new_database(f"bad {place}")
    assert databases.summarize(rows(user)) == expected
