"""One-line error messages with advice for an unusable metadata database or PGBR_HOME."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

import pytest
from django.db import DatabaseError, connection, transaction

from jobs.metadata.connections import describe_outage, is_outage
from jobs.worker.upkeep import TaskLoop, UpkeepTask
from pgbr.embedded.home import Config
from pgbr.keys import get_or_create_key
from pgbr.postgres.client.error_messages import find_hint
from pgbr.postgres.servers.os_user import LocalServerError
from tests.dashboard.management.conftest import Call, call

__all__ = ["call"]


def read_only() -> None:
    with connection.cursor() as cursor:
        cursor.execute("SET TRANSACTION READ ONLY")


def statement_runner(statement: str) -> Callable[[], None]:
    def ask() -> None:
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(statement)

    return ask


@pytest.mark.django_db
@pytest.mark.parametrize("command", ["migrate", "login_link"])
def test_commands_exit_with_2_and_advice_if_the_metadata_database_is_read_only(
    call: Call, command: str, django_user_model: object
) -> None:
    read_only()

    said = call(command, *(["--verbosity", "0"] if command == "migrate" else []))

    assert said.code == 2
    assert "read-only transaction" in said.err
    assert "manage.py doctor" in said.err


@pytest.mark.django_db
@pytest.mark.parametrize(
    ("statement", "advice"),
    [
        ("SELECT * FROM nowhere", "manage.py migrate"),
        ("SELECT coming_soon FROM job_queue", "manage.py migrate"),
        ("CREATE TABLE x (a int)", "DATABASE_URL must point to"),
    ],
    ids=["no table", "no column", "read-only"],
)
def test_outdated_or_read_only_metadata_database_is_an_outage_with_one_line_advice(
    statement: str, advice: str
) -> None:
    read_only()

    with pytest.raises(DatabaseError) as caught:
        statement_runner(statement)()

    assert is_outage(caught.value)
    said = describe_outage(caught.value)
    assert said.startswith("cannot use the metadata database")
    assert advice in said
    assert "\n" not in said


@pytest.mark.django_db
def test_maintenance_logs_a_persistent_schema_error_once_and_then_the_recovery(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "close", lambda: None)
    duty = UpkeepTask("one", statement_runner("SELECT * FROM nowhere"), 0.0)
    loop = TaskLoop([duty])

    with caplog.at_level(logging.INFO, "jobs.worker.upkeep"):
        for _ in range(3):
            duty.due = 0.0
            loop.run_once()
        told = [record.getMessage() for record in caplog.records]
        assert [("migrate" in line) for line in told] == [True]
        duty.run, duty.due = lambda: None, 0.0
        loop.run_once()

    assert caplog.records[-1].getMessage() == "the metadata database is reachable again"


def test_pgbr_home_that_is_a_file_raises_an_error_that_names_it(tmp_path: Path) -> None:
    home = tmp_path / "file"
    home.write_text("")

    with pytest.raises(LocalServerError, match=f"PGBR_HOME {home} cannot be used: .*File exists"):
        get_or_create_key(home, "secret")
    assert Config(home).owner() is None


@pytest.mark.parametrize(
    ("said", "advice"),
    [
        (
            'pg_hba.conf rejects connection for host "h", user "app", database "x", no encryption',
            "TLS mode",
        ),
        (
            'no pg_hba.conf entry for host "h", user "app", SSL encryption',
            "from this host. Add a line for it.",
        ),
        ('role "app" is not permitted to log in', "LOGIN"),
        ('too many connections for role "app"', "run fewer jobs concurrently"),
    ],
    ids=["rejected", "no entry", "no login", "no connection"],
)
def test_postgresql_login_errors_get_a_matching_hint(said: str, advice: str) -> None:
    assert advice in find_hint(said)
