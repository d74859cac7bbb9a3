"""Schedules as plain settings, as the API, the commands and configuration files use them."""

from __future__ import annotations

import json
from dataclasses import fields
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test.utils import CaptureQueriesContext

from dashboard.resources.schedules import SCHEDULES, Retention
from jobs.access.roles import Role, set_role
from jobs.access.secrets import encrypt
from jobs.errors import Forbidden, InvalidValue, NotFound
from jobs.models import ActivityEvent, Database, Storage
from schedules import services
from schedules.models import Schedule
from schedules.retention import Policy
from schedules.spec import Plan, plan_of
from tests.schedules.conftest import PUBLIC_KEY, URL, actions, fresh

MINIMAL = {"name": "nightly", "database": "shop", "cron": "30 2 * * *"}


def test_every_schedule_setting_survives_a_json_round_trip(
    database: Database, user: User, full: Plan
) -> None:
    drills = {"drill_every": 3, "drill_days": 7, "keep_proven": False}
    staging = Database.objects.create(user=user, name="staging", sealed_url=encrypt(f"{URL}_staging"))
    refresh = {"refresh_target": staging, "refresh_sql": "DELETE FROM people;", "refresh_strict": False}
    refresh["accept"] = ("failed-drill",)
    plan = Plan(**vars(full) | drills | refresh | {"enabled": False, "rerun_failed": 2, "give_way": True})
    default = Plan("", "")
    assert all(getattr(plan, each.name) != getattr(default, each.name) for each in fields(Plan))
    first = services.create(database, plan, by=user)
    values = SCHEDULES.read(first)
    assert values.keys() == SCHEDULES.settings.model_fields.keys()
    assert values["keep"] == {"last": 3, "daily": 7, "bytes": "1TB"}
    SCHEDULES.delete(first, by=user)

    second = SCHEDULES.create(json.loads(json.dumps(values)), by=user)

    assert SCHEDULES.read(second) == values
    assert plan_of(second) == plan


def test_every_retention_rule_has_a_setting() -> None:
    assert [f"keep_{name}" for name in Retention.model_fields] == [each.name for each in fields(Policy)]


@pytest.mark.parametrize(
    ("given", "normal"), [("50 gb", "50GB"), ("2GiB", "2GiB"), ("1.5TB", "1500GB"), (1001, 1001)]
)
def test_retention_size_limit_is_read_back_exactly_in_normalized_units(
    database: Database, user: User, given: Any, normal: Any
) -> None:
    row = SCHEDULES.create(MINIMAL | {"keep": {"bytes": given}}, by=user)
    assert SCHEDULES.read(row)["keep"] == {"bytes": normal}


def test_cron_tz_prefix_in_the_cron_setting_sets_the_schedules_time_zone(
    database: Database, user: User
) -> None:
    row = SCHEDULES.create(MINIMAL | {"cron": "CRON_TZ=Asia/Tokyo 0 3 * * *"}, by=user)
    assert (row.cron_expression, row.timezone) == ("0 3 * * *", "Asia/Tokyo")


def test_repeating_the_same_schedule_update_writes_nothing(
    schedule: Schedule, bucket: Storage, user: User
) -> None:
    changes = {
        "name": " nightly ", "timezone": "europe/berlin", "options": {"format": "custom", "no_owner": True},
        "keep": {"bytes": "1 GB"}, "storages": [{"name": "bucket"}], "encrypt_to": [PUBLIC_KEY] * 2,
    }  # fmt: skip
    SCHEDULES.update(schedule, changes, by=user)
    with CaptureQueriesContext(connection) as queries:
        SCHEDULES.update(schedule, changes, by=user)
    assert not [each for each in queries if each["sql"].startswith(("UPDATE", "INSERT", "DELETE"))]
    assert actions() == [("add", "nightly"), ("change", "nightly")]
    assert fresh(schedule).next_run_at == schedule.next_run_at


@pytest.mark.parametrize("change", [{"cron": "@daily"}, {"timezone": "UTC"}, {"enabled": False}])
def test_changing_cron_time_zone_or_enabled_recomputes_the_next_run(
    schedule: Schedule, user: User, change: dict[str, Any]
) -> None:
    assert SCHEDULES.update(schedule, change, by=user).next_run_at != schedule.next_run_at


def test_invalid_schedule_setting_is_rejected_and_its_field_is_named(
    schedule: Schedule, bucket: Storage, user: User
) -> None:
    cases: list[tuple[dict[str, Any], str, str]] = [
        ({"name": "nightly"}, "name", "already exists"),
        ({"name": "a\nb"}, "name", "printable"),
        ({"database": "nope"}, "database", "no database named"),
        ({"cron": "61 * * * *"}, "cron", "minute"),
        ({"timezone": "Mars/Base"}, "timezone", "not a known time zone"),
        ({"options": {"jobs": 4}}, "options.jobs", "Use `--format directory`"),
        (
            {"options": {"exclude_tables": "logs"}},
            "options.exclude_tables",
            "`--exclude-table` must be a list",
        ),
        ({"options": {"speed": 1}}, "options.speed", "does not exist"),
        ({"keep": {"daily": 0}}, "keep.daily", "1"),
        ({"keep": {"bytes": "much"}}, "keep.bytes", "50GB"),
        ({"keep_failed": 10**30}, "keep_failed", "100000"),
        ({"storages": ["nope"]}, "storages", "no storage named"),
        ({"storages": ["bucket", "bucket"]}, "storages", "listed twice"),
        ({"storages": [{"name": "bucket", "keep": {"last": -1}}]}, "storages.keep.last", "1"),
        ({"encrypt_to": ["hunter2"]}, "encrypt_to", "public age key"),
        ({"encrypt_to": [""]}, "encrypt_to", "public age key"),
        ({"health_check_start": "ftp://example.com/hunter2"}, "health_check_start", "must look like"),
    ]
    for values, field, message in cases:
        with pytest.raises(InvalidValue, match=message) as raised:
            SCHEDULES.create(MINIMAL | {"name": "other"} | values, by=user)
        assert raised.value.field == field
        assert "hunter2" not in str(raised.value)
    with pytest.raises(InvalidValue, match="cannot be changed"):
        SCHEDULES.update(schedule, {"database": "other"}, by=user)
    assert Schedule.objects.count() == 1


def test_health_check_urls_are_hidden_from_schedule_output_and_the_audit_log(
    schedule: Schedule, user: User
) -> None:
    row = SCHEDULES.update(schedule, {"health_check_success": "https://example.com/hunter2"}, by=user)
    described = SCHEDULES.describe(row)
    assert described["health_checks"] == ["success"]
    assert "hunter2" not in json.dumps([described, list(ActivityEvent.objects.values_list("detail"))])
    assert SCHEDULES.settings.model_fields.keys() - described.keys() == {
        *SCHEDULES.secrets,
    }


def test_changing_a_schedule_requires_the_admin_role_and_ownership(
    schedule: Schedule, user: User, other_user: User
) -> None:
    with pytest.raises(NotFound):
        SCHEDULES.update(schedule, {}, by=other_user)
    set_role(user, Role.OPERATOR)
    with pytest.raises(Forbidden):
        SCHEDULES.update(schedule, {}, by=user)
