"""Exporting a file, and applying it to an empty instance."""

from __future__ import annotations

import re
import tomllib

import pytest
from django.contrib.auth.models import User
from django.db import transaction

from dashboard.config.export import name_variables
from dashboard.config.references import ORDER, own_rows
from dashboard.config.toml_text import format_table
from jobs.access.secrets import encrypt
from jobs.catalog.storages import default_storage
from jobs.connections.metadata_database import REGISTRATION_ID
from jobs.models import BackupJob, Database, Storage
from tests.conftest import StartWorker
from tests.dashboard.config.conftest import PASSWORD, Apply
from tests.dashboard.config.snapshot import all_settings
from tests.dashboard.management.conftest import Call
from tests.waiting import until
from tests.workers import database_url


@pytest.mark.slow
def test_exported_config_rebuilds_an_empty_instance_that_can_back_up(
    start_worker: StartWorker, apply: Apply, call: Call, example: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SHOP_URL", database_url())
    with transaction.atomic():
        extra = '[databases.catalog]\nurl = "pgbr://own"\n[databases."Größe 1"]\nurl = ""\n'
        assert apply(example + extra).code == 0
        exported, original = call("export_config"), all_settings()
        transaction.set_rollback(True)
    for section, tables in tomllib.loads(exported.out).items():
        for name, table in tables.items():
            for key, value in table.items():
                if isinstance(value, dict) and "env" in value:
                    assert f"  {value['env']}  (" in exported.err
                    monkeypatch.setenv(value["env"], original[section, name][key])

    assert not Database.objects.exists()
    assert apply(exported.out).code == 0

    assert call("export_config").out == exported.out
    assert all_settings() == original
    assert Database.objects.get(id=REGISTRATION_ID).name == "catalog"
    assert PASSWORD not in exported.out + exported.err
    assert 'url = { env = "PGBR_DATABASE_SHOP_URL" }' in exported.out
    assert not re.search("region|skip_missed|local folder", exported.out)
    # The example's other addresses do not exist, so the worker must not use them.
    for resource in ORDER[:1:-1]:
        own_rows(resource.plural, User.objects.get()).delete()
    Storage.objects.filter(name="offsite").delete()
    Database.objects.update(watch=False)
    start_worker("--queue", "backup")
    assert call("enqueue_backup", "shop").code == 0
    until(BackupJob.objects.filter(status="completed", copies__storage__name="disk").exists, "the backup")


def test_export_config_warns_that_it_omits_private_keys_and_default_encryption(
    call: Call, superuser: User, user: User
) -> None:
    Storage.objects.filter(pk=default_storage().pk).update(seal_to="age1x", sealed_keys=encrypt(PASSWORD))
    Database.objects.create(user=user, name="other", sealed_url=encrypt("postgresql://app@db.example.com/a"))

    said = call("export_config")

    assert tomllib.loads(said.out) == {}
    assert "cannot hold the private keys" in said.err
    assert "and its encryption" in said.err
    assert "[databases.other]" in call("export_config", "--user", "ada").out


def test_exported_environment_variable_names_are_valid_and_never_collide() -> None:
    names = ["a-b", "a_b", "A B", "äb", "数据", "库"]

    variables = name_variables([("databases", name, "url") for name in names])

    assert len(variables) == len(names)
    assert all(re.fullmatch(r"[A-Z0-9_]+", name) for name in variables)
    assert name_variables([("databases", "a-b", "url")]).keys().isdisjoint(variables)


def test_toml_export_round_trips_quotes_newlines_and_control_characters() -> None:
    values = {"a": 'x\n"""\\', "b": "\x1b\r\n'", "c": [{"k.k": "\n", "n": 0.5}], "d": {}}

    assert tomllib.loads(format_table("t", 'a."b" = 0', values)) == {"t": {'a."b" = 0': values}}
