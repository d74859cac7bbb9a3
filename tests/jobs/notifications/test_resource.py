"""Channels as plain settings, as the API, the commands and configuration files use them."""

from __future__ import annotations

import json
from typing import Any, get_args

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test.utils import CaptureQueriesContext

from dashboard.resources.channels import CHANNELS, ChannelType, Event
from jobs.access.roles import Role, set_role
from jobs.errors import Conflict, Forbidden, InvalidValue, NotFound
from jobs.models import ActivityEvent, Database, NotificationTarget
from jobs.models.notification import Channel, EventKind
from pgbr.env import SmtpServer
from tests.jobs.notifications.conftest import MakeTarget
from tests.schedules.conftest import MakeSchedule
from tests.schedules.monitor import Monitor

HOOK = {"name": "ops", "type": "webhook", "address": "https://example.com/hunter2"}


def test_channel_schema_lists_every_channel_type_and_event() -> None:
    assert (list(get_args(ChannelType)), list(get_args(Event))) == (Channel.values, EventKind.values)


def test_channel_recreated_from_its_settings_has_the_same_settings(
    user: User, make_schedule: MakeSchedule
) -> None:
    make_schedule("nightly")
    given = {
        "enabled": False,
        "events": ["success", "failed"],
        "databases": ["shop"],
        "schedules": ["nightly"],
    }
    first = CHANNELS.create(HOOK | given, by=user)
    values = CHANNELS.read(first)
    generated = {"secret": CHANNELS.generated_secret(first), "limit_if_empty": False}
    assert values == HOOK | given | generated | {"events": ["failed", "success"]}
    CHANNELS.delete(first, by=user)

    second = CHANNELS.create(values, by=user)

    assert CHANNELS.read(second) == values
    assert CHANNELS.generated_secret(second) == ""


def test_channel_filter_does_not_widen_when_its_databases_are_deleted(user: User, database: Database) -> None:
    first = CHANNELS.create(HOOK | {"databases": ["shop"]}, by=user)
    database.delete()
    assert CHANNELS.update(first, {"name": "renamed", "databases": []}, by=user).chosen == first.chosen
    values = CHANNELS.read(first)
    CHANNELS.delete(first, by=user)

    second = CHANNELS.create(values, by=user)

    assert second.chosen
    assert CHANNELS.read(second) == values
    assert CHANNELS.update(second, {"limit_if_empty": False}, by=user).chosen == []


def test_repeating_a_channel_update_writes_nothing_and_keeps_the_secret(
    user: User, database: Database
) -> None:
    row = CHANNELS.create(HOOK, by=user)
    changes = HOOK | {"secret": "", "events": ["success", "failed", "failed"], "databases": ["shop", "shop"]}
    changed = CHANNELS.update(row, changes, by=user)
    assert (changed.sealed_secret, CHANNELS.generated_secret(changed)) == (row.sealed_secret, "")
    with CaptureQueriesContext(connection) as queries:
        CHANNELS.update(row, changes, by=user)
        CHANNELS.update(row, CHANNELS.read(changed), by=user)
    assert not [each for each in queries if each["sql"].startswith(("UPDATE", "INSERT", "DELETE"))]


def test_changing_a_channel_url_resets_its_test_state_and_does_not_reveal_the_url(
    user: User, make_target: MakeTarget, sink: Monitor
) -> None:
    row = make_target()
    CHANNELS.test(row, by=user)
    assert sink.paths == ["/ops"]
    assert CHANNELS.describe(CHANNELS.find(user, "ops"))["state"] == "ok"

    described = CHANNELS.describe(CHANNELS.update(row, HOOK, by=user))

    assert (described["state"], described["destination"]) == ("not tested", "example.com")
    assert ActivityEvent.objects.get(action="change").detail == {"changed": ["address"]}
    assert "hunter2" not in json.dumps(described)


def test_undecryptable_channel_url_can_be_replaced(user: User, make_target: MakeTarget) -> None:
    row = make_target(sealed_address="from another key")
    assert CHANNELS.describe(row)["destination"].startswith("unreadable")
    with pytest.raises(Conflict):
        CHANNELS.read(row)
    assert CHANNELS.read(CHANNELS.update(row, HOOK, by=user))["address"] == HOOK["address"]


def test_invalid_channel_settings_are_refused_with_the_field_name(
    user: User, make_target: MakeTarget, settings: Any
) -> None:
    row, settings.SMTP_SERVER = make_target("taken"), SmtpServer()
    cases: list[tuple[dict[str, Any], str, str]] = [
        ({"name": "taken"}, "name", "already exists"),
        ({"name": " "}, "name", "blank"),
        ({"type": "email"}, "type", "No email server"),
        ({"address": ""}, "address", "required"),
        ({"address": "https://me:hunter2@example.com"}, "address", "user or password"),
        ({"secret": "hunter2"}, "secret", "base64"),
        ({"events": []}, "events", "at least one"),
        ({"events": ["all"]}, "events", "failed"),
        ({"databases": ["nope"]}, "databases", "no database named"),
        ({"schedules": ["nope"]}, "schedules", "no schedule named"),
    ]
    for values, field, message in cases:
        with pytest.raises(InvalidValue, match=message) as raised:
            CHANNELS.create(HOOK | values, by=user)
        assert raised.value.field == field
        assert "hunter2" not in str(raised.value)
    settings.SMTP_SERVER = SmtpServer("localhost")
    with pytest.raises(InvalidValue, match="required"):
        CHANNELS.update(row, {"type": "email"}, by=user)
    assert NotificationTarget.objects.count() == 1


def test_changing_channels_requires_the_admin_role_and_ownership(
    user: User, other_user: User, database: Database
) -> None:
    row = CHANNELS.create(HOOK, by=user)
    with pytest.raises(NotFound):
        CHANNELS.delete(row, by=other_user)
    with pytest.raises(InvalidValue, match="no database named"):
        CHANNELS.create(HOOK | {"databases": ["shop"]}, by=other_user)
    set_role(user, Role.OPERATOR)
    with pytest.raises(Forbidden):
        CHANNELS.delete(row, by=user)
