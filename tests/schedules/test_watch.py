"""Auto-discovery adds each new database once, with a schedule, and reports databases that disappear."""

from __future__ import annotations

import uuid
from collections.abc import Iterator
from datetime import timedelta
from typing import Any

import pytest
from django.contrib.auth.models import User
from django.db import connection, connections
from django.db.models.functions import Now

from jobs.access.secrets import encrypt
from jobs.connections.conninfo import conninfo_for
from jobs.databases import discovery
from jobs.models import Database
from pgbr.postgres.introspect.databases import ListedDatabase
from pgbr.postgres.servers.free_port import free_port
from schedules import auto_discovery, services
from schedules.models import Schedule
from schedules.retention import Policy
from tests import servers
from tests.at_once import at_once
from tests.workers import database_url

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


class Server:
    """Databases on a real server that other tests share. This test's names begin with `mark`."""

    def __init__(self) -> None:
        self.real = servers.get(17)
        self.mark = f"w{uuid.uuid4().hex[:8]}_"
        self.made: set[str] = set()

    def make(self, name: str) -> str:
        self.made.add(f"{self.mark}{name}")
        self.real.create_database(f"{self.mark}{name}")
        return f"{self.mark}{name}"

    def drop(self, name: str) -> None:
        self.real.drop_database(f"{self.mark}{name}")


@pytest.fixture
def server() -> Iterator[Server]:
    made = Server()
    yield made
    for name in made.made:
        made.real.drop_database(name)


@pytest.fixture
def watched(user: User, server: Server) -> Database:
    url = server.real.url(server.make("main"))
    include = [f"{server.mark}*"]
    return Database.objects.create(
        user=user, name="main", sealed_url=encrypt(url), watch=True, watch_include=include
    )


@pytest.fixture
def nightly(watched: Database, user: User) -> Schedule:
    plan = services.Plan(
        name="nightly", cron_expression="30 2 * * *", timezone="Europe/Berlin", flags={"format": "plain"},
        enabled=False, policy=Policy(keep_daily=7), ping_success_url="https://example.com/ping",
    )  # fmt: skip
    schedule = services.create(watched, plan, by=user)
    Database.objects.filter(id=watched.id).update(watch_schedule_id=schedule.id)
    return schedule


def scan_now(database: Database) -> dict[str, Any]:
    """Scan the server even if no scan is due, and return the result."""
    Database.objects.filter(id=database.id).update(watched_at=None)
    assert auto_discovery.scan_due_servers() == 1
    database.refresh_from_db()
    assert isinstance(database.watched, dict)
    return database.watched


def registered_dbnames(server: Server) -> set[str]:
    """Return the server-side names of the registered databases, without the prefix."""
    rows = Database.objects.select_related("user")
    return {conninfo_for(row).dbname.removeprefix(server.mark) for row in rows}


def test_auto_discovery_adds_new_databases_with_a_copy_of_the_template_schedule(
    watched: Database, nightly: Schedule, server: Server
) -> None:
    crm = server.make("crm")
    for model in (Database, Schedule):
        model.objects.update(managed_by="pgbr.toml")

    seen = scan_now(watched)

    row = Database.objects.get(name=f"main-{crm}")
    assert conninfo_for(row).dbname == crm
    copy = Schedule.objects.get(database=row)
    assert (copy.name, copy.enabled, copy.user) == (f"nightly main-{crm}", True, watched.user)
    assert copy.next_run_at is not None
    plan, original = services.plan_of(copy), services.plan_of(nightly)
    assert (plan.cron_expression, plan.timezone, plan.flags) == (
        "30 2 * * *",
        "Europe/Berlin",
        {"format": "plain"},
    )
    assert (plan.policy, plan.ping_success_url) == (original.policy, "")
    assert (seen["new"], seen["problems"], seen["vanished"]) == ([row.name], [], [])
    assert scan_now(watched)["new"] == []
    assert Schedule.objects.count() == 2
    # The file does not define the copies, so `apply_config --prune` must not delete them.
    clone = services.clone(nightly, "clone", by=watched.user)
    assert [each.managed_by for each in (row, copy, clone)] == ["", "", ""]


