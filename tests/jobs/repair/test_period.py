"""Repairs of the period between two backups, or between a backup and the live database."""

import uuid

import pytest

from jobs.catalog.deletion import backups_in_use
from jobs.models import RestoreJob
from jobs.repair.sources.from_period.states import StateLoader
from jobs.undo import operations
from tests.jobs.repair.backups import enqueue, failure, recorded, refusal, repair, warned
from tests.jobs.repair.test_search_path import EVENT_TRIGGER
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders
from tests.servers import SUPERUSER

SHOP = """
CREATE TABLE products (id int PRIMARY KEY, price int, stock int, note text);
INSERT INTO products SELECT n, n * 10, 5, E'a\\tb\\n\\\\.' FROM generate_series(1, 6) n;
CREATE TABLE parts (id int PRIMARY KEY, product int REFERENCES products);
INSERT INTO parts VALUES (1, 1), (2, 2);
CREATE TABLE visits (page text); INSERT INTO visits VALUES ('a'), ('a'), ('a'), ('b')
"""
EVENTS = """
CREATE TABLE events (id int, region text, at timestamptz, cost money, PRIMARY KEY (id, region))
    PARTITION BY LIST (region);
CREATE TABLE eu PARTITION OF events FOR VALUES IN ('eu');
CREATE TABLE us (cost money, at timestamptz, region text NOT NULL, id int NOT NULL);
ALTER TABLE events ATTACH PARTITION us FOR VALUES IN ('us');
INSERT INTO events SELECT n, r, '2026-01-01 12:00Z', n
FROM generate_series(1, 20) n, unnest('{eu,us}'::text[]) r
"""
PRODUCTS = "SELECT id, price, stock FROM products ORDER BY id"


def until(live, **flags):
    """Take a backup now, and return the option that ends a period with it."""
    backup = live.restores.backups.take(live.server.superuser_url(live.name), flags)
    assert backup.status == "completed", backup.error
    return f"--until={backup.id}"


@pytest.fixture
def loaded(monkeypatch):
    """The number of rows that each COPY of a period sends to the live database."""
    counts, copy_in = [], StateLoader._copy_in

    def count(self, table, path, rows):
        counts.append(path.read_bytes().count(b"\n"))
        return copy_in(self, table, path, rows)

    monkeypatch.setattr(StateLoader, "_copy_in", count)
    return counts


def test_a_comparison_advises_a_path_for_an_event_trigger(make_live):
    live = make_live(SHOP)
    live.run("DELETE FROM parts")
    live.run(EVENT_TRIGGER, SUPERUSER)
    error = failure(live, "--table", "parts").error
    live.run(error.split("`")[1], SUPERUSER)
    repair(live, "--table", "parts")
    assert live.ask("SELECT id FROM parts ORDER BY id") == [1, 2]


def test_period_keeps_later_writes_and_its_inserts_and_sends_only_differences(make_live, loaded):
    live = make_live(SHOP)
    live.run("""UPDATE products SET price = 0 WHERE id < 4; DELETE FROM products WHERE id = 4;
        INSERT INTO products VALUES (7, 70, 5); DELETE FROM visits WHERE ctid IN ('(0,1)', '(0,2)')""")
    end = until(live)
    live.run("""UPDATE products SET stock = 1 WHERE id = 1; UPDATE products SET price = 55 WHERE id = 5;
        DELETE FROM products WHERE id = 6; INSERT INTO visits VALUES ('c')""")
    before = live.rows()
    row = repair(live, end, "--table", "products", "visits")
    assert live.ask(PRODUCTS) == [(1, 10, 1), (2, 20, 5), (3, 30, 5), (4, 40, 5), (5, 55, 5), (7, 70, 5)]
    assert live.ask("SELECT note FROM products WHERE id = 4") == ["a\tb\n\\."]
    assert live.ask("SELECT page FROM visits ORDER BY 1") == ["a", "a", "a", "b", "c"]
    assert loaded == [4, 4, 2, 0]
    assert "1 inserted row in public.products" in warned(row)
    assert "Intended changes inside the period are reverted too" in warned(row)
    live.undo(row)
    assert live.rows() == before


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        (["--only=inserted"], [(1, 0, 9), (2, 0, 5), (3, 33, 5)]),
        (["--only=deleted", "--only=inserted", "--where=id>6"], [(1, 0, 9), (2, 0, 5), (3, 33, 5)]),
        (["--column=price"], [(1, 10, 9), (2, 20, 5), (3, 30, 5), (7, 0, 5)]),
        (["--column=price", "--where-new=price=0"], [(1, 10, 9), (2, 20, 5), (3, 33, 5), (7, 0, 5)]),
        (
            ["--column=stock", "--only=updated", "--only=deleted", "--where=price<45"],
            [(1, 0, 5), (2, 0, 5), (3, 33, 5), (4, 40, 5), (7, 0, 5)],
        ),
    ],
)
def test_kinds_columns_and_conditions_narrow_a_period(make_live, options, expected):
    live = make_live(SHOP + "; DELETE FROM products WHERE id > 4")
    live.run("""UPDATE products SET price = 0, stock = 13 - 4 * id WHERE id < 3;
        UPDATE products SET price = 33
        WHERE id = 3; DELETE FROM products WHERE id = 4; INSERT INTO products VALUES (7, 0, 5)""")
    repair(live, "--until=now", "--table=products", *options)
    assert live.ask(PRODUCTS) == expected


