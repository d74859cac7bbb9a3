"""PGBR_CONFIG, which `migrate` applies."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.test import Client

from dashboard.accounts.login_link import create_login_link
from dashboard.management.commands.migrate import Command
from jobs.models import ActivityEvent, Database
from tests.dashboard.config.conftest import SHOP, Apply
from tests.dashboard.management.conftest import Call


@pytest.fixture
def file(apply: Apply, settings: Any, tmp_path: Path) -> Path:
    settings.PGBR_CONFIG = str(tmp_path / "pgbr.toml")
    Path(settings.PGBR_CONFIG).write_text(SHOP)
    return Path(settings.PGBR_CONFIG)


@pytest.fixture
def migrated(monkeypatch: pytest.MonkeyPatch) -> None:
    """Skip loading the migrations, which takes most of the command's time."""
    monkeypatch.setattr(Command, "_try_migrate", lambda *_, **__: True)


def test_first_login_link_is_for_the_user_that_the_startup_config_created(file: Path, call: Call) -> None:
    said = call("migrate", "--verbosity", "0")

    owner = Database.objects.get().user
    assert "+ databases.shop" in said.out
    assert not owner.has_usable_password()
    assert call("login_link").out.rsplit("/", 2)[0] == create_login_link(owner).rsplit("/", 2)[0]


def test_migrate_skips_the_config_file_with_plan_or_check_and_never_prunes(
    file: Path, call: Call, migrated: None
) -> None:
    assert call("migrate", "--plan").code == call("migrate", "--check").code == 0
    assert not Database.objects.exists()

    call("migrate")
    file.write_text(SHOP.replace("shop", "wiki"))

    assert "! databases.shop" in call("migrate").out
    assert Database.objects.count() == 2


def test_invalid_config_file_makes_migrate_fail_on_a_new_instance(
    file: Path, call: Call, migrated: None
) -> None:
    file.write_text(SHOP + "protectd = true")

    said = call("migrate")

    assert said.code == 2
    assert "databases.shop.protectd" in said.err


def test_invalid_config_lets_an_existing_instance_start_and_shows_on_the_overview(
    file: Path, call: Call, migrated: None, client: Client
) -> None:
    call("migrate")
    client.force_login(User.objects.get())
    file.write_text(SHOP + "protectd = true")

    said, _ = call("migrate"), call("migrate")

    assert said.code == 0
    assert "PGBR_CONFIG was not applied" in said.err
    assert ActivityEvent.objects.filter(action="fail to apply").count() == 1
    assert "databases.shop.protectd" in client.get("/admin/").text
    file.write_text(SHOP)
    call("migrate")
    assert "was not applied" not in client.get("/admin/").text
