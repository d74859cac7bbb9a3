"""Moving a database that a configuration file manages."""

from __future__ import annotations

import os

import pytest
from django.contrib.auth.models import User
from django.test import Client
from django.urls import reverse

from jobs.models import Database, PitrServer
from jobs.models.team import Team
from schedules.models import Schedule
from tests.dashboard.config.conftest import NIGHTLY, SHOP, Apply, apply
from tests.dashboard.management.conftest import Call, call
from tests.jobs.access.teams.conftest import text

__all__ = ["apply", "call"]

CHANNEL = '[channels.hook]\ntype = "webhook"\naddress = { env = "HOOK_URL" }\n'
FILE = f'{SHOP}{NIGHTLY}[pitr.shop]\n{CHANNEL}schedules = ["nightly"]\n'


def test_move_and_old_file_say_what_to_change_and_following_that_works(
    ops: Team, root: Client, apply: Apply, call: Call, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOOK_URL", "https://ops.example.com/hook")
    monkeypatch.setenv("PGBR_DATABASE_SHOP_URL", os.environ["SHOP_URL"])
    assert (said := apply(FILE)).code == 0, said
    move = reverse("move-database", args=[Database.objects.get().pk])

    page = text(root.post(f"{move}?to={ops.account_id}", {"word": "ops"}, follow=True))

    assert "Remove [databases.shop], [schedules.nightly] and [pitr.shop] from pgbr.toml" in page
    assert "Remove nightly from [channels.hook] in pgbr.toml" in page
    assert "config export --team ops" in page
    errors = apply(FILE, "--json").objects[0]["errors"]
    tables = sorted(error["key"].split(".")[0] for error in errors)
    assert tables == ["channels", "databases", "pitr", "schedules"]
    assert all("'shop' was moved to the team ops" in error["message"] for error in errors)

    assert apply(CHANNEL, "--prune").code == 0
    assert apply(call("export_config", "--team", "ops").out, "--team", "ops", name="ops.toml").code == 0
    for row in (Database.objects.get(), Schedule.objects.get()):
        assert (row.user, row.managed_by) == (ops.account, "ops.toml")
    assert PitrServer.objects.values_list("enabled", "managed_by").get() == (True, "")


def test_old_file_applies_again_once_the_database_is_back_or_deleted(
    ops: Team, superuser: User, apply: Apply, call: Call
) -> None:
    assert apply(SHOP).code == 0
    for reversal in (("move_database", "shop", "--to-personal"), ("delete_database", "shop")):
        assert call("move_database", "shop", "--to-team", "ops", "--yes").code == 0
        assert "was moved" in apply(SHOP).err
        assert call(*reversal, "--yes").code == 0
        assert apply(SHOP).code == 0
        assert Database.objects.get().user == superuser