def test_preview_names_triggers_and_columns_that_changed_together(make_live):
    trigger = "CREATE TRIGGER quiet BEFORE UPDATE ON products FOR EACH ROW"
    live = make_live(f"{SHOP}; {trigger} EXECUTE FUNCTION suppress_redundant_updates_trigger()")
    live.run("UPDATE products SET price = 0; UPDATE products SET stock = 4 WHERE id = 1")
    said = warned(repair(live, "--until=now", "--table=products", "--preview"))
    assert "(quiet) do not fire for repaired rows" in said
    assert "price changed together with stock" in said


def test_filter_reaches_children_through_a_parent_that_did_not_change(make_live):
    live = make_live(SHOP)
    live.run("DELETE FROM parts")
    repair(live, until(live), "--table", "products", "parts", "--where=price=20")
    assert live.ask("TABLE parts") == [(2, 2)]


@pytest.mark.parametrize("difference", ["partitions", "zone", "inserts", "columns", "encoding"])
def test_equal_rows_cancel_however_the_dumps_write_them(make_live, loaded, difference):
    live = make_live(EVENTS)
    before = live.rows()
    live.run("UPDATE events SET cost = 0 WHERE id = 1")
    if difference == "zone":
        live.run(f"ALTER DATABASE \"{live.name}\" SET TimeZone = 'Asia/Tokyo'")
    if difference == "columns":
        live.run("ALTER TABLE events ADD extra int DEFAULT 1")
    end = until(
        live, **{"inserts": {"inserts": True}, "encoding": {"encoding": "LATIN1"}}.get(difference, {})
    )
    live.run(f'ALTER TABLE events DROP IF EXISTS extra; ALTER DATABASE "{live.name}" RESET TimeZone')
    row = repair(live, end, "--table=events")
    assert live.rows() == before
    assert row.repair["result"]["tables"][0]["updated"] == 2
    assert (loaded == [2, 2]) == (difference in ("partitions", "columns"))


def test_partial_states_are_refused_on_either_side(make_live):
    live = make_live(EVENTS + "; ALTER TABLE events ENABLE ROW LEVEL SECURITY")
    whole = live.backup
    for flags, message in (
        ({"exclude_tables": ["us"]}, "public.us"),
        ({"exclude_table_data": ["us"]}, "does not include the rows of public.us"),
    ):
        live.backup = whole
        end = until(live, **flags)
        assert message in refusal(live, end, "--table=events")
        live.backup = type(whole).objects.get(id=end.removeprefix("--until="))
        assert message in refusal(live, "--until=now", "--table=events", "--only=inserted")
    live.backup = whole
    live.run(
        "CREATE TABLE asia (LIKE events); INSERT INTO asia VALUES (1, 'asia');"
        "ALTER TABLE events ATTACH PARTITION asia DEFAULT"
    )
    assert "would look inserted" in refusal(live, "--until=now", "--table=events", "--only=inserted")


