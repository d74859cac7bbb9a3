"""Each table of a realistic schema is damaged or dropped, restored in place by its owner, and undone."""

from __future__ import annotations

import pytest

from tests.jobs.restore.tables.conftest import STORE, Live, MakeLive
from tests.servers import SUPERUSER

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

TABLES = [
    "audit_log", "country", "city", "address", "store", "staff", "customer", "film", "actor", "film_actor",
    "inventory", "rental", "rental_2024", "rental_2025", "rental_2025_a", "rental_2025_b", "billing.payment",
    'billing."Gift Cards; 100%"', "note", "urgent_note", "secret",
]  # fmt: skip
# PostgreSQL 14 treats the triggers of partitions differently, and 18 has NOT NULL constraints in its catalog.
CASES = [(17, TABLES), *((major, ["customer", "film", "rental", "rental_2025_a"]) for major in (14, 18))]
IDS = [f"postgres{major}" for major, _ in CASES]
STATEMENTS = ("The restore overwrote", "These views return", "Not checked: These materialized views")


def damage(live: Live, table: str) -> None:
    """Change every row and delete one, without firing triggers or foreign keys."""
    only = "" if table.startswith("rental") else "ONLY"
    column = "what" if table == "audit_log" else "name"
    live.run(
        f"""SET session_replication_role = replica;
        ALTER TABLE customer DISABLE TRIGGER audited;
        UPDATE {only} {table} SET {column} = left(md5(random()::text), 8);
        DELETE FROM {only} {table} WHERE (tableoid, ctid) = (SELECT tableoid, ctid FROM {only} {table}
            WHERE '{table}' IN ('audit_log', 'film_actor', 'billing.payment', 'note', 'secret') LIMIT 1);
        ALTER TABLE customer ENABLE ALWAYS TRIGGER audited""",
        SUPERUSER,
    )


def restore_undo_and_redo(live: Live, tables: list[str], original: object) -> None:
    broken = live.state()
    assert broken != original, tables
    row = live.restore(*(f"--table={table}" for table in tables))
    # In a table without a key, a changed row counts as a later one.
    warnings = [warning for warning in row.warnings if "because it has no key" not in warning]
    warnings = [warning for warning in warnings if not warning.startswith(STATEMENTS)]
    assert (row.mode, warnings) == ("existing", []), tables
    assert live.state() == original, tables
    live.undo(row)
    assert live.state() == broken, tables
    live.undo(row, "--redo")
    assert live.state() == original, tables
    live.undo(row, "--drop")
    assert live.undo_tables() == []


@pytest.mark.parametrize(("major", "tables"), CASES, ids=IDS)
def test_in_place_restore_returns_a_modified_tables_rows_and_changes_nothing_else(
    make_live: MakeLive, major: int, tables: list[str]
) -> None:
    live = make_live(STORE, major)
    original = live.state()
    assert set(live.ask("SELECT relid::regclass::text FROM pg_stat_user_tables")) - {"billing.takings"} <= {
        *TABLES
    }
    for table in tables:
        damage(live, table)
        restore_undo_and_redo(live, [table], original)


@pytest.mark.parametrize(("major", "tables"), CASES, ids=IDS)
def test_dropped_table_is_restored_with_the_objects_that_cascade_dropped(
    make_live: MakeLive, major: int, tables: list[str]
) -> None:
    live = make_live(STORE, major)
    original = live.state()
    for table in tables:
        live.run(f"DROP TABLE {table} CASCADE")
        # The cascade also drops a table that inherits from the dropped one.
        restore_undo_and_redo(live, ["note", "urgent_note"] if table == "note" else [table], original)


def test_tables_that_reference_each_other_are_restored_together(make_live: MakeLive) -> None:
    live = make_live(STORE)
    original = live.state()
    live.run("DROP TABLE store, staff CASCADE")
    restore_undo_and_redo(live, ["store", "staff"], original)
    live.run("DROP SCHEMA billing CASCADE; DELETE FROM film_actor")
    restore_undo_and_redo(live, ["billing.*", "film_actor"], original)


@pytest.mark.parametrize(
    "flags",
    [
        {"inserts": True},
        {"rows_per_insert": 7, "column_inserts": True, "on_conflict_do_nothing": True},
        {"load_via_partition_root": True, "quote_all_identifiers": True, "format": "tar"},
        {"format": "directory", "encoding": "LATIN1"},
    ],
    ids=lambda flags: "-".join(flags),
)
def test_in_place_table_restore_works_from_insert_style_tar_and_directory_dumps(
    make_live: MakeLive, flags: dict[str, object]
) -> None:
    live = make_live(STORE, flags=flags)
    original = live.state()
    live.run("DROP TABLE film CASCADE")
    for table in ("city", "rental", "staff", "address"):
        damage(live, table)
    restore_undo_and_redo(live, ["*"], original)
