"""Choosing in each interface that new columns fail a refresh."""

from __future__ import annotations

from django.contrib.auth.models import User
from django.test import Client

from schedules.models import Schedule
from tests.dashboard.api.conftest import client_for
from tests.dashboard.config.conftest import NIGHTLY, Apply, apply
from tests.dashboard.management.conftest import Call, call
from tests.dashboard.pages.schedules.conftest import step_of
from tests.dashboard.pages.schedules.forms import DEFAULTS
from tests.schedules.refresh.test_settings import SQL, database, nightly, staging

__all__ = ["apply", "call", "database", "nightly", "staging"]


def is_strict() -> bool:
    return Schedule.objects.get().refresh_strict


def test_commands(call: Call) -> None:
    User.objects.update(is_superuser=True)
    refresh = ("--refresh", "staging", "--refresh-strict", "--yes")
    added = call("add_schedule", "nightly", "--database", "shop", "--cron", "@daily", *refresh)
    assert "There is no refresh SQL" in added.err
    call("edit_schedule", "nightly", "--cron", "@hourly")
    assert is_strict()
    call("edit_schedule", "nightly", "--unset", "refresh-strict")
    assert not is_strict()
    call("edit_schedule", "nightly", "--refresh-strict")
    assert is_strict()


def test_form(client: Client, nightly: Schedule) -> None:
    client.force_login(nightly.user)
    data = DEFAULTS | {"refresh": nightly.refresh_target_id, "refresh_sql": SQL, "refresh_strict": "on"}
    page = client.post(step_of(nightly, "edit"), data | {"database": nightly.database_id}, follow=True)
    assert is_strict()
    assert "fail the refresh" in page.text


def test_api(nightly: Schedule) -> None:
    saved = client_for(nightly.user).patch("/schedules/nightly", {"refresh_strict": True})
    assert (saved.json()["refresh_strict"], is_strict()) == (True, True)


def test_configuration_file(apply: Apply, call: Call) -> None:
    User.objects.update(is_superuser=True)
    apply(NIGHTLY)
    assert is_strict()
    apply(f"{NIGHTLY}refresh_strict = false")
    assert not is_strict()
    assert "refresh_strict = false" in call("export_config").out
