"""A restore is retried although its work is done, because its worker died before it recorded the final
status. The tests simulate this by resetting the status."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import psycopg
import pytest

from jobs.models import BackupJob
from jobs.queue.job import Job
from jobs.target import destination
from jobs.undo.operations import drop_previous
from tests import servers
from tests.jobs.backup.conftest import Source
from tests.jobs.restore.conftest import Restores, completed, databases, number
from tests.jobs.restore.helpers import again

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

COUNT = "SELECT count(*) FROM orders"
NO_OID = 4_000_000_000  # belongs to no database
OID = "SELECT oid FROM pg_database WHERE datname = '{}'"


@pytest.fixture
def backup(restores: Restores, shop: Source) -> BackupJob:
    return restores.backups.take(shop.url, {}, name="shop")


@pytest.mark.parametrize(
    ("mode", "flags", "statements", "words"),
    [
        ("empty", {}, "", "verified that all objects exist"),
        ("empty", {"jobs": 2}, "", "right after the swap"),
        ("replace", {}, "CREATE TABLE orders AS SELECT 1 AS n", "right after the swap"),
    ],
)
def test_resumed_restore_that_had_finished_completes_with_a_warning_without_reloading(
    restores: Restores,
    backup: BackupJob,
    mode: str,
    flags: Mapping[str, Any],
    statements: str,
    words: str,
) -> None:
    server = servers.get(17)
    name = restores.target(server, statements)
    first = completed(restores.take(restores.at(server, name), backup, mode, name, flags))
    before = number(server, "postgres", OID.format(name))
    row = completed(again(restores, first))
    assert words in row.warnings[0]
    assert number(server, name, COUNT) == 50
    assert number(server, "postgres", OID.format(name)) == before
    assert (row.kept_name, row.kept_oid, row.landed_oid) == (
        first.kept_name,
        first.kept_oid,
        first.landed_oid,
    )
    assert sum(found.startswith(name) for found in databases(server)) == (2 if mode == "replace" else 1)


@pytest.mark.parametrize(
    ("mode", "dropped"),
    [("replace", False), ("replace", True), ("new", False)],
    ids=["kept", "dropped", "new"],
)
def test_resumed_restore_does_not_overwrite_a_database_that_another_job_replaced(
    restores: Restores, backup: BackupJob, mode: str, dropped: bool
) -> None:
    server = servers.get(17)
    name = restores.target(server, "CREATE TABLE orders AS SELECT 1 AS n")
    target = f"{name}_2" if mode == "new" else name
    connection = restores.at(server, name)
    first = completed(restores.take(connection, backup, mode, target))
    other = completed(restores.take(connection, backup, "replace", target))
    assert other.kept_oid == first.landed_oid
    if dropped:
        drop_previous(other, by=other.user)
    before = {found for found in databases(server) if found.startswith(name)}
    row = completed(again(restores, first))
    assert "right after the swap" in row.warnings[0]
    assert "been replaced or renamed" in row.warnings[1]
    assert number(server, "postgres", OID.format(target)) == other.landed_oid
    assert (row.kept_name, row.kept_oid) == (first.kept_name, first.kept_oid)
    assert {found for found in databases(server) if found.startswith(name)} == before


def test_resumed_data_only_restore_fails_instead_of_duplicating_rows(
    restores: Restores, backup: BackupJob
) -> None:
    server = servers.get(17)
    name = restores.target(server, "CREATE TABLE orders (n int)")
    first = completed(restores.take(restores.at(server, name), backup, "existing", name, {"data_only": True}))
    row = again(restores, first)
    assert row.status == "failed"
    assert "either fully restored or unchanged" in (row.error or "")
    assert number(server, name, COUNT) == 50


def test_resumed_restore_starts_over_if_its_recorded_swap_never_happened(
    restores: Restores, backup: BackupJob
) -> None:
    server = servers.get(17)
    name = restores.target(server, "CREATE TABLE orders AS SELECT 1 AS n")
    first = completed(restores.take(restores.at(server, name), backup, "replace", name))
    kept = first.kept_name
    row = completed(again(restores, first, landed_oid=NO_OID, kept_oid=NO_OID + 1, kept_name="never"))
    assert not row.warnings
    assert row.kept_oid == first.landed_oid
    assert {kept, row.kept_name, name} <= databases(server)


def test_restore_terminates_a_late_session_of_a_stale_attempt_before_writing(
    restores: Restores, backup: BackupJob, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, really, late = servers.get(17), destination.save_history, []
    name = restores.target(server)

    def remember(job: Job, *arguments: Any, **columns: Any) -> None:
        really(job, *arguments, **columns)
        url = server.url(name, servers.RESTORER)
        late.append(psycopg.connect(url, autocommit=True, application_name=f"pgbr/{job.id}"))

    monkeypatch.setattr(destination, "save_history", remember)
    completed(
        restores.take(restores.at(server, name), backup, "existing", name, {"clean": True, "if_exists": True})
    )
    with late[0] as session, pytest.raises(psycopg.OperationalError):
        session.execute("SELECT 1")
