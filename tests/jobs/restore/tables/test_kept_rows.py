"""The rows that an in-place restore keeps for Undo: who reads them, and when they are dropped."""

from __future__ import annotations

from datetime import timedelta

import psycopg
import pytest
from django.db.models.functions import Now

from jobs.migrate.enqueue import MigrationOrder
from jobs.models import RestoreJob
from jobs.undo import kept_rows, operations, reconcile
from tests.jobs.restore.conftest import completed, number
from tests.jobs.restore.tables.conftest import ORDERS, Live, MakeLive
from tests.jobs.undo.dumps import assert_dump_restores, dump
from tests.servers import APP, SUPERUSER

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]


def restored(live: Live, *arguments: str) -> tuple[RestoreJob, str]:
    """Damage and restore the table orders. Return the job and the table with the previous rows."""
    live.run("UPDATE orders SET note = 'previous'")
    row = live.restore("--table=orders", *arguments)
    return row, next(name for name in live.undo_tables() if name.endswith("_orders"))


def without_create_on_database(live: Live) -> None:
    live.run(f'REVOKE CREATE ON DATABASE "{live.name}" FROM {APP}', SUPERUSER)


@pytest.mark.parametrize("own_schema", [True, False])
def test_rows_kept_for_undoing_a_table_restore_get_no_default_privileges(
    make_live: MakeLive, own_schema: bool
) -> None:
    live = make_live(
        f"""{ORDERS} ALTER DEFAULT PRIVILEGES GRANT SELECT ON TABLES TO PUBLIC;
        ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO PUBLIC"""
    )
    if not own_schema:
        without_create_on_database(live)
    _, kept = restored(live)

    assert live.ask(f"SELECT DISTINCT note FROM {kept}", APP) == ["previous"]
    with live.connect() as other:
        other.execute('SET ROLE "sample reader"')
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            other.execute(f"TABLE {kept}".encode())


@pytest.mark.parametrize(
    ("damage", "options"),
    [
        ("UPDATE orders SET note = 'previous'", []),
        ("DROP TABLE orders CASCADE", []),
        ("DROP TABLE orders CASCADE", ["--skip-unavailable-owners"]),
    ],
)
def test_other_roles_can_dump_after_a_superuser_has_restored_a_table(
    make_live: MakeLive, damage: str, options: list[str]
) -> None:
    live = make_live(
        f'{ORDERS} GRANT SELECT ON orders, items, orders_id_seq, items_id_seq TO "sample reader"'
    )
    live.database = live.restores.backups.register(live.server.superuser_url(live.name))
    live.run(damage)
    dumpers = (APP, "pg_read_all_data", "sample reader")

    row = live.restore("--table=orders", *options)
    for role in dumpers:
        assert_dump_restores(live, role)
    live.undo(row)
    for role in dumpers:
        assert dump(live, role).stderr == b""


def test_journal_hides_the_position_of_a_sequence_from_a_role_that_cannot_read_it(
    make_live: MakeLive,
) -> None:
    live = make_live(f'{ORDERS} GRANT SELECT ON orders TO "sample reader"')
    row, _ = restored(live)
    with pytest.raises(psycopg.errors.InsufficientPrivilege):
        live.run(f'SET ROLE "sample reader"; TABLE {row.kept_name}.{row.kept_name}', SUPERUSER)


@pytest.mark.parametrize(("own_schema", "major"), [(True, 17), (False, 14)])
def test_backups_and_migrations_exclude_the_rows_kept_for_undoing_a_table_restore(
    make_live: MakeLive, own_schema: bool, major: int
) -> None:
    live = make_live(major=major)
    if not own_schema:
        without_create_on_database(live)
    restored(live)
    restores = live.restores

    backup = restores.backups.of(live.database, {})

    assert (backup.status, backup.warnings) == ("completed", [])
    assert "pgbr_undo" not in str(backup.manifest)
    copy, moved = restores.name(), restores.name()
    completed(restores.take(restores.at(live.server, copy), backup, "new", copy))
    completed(restores.migrate(MigrationOrder(live.database, restores.at(live.server, moved), "new", moved)))
    undo = """SELECT count(*) FROM pg_namespace n LEFT JOIN pg_class ON n.oid = relnamespace
        WHERE concat(nspname, relname) ~ 'pgbr_undo'"""
    for name in (copy, moved):
        assert number(live.server, name, undo) == 0
        assert number(live.server, name, "SELECT count(*) FROM orders") == 5


def test_rows_kept_for_undoing_a_table_restore_expire_after_keep_days(make_live: MakeLive) -> None:
    live = make_live()
    original = live.state()
    row, _ = restored(live, "--keep-days=2")
    assert row.kept_until is not None
    assert row.completed_at is not None
    assert round((row.kept_until - row.completed_at) / timedelta(days=1)) == 2
    assert operations.drop_expired() == 0

    RestoreJob.objects.update(kept_until=Now() - timedelta(seconds=1))

    assert operations.drop_expired() == 1
    assert live.ask("SELECT nspname FROM pg_namespace WHERE nspname ~ 'pgbr'") == []
    assert live.state() == original
    assert live.command("undo_restore", str(row.id), "--yes").code != 0


@pytest.mark.parametrize(
    ("change", "fact"),
    [
        ("ALTER TABLE orders ADD extra int", '"extra" was added'),
        ("DROP TABLE orders CASCADE", "public.orders was dropped or renamed"),
        ("INSERT INTO orders (id) VALUES (9); INSERT INTO items (order_id) VALUES (9)", "(order_id)=(9)"),
    ],
)
def test_an_undo_that_cannot_succeed_changes_nothing(make_live: MakeLive, change: str, fact: str) -> None:
    live = make_live()
    row, _ = restored(live)
    live.run(change)
    before = live.state(), live.undo_tables()

    said = live.command("undo_restore", str(row.id), "--yes")

    assert said.code != 0
    assert fact in said.err
    assert (live.state(), live.undo_tables()) == before
    row.refresh_from_db()
    assert (row.undone_at, row.changing) == (None, False)


@pytest.mark.parametrize("finished_by", ["maintenance", "second attempt"])
def test_an_undo_that_was_committed_but_not_recorded_is_not_repeated(
    make_live: MakeLive, monkeypatch: pytest.MonkeyPatch, finished_by: str
) -> None:
    live = make_live()
    row, _ = restored(live)
    with monkeypatch.context() as patch:
        patch.setattr(kept_rows, "_sync_history", lambda *_: False)
        live.undo(row)

    if finished_by == "maintenance":
        assert reconcile.reconcile_interrupted_undos() == 1
    else:
        live.undo(row)

    row.refresh_from_db()
    assert (row.undone_at is not None, row.changing) == (True, False)
    assert live.ask("SELECT DISTINCT note FROM orders") == ["previous"]
