"""What lasts is told once it has lasted for a while, once a day, and when it is over."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now

from jobs.catalog.storages import default_storage
from jobs.models import LastingTrouble, NotificationTarget, Storage, WorkerProcess
from jobs.notifications import outbox
from tests.notifications.conftest import MakeTarget, later, tell
from tests.schedules.conftest import MakeSchedule, ago

pytestmark = pytest.mark.django_db

ROLES = ("backup", "restore", "migration", "upkeep")
NOBODY = ("root", "No worker is running")


def works(*roles: str) -> None:
    WorkerProcess.objects.all().delete()
    for role in roles:
        WorkerProcess.objects.create(name=role, host="h", pid=1, role=role)


def after(**age: float) -> list[tuple[str, str]]:
    """What is told when that which is wrong now has been wrong for so long."""
    assert tell() == []
    LastingTrouble.objects.update(began_at=Now() - timedelta(**age), steady_since=Now() - timedelta(**age))
    return tell()


@pytest.fixture
def root(make_target: MakeTarget, superuser: User) -> NotificationTarget:
    return make_target("root", user=superuser)


@pytest.fixture
def mine(make_target: MakeTarget) -> NotificationTarget:
    return make_target("mine")


@pytest.mark.usefixtures("root", "mine")
def test_nobody_works() -> None:
    """A worker that restarts is no trouble."""
    works()
    assert after(minutes=2) == []
    assert after(minutes=4) == [NOBODY]
    assert tell() == []

    works(*ROLES)
    assert tell() == [("root", "A worker is running again")]
    assert tell() == []


@pytest.mark.usefixtures("root")
def test_one_queue_without_a_worker_and_then_all() -> None:
    works("backup", "migration", "upkeep")
    assert after(minutes=4) == [("root", "The restore queue has no worker")]
    works()
    assert after(minutes=4) == [NOBODY]
    works(*ROLES)
    over = ["A worker is running again", "The restore queue has a worker again"]
    assert tell() == [("root", title) for title in over]


@pytest.mark.usefixtures("root")
def test_after_a_gap_without_a_look_it_has_to_last_again() -> None:
    """A machine that was off all night says nothing in its first seconds."""
    works()
    tell()
    long_ago = Now() - timedelta(hours=9)
    LastingTrouble.objects.update(began_at=long_ago, steady_since=long_ago, seen_at=long_ago)

    assert tell() == []


@pytest.mark.usefixtures("root", "mine")
def test_storages_are_told_to_whom_they_belong(user: User) -> None:
    works(*ROLES)
    broken = {"put": "access denied", "get": None, "list": None, "delete": None}
    own = Storage.objects.create(user=user, name="nas", test_result=broken)
    shared = default_storage()
    Storage.objects.filter(pk=shared.pk).update(swept={"error": "it is away"})
    assert after(minutes=4) == [
        ("mine", "The storage nas is unhealthy"),
        ("root", f"The storage {shared.name} is unhealthy"),
    ]

    Storage.objects.filter(pk=own.pk).update(test_result=dict.fromkeys(broken))
    assert tell() == [("mine", "The storage nas is healthy again")]


@pytest.mark.usefixtures("mine")
@pytest.mark.parametrize(
    ("columns", "told", "over"),
    [
        ({"next_run_at": timedelta(hours=1)}, "is overdue", "is no longer overdue"),
        ({"broken": "no such zone"}, "cannot run", "can run again"),
    ],
)
def test_schedules_that_do_not_run(
    columns: dict[str, Any], told: str, over: str, make_schedule: MakeSchedule
) -> None:
    works(*ROLES)
    ages = {name: Now() - value for name, value in columns.items() if isinstance(value, timedelta)}
    schedule = make_schedule(**(columns | ages))
    assert after(minutes=4) == [("mine", f"Schedule nightly (shop) {told}")]

    type(schedule).objects.update(next_run_at=ago(hours=-1), broken=None)
    assert tell() == [("mine", f"Schedule nightly (shop) {over}")]


def test_what_follows_from_another_trouble_is_not_told_beside_it(
    make_target: MakeTarget, make_schedule: MakeSchedule, user: User
) -> None:
    User.objects.filter(pk=user.pk).update(is_superuser=True)
    make_target("root")
    make_target("schedules", kinds=["overdue", "failed"])
    works()
    make_schedule(next_run_at=ago(hours=1))

    assert after(minutes=4) == [NOBODY, ("schedules", "Schedule nightly (shop) is overdue")]


@pytest.mark.usefixtures("root")
def test_what_goes_on_is_told_once_a_day() -> None:
    works()
    assert after(minutes=4) == [NOBODY]
    later(hours=21)
    assert after(hours=21) == [NOBODY]
    assert tell() == []


def test_what_was_wrong_before_there_was_the_target_is_told_a_day_later(
    make_target: MakeTarget, superuser: User
) -> None:
    works()
    outbox.catch_up()
    make_target("root", user=superuser, since=Now() - timedelta(minutes=3))
    assert after(minutes=4) == []

    LastingTrouble.objects.update(began_at=Now() - timedelta(hours=22))
    NotificationTarget.objects.update(since=Now() - timedelta(hours=21))
    assert tell() == [NOBODY]
