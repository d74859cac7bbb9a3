"""A backup's messages about missing or stored role passwords, and about row security."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg
import pytest
from django.urls import reverse

from dashboard.health.doctor.connectivity import check_storages
from dashboard.management.results import format_result
from jobs.catalog.encryption import set_encryption
from jobs.history.listing import find_job
from jobs.models import BackupJob
from jobs.runtime.finding import Level
from pgbr.crypto import age
from pgbr.postgres.introspect import server as introspection
from tests import servers
from tests.jobs.backup.conftest import Backups

ROLES = """
CREATE ROLE readers;
CREATE ROLE web LOGIN PASSWORD 'x' IN ROLE readers;
CREATE ROLE stranger LOGIN PASSWORD 'x';
CREATE ROLE reader LOGIN PASSWORD 'x' IN ROLE pg_read_all_data;
CREATE TABLE orders AS SELECT 1 AS n;
ALTER TABLE orders OWNER TO app;
GRANT SELECT ON orders TO readers;
"""
HASHES = "contain the password hashes"


@pytest.fixture(scope="module")
def server() -> Iterator[servers.TestServer]:
    running = servers.private(17)
    try:
        running.create_database("shop")
        running.execute(ROLES, "shop")
        yield running
    finally:
        servers.discard(running)


def saved_roles(backups: Backups, row: BackupJob) -> str:
    return backups.read(row, f"{row.storage_key}.globals.sql").decode()


def test_a_backup_without_passwords_lists_the_logins_and_has_no_warning(backups, server, client):
    row = backups.take(server.url("shop"), {})
    assert (row.warnings, row.manifest["role_passwords"]) == ([], False)
    logins = "need a password: app, reader, restorer and web."
    client.force_login(backups.user)
    assert logins in client.get(reverse("admin:jobs_backupjob_change", args=[row.id])).text
    assert logins in format_result(find_job(backups.user, row.id))


def test_roles_are_saved_without_passwords_if_reading_those_fails(backups, server, monkeypatch):
    """This imitates a provider that denies pg_authid to a role whose privileges allow it."""
    check = "pg_catalog.has_table_privilege('pg_catalog.pg_authid', 'SELECT')"
    monkeypatch.setattr(introspection, "FACTS_QUERY", introspection.FACTS_QUERY.replace(check, "true"))
    row = backups.take(server.url("shop"), {})
    assert (row.warnings, row.manifest["role_passwords"]) == ([], False)
    assert "CREATE ROLE web" in saved_roles(backups, row)
    assert "web" in row.manifest["logins_without_passwords"]


def test_an_unencrypted_storage_with_password_hashes_is_reported(backups, server, folder, superuser, client):
    def reported() -> list[bool]:
        found = [one for one in check_storages() if HASHES in one.detail]
        assert all(one.level is Level.WARNING for one in found)
        return [
            bool(found),
            HASHES in client.get(reverse("admin:jobs_storage_change", args=[folder.pk])).text,
        ]

    client.force_login(superuser)
    backups.take(server.url("shop"), {})
    assert reported() == [False, False]
    url = server.url("shop", "reader", "x")
    exposed = backups.take(url, {})
    assert "SCRAM-SHA-256$" in saved_roles(backups, exposed)
    assert reported() == [True, True]
    set_encryption(folder, [age.public_key(age.generate_key())], by=superuser)
    assert backups.take(url, {}).manifest["role_passwords"] is True
    exposed.copies.all().delete()
    assert reported() == [False, False]


def test_the_owner_of_a_table_that_forces_row_security_is_advised_bypassrls(backups, server):
    server.execute("CREATE ROLE tenant LOGIN PASSWORD 'x'")
    server.create_database("tenants", "tenant")
    url = server.url("tenants", "tenant", "x")
    with psycopg.connect(url) as session:
        session.execute("CREATE TABLE t AS SELECT 1 AS n")
        session.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    error = backups.take(url, {}).error
    assert "owner" not in error.partition("The role lacks BYPASSRLS")[2]
    server.execute(
        error.partition("have a PostgreSQL superuser run ")[2].rstrip(".").replace("role_name", "tenant")
    )
    assert backups.take(url, {}).manifest["fingerprint"]["kinds"]["rows"]["named"] == {"public.t": "1"}
