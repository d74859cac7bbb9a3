"""The readable files of a backup hold neither its database's settings nor other applications' secrets."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from jobs.backup.enqueue import backup_at_once
from jobs.catalog.artifact import backup_files
from jobs.catalog.encryption import set_encryption
from jobs.catalog.importing.importer import import_backups
from jobs.databases.registration import check_connection
from jobs.history.listing import find_job
from jobs.models import BackupJob, Database, Storage
from jobs.restore.enqueue import RestoreOrder, enqueue_restore
from schedules import services as schedules
from schedules.spec import Plan, Target
from tests import servers
from tests.dashboard.management.conftest import call as call
from tests.jobs.restore.conftest import Restores, completed, number
from tests.jobs.restore.conftest import restores as restores
from tests.jobs.restore.encrypted import KEY, PUBLIC, copy_to
from tests.jobs.restore.encrypted import vault as vault
from tests.schedules.conftest import RARELY
from tests.setups.judges import Place

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

SHOP = """
CREATE ROLE readers;
CREATE ROLE web LOGIN PASSWORD 'web' IN ROLE readers;
CREATE ROLE watcher LOGIN PASSWORD 'watcher' IN ROLE pg_monitor;
CREATE ROLE "other ""app"";
" LOGIN PASSWORD 'other';
ALTER ROLE "other ""app"";
" SET app.signing TO 'foreign;
ALTER ROLE web WITH ''value';
ALTER ROLE watcher SET app.signing TO 'foreign';
ALTER ROLE web SET work_mem TO '7MB';
CREATE TABLE orders AS SELECT 1 AS n;
ALTER TABLE orders OWNER TO app;
GRANT SELECT ON orders TO readers;
ALTER DATABASE shop SET app.signing TO 'marker1';
ALTER ROLE app IN DATABASE shop SET app.signing TO 'marker2';
COMMENT ON DATABASE shop IS 'marker3';
"""
SETTINGS = """SELECT string_agg(setconfig::text, ' ' ORDER BY setrole) FROM pg_db_role_setting
    WHERE setdatabase = (SELECT oid FROM pg_database WHERE datname = current_database())"""
HASHES = "SELECT json_object_agg(rolname, rolpassword) FROM pg_authid WHERE rolpassword IS NOT NULL"


@pytest.fixture(scope="module")
def server() -> Iterator[servers.TestServer]:
    running = servers.private(17)
    running.create_database("shop")
    running.execute(SHOP, "shop")
    yield running
    servers.discard(running)


@pytest.fixture
def database(restores: Restores, server: servers.TestServer) -> Database:
    return restores.backups.register(server.superuser_url("shop"), "shop")


def readable(*storages: Storage) -> bytes:
    files = [path for storage in storages for path in Path(storage.folder).rglob("*") if path.is_file()]
    assert files
    return b"".join(path.read_bytes() for path in files)


def restore(restores: Restores, server: servers.TestServer, backup: BackupJob, user: str, **flags):
    name = restores.name()
    order = RestoreOrder(restores.at(server, name, user), "new", name, flags, backup, keys=[KEY])
    return completed(restores.finish(enqueue_restore(order, by=backup.user)))


@pytest.mark.parametrize("dump_format", ["custom", "plain"])
def test_settings_are_encrypted_and_return_from_an_imported_copy(
    restores, server, database, vault, folder, superuser, dump_format
):
    backup = restores.backups.of(database, {"format": dump_format}, vault)
    copy_to(folder, backup)
    assert b"marker" not in readable(vault, folder)

    BackupJob.objects.all().delete()
    import_backups(folder, database.user, by=superuser)
    row = restore(restores, server, BackupJob.objects.get(), servers.SUPERUSER)

    assert number(server, row.target_name, SETTINGS) == "{app.signing=marker1} {app.signing=marker2}"


@pytest.mark.parametrize("dump_format", ["custom", "plain"])
def test_a_manifest_of_an_earlier_release_still_gives_the_settings(
    restores, server, database, vault, dump_format
):
    backup = restores.backups.of(database, {"format": dump_format}, vault)
    backup.manifest.pop("encrypted_settings", None)
    backup.manifest["database"]["settings"] = {"app.signing": "marker1"}
    backup.save()

    row = restore(restores, server, backup, servers.SUPERUSER)

    assert "marker1" in number(server, row.target_name, SETTINGS)


def test_a_new_copy_of_an_earlier_archive_lacks_the_settings(restores, database, vault, folder):
    backup = restores.backups.of(database, {}, vault)
    backup.manifest["database"]["settings"] = {"app.signing": "marker1"}
    backup.save()

    copy_to(folder, backup)

    assert b"marker" not in readable(folder)


def test_no_report_has_the_value_of_a_custom_setting(restores, server, database, vault):
    backup = restores.backups.of(database, {}, vault)
    row = restore(restores, server, backup, servers.RESTORER, no_owner=True)

    assert '"signing"' in str(row.warnings)
    reports = [find_job(row.user, row.id).as_dict(), find_job(row.user, backup.id).as_dict()]
    reports += [check_connection(database), Database.objects.get(pk=database.pk).facts]
    assert "marker" not in json.dumps(reports, default=str)


def test_only_an_encrypted_backup_has_the_secrets_of_other_roles(
    restores, server, database, folder, superuser
):
    hashes = number(server, "shop", HASHES)
    backup = restores.backups.of(database, {}, folder)

    saved = restores.backups.read(backup, f"{backup.storage_key}.globals.sql").decode()
    assert {name for name, value in hashes.items() if value in saved} == {"app", "restorer", "web"}
    assert "foreign" not in saved
    assert "work_mem" in saved

    set_encryption(folder, [PUBLIC], by=superuser)
    backup = restores.backups.of(database, {}, folder)
    saved = backup_files(backup, keys=[KEY])[0].globals_sql().decode()
    assert all(value in saved for value in hashes.values())


def test_a_restore_names_the_login_that_it_creates_without_its_password(restores, server, database, tmp_path):
    """The catalogs do not record grants to predefined roles, so the backup takes `watcher` for a stranger."""
    server.execute("GRANT SELECT ON orders TO pg_monitor", "shop")
    backup = restores.backups.of(database, {})
    server.execute("REVOKE SELECT ON orders FROM pg_monitor", "shop")
    other = servers.private(17)
    try:
        row = restore(restores, other, backup, servers.SUPERUSER, missing_roles="create")

        created = number(other, "postgres", HASHES)
        assert created["web"] == number(server, "shop", HASHES)["web"]
        assert "watcher" not in created
        assert "These logins return without a password: watcher." in str(row.warnings)
        assert "These roles return without their settings: watcher." in str(row.warnings)
        (tmp_path / "roles.sql").write_bytes(
            restores.backups.read(backup, f"{backup.storage_key}.globals.sql")
        )
        other.execute("ALTER ROLE watcher PASSWORD 'new'")
        Place(other, "postgres").run("psql", f"--file={tmp_path}/roles.sql")
        assert "watcher" in number(other, "postgres", HASHES)
        assert number(other, "postgres", "SELECT count(*) FROM pg_roles WHERE rolname ^@ 'other'") == 1
    finally:
        restores.made.clear()
        servers.discard(other)


def test_the_hash_of_the_first_superuser_is_saved_only_if_it_owns_something(restores, server, database):
    server.execute("CREATE TABLE notes ()", "shop")
    backup = restores.backups.of(database, {})
    server.execute("DROP TABLE notes", "shop")

    saved = restores.backups.read(backup, f"{backup.storage_key}.globals.sql").decode()
    assert number(server, "shop", HASHES)[servers.SUPERUSER] in saved


@pytest.mark.parametrize("encrypted_by", ["own storage", "schedule", "schedule's storage"])
def test_a_manual_backup_is_encrypted_like_the_others(restores, database, vault, folder, call, encrypted_by):
    backups, user = restores.backups, database.user
    if encrypted_by == "own storage":
        database.storage = vault
        database.save()
    else:
        options = {"seal_to": PUBLIC} if encrypted_by == "schedule" else {"storages": [Target(vault)]}
        schedules.create(database, Plan("nightly", RARELY, **options), by=user)

    assert backups.artifact(backups.of(database, {}, folder)).startswith(b"age-encryption")
    job_id, _ = backup_at_once(database, by=user)
    assert backup_at_once(database, by=user) == (job_id, False)
    assert backups.artifact(backups.finish(job_id)).startswith(b"age-encryption")
    arguments = ("shop", "--storage", folder.name, "--accept=unencrypted", "--json", "--user", user.username)
    (job,) = call("enqueue_backup", *arguments).objects
    assert backups.artifact(backups.finish(job["id"])).startswith(b"PGDMP")
