"""The rows that a repair keeps for Undo are not published, stay private and survive a crash."""

from collections.abc import Iterator

import pytest
from psycopg import sql

from jobs.runtime.risk_log import RiskStop
from jobs.target.tables import crash_copy, journal
from jobs.target.tables.transaction import Transaction
from tests import servers
from tests.jobs.backup.standbys import DATABASE, replicated
from tests.jobs.repair.rows import Shop
from tests.jobs.repair.rows import shop as shop
from tests.servers import APP, SUPERUSER
from tests.waiting import until

NOTES = "CREATE TABLE notes (uid int PRIMARY KEY, body text, price money);"
ROWS = r"INSERT INTO notes SELECT n, E'secret\t\\é\n' || n, n * 1.25 FROM generate_series(1, 20) n;"
MISTAKE = "UPDATE notes SET body = NULL WHERE uid < 10; DELETE FROM notes WHERE uid > 15"
EVERYTHING = "CREATE PUBLICATION everything FOR ALL TABLES"
PUBLISHED = "SELECT tablename::text FROM pg_publication_tables"
KEPT = "SELECT oid::regclass::text FROM pg_class WHERE relname ~ '^pgbr_undo' AND relkind IN ('r', 'm', 'v')"


@pytest.fixture(params=[18, 14])
def publisher(request, tmp_path) -> Iterator[Shop]:
    server = servers.private(request.param)
    for setting in ("wal_level = logical", "wal_retrieve_retry_interval = '100ms'"):
        server.execute(sql.SQL(f"ALTER SYSTEM SET {setting}"))
    server.stop("fast")
    server.start()
    server.create_database("shop")
    yield Shop(server, "shop", tmp_path)
    servers.discard(server)


def subscribe(publisher: Shop, name: str) -> Shop:
    replica = Shop(publisher.server, name, publisher.folder)
    publisher.server.create_database(name)
    replica.run(NOTES)
    publisher.run(f"SELECT pg_create_logical_replication_slot('{name}', 'pgoutput')", SUPERUSER)
    address = sql.quote(publisher.server.superuser_url(publisher.name))
    replica.run(
        f"CREATE SUBSCRIPTION {name} CONNECTION {address} PUBLICATION everything WITH (create_slot = false)",
        SUPERUSER,
    )
    until(lambda: replica.ask("SELECT srsubstate::text FROM pg_subscription_rel") == ["r"], "the first copy")
    return replica


def crash(shop: Shop) -> None:
    shop.server.stop("immediate")
    shop.server.start()


@pytest.mark.slow
def test_subscriptions_work_after_a_repair_and_undo_and_redo_survive_crashes(publisher, monkeypatch):
    monkeypatch.setattr(crash_copy, "CHUNK_BYTES", 100)
    publisher.run(NOTES + ROWS)
    publisher.run(EVERYTHING, SUPERUSER)
    first = subscribe(publisher, "first")
    original = publisher.state()
    changes = publisher.mistake(MISTAKE)
    damaged = publisher.state()
    until(lambda: first.state() == damaged, "the mistake is replicated")

    publisher.repair(changes)
    first.run("ALTER SUBSCRIPTION first REFRESH PUBLICATION", SUPERUSER)
    second = subscribe(publisher, "second")
    until(lambda: first.state() == second.state() == original, "the repair is replicated")

    for expected in (damaged, original):
        crash(publisher)
        for view in publisher.ask("SELECT oid::regclass::text FROM pg_class WHERE relkind = 'm'"):
            publisher.run(f"REFRESH MATERIALIZED VIEW {view}", SUPERUSER)
        publisher.reverse()
        assert publisher.state() == expected
        first.run("ALTER SUBSCRIPTION first REFRESH PUBLICATION", SUPERUSER)
        until(lambda rows=expected: first.state() == second.state() == rows, "the reversal is replicated")


