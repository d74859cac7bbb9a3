"""A row that PostgreSQL would refuse is a conflict, and does not fail the repair of the others."""

import pytest

from tests.jobs.repair.rows import on_14_and_18, reasons
from tests.jobs.repair.rows import shop as shop

KEYLESS = (
    "CREATE TABLE t (uid int, id int, v text); INSERT INTO t VALUES (1, 1, 'a'), (2, 1, 'b'), (3, 2, 'c')"
)
DEDUPLICATE = "DELETE FROM t WHERE uid = 2; ALTER TABLE t ADD PRIMARY KEY (id)"
DROP_TWIN = """DELETE FROM t WHERE ctid = (SELECT min(ctid) FROM t WHERE id = 1);
ALTER TABLE t ADD PRIMARY KEY (id)"""
USERS = "CREATE TABLE t (uid int PRIMARY KEY, v text); INSERT INTO t VALUES (1, 'a'), (2, '2')"
DELETE = "DELETE FROM t"
STAYS = """CREATE TABLE t (uid int PRIMARY KEY, a int, b int, {});
INSERT INTO t VALUES (1, 5, 9), (2, 15, 19)"""
EXTEND = "UPDATE t SET a = a - 4"
SHORTEN = "UPDATE t SET b = 3 WHERE uid = 1"
ORDERED = "CONSTRAINT ordered CHECK (a <= b)"
APART = "CONSTRAINT apart EXCLUDE USING gist (int4range(a, b) WITH &&)"
SPAN = "span int4range GENERATED ALWAYS AS (int4range(a, b)) STORED"


def taken(name, rows=1):
    return {("t", f'another row has its value in "{name}"'): rows}


def violates(name):
    return {("t", f'would violate the constraint "{name}"'): 1}


