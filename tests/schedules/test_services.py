"""Creating schedules, and their ownership."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from typing import Any

import pytest
from django.contrib.auth.models import User

from jobs.access.secrets import encrypt
from jobs.models import Database, QueuedJob, Storage
from jobs.services import NotFound, ServiceError
from pgbr.postgres.client.errors import InvalidFlags
from schedules import cron, services
from schedules.models import Schedule, ScheduleStorage
from schedules.retention import Policy
from schedules.services import Plan, Target
from tests.schedules.conftest import NIGHTLY, actions, clock, fresh

pytestmark = pytest.mark.django_db

# Creation ---------------------------------------------------------------------------------------


def test_creating_a_schedule_sets_its_next_run_time_and_queues_no_job(database: Database, user: User) -> None:
    schedule = services.create(database, NIGHTLY, by=user)

    row = fresh(schedule)
    assert (row.user_id, row.database_id, row.enabled) == (user.pk, database.id, True)
    assert row.next_run_at == cron.next_run("30 2 * * *", "Europe/Berlin", clock())
    assert (row.last_slot, row.broken) == (None, None)
    assert actions() == [("add", "nightly")]
    assert not QueuedJob.objects.exists()


def test_created_schedule_reads_back_with_all_the_given_settings(
    database: Database, user: User, full: Plan
) -> None:
    schedule = services.create(database, full, by=user)

    assert services.plan_of(fresh(schedule)) == full
    assert [row.position for row in ScheduleStorage.objects.all()] == [0, 1]


def test_disabled_schedule_has_no_next_run_time(database: Database, user: User) -> None:
    assert services.create(database, replace(NIGHTLY, enabled=False), by=user).next_run_at is None


def test_schedule_service_assigns_a_superusers_new_schedule_to_the_database_owner(
    database: Database, superuser: User, user: User
) -> None:
    assert services.create(database, NIGHTLY, by=superuser).user == user


INVALID_SETTINGS: list[tuple[dict[str, Any], type[Exception], str]] = [
    ({"name": "  "}, ServiceError, "1 to 100 printable characters"),
    ({"name": "x" * 101}, ServiceError, "1 to 100 printable characters"),
    ({"name": "a\nb"}, ServiceError, "printable"),
    ({"cron_expression": "0 3 * *"}, cron.CronError, "five fields"),
    ({"cron_expression": "0 0 31 2 *"}, cron.CronError, "31"),
    ({"timezone": "Mars/Phobos"}, cron.CronError, "Mars/Phobos"),
    ({"flags": {"format": "zip"}}, InvalidFlags, "format"),
    ({"flags": {"if_exists": True}}, InvalidFlags, "`--if-exists` requires `--clean`"),
    ({"overlap": "queue"}, ServiceError, "overlap must be one of allow, skip"),
    ({"policy": Policy(keep_last=-1)}, ServiceError, "`--keep-last` must be a whole number from 1 to 100000"),
    ({"policy": Policy(keep_days=10**6)}, ServiceError, "`--keep-days` must be"),
    ({"policy": Policy(keep_bytes=2**63)}, ServiceError, "`--keep-bytes` must be"),
    ({"keep_failed": -1}, ServiceError, "keep_failed must be a whole number from 0"),
    ({"ping_start_url": "ftp://example.com"}, ServiceError, "start URL must look like https://"),
    ({"ping_success_url": "https:///path"}, ServiceError, "success URL must look like https://"),
    ({"ping_success_url": "https://example.com/a b"}, ServiceError, "must look like https://"),
    ({"ping_success_url": "http://[::1"}, ServiceError, "success URL is invalid"),
    ({"ping_success_url": "http://x:port/"}, ServiceError, "success URL is invalid"),
    ({"ping_failure_url": "https://me:secret@example.com/"}, ServiceError, "not contain a user or password"),
    ({"ping_failure_url": "http://169.254.169.254/latest"}, ServiceError, "cloud metadata address"),
    ({"ping_failure_url": "http://[::ffff:169.254.169.254]/"}, ServiceError, "cloud metadata address"),
    ({"ping_failure_url": "http://[fd00:ec2::254]/"}, ServiceError, "cloud metadata address"),
]  # fmt: skip


@pytest.mark.parametrize(("change", "error", "words"), INVALID_SETTINGS, ids=lambda value: str(value)[:40])
def test_invalid_schedule_settings_are_rejected_on_create_and_on_update(
    database: Database, user: User, change: dict[str, Any], error: type[Exception], words: str
) -> None:
    with pytest.raises(error, match=words.replace("(", r"\(")):
        services.create(database, replace(NIGHTLY, **change), by=user)
    assert not Schedule.objects.exists()

    schedule = services.create(database, NIGHTLY, by=user)
    with pytest.raises(error):
        services.update(schedule, replace(NIGHTLY, **change), by=user)
    assert services.plan_of(fresh(schedule)) == NIGHTLY


def test_error_for_a_rejected_heartbeat_url_does_not_reveal_its_password(
    database: Database, user: User
) -> None:
    with pytest.raises(ServiceError) as told:
        services.create(database, replace(NIGHTLY, ping_start_url="https://a:hush@b"), by=user)

    assert "hush" not in str(told.value)


def test_schedule_names_are_unique_per_user(database: Database, user: User, other_user: User) -> None:
    services.create(database, NIGHTLY, by=user)
    theirs = Database.objects.create(user=other_user, name="shop", sealed_url=encrypt("postgresql://h/d"))
    services.create(theirs, NIGHTLY, by=other_user)

    with pytest.raises(ServiceError, match="'nightly' already exists"):
        services.create(database, replace(NIGHTLY, name=" nightly "), by=user)
    assert Schedule.objects.count() == 2


def test_schedule_rejects_another_users_storage_duplicates_and_invalid_retention(
    database: Database, user: User, other_user: User, bucket: Storage
) -> None:
    theirs = Storage.objects.create(user=other_user, name="theirs", bucket="b")

    with pytest.raises(NotFound, match="There is no storage named 'theirs'"):
        services.create(database, replace(NIGHTLY, storages=[Target(theirs)]), by=user)
    with pytest.raises(ServiceError, match="listed twice"):
        services.create(database, replace(NIGHTLY, storages=[Target(bucket), Target(bucket)]), by=user)
    with pytest.raises(ServiceError, match="`--keep-hourly` must be"):
        services.create(
            database, replace(NIGHTLY, storages=[Target(bucket, Policy(keep_hourly=-2))]), by=user
        )
    assert not Schedule.objects.exists()


# Ownership --------------------------------------------------------------------------------------

ATTEMPTS: list[Callable[[Schedule, User], object]] = [
    lambda schedule, by: services.create(schedule.database, NIGHTLY, by=by),
    lambda schedule, by: services.update(schedule, NIGHTLY, by=by),
    lambda schedule, by: services.set_enabled(schedule, False, by=by),
    lambda schedule, by: services.clone(schedule, "mine", by=by),
    lambda schedule, by: services.run_now(schedule, by=by),
    lambda schedule, by: services.delete(schedule, by=by),
    lambda schedule, by: services.find(by, schedule.name),
]


@pytest.mark.parametrize("attempt", ATTEMPTS)
def test_every_service_raises_not_found_for_another_users_schedule(
    schedule: Schedule, other_user: User, attempt: Callable[[Schedule, User], object]
) -> None:
    before = Schedule.objects.values().get()

    with pytest.raises(NotFound):
        attempt(schedule, other_user)

    assert Schedule.objects.values().get() == before
    assert not QueuedJob.objects.exists()


def test_schedule_is_found_by_name_by_owner_or_superuser_and_a_miss_gives_advice(
    schedule: Schedule, user: User, superuser: User
) -> None:
    assert services.find(user, "nightly") == schedule
    assert services.find(superuser, "nightly") == schedule
    with pytest.raises(NotFound, match=r"'weekly' does not exist\. Available schedules: nightly"):
        services.find(user, "weekly")
    with pytest.raises(NotFound, match=r"Add one with `.* schedule add`"):
        services.find(superuser, "weekly")


def test_superusers_own_schedule_is_preferred_to_another_users_with_the_same_name(
    schedule: Schedule, superuser: User
) -> None:
    database = Database.objects.create(user=superuser, name="own", sealed_url=schedule.database.sealed_url)
    own = services.create(database, NIGHTLY, by=superuser)
    assert own.name == schedule.name
    assert services.find(superuser, "nightly") == own
    assert services.find(schedule.user, "nightly") == schedule
