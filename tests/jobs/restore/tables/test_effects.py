"""Effects of an in-place restore on sequences, missing objects, other roles' tables and readers."""

from __future__ import annotations

import pytest
from psycopg import sql

from tests.jobs.restore.tables.conftest import ORDERS, MakeLive
from tests.servers import APP, RESTORER, SUPERUSER

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def test_in_place_table_restore_and_undo_advance_sequences_but_never_move_them_back(
    make_live: MakeLive,
) -> None:
    live = make_live(
        """CREATE SEQUENCE down INCREMENT -1;
        CREATE TABLE t (a serial, b int GENERATED ALWAYS AS IDENTITY, c int DEFAULT nextval('down'), n int);
        INSERT INTO t (n) SELECT generate_series(1, 5)"""
    )
    insert = "INSERT INTO t DEFAULT VALUES RETURNING a, b, c"
    live.run("INSERT INTO t (n) VALUES (6), (7)")
    row = live.restore("--table=t")
    assert live.ask(insert) == [(8, 8, -8)]
    live.undo(row)
    assert live.ask(insert) == [(9, 9, -9)]

    live.run("TRUNCATE t RESTART IDENTITY; ALTER SEQUENCE down RESTART")
    live.restore("--table=t")
    assert live.ask(insert) == [(6, 6, -6)]

    live.run("DROP TABLE t; DROP SEQUENCE down")
    row = live.restore("--table=t")
    assert live.ask(insert) == [(6, 6, -6)]
    live.undo(row)
    live.undo(row, "--redo")
    assert live.ask(insert) == [(7, 7, -7)]
    assert live.ask("SELECT count(*) FROM t") == [7]


def test_dropped_indexes_views_and_keys_of_an_existing_table_are_restored_only_by_clean(
    make_live: MakeLive,
) -> None:
    live = make_live(f"{ORDERS} CREATE INDEX by_note ON orders (note); CREATE VIEW v AS TABLE orders")
    original = live.state()
    live.run("DROP INDEX by_note; DROP VIEW v; ALTER TABLE items DROP CONSTRAINT items_order_id_fkey")
    changed = live.state()

    (warning,) = live.restore("--table=orders").warnings

    assert live.state() == changed
    for fact in ("by_note", "public.v", "items_order_id_fkey", "--clean"):
        assert fact in warning
    row = live.restore("--table=orders", "--clean")
    assert live.state() == original
    live.undo(row)
    assert live.state() == changed


def test_two_dropped_tables_can_be_restored_one_after_the_other(make_live: MakeLive) -> None:
    live = make_live(
        f"{ORDERS} CREATE TABLE other (); CREATE VIEW v AS SELECT note FROM orders JOIN items USING (id)"
    )
    original = live.state()
    live.run("DROP TABLE orders, items CASCADE")

    warnings = live.restore("--table=items").warnings

    assert len(warnings) == 2
    assert all("needs table public.orders" in warning for warning in warnings)
    (statement,) = live.restore("--table=orders").warnings
    assert statement.startswith("These views return")
    assert live.state() == original


def test_a_recreated_table_does_not_gain_default_privileges(make_live: MakeLive) -> None:
    live = make_live(f"{ORDERS} ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC")
    original = live.state()
    live.run("DROP TABLE items")

    live.restore("--table=items")

    assert live.state() == original


def test_the_owner_of_one_table_restores_it_among_the_tables_of_other_roles(make_live: MakeLive) -> None:
    live = make_live(f"{ORDERS} CREATE VIEW v AS TABLE orders")
    live.run(
        f"""ALTER DATABASE "{live.name}" OWNER TO {SUPERUSER}; GRANT CREATE ON SCHEMA public TO {APP};
        ALTER TABLE items OWNER TO {SUPERUSER}""",
        SUPERUSER,
    )
    original = live.state()
    live.run("UPDATE orders SET note = 'x' WHERE id < 3; DELETE FROM orders WHERE id = 3")
    live.run("INSERT INTO orders (note) VALUES ('new')")
    damaged = live.state()

    row = live.restore("--table=orders")

    assert live.state() == original
    live.undo(row)
    assert live.state() == damaged
    live.undo(row, "--drop")
    live.run("INSERT INTO items (order_id) VALUES (6)", SUPERUSER)
    before = live.state()
    failure = live.attempt("--table=orders")
    assert "Rows of public.items reference rows that would be removed" in (failure.error or "")
    assert (live.state(), live.undo_tables()) == (before, [])


def test_older_snapshot_still_sees_the_old_rows_after_an_in_place_table_restore(make_live: MakeLive) -> None:
    live = make_live()
    live.run("DELETE FROM orders WHERE id > 3")

    with live.connect() as reader:
        reader.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        live.restore("--table=orders")

        assert reader.execute("SELECT count(*) FROM orders").fetchone() == (3,)


@pytest.mark.parametrize("login", [RESTORER, SUPERUSER])
def test_tables_keep_their_owner_when_another_role_restores_them(make_live: MakeLive, login: str) -> None:
    live = make_live()
    live.database = live.restores.backups.register(live.server.url(live.name, login))
    original = live.state()
    live.run("DROP TABLE items; UPDATE orders SET note = 'previous'")
    damaged = live.state()

    row = live.restore("--table=orders", "--table=items")

    assert live.state() == original
    kept = next(name for name in live.undo_tables() if name.endswith("_orders"))
    assert live.ask(f"SELECT DISTINCT note FROM {kept}", APP) == ["previous"]
    live.undo(row)
    assert live.state() == damaged
    live.undo(row, "--drop")
    assert live.undo_tables() == []


@pytest.mark.parametrize(("encoding", "table"), [("SQL_ASCII", "t"), ("LATIN1", "größe")])
def test_in_place_table_restore_and_undo_preserve_text_in_a_non_utf8_database(
    make_live: MakeLive, encoding: str, table: str
) -> None:
    live = make_live("SELECT 1")
    live.server.drop_database(live.name)
    create = (
        f"""CREATE DATABASE "{live.name}" OWNER {APP} TEMPLATE template0 ENCODING '{encoding}' LOCALE 'C'"""
    )
    live.server.execute(sql.SQL(create))
    with live.connect(APP) as session:
        session.execute("SET client_encoding = 'UTF8'")
        session.execute(f"CREATE TABLE {table} AS SELECT E'caf\\351'::text AS word")
        live.backup = live.restores.backups.of(live.database, {})
        for accident in (f"DELETE FROM {table}", f"DROP TABLE {table}"):
            session.execute(accident)
            row = live.restore(f"--table={table}")
            live.undo(row)
            live.undo(row, "--redo")
            assert session.execute(f"SELECT word = E'caf\\351' FROM {table}").fetchall() == [(True,)]
