"""Backups, restores and migrations through a real PgBouncer in session mode, which invents backend pids."""

from __future__ import annotations

import uuid
from collections.abc import Iterator

import psycopg
import pytest

from jobs.migrate.enqueue import MigrationOrder
from jobs.models import Database
from jobs.undo.operations import undo
from tests import servers
from tests.deploy.pooler import run_pgbouncer
from tests.jobs.backup.conftest import Source
from tests.jobs.restore.conftest import Restores, completed, databases, number, stray
from tests.jobs.restore.helpers import pooled_url, route

pytestmark = pytest.mark.django_db(transaction=True)

OLD_ROWS = "CREATE TABLE orders AS SELECT 1 AS n"
COUNT = "SELECT count(*) FROM orders"


@pytest.fixture
def port() -> Iterator[int]:
    with run_pgbouncer(route("*"), "session") as found:
        yield found


def make_target(restores: Restores, port: int, mode: str) -> tuple[Database, str]:
    server, name = servers.get(17), f"pooled_{uuid.uuid4().hex[:8]}"
    restores.made.append((server, name))
    if mode != "new":
        restores.target(server, "" if mode == "empty" else OLD_ROWS, name)
    return restores.backups.register(pooled_url(port, name)), name


def test_the_pooler_reports_a_pid_that_is_not_the_backends(port: int) -> None:
    with psycopg.connect(pooled_url(port, "postgres")) as session:
        assert session.execute("SELECT pg_backend_pid()").fetchone() != (session.info.backend_pid,)


@pytest.mark.parametrize(
    ("mode", "flags"),
    [
        ("new", {}),
        ("empty", {}),
        ("empty", {"jobs": 2}),
        ("replace", {}),
        ("replace", {"advance_sequences": True}),
        ("existing", {"clean": True, "if_exists": True}),
        ("existing", {"tables": ["orders"]}),
    ],
)
def test_every_restore_mode_works_through_a_session_pooler(
    restores: Restores, shop: Source, port: int, mode: str, flags: dict
) -> None:
    backup = restores.backups.take(pooled_url(port, shop.name), {})
    assert (backup.status, backup.error, backup.warnings) == ("completed", None, [])
    target, name = make_target(restores, port, mode)
    row = completed(restores.take(target, backup, mode, name, flags))
    assert number(shop.server, name, COUNT) == 50
    if mode == "replace":
        undo(row, by=restores.backups.user)
        assert number(shop.server, name, COUNT) == 1
    assert not stray(shop.server)


@pytest.mark.parametrize(("mode", "staged"), [("new", False), ("empty", False), ("replace", True)])
def test_a_migration_within_one_pooler_works(
    restores: Restores, shop: Source, port: int, mode: str, staged: bool
) -> None:
    target, name = make_target(restores, port, mode)
    completed(
        restores.migrate(MigrationOrder(pooled_url(port, shop.name), target, mode, name, {}, {}, staged))
    )
    assert number(shop.server, name, COUNT) == 50


@pytest.mark.parametrize("side", ["source", "target"])
def test_a_migration_through_a_pooler_uses_a_single_pipe(
    restores: Restores, shop: Source, port: int, side: str
) -> None:
    target, name = make_target(restores, port if side == "target" else shop.server.port, "new")
    source = pooled_url(port, shop.name) if side == "source" else shop.url
    row = completed(restores.migrate(MigrationOrder(source, target, "new", name, {}, {"jobs": 4})))
    assert f"a single pipe, because the {side} is behind a pooler" in row.log


def test_restore_error_blames_a_pooler_that_does_not_route_new_databases(
    restores: Restores, shop: Source
) -> None:
    backup = restores.backups.take(shop.url, {})
    with run_pgbouncer(route("postgres"), "session") as port:
        target, name = make_target(restores, port, "new")
        row = restores.take(target, backup, "new", name)
    assert "must accept connections to new databases" in row.error
    assert name not in databases(shop.server)
    assert not stray(shop.server)


def test_nothing_is_written_if_the_pooler_routes_new_names_to_another_database(
    restores: Restores, shop: Source
) -> None:
    backup = restores.backups.take(shop.url, {})
    other = restores.target(shop.server, name=f"other_{uuid.uuid4().hex[:8]}")
    with run_pgbouncer(route("postgres") + route("*", f"dbname={other}"), "session") as port:
        target, name = make_target(restores, port, "new")
        row = restores.take(target, backup, "new", name)
    assert f'to the database "{other}"' in row.error
    assert number(shop.server, other, "SELECT to_regclass('orders')") is None
    assert not stray(shop.server)
