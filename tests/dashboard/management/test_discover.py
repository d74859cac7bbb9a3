from __future__ import annotations

import shlex
import uuid
from collections.abc import Iterator
from datetime import timedelta
from uuid import uuid4

import pytest
from django.contrib.auth.models import User
from psycopg import sql

from jobs.connections.conninfo import conninfo_for
from jobs.databases import registration
from jobs.models import Database
from schedules.models import Schedule
from tests import servers
from tests.dashboard.management.conftest import Call

MARK = f"d{uuid.uuid4().hex[:8]}_"


@pytest.fixture(scope="module")
def server() -> Iterator[servers.TestServer]:
    """With three databases, one of which the login may not use."""
    made = servers.get(17)
    for name in ("main", "crm", "locked"):
        made.create_database(MARK + name)
    locked = sql.Identifier(f"{MARK}locked")
    made.execute(sql.SQL("REVOKE ALL ON DATABASE {} FROM PUBLIC").format(locked))
    made.execute(sql.SQL("ALTER DATABASE {} OWNER TO postgres").format(locked))
    yield made
    for name in ("main", "crm", "locked"):
        made.drop_database(MARK + name)


@pytest.fixture
def main(superuser: User, server: servers.TestServer) -> Database:
    return registration.register(superuser, "main", server.url(f"{MARK}main"), by=superuser)


def test_discover_lists_a_servers_databases_and_marks_those_already_added(call: Call, main: Database) -> None:
    said = call("discover", "main")

    lines = {line.split()[0]: line for line in said.out.splitlines() if line.startswith(MARK)}
    assert said.code == 0
    assert lines[f"{MARK}main"].endswith("added as main")
    assert lines[f"{MARK}crm"].endswith("-")
    assert " MB" in lines[f"{MARK}crm"]
    assert "CONNECT privilege" in lines[f"{MARK}locked"]
    assert Database.objects.count() == 1


def test_discover_json_prints_one_object_per_database(call: Call, main: Database) -> None:
    found = {one["name"]: one for one in call("discover", "main", "--json").objects}

    crm = found[f"{MARK}crm"]
    assert crm.pop("size") > 1_000_000
    assert crm == {"name": f"{MARK}crm", "registered_as": None, "reason": ""}
    assert found[f"{MARK}main"]["registered_as"] == "main"
    assert found[f"{MARK}locked"]["size"] is None


def test_discover_add_registers_each_named_database_only_once(call: Call, main: Database) -> None:
    said = call("discover", "main", "--add", f"{MARK}crm", f"{MARK}main", "--json")

    row = Database.objects.get(name=f"main-{MARK}crm")
    assert said.objects == [{"id": str(row.id), "name": row.name, "dbname": f"{MARK}crm"}]
    assert conninfo_for(row).dbname == f"{MARK}crm"
    again = call("discover", "main", "--add", f"{MARK}crm")
    assert (again.code, Database.objects.count()) == (0, 2)
    assert "already added" in again.out


def test_discover_all_adds_only_databases_that_the_role_can_connect_to(call: Call, main: Database) -> None:
    said = call("discover", "main", "--all")

    assert said.code == 0
    assert f"{MARK}crm as main-{MARK}crm" in said.out
    assert not Database.objects.filter(name__contains=f"{MARK}locked").exists()


@pytest.mark.parametrize(
    ("name", "expected"),
    [("nowhere", "has no database"), (f"{MARK}locked", "CONNECT privilege")],
    ids=["nowhere", "locked"],
)
def test_discover_add_adds_nothing_if_one_database_is_missing_or_inaccessible(
    call: Call, main: Database, name: str, expected: str
) -> None:
    said = call("discover", "main", "--add", f"{MARK}crm", name)

    assert said.code == 2
    assert expected in said.err
    assert Database.objects.count() == 1


def test_discover_rejects_an_unknown_database_and_another_users_database(
    call: Call, main: Database, user: User
) -> None:
    assert call("discover", "nowhere").code == 2
    said = call("discover", "main", "--user", user.username)
    assert said.code == 2
    assert "There is no database named 'main'" in said.err


