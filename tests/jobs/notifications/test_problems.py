"""An ongoing problem is notified after a delay, then once a day, and when it is resolved."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now

from dashboard.health import notifying
from jobs.catalog.storages import default_storage
from jobs.models import LastingTrouble, NotificationTarget, Storage
from tests.jobs.notifications.conftest import MakeTarget, collect_notifications, later
from tests.jobs.notifications.workers import NO_WORKER_ALERT, ROLES, set_running_workers
from tests.schedules.conftest import MakeSchedule, ago

pytestmark = pytest.mark.django_db


def notifications_after(**age: float) -> list[tuple[str, str]]:
    """Return the notifications that are sent once the current problems have lasted for `age`."""
    assert collect_notifications() == []
    LastingTrouble.objects.update(began_at=Now() - timedelta(**age), steady_since=Now() - timedelta(**age))
    return collect_notifications()


@pytest.fixture
def root(make_target: MakeTarget, superuser: User) -> NotificationTarget:
    return make_target("root", user=superuser)


@pytest.fixture
def mine(make_target: MakeTarget) -> NotificationTarget:
    return make_target("mine")


@pytest.mark.usefixtures("root", "mine")
def test_missing_workers_are_notified_to_superusers_after_a_delay_and_on_recovery() -> None:
    """The delay keeps a worker's restart from causing an alert."""
    set_running_workers()
    assert notifications_after(minutes=2) == []
    assert notifications_after(minutes=4) == [NO_WORKER_ALERT]
    assert collect_notifications() == []

    set_running_workers(*ROLES)
    assert collect_notifications() == [("root", "A worker is running again")]
    assert collect_notifications() == []


@pytest.mark.usefixtures("root")
def test_one_queue_without_a_worker_and_no_workers_at_all_are_separate_alerts() -> None:
    set_running_workers("backup", "migration", "upkeep")
    assert notifications_after(minutes=4) == [("root", "The restore queue has no worker")]
    set_running_workers()
    assert notifications_after(minutes=4) == [NO_WORKER_ALERT]
    set_running_workers(*ROLES)
    over = ["A worker is running again", "The restore queue has a worker again"]
    assert collect_notifications() == [("root", title) for title in over]


@pytest.mark.usefixtures("root")
def test_alert_delay_restarts_after_hours_without_problem_checks() -> None:
    """A machine that was off all night must not send alerts as soon as it starts."""
    set_running_workers()
    collect_notifications()
    long_ago = Now() - timedelta(hours=9)
    LastingTrouble.objects.update(began_at=long_ago, steady_since=long_ago, seen_at=long_ago)

    assert collect_notifications() == []


@pytest.mark.usefixtures("root", "mine")
def test_unhealthy_storage_is_notified_to_its_owner_or_if_shared_to_superusers(user: User) -> None:
    set_running_workers(*ROLES)
    broken = {"put": "access denied", "get": None, "list": None, "delete": None}
    own = Storage.objects.create(user=user, name="nas", test_result=broken)
    shared = default_storage()
    Storage.objects.filter(pk=shared.pk).update(swept={"error": "it is away"})
    assert notifications_after(minutes=4) == [
        ("mine", "The storage nas is unhealthy"),
        ("root", f"The storage {shared.name} is unhealthy"),
    ]

    Storage.objects.filter(pk=own.pk).update(test_result=dict.fromkeys(broken))
    assert collect_notifications() == [("mine", "The storage nas is healthy again")]


@pytest.mark.usefixtures("mine")
@pytest.mark.parametrize(
    ("columns", "told", "over"),
    [
        ({"next_run_at": timedelta(hours=1)}, "is overdue", "is no longer overdue"),
        ({"broken": "no such zone"}, "cannot run", "can run again"),
    ],
)
def test_overdue_or_broken_schedule_is_notified_and_so_is_its_recovery(
    columns: dict[str, Any], told: str, over: str, make_schedule: MakeSchedule
) -> None:
    set_running_workers(*ROLES)
    ages = {name: Now() - value for name, value in columns.items() if isinstance(value, timedelta)}
    schedule = make_schedule(**(columns | ages))
    assert notifications_after(minutes=4) == [("mine", f"Schedule nightly (shop) {told}")]

    type(schedule).objects.update(next_run_at=ago(hours=-1), broken=None)
    assert collect_notifications() == [("mine", f"Schedule nightly (shop) {over}")]


def test_overdue_alert_is_suppressed_for_channels_that_get_the_no_worker_alert(
    make_target: MakeTarget, make_schedule: MakeSchedule, user: User
) -> None:
    User.objects.filter(pk=user.pk).update(is_superuser=True)
    make_target("root")
    make_target("schedules", kinds=["overdue", "failed"])
    set_running_workers()
    make_schedule(next_run_at=ago(hours=1))

    assert notifications_after(minutes=4) == [
        NO_WORKER_ALERT,
        ("schedules", "Schedule nightly (shop) is overdue"),
    ]


@pytest.mark.usefixtures("root")
def test_ongoing_problem_is_notified_again_once_a_day() -> None:
    set_running_workers()
    assert notifications_after(minutes=4) == [NO_WORKER_ALERT]
    later(hours=21)
    assert notifications_after(hours=21) == [NO_WORKER_ALERT]
    assert collect_notifications() == []


def test_new_channel_is_notified_of_an_existing_problem_only_a_day_later(
    make_target: MakeTarget, superuser: User
) -> None:
    set_running_workers()
    notifying.catch_up()
    make_target("root", user=superuser, since=Now() - timedelta(minutes=3))
    assert notifications_after(minutes=4) == []

    LastingTrouble.objects.update(began_at=Now() - timedelta(hours=22))
    NotificationTarget.objects.update(since=Now() - timedelta(hours=21))
    assert collect_notifications() == [NO_WORKER_ALERT]
