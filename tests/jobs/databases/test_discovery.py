"""Discovering a server's databases, and adding each once with the same credentials, whatever its name."""

from __future__ import annotations

import time
import uuid
from collections.abc import Iterator

import psycopg
import pytest
from django.contrib.auth.models import User
from psycopg import sql

from jobs.access.secrets import encrypt
from jobs.connections.conninfo import conninfo_for
from jobs.databases import discovery, registration
from jobs.databases.discovery import DiscoveredDatabase
from jobs.databases.editing import unique_name
from jobs.models import ActivityEvent, Database, RestoreJob
from jobs.runtime.request_limits import TooManyRequests, inspection_limit
from jobs.services import NotFound, ServiceError
from pgbr.postgres.client.errors import ConnectionFailed, PgToolsError
from pgbr.postgres.introspect import databases
from pgbr.postgres.servers.free_port import free_port
from tests import servers
from tests.abuse.fakepostgres import FakePostgres
from tests.at_once import at_once

pytestmark = pytest.mark.django_db

AWKWARD = [
    'it\'s "quoted"',
    "Zoë 数据",
    "host=evil dbname=postgres",
    "a/b?c=d&e#f",
    "100%41",
    "back\\slash",
    " x ",
]


@pytest.fixture(scope="module")
def server(request):
    if getattr(request, "param", "shared") == "shared":
        yield servers.get(17)
    else:
        private = servers.private(17)
        yield private
        servers.discard(private)


class ServerDatabases:
    """Creates databases on the server whose names share a random prefix."""

    def __init__(self, server: servers.TestServer) -> None:
        self.server = server
        self.mark = uuid.uuid4().hex[:8]
        self.made: list[str] = []

    def make(self, name: str) -> str:
        self.made.append(f"{self.mark}{name}")
        self.server.create_database(self.made[-1])
        return self.made[-1]

    def of(self, found: list[DiscoveredDatabase]) -> dict[str, DiscoveredDatabase]:
        """Return only this test's databases, because other tests share the server."""
        return {one.name.removeprefix(self.mark): one for one in found if one.name.startswith(self.mark)}


@pytest.fixture
def server_databases(server: servers.TestServer) -> Iterator[ServerDatabases]:
    made = ServerDatabases(server)
    yield made
    for name in made.made:
        server.drop_database(name)


@pytest.fixture
def database(user: User, server: servers.TestServer, server_databases: ServerDatabases) -> Database:
    url = server.url(server_databases.make("shop"))
    return Database.objects.create(
        user=user, name="shop", sealed_url=encrypt(url), max_parallel=2, protected=True
    )


def test_discovery_lists_databases_with_their_sizes_and_registered_names(
    database: Database, server_databases: ServerDatabases
) -> None:
    server_databases.make("crm")

    found = server_databases.of(discovery.discover(database, by=database.user))

    assert list(found) == ["crm", "shop"]
    assert found["shop"].registered_as == "shop"
    assert found["crm"].free
    assert (found["crm"].size or 0) > 1_000_000


def test_discovery_omits_templates_and_closed_databases_and_explains_missing_connect(
    database: Database, server_databases: ServerDatabases, server: servers.TestServer
) -> None:
    closed, template, locked = (
        server_databases.make("closed"),
        server_databases.make("template"),
        server_databases.make("locked"),
    )
    half_dropped = sql.SQL("UPDATE pg_database SET datconnlimit = -2 WHERE datname = {}")
    server.execute(half_dropped.format(sql.Literal(server_databases.make("half dropped"))))
    for statement, name in (
        ("ALTER DATABASE {} ALLOW_CONNECTIONS false", closed),
        ("ALTER DATABASE {} IS_TEMPLATE true", template),
        ("REVOKE ALL ON DATABASE {} FROM PUBLIC", locked),
        ("ALTER DATABASE {} OWNER TO postgres", locked),
    ):
        server.execute(sql.SQL(statement).format(sql.Identifier(name)))

    found = server_databases.of(discovery.discover(database, by=database.user))
    server.execute(sql.SQL("ALTER DATABASE {} IS_TEMPLATE false").format(sql.Identifier(template)))

    assert list(found) == ["locked", "shop"]
    assert found["locked"].size is None
    assert "CONNECT privilege" in found["locked"].reason
    assert not found["locked"].free