# The set-up, the mistake, the later writes, the rows after the repair, and the conflicts.
CASES = {
    "deleted rows share a later key": (KEYLESS, DELETE, DEDUPLICATE, ["(3,2,c)"], taken("t_pkey", 2)),
    "updated rows have become one": (KEYLESS, "UPDATE t SET v = 'x'", DEDUPLICATE,
        ["(1,1,x)", "(3,2,c)"], taken("t_pkey", 2)),
    "inserted rows have become one": ("CREATE TABLE t (id int)", "INSERT INTO t VALUES (1), (1), (2)",
        DROP_TWIN, ["(1)"], taken("t_pkey", 2)),
    "partial index on a later column": (USERS, DELETE, """ALTER TABLE t ADD gone bool NOT NULL DEFAULT false;
        CREATE UNIQUE INDEX live ON t (v) WHERE NOT gone; INSERT INTO t VALUES (3, 'a')""",
        ["(2,2,f)", "(3,a,f)"], taken("live")),
    "default outside a partial index": (USERS, DELETE, """ALTER TABLE t ADD gone int DEFAULT 1;
        CREATE UNIQUE INDEX ON t (v) WHERE gone IS NULL; INSERT INTO t VALUES (3, 'a', NULL)""",
        ["(1,a,1)", "(2,2,1)", "(3,a,)"], {}),
    "index with a stable default": (USERS, DELETE, """ALTER TABLE t ADD owner text DEFAULT current_user;
        CREATE UNIQUE INDEX owned ON t (owner, v); INSERT INTO t VALUES (3, 'a')""",
        ["(2,2,app)", "(3,a,app)"], taken("owned")),
    "check on a domain's default": (USERS, DELETE, """CREATE DOMAIN kind AS text DEFAULT 'a';
        ALTER TABLE t ADD kind kind CONSTRAINT other CHECK (kind <> v)""", ["(2,2,a)"], violates("other")),
    "check on a later column without a default": (USERS, DELETE,
        "ALTER TABLE t ADD w text CONSTRAINT needed CHECK (v = '2' OR w IS NOT NULL)",
        ["(2,2,)"], violates("needed")),
    "foreign key with a default": (USERS, DELETE, """CREATE TABLE p (v text, n int, PRIMARY KEY (v, n));
        INSERT INTO p VALUES ('2', 1); ALTER TABLE t ADD n int DEFAULT 1, ADD FOREIGN KEY (v, n) REFERENCES p
        """, ["(2,2,1)"], {("t", "its parent in public.p is missing"): 1}),
    "column generated from a default": (USERS, DELETE, """ALTER TABLE t ADD n int DEFAULT 1;
        ALTER TABLE t ADD code text GENERATED ALWAYS AS (v || n::text) STORED NOT NULL UNIQUE;
        INSERT INTO t VALUES (3, 'a')""", ["(2,2,1,21)", "(3,a,1,a1)"], taken("t_code_key")),
    "check beside an exclusion": (STAYS.format(f"{ORDERED}, {APART}"), EXTEND, SHORTEN,
        ["(1,1,3)", "(2,15,19)"], violates("ordered")),
    "exclusion that raises an error": (STAYS.format(APART), EXTEND, SHORTEN,
        ["(1,1,3)", "(2,15,19)"], violates("apart")),
    "check that raises an error": (STAYS.format("CONSTRAINT root CHECK (sqrt(b - a) < 9)"), EXTEND, SHORTEN,
        ["(1,1,3)", "(2,15,19)"], violates("root")),
    # A plain build also indexes the deleted rows while any older snapshot exists.
    "index that raises an error": (USERS, DELETE, "CREATE UNIQUE INDEX CONCURRENTLY number ON t ((v::int))",
        ["(2,2)"], violates("number")),
    "function that raises an error": (USERS, DELETE, """CREATE FUNCTION valid(v text) RETURNS bool
        LANGUAGE plpgsql AS $$BEGIN IF v = 'a' THEN RAISE check_violation; END IF; RETURN true; END$$;
        ALTER TABLE t ADD found int, ADD CONSTRAINT valid CHECK (valid(v) AND found IS NULL)""",
        ["(2,2,)"], violates("valid")),
    "check beside a generated column": (
        STAYS.format(f"{ORDERED}, {SPAN}, EXCLUDE USING gist (span WITH &&)"), EXTEND, SHORTEN,
        ['(1,1,3,"[1,3)")', '(2,15,19,"[15,19)")'], violates("ordered")),
    "update cannot be generated": (STAYS.format(SPAN), EXTEND, SHORTEN,
        ['(1,1,3,"[1,3)")', '(2,15,19,"[15,19)")'], violates("span GENERATED")),
    "insert cannot be generated": (USERS, DELETE,
        "ALTER TABLE t ADD n int GENERATED ALWAYS AS (v::int) STORED", ["(2,2,2)"], violates("n GENERATED")),
    "updated generated value is taken": (STAYS.format("c int GENERATED ALWAYS AS (a * 2) STORED UNIQUE"),
        EXTEND, "INSERT INTO t VALUES (3, 5, 0)", ["(1,1,9,2)", "(2,15,19,30)", "(3,5,0,10)"],
        taken("t_c_key")),
    "unchanged generated value is taken": (
        STAYS.format("c int GENERATED ALWAYS AS (b * 2) STORED, UNIQUE (a, c)"),
        EXTEND, "INSERT INTO t VALUES (3, 5, 9)", ["(1,1,9,18)", "(2,15,19,38)", "(3,5,9,18)"],
        taken("t_a_c_key")),
    "returning rows overlap": (STAYS.format(ORDERED) + ", (3, 6, 7)", DELETE, f"ALTER TABLE t ADD {APART}",
        ["(2,15,19)"], taken("apart", 2)),
}  # fmt: skip


@on_14_and_18
@pytest.mark.parametrize("case", CASES)
def test_the_refused_row_is_skipped_and_the_others_are_repaired(shop, case):
    setup, mistake, later, rows, conflicts = CASES[case]
    shop.run(setup)
    changes = shop.mistake(mistake)
    shop.run(later)
    current = shop.state()

    assert reasons(shop.preview(changes)) == conflicts
    shop.repair(changes, skip_conflicts=True)
    assert shop.state()["t"] == rows
    shop.reverse()
    assert shop.state() == current


def test_a_volatile_default_is_evaluated_only_by_the_insert(shop):
    shop.run(USERS)
    changes = shop.mistake(DELETE)
    shop.run("""ALTER TABLE t ADD n serial UNIQUE CHECK (n IS NOT NULL);
        ALTER TABLE t ADD twice int GENERATED ALWAYS AS (2 * n) STORED NOT NULL""")
    shop.preview(changes)
    shop.repair(changes)
    assert shop.state()["t"] == ["(1,a,1,2)", "(2,2,2,4)"]


def test_redo_skips_a_row_that_a_later_index_refuses(shop):
    shop.run(USERS)
    shop.repair(shop.mistake(DELETE))
    shop.reverse()
    shop.run("""ALTER TABLE t ADD gone bool DEFAULT false; CREATE UNIQUE INDEX ON t (v) WHERE NOT gone;
        INSERT INTO t VALUES (3, 'a')""")
    shop.reverse(skip_conflicts=True)
    assert shop.state()["t"] == ["(2,2,f)", "(3,a,f)"]