def test_rows_that_row_security_hid_from_a_backup_are_not_taken_for_deleted(make_live):
    live = make_live(SHOP + "; ALTER TABLE visits ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    cut = live.restores.backups.of(live.database, {"enable_row_security": True})
    assert "Row security may have hidden" in refusal(live, f"--until={cut.id}", "--table=visits")


def test_contradicting_options_and_a_backward_period_are_refused(make_live):
    live = make_live(SHOP)
    earlier, later = (live.restores.backups.of(live.database, {}) for _ in range(2))
    live.backup = later
    for options, message in (
        ([f"--until={earlier.id}"], "must end after it starts"),
        ([f"--until={later.id}"], "same backup"),
        (["--only=inserted"], "Add `--until`"),
        (["--adjust-column=price", "--column=price"], "needs the mistake's difference"),
        (["--until=now", "--only=inserted", "--trust-keys"], "together with all other changes"),
        (["--until=now", "--until=latest"], "--until"),
    ):
        assert message in refusal(live, "--table=products", *options)


def test_overlapping_period_neither_duplicates_rows_nor_adjusts_twice_even_after_its_job_is_deleted(
    make_live,
):
    live = make_live(SHOP)
    live.run("UPDATE products SET stock = stock - 2; DELETE FROM visits WHERE page = 'b'; DELETE FROM parts")
    end = until(live)
    live.run("UPDATE products SET stock = stock + 10")
    later_end = until(live)
    row = repair(live, end, "--table", "products", "visits", "--adjust-column=stock")
    assert live.ask("SELECT DISTINCT stock FROM products") == [15]
    for _ in ("with the job", "without it"):
        assert "could be duplicated" in failure(live, later_end, "--table=visits").error
        assert "adjusted twice" in failure(live, end, "--table=products", "--adjust-column=stock").error
        if RestoreJob.objects.filter(id=row.id).exists():
            operations.drop_previous(row, by=row.user)
            operations.delete_job(RestoreJob.objects.get(id=row.id), by=row.user)
    repair(live, end, "--table=parts")
    assert len(live.ask("TABLE parts")) == 2


def test_previewed_group_is_applied_and_its_value_is_only_in_the_rows(make_live):
    live = make_live(SHOP)
    live.run("UPDATE products SET note = 'secret' WHERE id < 4; UPDATE products SET stock = 1 WHERE id = 5")
    end = until(live)
    job_id = uuid.UUID(enqueue(live, end, "--table=products", "--preview").objects[0]["id"])
    assert uuid.UUID(end.removeprefix("--until=")) in backups_in_use()
    preview = live.restores.finish(job_id)
    assert "secret" not in recorded(preview)
    (line,) = (
        one
        for one in live.command("wait_job", str(job_id)).out.splitlines()
        if "most common new value: secret" in one
    )
    assert line.endswith("3 rows of public.products: note changed, most common new value: secret")

    apply = ("enqueue_repair", live.database.name, f"--apply={job_id}", "--yes", "--json")
    assert "names no group" in live.command(*apply, "--group=0").err
    live.restores.finish(uuid.UUID(live.command(*apply, f"--group={line.split()[0]}").objects[0]["id"]))
    assert live.ask("SELECT id FROM products WHERE note = 'secret' OR stock = 1") == [5]


@pytest.mark.parametrize("period", [[], ["--until=now"]], ids=["plain", "period"])
def test_renamed_label_of_an_enum_stops_only_a_repair_that_needs_its_column(make_live, period):
    live = make_live("""CREATE TYPE state AS ENUM ('draft');
        CREATE TABLE docs (id int PRIMARY KEY, title text, state state);
        INSERT INTO docs VALUES (1, 'a', 'draft'), (2, 'b', 'draft')""")
    live.run("UPDATE docs SET title = ''; DELETE FROM docs WHERE id = 2")
    live.run("ALTER TYPE state RENAME VALUE 'draft' TO 'open'")
    repair(live, "--table=docs", "--column=title", *period)
    assert live.ask("SELECT title || state FROM docs") == ["aopen"]
    assert 'the column "state" of public.docs' in failure(live, "--table=docs", *period).error


@pytest.mark.parametrize("columns", ["", "code text"], ids=["never had one", "all dropped"])
def test_period_refuses_a_table_without_a_column_to_compare(make_live, columns):
    live = make_live(f"{SHOP}; CREATE TABLE marks ({columns}); INSERT INTO marks DEFAULT VALUES")
    live.run("DELETE FROM parts; ALTER TABLE marks DROP COLUMN IF EXISTS code")

    error = refusal(live, "--until=now", "--table", "parts", "marks")

    assert "public.marks has no column that both states share" in error
    repair(live, "--until=now", "--table", "parts")
    assert live.ask("SELECT id FROM parts ORDER BY id") == [1, 2]


def test_period_refuses_a_table_that_had_no_column_at_its_end(make_live):
    live = make_live("CREATE TABLE marks (code text); INSERT INTO marks VALUES ('a')")
    live.run("ALTER TABLE marks DROP code")
    period = until(live)
    live.run("ALTER TABLE marks ADD code text")

    assert "no column that both states share" in refusal(live, "--table=marks", period)
