"""What is said when pgbr's own database or its home cannot be used: one line, with what to do."""

from __future__ import annotations

import logging
from collections.abc import Callable
from pathlib import Path

import pytest
from django.db import DatabaseError, connection, transaction

from jobs.db.connections import describe_outage, is_outage
from jobs.pgtools.error_messages import find_hint
from jobs.worker.upkeep import TaskLoop, UpkeepTask
from pgbr.embedded.home import Config
from pgbr.keys import get_or_create_key
from pgbr.postgres.os_user import LocalServerError
from tests.management.conftest import Call, call

__all__ = ["call"]


def read_only() -> None:
    with connection.cursor() as cursor:
        cursor.execute("SET TRANSACTION READ ONLY")


def asked(statement: str) -> Callable[[], None]:
    def ask() -> None:
        with transaction.atomic(), connection.cursor() as cursor:
            cursor.execute(statement)

    return ask


@pytest.mark.django_db
@pytest.mark.parametrize("command", ["migrate", "login_link"])
def test_commands_on_a_read_only_database_end_with_one_line(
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
def test_a_worker_says_why_it_cannot_work_and_what_to_do(statement: str, advice: str) -> None:
    read_only()

    with pytest.raises(DatabaseError) as caught:
        asked(statement)()

    assert is_outage(caught.value)
    said = describe_outage(caught.value)
    assert said.startswith("cannot use the metadata database")
    assert advice in said
    assert "\n" not in said


@pytest.mark.django_db
def test_a_database_that_answers_amiss_is_not_called_back_each_time(
    caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "close", lambda: None)
    duty = UpkeepTask("one", asked("SELECT * FROM nowhere"), 0.0)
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


def test_a_home_that_is_no_folder_is_named(tmp_path: Path) -> None:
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
def test_refused_logins_say_what_to_do(said: str, advice: str) -> None:
    assert advice in find_hint(said)
