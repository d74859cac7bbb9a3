"""The doctor checks of the metadata database, the master key and the host."""

from __future__ import annotations

import resource
import shutil
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest
from django.db import connection
from django.db.migrations.loader import MigrationLoader
from django.db.migrations.recorder import MigrationRecorder
from pytest_django.fixtures import Settings

from dashboard.health.doctor import connectivity, host, instance, keys, run
from jobs.access.secrets import encrypt
from jobs.catalog.storages import default_storage
from jobs.models import CloneRepair, Database
from jobs.runtime.finding import Finding, Level
from tests import servers as test_servers
from tests.dashboard.management.conftest import Call, call

__all__ = ["call"]

LAST = max(key for key in MigrationLoader(None).disk_migrations if key[0] == "jobs")

pytestmark = pytest.mark.django_db


def of(subject: str, findings: Iterable[Finding]) -> Finding:
    return next(each for each in findings if each.title == subject and each.level is not Level.OK)


def test_doctor_fails_if_the_metadata_database_is_read_only() -> None:
    with connection.cursor() as cursor:
        cursor.execute("SET TRANSACTION READ ONLY")

    found = of("database", instance.check_database())

    assert (found.level, found.detail) == (Level.FAILED, "The metadata database is read-only.")
    assert "default_transaction_read_only" in found.remedy


def test_doctor_fails_if_the_metadata_schema_is_newer_than_the_code() -> None:
    MigrationRecorder(connection).record_applied("jobs", "0999_of_tomorrow")

    found = of("migrations", instance.check_database())

    assert (found.level, "jobs.0999_of_tomorrow" in found.detail) == (Level.FAILED, True)
    assert "Upgrade pgbr" in found.remedy


def test_doctor_fails_and_advises_migrate_if_migrations_are_unapplied() -> None:
    MigrationRecorder(connection).record_unapplied(*LAST)

    found = of("migrations", instance.check_database())

    assert (found.level, found.remedy) == (Level.FAILED, "Run `python manage.py migrate`.")


def test_doctor_advises_grant_create_if_the_role_cannot_apply_migrations() -> None:
    MigrationRecorder(connection).record_unapplied(*LAST)
    with connection.cursor() as cursor:
        cursor.execute("SET LOCAL search_path = pg_catalog, public")  # Only superusers create here.

    found = of("migrations", instance.check_database())

    assert "GRANT CREATE ON SCHEMA public" in found.remedy


def test_doctor_reports_a_metadata_server_close_to_max_connections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(instance, "CONNECTIONS_WARNING_RATIO", 0.0)

    assert "max_connections" in of("connections", instance.check_database()).remedy


def test_doctor_reports_a_check_that_raises_and_still_runs_the_others(
    monkeypatch: pytest.MonkeyPatch, settings: Settings, call: Call
) -> None:
    def out_of_room(*_: object) -> Any:
        raise OSError(28, "No space left on device")

    def defect() -> Any:
        raise ZeroDivisionError("oh")

    monkeypatch.setattr(connectivity, "check_servers", out_of_room)
    monkeypatch.setattr(keys, "check_keys", defect)
    found = {each.title: each for each in run.run_checks()}
    assert "No space left" in found["databases"].detail
    assert "ZeroDivisionError: oh" in found["keys"].detail
    assert found["upkeep"].level is Level.WARNING


def test_doctor_reports_an_empty_encryption_key_as_a_configuration_problem(settings: Settings) -> None:
    settings.ENCRYPTION_KEYS = []
    assert list(keys.check_keys()) == []
    assert of("configuration", instance.check_configuration()).detail.startswith("ENCRYPTION_KEY")


def test_doctor_counts_and_names_stored_secrets_that_cannot_be_decrypted(
    make_database: Any, settings: Settings
) -> None:
    for number in range(7):
        make_database("postgresql://h/x", f"db{number}")
    Database.objects.filter(name__lt="db6").update(sealed_url="gAAAA")

    found = of("keys", keys.check_keys())

    assert found.detail.startswith("6 of 7 stored secrets cannot be decrypted: the URL of database 'db0'")
    assert "and 1 more" in found.detail
    assert f"{settings.PGBR_HOME}/keys/encryption" in found.remedy


def test_doctor_does_not_take_the_key_of_a_repair_for_a_migration(db) -> None:
    CloneRepair.objects.create(sealed_key="gAAAA")
    assert "key or rows of a repair" in of("keys", keys.check_keys()).detail


def test_doctor_warns_of_low_open_file_and_process_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    few = {resource.RLIMIT_NOFILE: (64, 64), resource.RLIMIT_NPROC: (50, 50)}
    monkeypatch.setattr(resource, "getrlimit", few.__getitem__)

    found = host.check_limits()

    assert found.level is Level.WARNING
    assert "limit is 64" in found.detail
    assert "50 processes" in found.detail
    assert "ulimit -n" in found.remedy
    assert "ulimit -u" in found.remedy


@pytest.mark.parametrize(
    ("free", "level"), [(10**7, Level.FAILED), (5 * 10**8, Level.WARNING)], ids=["none", "little"]
)
def test_doctor_reports_low_disk_space_for_temporary_backup_and_embedded_data(
    monkeypatch: pytest.MonkeyPatch, settings: Settings, tmp_path: Path, free: int, level: Level
) -> None:
    settings.SCRATCH_FOLDER = settings.BACKUP_FOLDER = tmp_path
    usage = shutil.disk_usage(tmp_path)._replace(free=free)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: usage)

    found = {each.title: each.level for each in host.check_machine([])}

    assert [found[name] for name in ("scratch folder", "backup folder", "embedded data")] == [level] * 3
    default_storage()
    assert {each.title: each.level for each in connectivity.check_storages()}[
        "storage 'local folder'"
    ] is level


def test_doctor_warns_if_the_backup_role_cannot_read_every_table(make_database: Any) -> None:
    server = test_servers.get(17)
    url = server.create_database("doctor_lacks", owner="postgres")
    make_database(server.url("doctor_lacks"), "lacking")
    assert url
    try:
        import psycopg

        with psycopg.connect(server.superuser_url("doctor_lacks"), autocommit=True) as conn:
            conn.execute("CREATE TABLE private_things (a int)")
        found = next(connectivity.check_servers(host.find_toolsets()))
    finally:
        server.drop_database("doctor_lacks")

    assert (found.level, "SELECT on table public.private_things" in found.detail) == (Level.WARNING, True)
    assert "pg_read_all_data" in found.remedy


def test_doctor_counts_an_encrypted_client_key_among_the_decryptable_secrets(make_database: Any) -> None:
    make_database("postgresql://h/x", "one", sealed_client_key=encrypt("pem"))

    (found,) = keys.check_keys()

    assert "all 2 stored" in found.detail


def test_doctor_database_check_reports_an_unusable_temporary_directory(
    make_database: Any, settings: Settings, tmp_path: Path
) -> None:
    settings.SCRATCH_FOLDER = tmp_path / "no-folder"
    settings.SCRATCH_FOLDER.write_text("")
    make_database("postgresql://u:pw@127.0.0.1:1/x", "one")

    (found,) = connectivity.check_servers([])

    assert (found.title, "temporary directory" in found.detail) == ("database 'one'", True)
