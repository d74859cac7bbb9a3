"""Sets of transactions between whose commits a table was created, altered or lost its file."""

import pytest

from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source

pytestmark = pytest.mark.slow
both_ways = pytest.mark.parametrize("options", [(), ("--replay",)], ids=["default", "replay"])
EVENTS = """
CREATE TABLE events (id int, day int, note text, PRIMARY KEY (id, day)) PARTITION BY LIST (day);
CREATE TABLE monday PARTITION OF events FOR VALUES IN (1);
INSERT INTO events VALUES (1, 1, 'a'), (2, 1, 'b');
CREATE TABLE log (id int PRIMARY KEY, line text); INSERT INTO log VALUES (1, 'a')
"""
TUESDAY = "CREATE TABLE tuesday PARTITION OF events FOR VALUES IN (2);"
FILL_TUESDAY = "INSERT INTO events VALUES (3, 2, 'c'), (4, 2, 'd');"
SPOIL = "UPDATE events SET note = 'bug' WHERE day = {}"
ROWS = "SELECT concat(id, day, note) FROM events ORDER BY id"
ORIGINAL = ["11a", "21b", "32c", "42d"]


@both_ways
def test_partition_that_was_created_in_between_is_reverted(repairs, options):
    shop = repairs.start(EVENTS)
    first = shop.commit(SPOIL.format(1))
    shop.run(TUESDAY)
    shop.run(FILL_TUESDAY)
    last = shop.commit(SPOIL.format(2))

    job = repairs.repair(*each(first, last), *options)

    assert shop.run(ROWS) == ORIGINAL
    assert bool(job.repair["replay_notice"]) == bool(options)


@both_ways
def test_rows_that_moved_to_an_attached_partition_or_left_it_return(repairs, options):
    shop = repairs.start(EVENTS)
    first = shop.commit(SPOIL.format(1))
    shop.run("CREATE TABLE tuesday (note text, day int NOT NULL, id int NOT NULL)")
    shop.run("INSERT INTO tuesday VALUES ('c', 2, 3), ('d', 2, 4)")
    shop.run("VACUUM FULL tuesday")  # No step has created the rows in the new file.
    shop.run("ALTER TABLE events ATTACH PARTITION tuesday FOR VALUES IN (2)")
    last = shop.commit("""
        UPDATE events SET day = 2 WHERE id = 1; INSERT INTO events VALUES (5, 1, 'e');
        UPDATE events SET day = 1 WHERE id = 3; DELETE FROM events WHERE id = 4""")

    repairs.repair(*each(first, last), *options)

    assert shop.run(ROWS) == ORIGINAL


@both_ways
def test_table_that_was_created_in_between_is_reverted_and_keeps_other_changes(repairs, options):
    shop = repairs.start(EVENTS)
    first = shop.commit("DELETE FROM log")
    shop.run("CREATE TABLE notes (id serial PRIMARY KEY, title text, body text)")
    shop.run("""
        INSERT INTO notes (title, body) SELECT 'a', string_agg(md5(n::text), '')
        FROM generate_series(1, 900) n GROUP BY n % 3""")
    bodies = shop.run("SELECT body FROM notes ORDER BY id")
    last = shop.commit("UPDATE notes SET body = 'bug'; DELETE FROM notes WHERE id = 2")
    shop.run("INSERT INTO notes (title) VALUES ('later')")

    repairs.repair(*each(first, last), *options)

    assert shop.run("SELECT line FROM log") == ["a"]
    assert shop.run("SELECT title FROM notes ORDER BY id") == ["a", "a", "a", "later"]
    assert shop.run("SELECT body FROM notes WHERE id < 4 ORDER BY id") == bodies


@both_ways
def test_later_change_of_a_row_in_a_new_partition_is_kept(repairs, options):
    shop = repairs.start(EVENTS)
    first = shop.commit(SPOIL.format(1))
    shop.run(TUESDAY + FILL_TUESDAY)
    second = shop.commit(SPOIL.format(2))
    shop.run("UPDATE events SET note = 'mine' WHERE id = 4")
    last = shop.commit("DELETE FROM log")

    repairs.repair(*each(first, second, last), "--skip-conflicts", *options)

    assert shop.run(ROWS) == ["11a", "21b", "32c", "42mine"]


def test_column_that_was_added_before_the_partition_keeps_its_default(repairs):
    shop = repairs.start(EVENTS)
    first = shop.commit(SPOIL.format(1))
    shop.run("ALTER TABLE events ADD seats int DEFAULT 5")
    shop.run(TUESDAY + FILL_TUESDAY)
    last = shop.commit("UPDATE events SET seats = 0 WHERE day = 2")

    repairs.repair(*each(first, last))

    assert shop.run(ROWS) == ORIGINAL
    assert shop.run("SELECT seats FROM events") == [5] * 4


@pytest.mark.parametrize(
    ("before", "after", "name"),
    [
        ("TRUNCATE log; INSERT INTO log VALUES (1, 'b')", "SELECT", "public.log"),
        ("SELECT", "VACUUM FULL monday", "public.monday (in public.events)"),
        ("VACUUM FULL log", "VACUUM FULL log", "public.log"),
        ("SELECT", "ALTER TABLE events RENAME note TO remark", "public.monday (in public.events)"),
        ("SELECT", "ALTER TABLE events DETACH PARTITION monday", "public.monday"),
        ("ALTER TABLE events RENAME TO old; CREATE TABLE events AS TABLE old", "SELECT", "public.events"),
    ],
    ids=["truncated", "rewritten", "rewritten twice", "altered", "detached", "replaced"],
)
def test_refusal_names_the_table_and_changes_nothing(repairs, before, after, name):
    shop = repairs.start(EVENTS)
    first = shop.commit(SPOIL.format(1))
    shop.run(before)
    second = shop.commit("UPDATE log SET line = 'bug'; UPDATE events SET id = -id")
    shop.run(after)
    last = shop.commit("UPDATE log SET line = 'worse'")
    rows = shop.snapshot()

    job = repairs.attempt(*each(first, second, last))

    assert name in job.error
    assert shop.snapshot() == rows


def test_new_table_that_was_altered_after_a_selected_change_is_refused(repairs):
    shop = repairs.start(EVENTS)
    first = shop.commit("DELETE FROM log")
    shop.run("CREATE TABLE plans (id int PRIMARY KEY); INSERT INTO plans VALUES (1), (2)")
    second = shop.commit("DELETE FROM plans WHERE id = 1")
    shop.run("ALTER TABLE plans ADD seats int; ALTER TABLE plans ALTER seats SET DEFAULT 5")
    last = shop.commit("DELETE FROM plans")

    job = repairs.attempt(*each(first, second, last))

    assert "public.plans" in job.error
    assert shop.run("SELECT id FROM plans") == []
