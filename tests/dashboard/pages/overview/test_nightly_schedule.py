"""The button that creates a database's first schedule."""

from __future__ import annotations

import pytest
from django.urls import reverse

from jobs.access.roles import Role, set_role
from jobs.access.secrets import encrypt
from jobs.catalog.storages import default_storage
from jobs.connections.conninfo import FAILURE_KEY
from jobs.errors import Forbidden, NotFound
from jobs.models import ActivityEvent, Database, QueuedJob, Storage
from pgbr.crypto import age
from schedules import nightly, services
from schedules.models import Schedule, ScheduleStorage
from schedules.retention import Policy
from schedules.spec import Plan
from tests.at_once import at_once
from tests.dashboard.pages.conftest import Belongings

pytestmark = [pytest.mark.slow, pytest.mark.django_db]


def button(owner: Belongings) -> str:
    return reverse("nightly-schedule", args=[owner.database.pk])


def database_page(owner: Belongings, tab: str = "overview") -> str:
    return owner.client.get(reverse(f"admin:jobs_database_{tab}", args=[owner.database.pk])).content.decode()


def test_one_click_creates_a_nightly_schedule_and_a_second_changes_nothing(ada: Belongings) -> None:
    ada.client.cookies["pgbr_zone"] = "Asia/Kolkata"
    assert button(ada) in database_page(ada)
    assert ada.client.get(button(ada)).status_code == 405
    assert "every night at 03:30 (Asia/Kolkata)" in ada.client.post(button(ada), follow=True).content.decode()
    assert "already has a schedule" in ada.client.post(button(ada), follow=True).content.decode()
    schedule = Schedule.objects.get()
    assert (schedule.cron_expression, schedule.timezone) == ("30 3 * * *", "Asia/Kolkata")
    assert Policy.of(schedule) == Policy(keep_days=1, keep_daily=7, keep_weekly=4, keep_monthly=6)
    assert (schedule.enabled, schedule.drill_days, bool(schedule.next_run_at)) == (True, 7, True)
    event = ActivityEvent.objects.get(object_id=str(schedule.pk))
    assert (event.action, event.user) == ("add", ada.user)
    assert button(ada) not in database_page(ada)


@pytest.mark.django_db(transaction=True)
def test_concurrent_requests_for_a_nightly_schedule_create_only_one(ada: Belongings) -> None:
    results = at_once(4, lambda: nightly.ensure_schedule(ada.database, "UTC", by=ada.user)[1])
    assert sorted(results) == [False, False, False, True]
    assert Schedule.objects.count() == 1


def test_nightly_schedule_falls_back_to_utc_and_adds_a_suffix_to_a_taken_name(ada: Belongings) -> None:
    other = Database.objects.create(user=ada.user, name="other")
    taken = services.create(other, Plan(f"nightly {ada.database.name}", "@daily"), by=ada.user)
    schedule, _ = nightly.ensure_schedule(ada.database, "localtime", by=ada.user)
    assert (schedule.name, schedule.timezone) == (f"{taken.name}-2", "UTC")


@pytest.mark.parametrize(("private_key", "drill_days"), [("", None), ("stored", 7)])
def test_nightly_schedule_enables_drills_only_if_pgbr_can_decrypt_the_backups(
    ada: Belongings, private_key: str, drill_days: int | None
) -> None:
    key = age.generate_key()
    stored = encrypt(key) if private_key else ""
    Storage.objects.filter(pk=ada.storage.pk).update(seal_to=age.public_key(key), sealed_keys=stored)
    Database.objects.update(storage=ada.storage)
    page = ada.client.post(button(ada), follow=True).content.decode()
    assert Schedule.objects.get().drill_days == drill_days
    assert f"monthly backups in the storage “{ada.storage.name}” (encrypted)." in page
    assert ("Drills are disabled" in page) == (drill_days is None)


def test_only_an_admin_who_sees_the_database_can_schedule_it(ada: Belongings, eve: Belongings) -> None:
    assert eve.client.post(button(ada)).status_code == 404
    with pytest.raises(NotFound):
        nightly.ensure_schedule(ada.database, "UTC", by=eve.user)
    set_role(ada.user, Role.OPERATOR)
    assert button(ada) not in database_page(ada)
    assert ada.client.post(button(ada)).status_code == 403
    with pytest.raises(Forbidden):
        nightly.ensure_schedule(ada.database, "UTC", by=ada.user)
    assert not Schedule.objects.exists()


def test_back_up_now_names_its_storage_and_warns_if_the_schedule_uses_another(ada: Belongings) -> None:
    def back_up() -> str:
        QueuedJob.objects.all().delete()
        url = reverse("admin:jobs_database_back-up-at-once", args=[ada.database.pk])
        return ada.client.post(url, follow=True).content.decode()

    Database.objects.update(storage=None)
    default = default_storage()
    destination = f"the storage “{default.name}” (not encrypted)"
    assert f"writes to {destination}" in database_page(ada)
    assert f">Default ({default.name})<" in database_page(ada, "change")
    schedule, _ = nightly.ensure_schedule(ada.database, "UTC", by=ada.user)
    assert "scheduled backups of" not in back_up()
    ScheduleStorage.objects.create(schedule=schedule, storage=ada.storage)
    warning = f"{destination}, but scheduled backups of {ada.database.name} go to “{ada.storage.name}”"
    assert warning in back_up()
    Database.objects.update(storage=ada.storage)
    assert "scheduled backups of" not in back_up()


def test_no_schedule_is_suggested_while_the_connection_fails(ada: Belongings) -> None:
    Database.objects.update(facts={FAILURE_KEY: {"reason": "wrong password"}})
    page = database_page(ada)
    assert button(ada) not in page
    assert '/change/#id_url"' in page
