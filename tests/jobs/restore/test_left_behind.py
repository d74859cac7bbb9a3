"""Subscriptions, replication slots and the tablespace of a replaced database."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from psycopg import sql

from jobs.errors import Conflict
from jobs.restore import apply
from jobs.undo.operations import undo
from tests import servers
from tests.jobs.restore.cli import Cli, findings_text
from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import number

pytestmark = pytest.mark.django_db(transaction=True)

ORDERS = "CREATE TABLE orders AS SELECT 1 AS n"
TABLESPACE = """
    SELECT spcname FROM pg_tablespace t JOIN pg_database d ON d.dattablespace = t.oid
    WHERE datname = current_database()
"""


@pytest.fixture(scope="module")
def server() -> Iterator[servers.TestServer]:
    """A server with logical replication. It starts no apply workers, so subscriptions connect nowhere."""
    private = servers.private(17)
    for setting in (
        sql.SQL("ALTER SYSTEM SET wal_level = logical"),
        sql.SQL("ALTER SYSTEM SET max_logical_replication_workers = 0"),
        sql.SQL("ALTER SYSTEM SET allow_in_place_tablespaces = on"),
    ):
        private.execute(setting)
    private.stop("fast")
    private.start()
    yield private
    servers.discard(private)


def test_job_stops_before_it_ends_a_subscription_or_leaves_a_slot_behind(
    cli: Cli, server: servers.TestServer
) -> None:
    target = cli.target(ORDERS, server)
    backup = cli.backup(target)
    for name in ("feed", "paused"):
        target.execute(
            f"CREATE SUBSCRIPTION {name} CONNECTION 'host=127.0.0.1 port={server.port}' PUBLICATION p "
            "WITH (connect = false)"
        )
    target.execute("ALTER SUBSCRIPTION feed ENABLE")
    target.execute("SELECT pg_create_logical_replication_slot('consumer', 'pgoutput')")

    target.execute("DELETE FROM orders")

    refusal = cli.refused(backup, target)
    in_place = cli.refused(backup, target, "--mode=existing", "--clean")
    stopped = cli.restores.take(target.registration, backup, "replace", target.name)
    rows_after_stop = target.rows()
    row = cli.run(backup, target, "--accept=replication-stops")

    for name in ("feed", "paused"):
        for change in ("DISABLE", "SET (slot_name = NONE)"):
            server.execute(sql.SQL(f"ALTER SUBSCRIPTION {name} {change}"), row.kept_name or target.name)
        server.execute(sql.SQL(f"DROP SUBSCRIPTION {name}"), row.kept_name or target.name)
    assert rows_after_stop == {"public.orders": []}
    assert target.rows() == {"public.orders": ["(1)"]}
    assert stopped.found_risks[0].objects == ["feed", "consumer"]
    assert "--accept replication-stops" in refusal
    assert "feed" in in_place
    assert "consumer" not in in_place


def test_slot_that_is_newer_than_the_check_stops_the_swap_and_an_undo(
    cli: Cli, server: servers.TestServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = cli.target(ORDERS, server)
    backup, create = cli.backup(target), "SELECT pg_create_logical_replication_slot('late', 'pgoutput')"
    monkeypatch.setattr(apply, "_require_complete", lambda *_: target.execute(create))
    assert "--accept replication-stops" in cli.fails(backup, target)

    target.execute("SELECT pg_drop_replication_slot('late'); DELETE FROM orders")
    row = cli.run(backup, target)
    target.execute(create)
    with pytest.raises(Conflict, match="--accept replication-stops"):
        undo(row, by=row.user)
    assert target.rows() == {"public.orders": ["(1)"]}
    undo(row, by=row.user, accept=["replication-stops"])
    assert target.rows() == {"public.orders": []}


def test_replace_keeps_the_targets_tablespace_after_the_advised_grant(
    cli: Cli, server: servers.TestServer
) -> None:
    server.execute(sql.SQL("CREATE TABLESPACE fast LOCATION ''"))
    target = cli.target(ORDERS, server)
    backup = cli.backup(target)
    server.execute(sql.SQL("ALTER DATABASE {} SET TABLESPACE fast").format(sql.Identifier(target.name)))

    warning = findings_text(cli.check(backup, target), "warn")
    assert 'default tablespace instead of "fast"' in warning
    target.execute(warning[warning.index("GRANT") :])

    assert cli.succeeds(backup, target) == []
    assert number(server, target.name, TABLESPACE) == "fast"
