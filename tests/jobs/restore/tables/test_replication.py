"""A logical replica follows an in-place restore, and never receives the rows that are kept for Undo."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any

import pytest
from cryptography.fernet import Fernet
from django.test import override_settings
from psycopg import sql

from jobs.access.secrets import reencrypt_all
from tests import servers
from tests.jobs.restore.tables.conftest import ORDERS, MakeLive
from tests.servers import SUPERUSER
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

TABLES = f"{ORDERS} CREATE TABLE log (line text); INSERT INTO log VALUES ('first');"


@pytest.fixture
def publisher(monkeypatch: pytest.MonkeyPatch) -> Iterator[servers.TestServer]:
    server = servers.private(17)
    server.execute(sql.SQL("ALTER SYSTEM SET wal_level = logical"))
    server.execute(sql.SQL("ALTER SYSTEM SET wal_retrieve_retry_interval = '100ms'"))
    server.stop("fast")
    server.start()
    monkeypatch.setattr(servers, "get", lambda _: server)
    yield server
    servers.discard(server)


@pytest.mark.parametrize("published", ["ALL TABLES", "TABLE items"])
def test_subscriber_that_follows_the_check_receives_a_dropped_table_again(
    publisher: servers.TestServer, make_live: MakeLive, published: str
) -> None:
    live = make_live()
    live.run(f"CREATE PUBLICATION shop FOR {published}", SUPERUSER)
    live.database = live.restores.backups.register(publisher.superuser_url(live.name))
    live.backup = live.restores.backups.of(live.database, {})
    replica = replace(live, name="replica")
    publisher.create_database(replica.name)
    replica.run(ORDERS)
    live.run("SELECT pg_create_logical_replication_slot('replica', 'pgoutput')", SUPERUSER)
    replica.run(
        f"""CREATE SUBSCRIPTION replica CONNECTION {sql.quote(publisher.superuser_url(live.name))}
        PUBLICATION shop WITH (create_slot = false, copy_data = false)""",
        SUPERUSER,
    )
    live.run("DROP TABLE items")

    advice = " ".join(live.check("--table=items").split())
    assert "REFRESH PUBLICATION on each subscriber, and create or empty public.items there" in advice
    replica.run("ALTER SUBSCRIPTION replica REFRESH PUBLICATION", SUPERUSER)
    replica.run("TRUNCATE items")
    live.restore("--table=items")
    replica.run("ALTER SUBSCRIPTION replica REFRESH PUBLICATION", SUPERUSER)

    until(lambda: replica.rows() == live.rows(), "the table is copied")
    live.run("INSERT INTO items (order_id) VALUES (3)")
    until(lambda: replica.rows() == live.rows(), "a later row is replicated")
    replica.run("DROP SUBSCRIPTION replica", SUPERUSER)


def test_logical_subscriber_to_all_tables_follows_an_in_place_restore_and_its_undo(
    publisher: servers.TestServer, make_live: MakeLive, settings: Any
) -> None:
    live = make_live(TABLES)
    original, new_key = live.rows(), Fernet.generate_key().decode()
    replica = replace(live, name="replica")
    publisher.create_database(replica.name)
    replica.run(TABLES)
    live.run("CREATE PUBLICATION everything FOR ALL TABLES", SUPERUSER)
    live.run("SELECT pg_create_logical_replication_slot('replica', 'pgoutput')", SUPERUSER)
    address = sql.Literal(publisher.superuser_url(live.name)).as_string()
    replica.run(
        f"""CREATE SUBSCRIPTION replica CONNECTION {address} PUBLICATION everything
        WITH (create_slot = false, copy_data = false)""",
        SUPERUSER,
    )
    live.run("UPDATE orders SET note = NULL; INSERT INTO log VALUES ('second')")
    damaged = live.rows()
    until(lambda: replica.rows() == damaged, "the damage is replicated")

    assert "affects publications: everything" in live.check("--table=orders")
    row = live.restore("--table=orders", "--table=log")
    until(lambda: replica.rows() == original, "the restore is replicated")
    replica.run("ALTER SUBSCRIPTION replica REFRESH PUBLICATION", SUPERUSER)
    live.restore("--table=orders", "--as-table=copy")
    publisher.stop("immediate")
    publisher.start()
    with override_settings(ENCRYPTION_KEYS=[new_key, *settings.ENCRYPTION_KEYS]):
        reencrypt_all()
    with override_settings(ENCRYPTION_KEYS=[new_key]):
        assert "Add the key that the job used" in live.command("undo_restore", str(row.id), "--yes").err
    settings.ENCRYPTION_KEYS = [new_key, *settings.ENCRYPTION_KEYS]
    live.undo(row)
    until(lambda: replica.rows() == damaged, "the undo is replicated")
    publisher.stop("immediate")
    publisher.start()
    live.undo(row, "--redo")
    until(lambda: replica.rows() == original, "the redo is replicated")

    backup = live.restores.backups.of(live.database, {})
    assert (backup.status, backup.warnings) == ("completed", [])
    assert "pgbr_undo" not in backup.log

    replica.run("DROP SUBSCRIPTION replica", SUPERUSER)
