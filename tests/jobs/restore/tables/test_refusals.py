"""An in-place restore that cannot succeed changes nothing, says why, and gives advice that works."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

import pytest

from jobs.history.listing import find_job
from jobs.models import RestoreJob
from tests.jobs.restore.tables.conftest import ORDERS, Live, MakeLive
from tests.servers import APP, SUPERUSER
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

NEW_ORDER = "INSERT INTO orders (note) VALUES ('new'); INSERT INTO items (order_id) VALUES (6);"
EVENTS = """
CREATE TABLE events (n int PRIMARY KEY) PARTITION BY RANGE (n);
CREATE TABLE early PARTITION OF events FOR VALUES FROM (0) TO (10);
CREATE TABLE late PARTITION OF events FOR VALUES FROM (10) TO (20);
INSERT INTO events VALUES (1), (2), (11), (12);
"""


def failed(live: Live, *arguments: str) -> str:
    before = live.state()
    row = live.attempt(*arguments)
    assert (row.status, row.kept_name, row.temporary_name) == ("failed", None, None)
    assert (live.state(), live.undo_tables()) == (before, [])
    assert "Nothing was changed." in (row.error or "")
    return find_job(row.user, row.id, whole=True).error or ""


def refused(live: Live, *arguments: str) -> str:
    said = live.enqueue(*arguments, "--yes")
    assert said.code != 0
    assert not RestoreJob.objects.filter(status="pending").exists()
    return said.err


@pytest.mark.parametrize(
    "accident",
    [
        "UPDATE orders SET note = NULL",
        "DROP TABLE orders CASCADE",
        """ALTER TABLE items DROP CONSTRAINT items_order_id_fkey,
        ADD CONSTRAINT items_order_id_fkey FOREIGN KEY (order_id) REFERENCES orders NOT VALID""",
    ],
    ids=["damaged", "dropped", "not valid"],
)
def test_table_restore_fails_rather_than_orphan_newer_rows_of_a_referencing_table(
    make_live: MakeLive, accident: str
) -> None:
    live = make_live()
    original = live.rows()
    live.run(NEW_ORDER + accident)

    error = failed(live, "--table=orders")

    assert 'Rows of public.items would violate the foreign key "items_order_id_fkey"' in error
    assert "(order_id)=(6)" in error
    assert "--table" in error
    assert "--as-table" in error
    live.restore("--table=orders", "--as-table=orders_before")
    assert live.rows()["orders_before"] == original["orders"]
    live.restore("--table=orders", "--table=items")
    assert live.rows().items() >= original.items()


def test_table_restore_fails_if_its_rows_reference_deleted_parent_rows(make_live: MakeLive) -> None:
    live = make_live()
    live.run("DELETE FROM orders WHERE id = 2")

    assert "(order_id)=(2) is not present" in failed(live, "--table=items")


def test_table_with_changed_columns_is_refused_in_place_but_restores_under_a_new_name(
    make_live: MakeLive,
) -> None:
    live = make_live(
        """CREATE TYPE mood AS ENUM ('calm');
        CREATE TABLE t (id int PRIMARY KEY, price numeric(6, 2), mood mood,
            twice int GENERATED ALWAYS AS (id * 2) STORED);
        INSERT INTO t VALUES (1, 9.99, 'calm');
        ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC"""
    )
    live.run("DROP TYPE mood CASCADE; ALTER TABLE t ADD extra text, ALTER price TYPE int")
    before = live.state()

    error = refused(live, "--table=t")

    for fact in ('"extra" was added', '"mood" was dropped', "from numeric(6,2) to integer", "--as-table"):
        assert fact in error
    row = live.restore("--table=t", '--as-table=public."Old T"')
    assert live.ask('SELECT t::text FROM "Old T" t', APP) == ["(1,9.99,calm,2)"]
    assert live.ask("""SELECT has_table_privilege('sample reader', '"Old T"', 'SELECT')""") == [False]
    assert live.state().items() >= before.items()
    live.undo(row)
    assert live.state() == before


def test_with_clean_a_table_with_changed_columns_is_still_dropped_and_recreated(make_live: MakeLive) -> None:
    live = make_live()
    original = live.rows()
    live.run("ALTER TABLE items ADD extra text")

    row = live.restore("--table=items", "--mode=existing", "--clean", "--if-exists")

    assert (live.rows(), row.kept_name) == (original, None)
    assert "Undo will not be available" in str(row.warnings)


@pytest.mark.parametrize(
    ("arguments", "fact"),
    [
        (["--table=orders", "--as-table=items"], "public.items already exists"),
        (["--table=*", "--as-table=copy"], "Only one table"),
        (["--table=orders", "--as-table=two words"], "not a valid table name"),
        (["--table=orders", "--as-table=nowhere.copy"], 'The schema "nowhere" does not exist'),
        (["--as-table=copy"], "Select the table with `--table`"),
        (["--table=orders", "--as-table=copy", "--mode=replace"], "use `--mode existing`"),
    ],
)
def test_restore_refuses_an_existing_invalid_or_misused_as_table_name(
    make_live: MakeLive, arguments: list[str], fact: str
) -> None:
    assert fact in refused(make_live(), *arguments)


def test_undo_lets_a_writer_finish_that_locks_the_tables_in_another_order(make_live: MakeLive) -> None:
    live = make_live()
    live.run("UPDATE orders SET note = NULL")
    row = live.restore("--table=orders")
    live.run(f"""ALTER DATABASE "{live.name}" SET deadlock_timeout = '4s'""", SUPERUSER)

    def finish() -> None:
        until(lambda: live.ask("SELECT 1 FROM pg_locks WHERE NOT granted"), "the Undo waits")
        writer.execute("LOCK orders IN ROW EXCLUSIVE MODE; COMMIT")

    with live.connect() as writer, ThreadPoolExecutor() as pool:
        writer.execute("SET deadlock_timeout = '1h'; BEGIN; LOCK items IN ROW EXCLUSIVE MODE")
        finishing = pool.submit(finish)
        live.undo(row)
        finishing.result()
    assert live.ask("SELECT DISTINCT note FROM orders") == [None]


def test_lock_timeout_fails_an_in_place_table_restore_and_changes_nothing(make_live: MakeLive) -> None:
    live = make_live()
    original = live.rows()
    live.run("UPDATE orders SET note = NULL")
    assert "2 tables will be locked: public.items, public.orders" in live.check("--table=orders")

    with live.connect() as reader, reader.transaction():
        reader.execute("SELECT FROM items")
        error = failed(live, "--table=orders", "--lock-timeout=1")

    assert "holds a lock on public.items" in error
    assert "--lock-timeout" in error
    live.restore("--table=orders", "--lock-timeout=60")
    assert live.rows() == original


def test_restoring_another_roles_table_is_refused_until_that_role_is_granted(make_live: MakeLive) -> None:
    live = make_live()
    role = f'"{live.name}"'
    live.run(f"CREATE ROLE {role} LOGIN PASSWORD 'secret'; DELETE FROM items", SUPERUSER)
    live.run(f'GRANT CREATE ON DATABASE "{live.name}" TO {role}')
    live.database = live.restores.backups.register(live.server.url(live.name, live.name, "secret"))

    advice = refused(live, "--table=items").partition("run: ")[2]

    live.run(advice, SUPERUSER)
    live.restore("--table=items")
    assert live.ask("SELECT count(*) FROM items") == [2]
    live.run(f"DROP OWNED BY {role} CASCADE; DROP ROLE {role}", SUPERUSER)


def test_table_restore_is_refused_while_a_renamed_table_still_uses_its_index_names(
    make_live: MakeLive,
) -> None:
    live = make_live("CREATE TABLE t (n int PRIMARY KEY); INSERT INTO t VALUES (1)")
    live.run("ALTER TABLE t RENAME TO broken")

    assert "names that the restore needs: public.t_pkey" in refused(live, "--table=t")

    live.run("ALTER INDEX t_pkey RENAME TO broken_pkey")
    live.restore("--table=t")
    assert live.ask("SELECT n FROM t UNION ALL SELECT n FROM broken") == [1, 1]


def test_table_restore_refuses_to_overwrite_a_detached_partition(make_live: MakeLive) -> None:
    live = make_live(EVENTS)
    live.run("ALTER TABLE events DETACH PARTITION early; INSERT INTO early VALUES (3); DELETE FROM events")

    error = refused(live, "--table=events")

    assert "public.early" in error
    assert "--exclude-table" in error
    live.restore("--table=events", "--exclude-table=early")
    assert (live.ask("SELECT n FROM events"), live.ask("SELECT n FROM early")) == ([11, 12], [1, 2, 3])


def test_restoring_a_partition_is_refused_if_its_dropped_parent_is_not_selected(make_live: MakeLive) -> None:
    live = make_live(EVENTS + ORDERS)
    live.run("DROP TABLE events")

    assert "needs table public.events" in refused(live, "--table=early")

    live.restore("--table=early", "--table=events")
    assert live.ask("SELECT count(*) FROM events") == [4]


def test_table_restore_keeps_live_rows_of_tables_whose_data_the_backup_excluded(make_live: MakeLive) -> None:
    live = make_live(EVENTS + ORDERS, flags={"exclude_table_data": ["items", "early"]})
    live.run("DELETE FROM events WHERE n IN (1, 11)")

    assert "does not include the rows of public.items" in refused(live, "--table=items", "--mode=existing")
    row = live.restore("--table=events", "--mode=existing")

    assert live.ask("SELECT n FROM events ORDER BY n") == [2, 11, 12]
    assert "does not include the rows of public.early" in str(row.warnings)


def test_table_restore_warns_that_it_empties_a_partition_newer_than_the_backup(make_live: MakeLive) -> None:
    live = make_live(EVENTS)
    live.run("CREATE TABLE newer PARTITION OF events DEFAULT; INSERT INTO events VALUES (99)")

    (check,) = live.enqueue("--table=events", "--check", "--json").objects
    assert "public.newer" in live.check("--table=events")
    row = live.restore("--table=events")

    assert check["tables_emptied"] == ["public.newer"]
    assert "public.newer" in row.warnings[0]
    live.undo(row)
    assert live.ask("SELECT n FROM newer") == [99]


def test_undo_does_not_drop_a_recreated_partition_that_was_detached_since(make_live: MakeLive) -> None:
    live = make_live(EVENTS)
    live.run("DROP TABLE early")
    row = live.restore("--table=events")
    live.run("ALTER TABLE events DETACH PARTITION early; INSERT INTO early VALUES (3)")

    said = live.command("undo_restore", str(row.id), "--yes")

    assert "Undo would drop public.early" in said.err
    assert live.ask("SELECT n FROM early") == [1, 2, 3]


def test_clean_is_refused_for_changed_columns_if_the_table_cannot_be_dropped(make_live: MakeLive) -> None:
    live = make_live()
    live.run("ALTER TABLE orders ADD extra text")

    assert '"extra" was added' in refused(live, "--table=orders", "--clean")


def test_undo_is_refused_and_names_a_newer_view_that_depends_on_the_restored_table(
    make_live: MakeLive,
) -> None:
    live = make_live()
    live.run("DROP TABLE items")
    row = live.restore("--table=items")
    live.run("CREATE VIEW newer AS TABLE items")

    error = live.command("undo_restore", str(row.id), "--yes").err

    assert "view public.newer" in error
    assert "CASCADE" not in error
    live.run("DROP VIEW newer")
    live.undo(row)


def test_table_restore_without_create_privilege_is_refused_with_a_working_grant(make_live: MakeLive) -> None:
    live = make_live()
    live.run(f'DELETE FROM items; ALTER DATABASE "{live.name}" OWNER TO {SUPERUSER}', SUPERUSER)

    live.run(refused(live, "--table=items").partition("run: ")[2], SUPERUSER)

    live.restore("--table=items")
    assert live.ask("SELECT count(*) FROM items") == [2]
