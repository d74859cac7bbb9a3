"""Updates are reverted in tables with as many columns as PostgreSQL allows."""

from collections import Counter

import psycopg
import pytest

from jobs.repair.engine.planning import groups
from jobs.runtime.interface import JobFailed
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.rows import reasons
from tests.jobs.repair.rows import shop as shop

pytestmark = pytest.mark.slow

ALL_KINDS = ["--only=deleted", "--only=updated", "--only=inserted"]


def wide_table(count):
    """Return SQL for a table whose last two columns have constraints, so that they cannot be left out."""
    columns = ", ".join(f"c{number}_ int NOT NULL" for number in range(count - 3))
    return f"""CREATE TABLE wide (uid int PRIMARY KEY, {columns}, code serial UNIQUE, top int DEFAULT 9,
        CHECK (c1_ <= top)); {insert(count, 1, 2, 3)}"""


def insert(count, *keys):
    numbers = ", ".join(map(str, range(count - 3)))
    return f"INSERT INTO wide SELECT unnest(ARRAY{list(keys)}), {numbers}"


@pytest.mark.parametrize("count", [900, 1592, 1600])
def test_updated_columns_are_reverted_undone_and_redone(shop, count):
    shop.run(wide_table(count))
    last = f"c{count - 4}_"
    later = f"UPDATE wide SET c{count - 5}_ = c{count - 5}_ + 1"
    shop.run(later)
    expected = shop.state()
    shop.run(later.replace("+", "-"))
    changes = shop.mistake(f"UPDATE wide SET c1_ = 0 WHERE uid < 3; UPDATE wide SET {last} = 0 WHERE uid = 3")
    shop.run(later)
    damaged = shop.state()
    assert shop.preview(changes).tables[0].updated == 3
    shop.repair(changes)
    assert shop.state() == expected
    shop.reverse()
    assert shop.state() == damaged
    shop.reverse()
    assert shop.state() == expected


def test_check_of_several_columns_is_a_conflict_in_the_widest_table(shop):
    shop.run(wide_table(1600))
    changes = shop.mistake("UPDATE wide SET c1_ = 0")
    shop.run("UPDATE wide SET top = 0 WHERE uid = 1")
    assert list(reasons(shop.preview(changes)).values()) == [1]


@pytest.mark.parametrize("count", [900, 1592])
def test_deleted_and_inserted_rows_are_reverted(shop, count):
    shop.run(wide_table(count))
    expected = shop.state()
    changes = shop.mistake(f"DELETE FROM wide WHERE uid = 1; {insert(count, 4)}")
    damaged = shop.state()
    assert shop.preview(changes).has_changes
    shop.repair(changes, ["likely-duplicates"])
    assert shop.state() == expected
    shop.reverse(["likely-duplicates"])
    assert shop.state() == damaged


def test_deleted_rows_of_the_widest_table_are_refused_with_the_limit(shop):
    shop.run(wide_table(1600))
    changes = shop.mistake("DELETE FROM wide WHERE uid = 1; UPDATE wide SET c1_ = 0")
    with pytest.raises(JobFailed, match=r"public.wide has 1,600 columns. With more than 1,592"):
        shop.preview(changes)


