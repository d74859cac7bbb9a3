"""The setup checklist on the Overview."""

from __future__ import annotations

from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now
from django.test import Client
from django.urls import reverse

from dashboard.pages.overview.checklist import Step
from jobs.access.roles import Role, set_role
from jobs.connections.metadata_database import REGISTRATION_ID
from jobs.models import Database, NotificationTarget, QueuedJob, Storage
from schedules.models import ScheduleStorage
from tests.dashboard.pages.conftest import browser
from tests.dashboard.pages.overview.conftest import MakeDatabase, MakePlan, MakeRun
from tests.schedules.conftest import ago

pytestmark = [pytest.mark.slow, pytest.mark.django_db]

HEADING = ">Get started<"
DATABASE, BACKUP, SCHEDULE, STORAGE, NOTIFICATIONS = range(5)


@pytest.fixture
def shop(new_database: MakeDatabase) -> Database:
    return new_database("shop", created_at=ago(minutes=5))


def steps(client: Client) -> list[Step]:
    context: Any = client.get("/admin/").context
    return list(context["checklist"].steps)


def done(client: Client) -> list[int]:
    return [number for number, step in enumerate(steps(client)) if step.done]


def page(client: Client) -> str:
    return client.get("/admin/").content.decode()


def test_setup_checklist_links_only_the_steps_that_a_new_user_can_start(client: Client) -> None:
    assert done(client) == []
    assert [bool(step.url) for step in steps(client)] == [True, False, False, True, True]
    assert all(client.get(step.url).status_code == 200 for step in steps(client) if step.url)
    assert HEADING in page(client)


def test_steps_are_ticked_off_until_the_checklist_disappears(
    client: Client, shop: Database, new_run: MakeRun, away: Storage
) -> None:
    client.post(steps(client)[BACKUP].url)
    assert QueuedJob.objects.get().queue == "backup"
    new_run(shop, "failed")
    assert done(client) == [DATABASE]
    new_run(shop)
    assert done(client) == [DATABASE, BACKUP]
    client.post(steps(client)[SCHEDULE].url)
    assert done(client) == [DATABASE, BACKUP, SCHEDULE]
    Database.objects.update(storage=away)
    channel = NotificationTarget.objects.create(user=shop.user, name="ops")
    assert done(client) == [DATABASE, BACKUP, SCHEDULE, STORAGE]
    assert steps(client)[NOTIFICATIONS].url.endswith(f"{channel.pk}/test/")
    NotificationTarget.objects.update(proven_at=Now())
    assert HEADING not in page(client)
    assert 'data-live="first"' in page(client), "a live update must be able to remove it"


def test_disabled_schedules_and_channels_complete_no_setup_checklist_step(
    client: Client, shop: Database, new_plan: MakePlan
) -> None:
    new_plan(shop, enabled=False)
    NotificationTarget.objects.create(user=shop.user, name="ops", enabled=False, proven_at=Now())
    assert done(client) == [DATABASE]
    assert all("is disabled" in steps(client)[number].text for number in (SCHEDULE, NOTIFICATIONS))


def test_checklist_storage_step_needs_a_remote_working_storage_that_is_in_use(
    client: Client, shop: Database, away: Storage, new_plan: MakePlan
) -> None:
    assert (steps(client)[STORAGE].done, steps(client)[STORAGE].button) == (False, "Select storage")
    ScheduleStorage.objects.create(schedule=new_plan(shop), storage=away)
    assert STORAGE in done(client)
    Storage.objects.filter(pk=away.pk).update(test_result={"put": "access denied"})
    assert (steps(client)[STORAGE].done, steps(client)[STORAGE].button) == (False, "View storage")
    Storage.objects.filter(pk=away.pk).update(test_result=None, endpoint="http://localhost:9000")
    assert (steps(client)[STORAGE].done, steps(client)[STORAGE].button) == (False, "Add storage")
    assert f"{away.name} is on the pgbr host" in steps(client)[STORAGE].text


def test_setup_checklist_ignores_other_users_objects(
    shop: Database, other_user: User, new_plan: MakePlan
) -> None:
    private = Storage.objects.create(user=shop.user, name="private", endpoint="https://s3.example.test")
    ScheduleStorage.objects.create(schedule=new_plan(shop), storage=private)
    NotificationTarget.objects.create(user=shop.user, name="ops", proven_at=Now())
    other = browser(other_user)
    assert done(other) == []
    assert [step.button for step in steps(other)] == ["Add database", "", "", "Add storage", "Add channel"]


def test_metadata_database_completes_no_setup_checklist_step(
    client: Client, new_database: MakeDatabase, new_plan: MakePlan
) -> None:
    new_plan(new_database("pgbr-itself", id=REGISTRATION_ID, created_at=ago(minutes=5)))
    assert done(client) == []


def test_setup_checklist_asks_for_the_url_of_an_imported_database(client: Client, shop: Database) -> None:
    Database.objects.update(sealed_url="")
    assert done(client) == []
    assert [step.button for step in steps(client)[:STORAGE]] == ["Enter URL", "", ""]


def test_dismissing_the_checklist_outlasts_the_session_and_affects_one_user(
    client: Client, user: User, other_user: User
) -> None:
    assert client.get(reverse("dismiss-checklist")).status_code == 405
    client.post(reverse("dismiss-checklist"))
    client.post(reverse("admin:logout"))
    client.force_login(other_user)
    assert HEADING in page(client)
    client.force_login(user)
    assert HEADING not in page(client)
    assert ">Add database<" in page(client)


def test_recovery_is_offered_only_to_superusers_and_for_servers_that_support_it(
    client: Client, shop: Database, superuser: User
) -> None:
    root, title = browser(superuser), "Enable point-in-time recovery"
    assert title not in page(client)
    assert steps(root)[-1].title == title
    assert "ALTER SYSTEM" not in steps(root)[-1].sql, "an untested server may have a limit"
    Database.objects.update(facts={"recovery_lacks": []})
    assert "psql" not in page(root)
    Database.objects.update(facts={"version_num": 130020})
    assert title not in page(root)


def test_an_old_account_is_not_shown_the_checklist(client: Client) -> None:
    User.objects.update(date_joined=ago(days=31))
    assert HEADING not in page(client)
    assert ">Add database<" in page(client)


def test_a_new_account_with_old_databases_is_not_shown_the_checklist(client: Client, shop: Database) -> None:
    Database.objects.update(created_at=ago(days=31))
    assert HEADING not in page(client)


@pytest.mark.parametrize("role", [Role.VIEWER, Role.OPERATOR])
def test_roles_that_cannot_act_are_not_shown_the_checklist(client: Client, user: User, role: Role) -> None:
    set_role(user, role)
    assert HEADING not in page(client)
