"""One command or one click schedules backups of pgbr's metadata database."""

from __future__ import annotations

from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection
from django.test import Client
from django.urls import reverse
from pytest_django.fixtures import Settings

from dashboard.health.doctor.run import check_problems
from jobs.connections import metadata_database
from jobs.connections.conninfo import conninfo_for
from jobs.databases import registration
from jobs.errors import Forbidden
from jobs.models import BackupCopy, Database
from jobs.runtime.finding import Level
from pgbr.postgres.client.errors import InvalidConninfo
from schedules import self_backup, services
from schedules.models import Schedule
from schedules.services import Plan
from tests.dashboard.management.conftest import Call, call
from tests.jobs.backup.conftest import Backups, backups, tool_folders
from tests.workers import database_url

pytestmark = pytest.mark.slow

__all__ = ["backups", "call", "tool_folders"]


@pytest.mark.django_db(transaction=True)
def test_add_self_backup_adds_the_metadata_database_with_a_working_schedule(
    call: Call, backups: Backups
) -> None:
    backups.user.is_superuser = True
    backups.user.save()
    said = call("add_self_backup")
    assert said.code == 0, said
    assert "copy of ENCRYPTION_KEY elsewhere" in said.out
    assert call("add_self_backup", "--json").objects[0]["name"] == "pgbr-itself"
    schedule = Schedule.objects.get()
    assert schedule.enabled
    assert schedule.next_run_at
    row = backups.of(schedule.database, schedule.flags)
    assert (row.status, row.error) == ("completed", None)
    assert (row.manifest or {})["database"]["dbname"] == connection.settings_dict["NAME"]
    assert BackupCopy.objects.get().storage.origin == "built_in"


@pytest.mark.django_db
@pytest.mark.parametrize("flag", ["schema_only", "data_only"])
def test_catalog_backup_setup_does_not_reuse_a_schedule_of_partial_backups(
    superuser: User, flag: str
) -> None:
    partial = self_backup.ensure_schedule(by=superuser)
    Schedule.objects.update(flags={flag: True})

    full = self_backup.ensure_schedule(by=superuser)

    assert full.scope.is_full
    assert not self_backup.is_missing()
    assert self_backup.ensure_schedule(by=superuser) == full
    assert Schedule.objects.get(pk=partial.pk).flags == {flag: True}


@pytest.mark.django_db
@pytest.mark.parametrize("by_url", [False, True])
@pytest.mark.parametrize("flags", [{"data_only": True}, {"schema_only": True}, {"tables": ["auth_user"]}])
def test_schedule_of_partial_backups_does_not_count_as_a_catalog_backup(
    superuser: User, make_database: Any, flags: dict[str, Any], by_url: bool
) -> None:
    if by_url:
        make_database(database_url())
        Database.objects.update(user=superuser)
        database = Database.objects.get()
        registration.check_connection(database)
        services.create(database, Plan("manual", "@daily"), by=superuser)
    else:
        self_backup.ensure_schedule(by=superuser)
    assert not self_backup.is_missing()

    Schedule.objects.update(flags=flags)

    assert self_backup.is_missing()


@pytest.mark.django_db
def test_catalog_backup_takes_its_connection_from_the_current_settings(
    superuser: User, settings: Settings
) -> None:
    database = self_backup.ensure_schedule(by=superuser).database
    assert conninfo_for(database).host_label == "{HOST}:{PORT}".format(**connection.settings_dict)
    settings.DATABASE_DIRECT_URL = database_url().replace("127.0.0.1", "direct.test")
    assert conninfo_for(database).host_label.startswith("direct.test:")


@pytest.mark.django_db
def test_only_a_superuser_can_access_or_schedule_backups_of_the_metadata_database(
    user: User, make_database: Any
) -> None:
    with pytest.raises(InvalidConninfo, match="superuser"):
        conninfo_for(make_database(metadata_database.PLACEHOLDER_URL))
    with pytest.raises(Forbidden, match="Only a pgbr superuser"):
        self_backup.ensure_schedule(by=user)


@pytest.mark.django_db
def test_overview_and_doctor_ask_for_a_catalog_backup_until_one_is_scheduled(
    superuser: User, make_database: Any, client: Client
) -> None:
    client.force_login(superuser)
    press, home = reverse("self-backup"), reverse("admin:index")
    assert press not in client.get(home).content.decode(), "nothing is backed up yet"
    services.create(make_database("postgresql://h/x"), Plan("nightly", "@daily"), by=superuser)
    assert press in client.get(home).content.decode()
    findings = [(found.level, found.title) for found in check_problems()]
    assert (Level.WARNING, "backup of pgbr itself") in findings  # A released value of `doctor --json`.
    followed = client.post(press, follow=True)
    assert "are now scheduled" in followed.content.decode()
    assert press not in client.get(home).content.decode()
    assert "backup of pgbr itself" not in [found.title for found in check_problems()]


@pytest.mark.django_db
def test_scheduled_metadata_database_added_by_url_counts_as_a_catalog_backup(
    superuser: User, make_database: Any
) -> None:
    database = make_database(database_url())
    Database.objects.update(user=superuser)
    services.create(database, Plan("by hand", "@daily"), by=superuser)
    assert self_backup.is_missing()
    registration.check_connection(Database.objects.get())
    assert not self_backup.is_missing()