@pytest.mark.parametrize(
    ("method", "count"), [("set", 900), ("set", 1600), ("replay", 1600), ("time", 1600), ("period", 900)]
)
def test_each_method_reverts_a_wide_table_and_skips_its_conflict(repairs, count, method):
    shop = repairs.start(f"{wide_table(count)}; {insert(count, 4, 5)}")
    before = shop.run("SELECT clock_timestamp()::text")[0]
    first = shop.commit("UPDATE wide SET c1_ = 0, c2_ = 0 WHERE uid < 4")
    second = shop.commit("UPDATE wide SET c1_ = -1 WHERE uid < 3")
    mistakes = [first, second]
    if count < 1600:
        mistakes.append(shop.commit(f"DELETE FROM wide WHERE uid = 4; {insert(count, 6)}"))
    after = shop.run("SELECT clock_timestamp()::text")[0]
    shop.commit("UPDATE wide SET c1_ = 7 WHERE uid = 1; UPDATE wide SET c5_ = 0 WHERE uid = 2")
    options = {
        "set": each(*mistakes),
        "replay": [*each(*mistakes), "--replay"],
        "time": ["--at", before, "--table", "wide", "--column", "c2_"],
        "period": ["--at", before, "--until", after, "--table", "wide", *ALL_KINDS],
    }
    preview = repairs.repair(*options[method], "--preview")
    repairs.repair(
        "--apply", preview.id, "--where", "uid<9", "--skip-conflicts", "--accept", "likely-duplicates"
    )
    rows = shop.run("SELECT ARRAY[uid, c1_, c2_, c5_] FROM wide ORDER BY uid")
    if method == "time":
        assert rows[:3] == [[1, 7, 2, 5], [2, -1, 2, 0], [3, 0, 2, 5]]
    else:
        assert rows == [[1, 7, 0, 5], [2, 1, 2, 0], [3, 1, 2, 5], [4, 1, 2, 5], [5, 1, 2, 5]]


def test_update_of_a_thousand_columns_is_reverted_around_a_conflict(shop):
    shop.run(wide_table(1003))
    (_, *expected) = shop.state()["wide"]
    changes = shop.mistake("UPDATE wide SET " + ", ".join(f"c{number}_ = -1" for number in range(1000)))
    shop.run("UPDATE wide SET c5_ = 0 WHERE uid = 1")
    damaged = shop.state()
    assert reasons(shop.preview(changes)) == {("wide", "changed later in c5_"): 1}
    shop.repair(changes, skip_conflicts=True)
    assert shop.state()["wide"] == [damaged["wide"][0], *expected]
    shop.reverse()
    assert shop.state() == damaged


def test_preview_lists_rows_with_a_thousand_changed_columns(repairs):
    shop = repairs.start(f"{wide_table(1003)}; {insert(1003, *range(4, 21))}")
    mistake = shop.commit("UPDATE wide SET " + ", ".join(f"c{number}_ = -1" for number in range(1000)))
    preview = repairs.repair(*each(mistake), "--preview")
    repairs.repair("--apply", preview.id)
    assert shop.run("SELECT c5_ FROM wide") == [5] * 20


def test_statements_of_a_preview_do_not_multiply_with_the_changed_columns(shop, monkeypatch):
    shop.run(wide_table(103))
    statements, execute = Counter(), psycopg.Cursor.execute

    def counting(cursor, query, *arguments, **options):
        statements[count] += len(str(query).split(";\n"))
        return execute(cursor, query, *arguments, **options)

    for count in (10, 100):
        changes = shop.mistake("UPDATE wide SET " + ", ".join(f"c{at}_ = -{count}" for at in range(count)))
        with monkeypatch.context() as patch:
            patch.setattr(psycopg.Cursor, "execute", counting)
            assert len(shop.preview(changes).parts) == count
    assert statements[100] <= statements[10] + 5


@pytest.mark.parametrize(("rows_read", "expected"), [(9, {"c0_": "-2"}), (2, {"c0_": "-1"})])
def test_common_value_of_a_column_is_found_among_the_rows_in_which_it_changed(
    shop, monkeypatch, rows_read, expected
):
    monkeypatch.setattr(groups, "MAX_ROWS_READ", rows_read)
    shop.run(f"{wide_table(7)}; {insert(7, 4, 5)}")
    changes = shop.mistake("""UPDATE wide SET c0_ = CASE WHEN uid < 3 THEN -1 ELSE -2 END,
        c1_ = CASE WHEN uid > 3 THEN -3 ELSE c1_ END, c2_ = -uid,
        c3_ = CASE uid WHEN 5 THEN -4 ELSE c3_ END""")
    preview = shop.preview(changes)
    parts = {part.id for part in preview.parts}
    found = {one.column: one.value for one in preview.common_values if one.group in parts}
    assert found == expected | {"c1_": "-3", "c3_": "-4"}
