"""A problem that is over causes no alert, and one that lasts is still reported."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.db.models import F
from django.db.models.functions import Now

from dashboard.health import notifying
from dashboard.wiring.upkeep import TASKS
from jobs.catalog import deletion, download
from jobs.catalog.sweep.task import sweep_storage
from jobs.models import LastingTrouble, Notification, PitrServer, Storage
from pgbr.storage.base import StoreError
from pgbr.storage.local.store import LocalStore
from pgbr.util import shutdown
from tests import s3server
from tests.jobs.catalog.sweep.conftest import copy_of, nas, put
from tests.jobs.notifications.conftest import MakeTarget, collect_notifications, deliver, titles
from tests.jobs.notifications.workers import NO_WORKER_ALERT, ROLES, set_running_workers
from tests.proxy import Proxy
from tests.schedules.conftest import MakeSchedule, ago
from tests.schedules.monitor import Monitor

__all__ = ["nas"]

pytestmark = pytest.mark.django_db

UNHEALTHY = ("root", "The storage bucket is unhealthy")
WORKER_IS_BACK = ("root", "A worker is running again")


@pytest.fixture(autouse=True)
def _channel(make_target: MakeTarget, user: User, monkeypatch: pytest.MonkeyPatch) -> None:
    User.objects.filter(pk=user.pk).update(is_superuser=True)
    make_target("root")
    set_running_workers(*ROLES)
    for module in (deletion, download):
        monkeypatch.setattr(module, "RETRY_SECONDS", 0.0)


@pytest.fixture
def network(s3_storage: Storage) -> Iterator[Proxy]:
    """The connection to the storage "bucket", which has a backup."""
    with Proxy(("127.0.0.1", s3server.shared().port)) as proxy:
        s3_storage.endpoint = proxy.url
        s3_storage.save()
        copy_of(put(s3_storage))
        yield proxy


def wait(minutes: float) -> None:
    """Let time pass for the problems and for the storages' saved results."""
    span = timedelta(minutes=minutes)
    LastingTrouble.objects.update(began_at=F("began_at") - span, steady_since=F("steady_since") - span)
    Storage.objects.update(swept_at=F("swept_at") - span, tested_at=F("tested_at") - span)
    for storage in Storage.objects.all():
        for result in (storage.swept or {}, storage.test_result or {}):
            for key in result.keys() & {"rechecked_at", "recheck_due"}:
                result[key] -= span.total_seconds()
        storage.save(update_fields=["swept", "test_result"])


def recheck() -> None:
    """Run the storage tasks that a worker repeats at least once a minute."""
    for task in TASKS:
        if task.name.startswith("jobs.catalog.sweep.") and task.interval <= 60:
            task.run()


def fail(storage: Storage, network: Proxy, check: str) -> None:
    network.refuse()
    if check == "scan":
        assert sweep_storage(storage).error
    else:
        assert storage.user
        assert download.probe_storage(storage, by=storage.user)["put"]
    assert collect_notifications() == []


@pytest.mark.parametrize("check", ["scan", "test"])
def test_two_minute_storage_outage_causes_no_alert(s3_storage: Storage, network: Proxy, check: str) -> None:
    fail(s3_storage, network, check)
    wait(2)
    recheck()
    network.heal()
    wait(1.2)
    assert collect_notifications() == [], "the alert waits for another check"
    recheck()
    wait(20)
    assert collect_notifications() == []
    assert not LastingTrouble.objects.exists()


@pytest.mark.parametrize("check", ["scan", "test"])
def test_long_storage_outage_causes_an_alert_and_a_recovery_notification(
    s3_storage: Storage, network: Proxy, check: str
) -> None:
    fail(s3_storage, network, check)
    wait(3.2)
    recheck()
    assert collect_notifications() == [UNHEALTHY]
    wait(30)
    recheck()
    network.heal()
    wait(5)
    recheck()
    assert collect_notifications() == [("root", "The storage bucket is healthy again")]


def test_storage_failure_that_no_worker_rechecks_still_causes_an_alert(
    s3_storage: Storage, network: Proxy
) -> None:
    fail(s3_storage, network, "scan")
    wait(9)
    assert collect_notifications() == [UNHEALTHY]


def test_storage_scan_that_keeps_failing_alerts_once_and_is_retried_with_backoff(
    nas: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    scans = []

    def breaks_off(*_: object) -> Iterator[object]:
        yield None
        scans.append(1)
        raise StoreError("The connection was reset.", transient=True)

    monkeypatch.setattr(LocalStore, "list", breaks_off)
    sweep_storage(nas)
    alerts = []
    for _ in range(7):
        recheck()
        alerts += collect_notifications()
        wait(1)
    assert alerts == [("root", "The storage nas is unhealthy")]
    assert len(scans) == 3


def test_storage_scan_interrupted_by_shutdown_stays_due_and_causes_no_alert(
    nas: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    copy_of(put(nas))
    monkeypatch.setattr(shutdown, "is_requested", lambda: True)
    sweep_storage(nas)
    collect_notifications()
    wait(10)
    assert collect_notifications() == []
    assert Storage.objects.get(pk=nas.pk).swept_at is None


def test_missing_backup_files_that_reappear_before_the_recheck_cause_no_alert(nas: Storage) -> None:
    path = Path(nas.folder) / copy_of(put(nas)).storage_key
    away = path.rename(path.with_suffix(".away"))
    assert sweep_storage(nas).lost.count == 1
    collect_notifications()
    away.rename(path)
    recheck()
    wait(4)
    assert collect_notifications() == []


@pytest.fixture
def behind(nas: Storage, make_schedule: MakeSchedule) -> None:
    """A server that is not streaming and an overdue schedule, as after an hour without workers."""
    PitrServer.objects.create(
        user=nas.user, name="main", storage=nas, slot_name="pgbr_main", enabled=True,
        created_at=ago(hours=1),
    )  # fmt: skip
    make_schedule(next_run_at=ago(hours=1))


@pytest.mark.usefixtures("behind")
def test_overdue_and_wal_streaming_alerts_are_delayed_after_a_worker_returns() -> None:
    set_running_workers()
    collect_notifications()
    wait(4)
    assert collect_notifications() == [NO_WORKER_ALERT]
    set_running_workers(*ROLES)
    assert collect_notifications() == [WORKER_IS_BACK]
    wait(2)
    assert collect_notifications() == []
    wait(1.1)
    late = ["Schedule nightly (shop) is overdue", "The server main is not streaming WAL"]
    assert [title for _, title in collect_notifications()] == late


@pytest.mark.usefixtures("behind")
def test_crash_looping_worker_does_not_suppress_the_wal_streaming_alert() -> None:
    alerts = []
    for roles in [(), ROLES] * 3:
        set_running_workers(*roles)
        alerts += collect_notifications()
        wait(1)
    assert ("root", "The server main is not streaming WAL") in alerts


@pytest.mark.django_db(transaction=True)
@pytest.mark.parametrize("attempted", [False, True])
def test_an_undelivered_alert_is_withdrawn_when_its_problem_ends(sink: Monitor, attempted: bool) -> None:
    set_running_workers()
    notifying.collect_problems()
    wait(4)
    assert notifying.collect_problems() == 1
    if attempted:
        sink.answers["/root"] = [500]
        deliver()
        sink.calls.clear()
    set_running_workers(*ROLES)
    notifying.collect_problems()
    Notification.objects.exclude(next_attempt_at=None).update(next_attempt_at=Now() - timedelta(hours=1))
    deliver()
    assert titles(sink) == (["A worker is running again"] if attempted else [])