@pytest.mark.slow
@pytest.mark.parametrize("setup", ["SELECT", EVERYTHING])
def test_undo_works_after_a_failover(tmp_path, setup):
    with replicated(NOTES + ROWS) as pair:
        shop = Shop(pair.primary, DATABASE, tmp_path)
        shop.run(setup, SUPERUSER)
        changes, damaged = shop.mistake(MISTAKE), shop.state()
        shop.repair(changes)
        pair.write("COMMENT ON TABLE notes IS 'flushed'")
        pair.primary.stop("immediate")
        pair.standby.execute("SELECT pg_promote()")
        shop.server = pair.standby
        assert shop.state() != damaged
        shop.reverse()
        assert shop.state() == damaged


@pytest.mark.slow
def test_logical_slot_receives_the_repair_but_no_kept_rows(publisher):
    publisher.run(NOTES + ROWS)
    changes = publisher.mistake(MISTAKE)
    publisher.run("SELECT pg_create_logical_replication_slot('consumer', 'test_decoding')", SUPERUSER)
    tables = """SELECT DISTINCT split_part(data, ':', 1)
        FROM pg_logical_slot_get_changes('consumer', NULL, NULL) WHERE data ~ '^table'"""

    publisher.repair(changes)
    assert publisher.ask(tables) == ["table public.notes"]

    crash(publisher)
    publisher.run(EVERYTHING, SUPERUSER)
    publisher.reverse()
    assert publisher.ask(tables) == ["table public.notes"]
    assert publisher.ask("SELECT count(body) FROM notes") == [6]


def test_schema_publication_omits_undo_tables_in_its_schema_and_other_roles_cannot_read_them(shop):
    shop.run(NOTES + ROWS + "ALTER TABLE notes ENABLE ROW LEVEL SECURITY")
    shop.run(
        f"GRANT CREATE ON SCHEMA public TO {APP}; ALTER DATABASE {shop.name} OWNER TO {SUPERUSER}", SUPERUSER
    )
    shop.run("CREATE PUBLICATION one FOR TABLES IN SCHEMA public", SUPERUSER)
    shop.repair(shop.mistake("UPDATE notes SET body = 'secret too'"))
    shop.run("GRANT SELECT ON ALL TABLES IN SCHEMA public TO PUBLIC", SUPERUSER)

    assert shop.ask(PUBLISHED) == ["notes"]
    assert shop.journal in shop.ask(KEPT)
    with shop.connect(SUPERUSER) as session:
        session.execute("SET ROLE pg_read_all_data")
        for name in shop.ask(KEPT):
            rows = session.execute(f"SELECT * FROM {name}").fetchall()
            assert "secret" not in str(rows)
            if name != shop.journal:
                assert all(chunk.startswith("gAAAA") for _, _, chunk in rows)  # Fernet tokens

    with shop.connect() as session:
        Transaction(session, shop.flags, bool)
        journal.drop(session, journal.find(session, shop.journal, None)[0])
        session.execute("COMMIT")
    assert shop.ask(KEPT) == []


def test_undo_tables_are_logged_again_once_no_publication_covers_them(shop):
    shop.run(NOTES + ROWS)
    shop.run(EVERYTHING, SUPERUSER)
    shop.repair(shop.mistake(MISTAKE))
    shop.run("DROP PUBLICATION everything; CREATE PUBLICATION one FOR TABLE notes", SUPERUSER)
    shop.reverse()
    kinds = "SELECT DISTINCT relkind::text, relpersistence::text FROM pg_class WHERE relname ~ '^pgbr_undo'"
    assert shop.ask(kinds) == [("r", "p")]


def test_rows_do_not_return_to_a_subscriber_that_still_has_them(publisher):
    publisher.run(NOTES + ROWS)
    publisher.run(f"{EVERYTHING} WITH (publish = 'insert, update')", SUPERUSER)
    publisher.run("SELECT pg_create_logical_replication_slot('warehouse', 'pgoutput')", SUPERUSER)
    assert publisher.repair(publisher.mistake("UPDATE notes SET body = NULL")).risks == []

    changes = publisher.mistake("DELETE FROM notes")
    with pytest.raises(RiskStop, match="replication-stops"):
        publisher.repair(changes)
    publisher.repair(changes, accept=["replication-stops"])
    assert publisher.ask("SELECT count(*) FROM notes") == [20]