@pytest.mark.parametrize(("column", "why"), [("kept_name", "kept"), ("temporary_name", "temporary")])
def test_discovery_does_not_offer_pre_restore_or_temporary_databases(
    database: Database, server_databases: ServerDatabases, column: str, why: str
) -> None:
    """Such a database is dropped later, and auto-discovery would then report it as vanished."""
    name = server_databases.make("shop_before_20260102_030405")
    RestoreJob.objects.create(user=database.user, target_name="shop", status="completed", **{column: name})

    found = server_databases.of(discovery.discover(database, by=database.user))

    assert why in found["shop_before_20260102_030405"].reason
    assert not found["shop_before_20260102_030405"].free


def test_discovery_still_lists_databases_if_the_size_query_fails(
    database: Database, server_databases: ServerDatabases, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(databases, "SIZES_QUERY", "SELECT oid, 1 / 0 FROM pg_database WHERE oid = ANY(%s)")

    found = server_databases.of(discovery.discover(database, by=database.user))
    assert (found["shop"].size, found["shop"].registered_as) == (None, "shop")


def test_concurrent_discovery_requests_of_one_user_are_limited(database: Database) -> None:
    with (
        inspection_limit.acquire(database.user),
        inspection_limit.acquire(database.user),
        pytest.raises(TooManyRequests),
    ):
        discovery.discover(database, by=database.user)


def test_discovery_recognizes_a_registered_database_under_any_spelling_of_its_host(
    database: Database, user: User, server_databases: ServerDatabases
) -> None:
    name = server_databases.make("crm")
    port = server_databases.server.port
    urls = {
        "by name": f"postgres://other@LOCALHOST:0{port}/{name}",
        "by query": f"postgresql://other@/x?host=127.0.0.1&port={port}&dbname={name}",
        "by address": f"postgresql://other@[0:0:0:0:0:0:0:1]:{port}/{name}",
    }
    for label, url in urls.items():
        row = Database.objects.create(user=user, name=label, sealed_url=encrypt(url))
        assert server_databases.of(discovery.discover(database, by=user))["crm"].registered_as == label
        row.delete()


def test_discovery_ignores_registrations_of_other_users_and_other_servers(
    database: Database, other_user: User, user: User, server_databases: ServerDatabases
) -> None:
    name = server_databases.make("crm")
    Database.objects.create(
        user=other_user, name="theirs", sealed_url=encrypt(server_databases.server.url(name))
    )
    elsewhere = f"postgresql://app@127.0.0.1:{free_port()}/{name}"
    Database.objects.create(user=user, name="elsewhere", sealed_url=encrypt(elsewhere))
    Database.objects.create(user=user, name="unreadable", sealed_url="garbage")

    assert server_databases.of(discovery.discover(database, by=user))["crm"].registered_as is None


def test_discovered_database_inherits_the_credentials_and_settings_of_its_source(
    database: Database, server_databases: ServerDatabases
) -> None:
    crm = server_databases.make("crm")

    (row,) = discovery.register_discovered(database, [crm], by=database.user)

    assert (row.name, row.user, row.max_parallel, row.protected) == (f"shop-{crm}", database.user, 2, True)
    assert conninfo_for(row).dbname == crm
    assert registration.check_connection(row)["dbname"] == crm
    event = ActivityEvent.objects.get(object_id=str(row.id))
    assert (event.action, event.detail) == ("add", {"discovered_through": "shop"})


@pytest.mark.parametrize("name", AWKWARD)
def test_database_names_with_special_characters_are_discovered_and_added_literally(
    database: Database, server_databases: ServerDatabases, name: str
) -> None:
    full = server_databases.make(name)
    found = server_databases.of(discovery.discover(database, by=database.user))[name]
    assert found.free

    (row,) = discovery.register_discovered(database, [found.name], by=database.user)

    conninfo = conninfo_for(row)
    assert (conninfo.dbname, conninfo.server) == (full, conninfo_for(database).server)
    assert registration.check_connection(row)["dbname"] == full
    assert row.name.isprintable()


def test_discovered_database_with_a_line_break_in_its_name_cannot_be_added(
    database: Database, server_databases: ServerDatabases
) -> None:
    full = server_databases.make("two\nlines")

    found = server_databases.of(discovery.discover(database, by=database.user))["two\nlines"]
    assert "line break" in found.reason
    with pytest.raises(PgToolsError, match="line break"):
        discovery.register_discovered(database, [full], by=database.user)
    assert Database.objects.count() == 1


# On a shared server, the name would break other tests that list all databases.
@pytest.mark.parametrize("server", ["private"], indirect=True)
def test_database_name_with_invalid_utf8_does_not_break_discovery(
    database: Database, server_databases: ServerDatabases
) -> None:
    server = server_databases.server
    latin = f"{server_databases.mark}latin"
    server_databases.made += [latin]
    make = sql.SQL("CREATE DATABASE {} TEMPLATE template0 ENCODING 'LATIN1' LOCALE 'C'")
    server.execute(make.format(sql.Identifier(latin)))
    odd = sql.Identifier(f"{server_databases.mark}café")
    server.execute(sql.SQL("CREATE DATABASE {} TEMPLATE template0").format(odd), latin)
    try:
        found = server_databases.of(discovery.discover(database, by=database.user))
    finally:
        server.execute(sql.SQL("DROP DATABASE {}").format(odd), latin)

    assert found["caf\\xe9"].reason.startswith("The name is not valid UTF-8")
    assert found["shop"].registered_as == "shop"


def test_discovered_database_is_not_added_twice(
    database: Database, server_databases: ServerDatabases
) -> None:
    crm = server_databases.make("crm")

    assert len(discovery.register_discovered(database, [crm, crm], by=database.user)) == 1
    assert discovery.register_discovered(database, [crm, server_databases.made[0]], by=database.user) == []


@pytest.mark.django_db(transaction=True)
def test_concurrent_requests_add_each_discovered_database_once(
    database: Database, server_databases: ServerDatabases
) -> None:
    names = [server_databases.make("a"), server_databases.make("b")]
    made = at_once(3, lambda: len(discovery.register_discovered(database, names, by=database.user)))

    assert sorted(made) == [0, 0, 2]
    assert Database.objects.count() == 3


def test_names_for_discovered_databases_are_unique_printable_and_within_the_limit(
    database: Database, user: User, server_databases: ServerDatabases
) -> None:
    taken = {"shop-crm", "shop-crm-2"}

    assert unique_name("shop-crm", taken) == "shop-crm-3"
    assert unique_name("a\nb", taken) == "a_b"
    assert unique_name("x" * 200, {"x" * 100}) == "x" * 98 + "-2"


@pytest.mark.parametrize("names", [[], [f"n{number}" for number in range(501)]])
def test_adding_discovered_databases_requires_1_to_500_names(database: Database, names: list[str]) -> None:
    with pytest.raises(ServiceError, match="1 to 500"):
        discovery.register_discovered(database, names, by=database.user)


def test_discovery_through_another_users_database_raises_not_found(
    database: Database, other_user: User
) -> None:
    with pytest.raises(NotFound):
        discovery.discover(database, by=other_user)
    with pytest.raises(NotFound):
        discovery.register_discovered(database, ["x"], by=other_user)


def test_discovery_error_for_an_unreachable_server_omits_the_password(user: User) -> None:
    url = f"postgresql://app:hunter2@127.0.0.1:{free_port()}/shop"
    gone = Database.objects.create(user=user, name="gone", sealed_url=encrypt(url))

    with pytest.raises(ConnectionFailed, match="refused") as refused:
        discovery.discover(gone, by=user)
    assert "hunter2" not in str(refused.value)


@pytest.mark.parametrize("how", ["hangs", "chatters", ""])
def test_discovery_gives_up_on_a_server_that_hangs_or_sends_garbage(
    user: User, how: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(registration, "MAX_SESSION_SECONDS", 1.0)
    started = time.monotonic()
    with FakePostgres({}, how) as server:
        url = f"postgresql://u:hunter2@127.0.0.1:{server.port}/x?sslmode=disable"
        row = Database.objects.create(user=user, name="hostile", sealed_url=encrypt(url))
        with pytest.raises(
            PgToolsError, match="did not finish within 1 s" if how else "not valid for PostgreSQL"
        ):
            discovery.discover(row, by=user)
    assert time.monotonic() - started < 10


def test_stored_url_of_a_discovered_database_logs_in_as_the_same_role(
    database: Database, server_databases: ServerDatabases
) -> None:
    """The new entry connects with the password of the entry that it was discovered through."""
    (row,) = discovery.register_discovered(database, [server_databases.make("crm")], by=database.user)

    with psycopg.connect(conninfo_for(row).url()) as opened:
        assert opened.info.user == servers.APP
