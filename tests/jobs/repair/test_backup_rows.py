"""A repair from a backup inserts the rows that are missing, and keeps everything written since."""

import re
import shlex
import uuid

import pytest
from django.db.models.functions import Now

from jobs.catalog.copier.task import copy_due
from jobs.models import BackupCopy, Storage
from pgbr.storage.object_names import key_with_prefix
from tests.jobs.repair.backups import enqueue, failure, recorded, refusal, repair, warned
from tests.jobs.restore.encrypted import KEY, path_of
from tests.jobs.restore.encrypted import vault as vault
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders
from tests.servers import SUPERUSER

NOTES = "SELECT id, note FROM orders ORDER BY id"
EVENTS = """
CREATE TABLE events (id int, kind text COLLATE "C", note text, PRIMARY KEY (id, kind))
    PARTITION BY RANGE (id);
CREATE TABLE low (note text, kind text COLLATE "C" NOT NULL, id int NOT NULL);
ALTER TABLE events ATTACH PARTITION low FOR VALUES FROM (0) TO (10);
CREATE TABLE high PARTITION OF events FOR VALUES FROM (10) TO (20) PARTITION BY LIST (kind);
CREATE TABLE high_a PARTITION OF high FOR VALUES IN ('a');
CREATE TABLE high_b PARTITION OF high FOR VALUES IN ('b');
INSERT INTO events VALUES (1, 'a', 'one'), (2, 'a', 'two'), (11, 'a', 'eleven'), (12, 'b', 'twelve');
"""


@pytest.mark.parametrize("major", [17, 14, 18])
def test_deleted_rows_return_with_their_children_and_later_writes_stay(make_live, major):
    live = make_live(major=major)
    live.run("""DELETE FROM orders WHERE id <= 2; DELETE FROM orders WHERE id = 5;
        UPDATE orders SET note = 'edited' WHERE id = 3; ALTER SEQUENCE items_id_seq RESTART;
        INSERT INTO orders (note) VALUES ('later')""")
    damaged = live.state()

    repair(live, "--table", "items", "orders", "--preview")
    assert live.state() == damaged
    row = repair(live, "--table", "items", "orders")

    notes = ["order 1", "order 2", "edited", "order 4", "order 5", "later"]
    assert live.ask(NOTES) == list(enumerate(notes, 1))
    assert live.ask("SELECT id, order_id FROM items ORDER BY id") == [(1, 1), (2, 2)]
    assert live.ask("INSERT INTO items DEFAULT VALUES RETURNING id") == [3]
    assert "public.orders has 1 row with other values" in warned(row)
    assert "order 1" not in recorded(row)


@pytest.mark.parametrize(
    "flags",
    [
        {"inserts": True, "on_conflict_do_nothing": True},
        {"format": "directory", "jobs": 2},
        {"format": "tar", "quote_all_identifiers": True},
        {"column_inserts": True, "rows_per_insert": 2},
        {"load_via_partition_root": True},
    ],
    ids=lambda flags: "-".join(flags),
)
def test_partitioned_table_is_repaired_from_each_kind_of_archive(make_live, flags):
    live = make_live(EVENTS, flags=flags)
    before = live.rows()
    live.run("DELETE FROM events WHERE id <> 2")

    repair(live, "--table=events")

    assert live.rows() == before


@pytest.mark.parametrize("major", [17, 13])
def test_one_partition_can_be_selected_and_rows_of_a_dropped_partition_are_skipped(make_live, major):
    live = make_live(EVENTS)
    live.backup = make_live(EVENTS, major).backup
    live.run("DELETE FROM events; DROP TABLE high_b")

    repair(live, "--table=low")
    assert live.ask("SELECT id FROM events ORDER BY id") == [1, 2]
    row = repair(live, "--table=events")

    assert live.ask("SELECT id FROM events ORDER BY id") == [1, 2, 11]
    assert "public.events has no partition for 1 missing row" in warned(row)
    assert row.needs_attention

    live.run("DELETE FROM events WHERE id = 11")
    row = repair(live, "--table=events", "--accept=missing-partition")

    assert live.ask("SELECT id FROM events ORDER BY id") == [1, 2, 11]
    assert (row.unfinished, row.needs_attention) == (True, False)


def test_child_tables_are_repaired_with_their_parent(make_live):
    live = make_live("""
        CREATE TABLE parent (id int PRIMARY KEY);
        CREATE TABLE child (n int, PRIMARY KEY (id)) INHERITS (parent);
        INSERT INTO parent VALUES (1), (2); INSERT INTO child VALUES (1, 10), (3, 30)""")
    before = live.rows()
    live.run("DELETE FROM ONLY parent WHERE id = 1; DELETE FROM child WHERE id = 3")

    repair(live, "--table=parent")

    assert live.rows() == before