def test_discover_escapes_control_characters_in_database_names(
    call: Call, main: Database, server: servers.TestServer
) -> None:
    server.create_database(f"{MARK}\x1b[31m")
    try:
        said = call("discover", "main")
    finally:
        server.drop_database(f"{MARK}\x1b[31m")

    assert f"{MARK}\\x1b[31m" in said.out
    assert "\x1b" not in said.out


@pytest.fixture
def nightly(call: Call, main: Database) -> None:
    said = call("add_schedule", "nightly", "--database", "main", "--cron", "30 2 * * *")
    assert said.code == 0, said.err


def crons(name: str) -> list[str]:
    return [row.cron_expression for row in Schedule.objects.filter(database__name=name, enabled=True)]


def test_one_step_adds_and_schedules_databases(call: Call, nightly: None) -> None:
    add = ("discover", "main", "--add", f"{MARK}crm", "--schedule")
    assert call(*add, "nihgtly").code == 2
    assert Database.objects.count() == 1

    for _ in range(2):
        said = call(*add, "nightly")
        assert said.code == 0, said.err
        assert "No schedule" not in said.err
        assert crons("main") == crons(f"main-{MARK}crm") == ["30 2 * * *"]


def test_unscheduled_databases_are_named_and_the_advice_schedules_them(call: Call, nightly: None) -> None:
    warning = f"No schedule backs up main-{MARK}crm."
    assert warning in call("discover", "main", "--add", f"{MARK}crm").err
    said = call("edit_database", "main", "--discovery-schedule", "nightly")
    assert warning in said.err

    advice = shlex.split(said.err.split("`")[1].partition(" database ")[2])
    assert call(*advice).code == 0
    assert crons(f"main-{MARK}crm") == ["30 2 * * *"]
    assert Database.objects.count() == 2


def test_a_database_that_is_only_a_target_gets_no_schedule(call: Call, nightly: None) -> None:
    call("discover", "main", "--add", f"{MARK}crm")
    call("edit_database", f"main-{MARK}crm", "--target-only")

    assert call("discover", "main", "--schedule", "nightly").code == 0
    assert Schedule.objects.count() == 1


@pytest.mark.parametrize("change", [{"enabled": False}, {"flags": {"schema_only": True}}])
def test_a_schedule_that_backs_up_no_rows_does_not_count(call, nightly, change):
    call("discover", "main", "--add", f"{MARK}crm", "--schedule", "nightly")
    Schedule.objects.exclude(name="nightly").update(cron_expression="0 1 * * *", **change)

    assert call("discover", "main", "--schedule", "nightly").code == 0
    assert "30 2 * * *" in crons(f"main-{MARK}crm")


def test_the_advice_does_not_name_a_schedule_that_cannot_be_copied(call, nightly):
    Schedule.objects.update(flags={"schemas": ["public"]})
    call("discover", "main", "--add", f"{MARK}crm")

    said = call("edit_database", "main", "--discovery-schedule", "nightly")

    assert "discover main --schedule SCHEDULE" in said.err


@pytest.mark.parametrize("is_first_a_target", [False, True])
def test_a_database_that_was_added_twice_gets_one_schedule(call, nightly, is_first_a_target):
    call("discover", "main", "--add", f"{MARK}crm")
    Database.objects.exclude(name="main").update(target_only=is_first_a_target)
    second = Database.objects.get(name=f"main-{MARK}crm")
    second.pk, second.name, second.target_only = uuid4(), "again", False
    second.created_at += timedelta(seconds=1)
    second.save(force_insert=True)

    for _ in range(2):
        assert call("discover", "main", "--schedule", "nightly").code == 0
    scheduled = Schedule.objects.exclude(name="nightly").get().database.name
    assert scheduled == ("again" if is_first_a_target else f"main-{MARK}crm")


def test_a_copied_schedule_makes_full_backups_and_its_exclusions_are_named(call, nightly):
    add = ("discover", "main", "--add", f"{MARK}crm", "--schedule")
    assert call(*add, "").code == 2
    assert (Database.objects.count(), Schedule.objects.count()) == (1, 1)

    Schedule.objects.update(flags={"schemas": ["public"], "exclude_table_data": ["audit_log"]})
    said = call(*add, "nightly")
    assert "without rows of audit_log" in said.err
    assert "schemas" not in Schedule.objects.exclude(name="nightly").get().flags
    assert crons(f"main-{MARK}crm") == ["30 2 * * *"]