def test_auto_discovery_applies_include_and_exclude_patterns(watched: Database, server: Server) -> None:
    for name in ("shop_a", "shop_b", "shop_b_test", "crm"):
        server.make(name)
    Database.objects.filter(id=watched.id).update(
        watch_include=[f"{server.mark}shop_*"], watch_exclude=["*_test", f"{server.mark}SHOP_A"]
    )

    scan_now(watched)
    assert registered_dbnames(server) == {"main", "shop_a", "shop_b"}


def test_auto_discovery_without_patterns_adds_every_connectable_database(
    watched: Database, server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    listed = [
        ListedDatabase(name, True, closed, True) for name, closed in (("a", False), ("b", False), ("c", True))
    ]
    monkeypatch.setattr(discovery, "list_databases", lambda _: listed)
    Database.objects.filter(id=watched.id).update(watch_include=[])

    scan_now(watched)
    assert registered_dbnames(server) == {"main", "a", "b"}


def test_auto_discovery_reports_a_dropped_database_until_it_exists_again(
    watched: Database, server: Server
) -> None:
    crm = server.make("crm")
    scan_now(watched)
    server.drop("crm")

    assert scan_now(watched)["vanished"] == [[f"main-{crm}", crm]]
    assert registered_dbnames(server) == {"main", "crm"}
    server.make("crm")
    assert scan_now(watched)["vanished"] == []
    assert Database.objects.count() == 2


def test_discovery_omits_excluded_other_user_and_other_server_databases_from_missing(
    watched: Database, server: Server, other_user: User, user: User
) -> None:
    gone = server.real.url(f"{server.mark}gone_test")
    Database.objects.create(user=user, name="gone", sealed_url=encrypt(gone))
    Database.objects.create(user=other_user, name="theirs", sealed_url=encrypt(server.real.url("theirs")))
    elsewhere = f"postgresql://app@127.0.0.1:{free_port()}/{server.mark}x"
    Database.objects.create(user=user, name="elsewhere", sealed_url=encrypt(elsewhere))

    assert scan_now(watched)["vanished"] == [["gone", f"{server.mark}gone_test"]]
    Database.objects.filter(id=watched.id).update(watch_exclude=["*_test"])
    assert scan_now(watched)["vanished"] == []


def test_auto_discovery_does_not_add_a_manually_removed_database_again(
    watched: Database, server: Server
) -> None:
    crm = server.make("crm")
    scan_now(watched)
    Database.objects.get(name=f"main-{crm}").delete()

    assert scan_now(watched)["left"] == [crm]
    assert scan_now(watched)["left"] == [crm]
    assert registered_dbnames(server) == {"main"}
    server.drop("crm")
    assert scan_now(watched)["left"] == []
    server.make("crm")
    assert scan_now(watched)["new"] == [f"main-{crm}"], "another database of that name"


def test_auto_discovery_does_not_add_the_pgbr_metadata_database(user: User) -> None:
    own = connection.settings_dict["NAME"]
    url = database_url().rpartition("/")[0] + "/postgres"
    row = Database.objects.create(
        user=user, name="house", sealed_url=encrypt(url), watch=True, watch_include=["postgres", own]
    )

    seen = scan_now(row)
    assert seen["problems"] == []
    assert Database.objects.count() == 1
    assert own in {one.name for one in discovery.discover(row, by=user)}


def test_auto_discovery_reports_an_unreachable_server_and_keeps_known_databases(
    watched: Database, server: Server
) -> None:
    server.make("crm")
    known = scan_now(watched)["known"]
    away = f"postgresql://app:hunter2@127.0.0.1:{free_port()}/x"
    Database.objects.filter(id=watched.id).update(sealed_url=encrypt(away))

    seen = scan_now(watched)
    assert "refused" in seen["problems"][0]
    assert "hunter2" not in str(seen)
    assert seen["known"] == known
    assert seen["vanished"] == []


@pytest.mark.parametrize(
    "partial",
    [
        {"tables": ["orders"]},
        {"schemas": ["sales"]},
        {"schema_only": True},
        {"data_only": True, "disable_triggers": True},
        {"section": ["pre-data"]},
        {"exclude_table_data": ["*"]},
    ],
)
def test_discovered_database_gets_full_backups_from_a_template_with_partial_ones(
    watched: Database, nightly: Schedule, server: Server, partial: dict[str, object]
) -> None:
    server.make("crm")
    Schedule.objects.update(flags={"format": "tar", **partial})

    assert scan_now(watched)["problems"] == []

    assert Schedule.objects.exclude(pk=nightly.pk).get().flags == {"format": "tar"}


def test_auto_discovery_adds_no_database_while_the_template_schedule_is_invalid(
    watched: Database, nightly: Schedule, server: Server
) -> None:
    crm = server.make("crm")
    Schedule.objects.filter(id=nightly.id).update(cron_expression="nonsense")

    seen = scan_now(watched)
    assert (seen["new"], Database.objects.count()) == ([], 1)
    assert crm in seen["problems"][0]
    Schedule.objects.filter(id=nightly.id).update(cron_expression="@daily")
    assert scan_now(watched)["new"] == [f"main-{crm}"]


def test_auto_discovery_reports_a_deleted_template_schedule_and_adds_the_database(
    watched: Database, nightly: Schedule, server: Server
) -> None:
    server.make("crm")
    services.delete(nightly, by=watched.user)

    seen = scan_now(watched)
    assert len(seen["new"]) == 1
    assert "template schedule was deleted" in seen["problems"][0]


def test_auto_discovery_rescans_a_server_about_hourly_and_only_while_enabled(watched: Database) -> None:
    assert auto_discovery.scan_due_servers() == 1
    assert auto_discovery.scan_due_servers() == 0
    Database.objects.update(watched_at=Now() - timedelta(minutes=51))
    assert auto_discovery.scan_due_servers() == 1
    Database.objects.update(watched_at=None, watch=False)
    assert auto_discovery.scan_due_servers() == 0


def test_interrupted_auto_discovery_scan_is_retried_within_ten_minutes(
    watched: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auto_discovery, "_scan_server", lambda _: None)
    assert auto_discovery.scan_due_servers() == 1
    assert auto_discovery.scan_due_servers() == 0
    watched.refresh_from_db()
    assert watched.watched_at is not None
    Database.objects.update(watched_at=watched.watched_at - timedelta(minutes=10))
    assert auto_discovery.scan_due_servers() == 1


def test_three_concurrent_workers_run_the_auto_discovery_scan_only_once(
    watched: Database, server: Server
) -> None:
    server.make("crm")

    assert sorted(at_once(3, auto_discovery.scan_due_servers)) == [0, 0, 1]
    assert registered_dbnames(server) == {"main", "crm"}


def test_auto_discovery_holds_no_metadata_connection_while_querying_a_server(
    watched: Database, monkeypatch: pytest.MonkeyPatch
) -> None:
    own, held = connections["default"], []

    def ask(_: Any) -> discovery.ServerListing:
        held.append(own.connection)
        return discovery.ServerListing([], "")

    monkeypatch.setattr(discovery, "fetch_listing", ask)
    scan_now(watched)
    assert held == [None]


@pytest.mark.parametrize(
    "change", [{"watch": False}, {"sealed_url": encrypt("postgresql://u@elsewhere.test/x")}]
)
def test_auto_discovery_adds_nothing_if_disabled_or_url_changed_during_the_scan(
    watched: Database, monkeypatch: pytest.MonkeyPatch, change: dict[str, Any]
) -> None:
    def ask(_: Any) -> discovery.ServerListing:
        Database.objects.update(**change)
        return discovery.ServerListing(
            [ListedDatabase(watched.watch_include[0].rstrip("*"), True, False, True)], ""
        )

    monkeypatch.setattr(discovery, "fetch_listing", ask)
    auto_discovery.scan_due_servers()
    assert Database.objects.count() == 1


@pytest.mark.parametrize("value", [[], "x", 3, {"known": "x", "vanished": {}}, {"known": [[1], {}, 3]}])
def test_auto_discovery_tolerates_malformed_json_in_its_stored_state(
    watched: Database, server: Server, value: Any
) -> None:
    server.make("crm")
    Database.objects.update(watched=value, watch_exclude=value)

    assert len(scan_now(watched)["new"]) == 1