def test_backup_that_excluded_a_partition_is_reported(make_live):
    live = make_live(EVENTS, flags={"exclude_tables": ["low"]})

    assert "Partitions that it left out are not repaired" in warned(repair(live, "--table=events"))


def test_citext_keys_generated_and_identity_columns_and_forced_row_security(make_live):
    live = make_live("""
        CREATE EXTENSION citext;
        CREATE TABLE "Üser %s.x" ("e mail" citext NOT NULL UNIQUE, n int GENERATED ALWAYS AS IDENTITY,
            twice int GENERATED ALWAYS AS (n * 2) STORED, old json);
        INSERT INTO "Üser %s.x" ("e mail", old) VALUES ('Ann', '{"a":  1}'), ('Bob', '[ ]'), ('Cy', NULL)""")
    live.run("""
        UPDATE "Üser %s.x" SET "e mail" = 'ANN' WHERE n = 1; DELETE FROM "Üser %s.x" WHERE n = 2;
        ALTER TABLE "Üser %s.x" ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY""")
    definitions = live.definitions()

    row = repair(live, '--table="Üser %s.x"')

    assert live.ask('SELECT "e mail"::text, n, twice, old::text FROM "Üser %s.x" ORDER BY n') == [
        ("ANN", 1, 2, '{"a":  1}'),
        ("Bob", 2, 4, "[ ]"),
        ("Cy", 3, 6, None),
    ]
    assert live.definitions() == definitions
    assert "forces row security" in warned(row)


def test_added_columns_get_their_defaults_and_dropped_or_widened_ones_do_not_matter(make_live):
    live = make_live("""
        CREATE TYPE mood AS ENUM ('sad', 'glad');
        CREATE TABLE orders (id int PRIMARY KEY, note varchar(5), gone int, mood mood);
        INSERT INTO orders VALUES (1, 'one', 1, 'glad'), (2, 'two', 2, 'sad')""")
    live.run("""DELETE FROM orders WHERE id = 1; ALTER TYPE mood RENAME VALUE 'sad' TO 'blue';
        ALTER TABLE orders DROP gone, ALTER id TYPE bigint, ALTER note TYPE text,
            ADD state text DEFAULT 'new'""")

    row = repair(live, "--table=orders")

    assert live.ask("SELECT o::text FROM orders o ORDER BY id") == ["(1,one,glad,new)", "(2,two,blue,new)"]
    assert "get the defaults of the columns that the source lacks: state" in warned(row)
    assert "dropped or renamed: gone" in warned(row)
    assert "were not compared" in warned(row)


def test_comparison_runs_while_a_writer_has_an_open_transaction(make_live):
    live = make_live()
    live.run("DELETE FROM orders WHERE id = 5; CREATE TABLE other AS SELECT 1")
    with live.connect() as writer, writer.transaction():
        writer.execute("UPDATE orders SET note = 'open' WHERE id = 4")

        row = repair(live, "--table=orders", "--preview", "--lock-timeout=1")

    assert row.repair["result"]["tables"][0]["inserted"] == 1


def test_unsafe_selections_are_refused_before_a_job_is_enqueued(make_live):
    tables = "keyless", "nullable", "required", "retyped", "rekeyed", "dropped", "excluded"
    live = make_live(
        "".join(f"CREATE TABLE {name} (id int PRIMARY KEY, note text);" for name in tables)
        + "CREATE UNLOGGED TABLE cache (id int PRIMARY KEY); CREATE VIEW seen AS SELECT 1;"
        + "CREATE TABLE metrics (id int PRIMARY KEY); CREATE TABLE _hyper_1_1_chunk () INHERITS (metrics)",
        flags={"exclude_table_data": ["excluded"], "no_unlogged_table_data": True},
    )
    live.run("""ALTER TABLE keyless DROP CONSTRAINT keyless_pkey; DROP TABLE dropped;
        ALTER TABLE nullable DROP CONSTRAINT nullable_pkey, ADD UNIQUE (note);
        ALTER TABLE required ADD must int NOT NULL; ALTER TABLE retyped ALTER note TYPE char(3);
        ALTER TABLE rekeyed DROP CONSTRAINT rekeyed_pkey, ADD newer serial PRIMARY KEY""")

    for table, words in {
        "keyless": "public.keyless has no primary key",
        "nullable": "public.nullable has no primary key",
        "required": "NOT NULL columns without a default that the source lacks: must",
        "retyped": "has changed from text to character(3)",
        "rekeyed": 'the column "newer", which is generated or was added later',
        "dropped": "The target has no table public.dropped",
        "excluded": "does not include the rows of public.excluded",
        "cache": "does not include the rows of public.cache",
        "metrics": "TimescaleDB hypertable",
        "seen": "No table in the source matches 'seen'",
    }.items():
        assert words in refusal(live, f"--table={table}")


