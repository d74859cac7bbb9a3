"""A wrongly inserted row is deleted unless somebody has written to a column that was added later."""

import pytest

from tests.jobs.repair.rows import on_14_and_18
from tests.jobs.repair.rows import shop as shop
from tests.servers import SUPERUSER

TYPES = """CREATE TYPE pair AS (x int, y text); CREATE DOMAIN tags AS text[];
CREATE DOMAIN positive AS int DEFAULT 1 CHECK (VALUE > 0)"""
PLAIN = "CREATE TABLE t (uid int PRIMARY KEY)"
PARTITIONED = f"{PLAIN} PARTITION BY RANGE (uid); CREATE TABLE rest PARTITION OF t DEFAULT"
# The definition of the column, and a later value.
COLUMNS = [
    ("text[] NOT NULL DEFAULT '{}'", "'{a}'"),
    ("text[] DEFAULT ARRAY['it''s', NULL, '100%']", "NULL"),
    ("int[] DEFAULT '{{1,2},{3,4}}'", "'{1,2,3,4}'"),
    ("tags DEFAULT '{a}'", "'{}'"),
    ("box DEFAULT '(1,1),(0,0)'", "'(2,2),(0,0)'"),
    ("pair DEFAULT '(,)'", "NULL"),
    ("text DEFAULT ''", "NULL"),
    ("char(3) DEFAULT 'a'", "'b'"),
    ("bigint DEFAULT 0", "1"),
    ("numeric(5, 2) DEFAULT 1", "1.01"),
    ("boolean DEFAULT true", "false"),
    ("positive", "2"),
]


def insert_wrongly(shop, table, rows):
    shop.run(f"{TYPES}; {table}")
    return shop.mistake(f"INSERT INTO t SELECT generate_series(0, {rows - 1})")


@on_14_and_18
@pytest.mark.parametrize("is_rewritten", [False, True])
def test_only_the_rows_with_a_later_value_stay(shop, is_rewritten):
    changes = insert_wrongly(shop, PLAIN, len(COLUMNS) + 1)
    for number, (definition, _) in enumerate(COLUMNS, 1):
        if is_rewritten or definition != "positive":  # Adding that domain rewrites the table.
            shop.run(f"ALTER TABLE t ADD c{number} {definition}")
        else:
            shop.run(f"ALTER TABLE t ADD c{number} int")
    for number, (_, value) in enumerate(COLUMNS, 1):
        shop.run(f"UPDATE t SET c{number} = {value} WHERE uid = {number}")

    shop.repair(changes, skip_conflicts=True)
    assert shop.ask("SELECT uid FROM t ORDER BY 1") == list(range(1, len(COLUMNS) + 1))


@pytest.mark.parametrize("table", [PLAIN, PARTITIONED], ids=["plain", "partitioned"])
@pytest.mark.parametrize(
    "migration",
    [
        "ADD c int NOT NULL DEFAULT 5; ALTER TABLE t ALTER c DROP DEFAULT",
        "ADD c int DEFAULT 5; ALTER TABLE t ALTER c SET DEFAULT 7",
        "ADD c int; ALTER TABLE t ALTER c SET DEFAULT 5",
        "ADD c int; ALTER TABLE t ALTER c SET DEFAULT 5; UPDATE t SET c = 5",
        "ADD c int DEFAULT extract(epoch FROM now()) / 60",
    ],
    ids=["dropped", "changed", "set later", "filled in", "stable"],
)
def test_the_first_value_need_not_be_the_present_default(shop, table, migration):
    changes = insert_wrongly(shop, table, 2)
    shop.run(f"ALTER TABLE t {migration}; UPDATE t SET c = 7 WHERE uid = 1")
    shop.repair(changes, skip_conflicts=True)
    assert shop.ask("SELECT uid FROM t") == [1]


def test_defaults_that_vary_are_no_edits_and_draw_no_number(shop):
    changes = insert_wrongly(shop, PLAIN, 2)
    shop.run("ALTER TABLE t ADD seen timestamptz DEFAULT now(), ADD number serial")
    shop.repair(changes)
    assert shop.ask("SELECT uid FROM t") == []
    assert shop.ask("SELECT last_value FROM t_number_seq") == [2]


def test_row_returns_although_the_role_may_not_name_the_schema_of_a_later_default(shop):
    shop.run("CREATE TABLE t (uid int PRIMARY KEY); INSERT INTO t VALUES (1)")
    changes = shop.mistake("DELETE FROM t")
    shop.run(
        """CREATE SCHEMA extensions;
        CREATE FUNCTION extensions.new_id() RETURNS uuid RETURN gen_random_uuid();
        ALTER TABLE t ADD public_id uuid DEFAULT extensions.new_id()""",
        SUPERUSER,
    )
    shop.repair(changes)
    assert shop.ask("SELECT uid FROM t") == [1]


def test_row_is_deleted_although_a_later_default_fails_without_a_search_path(shop):
    shop.run("CREATE TABLE t (uid int PRIMARY KEY)")
    changes = shop.mistake("INSERT INTO t VALUES (1)")
    shop.run("""CREATE FUNCTION noise() RETURNS text LANGUAGE sql AS 'SELECT md5(random()::text)';
        CREATE FUNCTION token() RETURNS text LANGUAGE sql AS 'SELECT left(noise(), 8)';
        ALTER TABLE t ADD token text DEFAULT token()""")
    shop.repair(changes)
    assert shop.ask("SELECT uid FROM t") == []


def test_update_is_reverted_although_the_default_of_a_skipped_row_needs_a_setting(shop):
    shop.run("CREATE TABLE t (uid int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a'), (2, 'b')")
    changes = shop.mistake("DELETE FROM t WHERE uid = 1; UPDATE t SET v = 'x'")
    shop.run("""ALTER TABLE t ADD who text; ALTER TABLE t ALTER who SET DEFAULT current_setting('app.user');
        INSERT INTO t VALUES (1, 'c', 'me')""")
    shop.repair(changes, skip_conflicts=True)
    assert shop.ask("SELECT v FROM t ORDER BY uid") == ["c", "b"]