@pytest.mark.parametrize(
    ("flags", "words"),
    [
        ({"schema_only": True}, "does not include the rows of public.orders"),
        ({"data_only": True}, "no table definitions"),
        ({"format": "plain"}, "plain format"),
    ],
    ids=["schema", "data", "plain"],
)
def test_backup_without_rows_or_definitions_is_refused(make_live, flags, words):
    assert words in refusal(make_live(flags=flags), "--table=orders")


def test_old_values_that_do_not_fit_fail_the_job_without_being_quoted(make_live):
    live = make_live("""
        CREATE TYPE mood AS ENUM ('secret'); CREATE TABLE moods (id int PRIMARY KEY, mood mood);
        CREATE TABLE twice (id text); INSERT INTO moods VALUES (1, 'secret');
        INSERT INTO twice VALUES ('secret'), ('secret')""")
    live.run("""TRUNCATE moods, twice; ALTER TYPE mood RENAME VALUE 'secret' TO 'open';
        ALTER TABLE twice ADD PRIMARY KEY (id)""")

    for table, words in (("moods", 'the column "mood" of public.moods'), ("twice", "NULL or not unique")):
        row = failure(live, f"--table={table}")
        assert words in row.error
        assert "secret" not in recorded(row)


def test_role_that_row_security_restricts_after_the_check_is_refused(make_live):
    live = make_live()
    job_id = uuid.UUID(enqueue(live, "--table=orders").objects[0]["id"])
    live.run(
        "ALTER TABLE orders OWNER TO postgres, ENABLE ROW LEVEL SECURITY; GRANT ALL ON orders TO app",
        SUPERUSER,
    )

    assert "Row security hides rows of public.orders" in live.restores.finish(job_id).error


def test_encrypted_backup_needs_its_key(make_live, vault, tmp_path):
    live = make_live()
    live.backup = live.restores.backups.of(live.database, {}, vault)
    before = live.rows()
    live.run("DELETE FROM orders WHERE id > 2")
    (tmp_path / "key").write_text(KEY)

    assert "private key" in refusal(live, "--table=orders")
    repair(live, "--table=orders", f"--key-file={tmp_path / 'key'}")

    assert live.rows() == before


def test_corrupt_copy_is_detected_and_another_copy_is_used(make_live, backups):
    live = make_live(flags={"compress": "none"})
    other = Storage.objects.create(
        user=backups.user, name="other", kind="folder", folder=str(backups.root / "b")
    )
    key = key_with_prefix(live.backup.storage_key, other.prefix)
    BackupCopy.objects.create(
        backup=live.backup, storage=other, storage_key=key, is_first=False, next_attempt_at=Now()
    )
    assert copy_due() == 1
    path = path_of(live.backup.copies.get(is_first=True))
    path.write_bytes(path.read_bytes().replace(b"order 5", b"wrong 5"))
    live.run("DELETE FROM orders WHERE id = 5")

    row = repair(live, "--table=orders")

    assert live.ask(NOTES)[-1] == (5, "order 5")
    assert "Another copy was used" in warned(row)


def test_printed_table_name_gets_advice_that_works_and_unselected_cascades_are_named(make_live):
    live = make_live("""
        CREATE SCHEMA "Sales"; CREATE TABLE "Sales"."Contacts" (id int PRIMARY KEY);
        CREATE TABLE calls (id int PRIMARY KEY REFERENCES "Sales"."Contacts" ON DELETE CASCADE);
        CREATE TABLE memos (id int REFERENCES calls ON DELETE SET NULL);
        CREATE TABLE bills (id int REFERENCES "Sales"."Contacts");
        INSERT INTO "Sales"."Contacts" VALUES (1)""")
    live.run('DELETE FROM "Sales"."Contacts"')
    for typed in ("contacts", '"Sales.Contacts"', "Sales.Contacts"):
        advice = shlex.split(re.search("Use `(--table .*)`", refusal(live, "--table", typed))[1])

    warnings = warned(repair(live, *advice))

    assert live.ask('SELECT id FROM "Sales"."Contacts"') == [1]
    assert "but are not selected: public.calls." in warnings
    assert "but have no key: public.bills." in warnings
    assert "SET DEFAULT: public.memos." in warnings
