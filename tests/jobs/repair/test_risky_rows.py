"""Rows that a repair would give to another parent, double, lose or overlook are conflicts, or stop it."""

import pytest

from tests.dashboard.management.conftest import call as call
from tests.jobs.repair import backups as from_backup
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_manual_keys import make_mistake
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders

pytestmark = pytest.mark.slow

MEMBERS = """
CREATE TABLE members (id serial PRIMARY KEY, name text, email text, visits int DEFAULT 0);
CREATE TABLE posts (title text PRIMARY KEY, member_id int REFERENCES members ON DELETE CASCADE);
INSERT INTO members (name, email) SELECT md5(n::text), md5(n || '@') FROM generate_series(1, {}) n;
"""
BOB = "INSERT INTO members (name, email) VALUES ('Bob', 'bob@example.com')"
AUTHORS = "SELECT string_agg(title || ': ' || name, ', ') FROM posts JOIN members ON id = member_id"


def risks_of(job):
    return {risk["name"]: risk["accepted"] for risk in job.risks or ()}


@pytest.mark.parametrize("tables", [["--table=posts"], ["--table=posts", "--table=members"]])
def test_post_from_a_dump_does_not_pass_to_the_member_who_got_a_key_again(make_live, tables):
    live = make_live(MEMBERS.format(20) + "INSERT INTO posts VALUES ('hers', 20)")
    live.run(f"DELETE FROM members WHERE id = 20; SELECT setval('members_id_seq', 19); {BOB}")
    assert "conflict" in from_backup.failure(live, *tables).error
    assert live.ask(AUTHORS) == [None]

    from_backup.repair(live, *tables, "--trust-keys")
    assert live.ask(AUTHORS) == ["hers: Bob"]


@pytest.mark.parametrize("edit", ["name = 'Ann'", "name = 'Ann', visits = 7"])
def test_post_from_a_dump_returns_to_a_member_who_was_renamed(make_live, edit):
    live = make_live(MEMBERS.format(20) + "INSERT INTO posts VALUES ('hers', 20)")
    live.run(f"DELETE FROM posts; UPDATE members SET {edit} WHERE id = 20")
    assert risks_of(from_backup.repair(live, "--table=posts")) == {}
    assert live.ask(AUTHORS) == ["hers: Ann"]


@pytest.mark.parametrize("kind", ["transaction", "time"])
def test_post_does_not_pass_to_the_member_who_got_the_only_imported_key(repairs, kind):
    shop = repairs.start("SELECT")
    shop.run(f"""{MEMBERS.format(50)} INSERT INTO members VALUES (51, 'Ann', 'ann@example.com');
        INSERT INTO posts VALUES ('hers', 51)""")
    options = make_mistake(shop, kind, "DELETE FROM posts", "posts")
    shop.run("DELETE FROM members WHERE id = 51")
    assert shop.run(f"{BOB} RETURNING id") == [51]
    job = repairs.attempt(*options)
    assert shop.run(AUTHORS) == [None]
    assert "taken the key of its parent" in job.error


LINES = """
CREATE TABLE lines (id {}, invoice int, product text, amount int, created timestamptz DEFAULT now());
INSERT INTO lines (invoice, product, amount) SELECT 1, 'p' || n, n FROM generate_series(1, 8) n
"""
INSERT_SIX = "INSERT INTO lines (invoice, product, amount) SELECT 1, 'p' || n, n FROM generate_series(1, 6) n"
AMOUNTS = "SELECT amount FROM lines ORDER BY 1"


@pytest.mark.parametrize(
    ("kind", "key"),
    [
        ("transaction", "serial PRIMARY KEY"),
        ("transaction", "uuid PRIMARY KEY DEFAULT gen_random_uuid()"),
        ("transaction", "int"),
        ("part of a transaction", "serial PRIMARY KEY"),
        ("period", "serial PRIMARY KEY"),
        ("backup", "serial PRIMARY KEY"),
    ],
)
def test_lines_that_were_inserted_again_are_conflicts(repairs, kind, key):
    shop = repairs.start(LINES.format(key))
    if kind == "part of a transaction":
        options = [*each(shop.commit(f"DELETE FROM lines; {INSERT_SIX}")), "--only=deleted"]
    else:
        options = make_mistake(shop, kind, "DELETE FROM lines", "lines")
        shop.run(INSERT_SIX)
    if kind == "period":
        options.append("--until=now")
    job = repairs.repair(*options, "--skip-conflicts")
    assert shop.run(AMOUNTS) == list(range(1, 9))
    assert job.repair["result"]["tables"][0]["conflicts"] == 6


def test_lines_that_were_inserted_again_return_if_duplicates_are_allowed(repairs):
    shop = repairs.start(LINES.format("serial PRIMARY KEY"))
    mistake = shop.commit("DELETE FROM lines")
    shop.run(INSERT_SIX)
    assert risks_of(repairs.repair(*each(mistake), "--allow-duplicates")) == {}
    assert len(shop.run(AMOUNTS)) == 14


def test_rows_of_a_log_return_although_equal_ones_were_added(repairs):
    visit = "INSERT INTO visits (page) SELECT 'page' || n % 3 FROM generate_series(1, 30) n"
    shop = repairs.start(f"CREATE TABLE visits (id serial PRIMARY KEY, page text); {visit}")
    mistake = shop.commit("DELETE FROM visits WHERE id < 4")
    shop.run(visit)
    assert risks_of(repairs.repair(*each(mistake))) == {}
    assert shop.run("SELECT count(*) FROM visits") == [60]


IMPORT = "INSERT INTO readings SELECT n, 'r' || n FROM generate_series(1, 5) n"
READINGS = f"CREATE TABLE readings (sensor int, value text); {IMPORT}"
COUNT = "SELECT count(*) FROM readings"
KEEP = "DELETE FROM readings WHERE ctid NOT IN (SELECT {}(ctid) FROM readings GROUP BY sensor, value)"
REFILL = """CREATE TEMPORARY TABLE kept AS SELECT DISTINCT * FROM readings;
    TRUNCATE readings; INSERT INTO readings TABLE kept"""


@pytest.mark.parametrize(
    ("kind", "cleanup"),
    [
        pytest.param("transaction", KEEP.format("min"), id="first kept"),
        pytest.param("transaction", KEEP.format("max"), id="last kept"),
        pytest.param("transaction", REFILL, id="refilled"),
        pytest.param("period", KEEP.format("max"), id="period"),
    ],
)
def test_import_whose_duplicates_are_gone_stops_before_it_empties_the_table(repairs, kind, cleanup):
    shop = repairs.start(READINGS)
    options = make_mistake(shop, kind, IMPORT, "readings")
    if kind == "period":
        options += [f"--until={shop.store()}", "--only=inserted"]
    shop.run(cleanup)
    job = repairs.attempt(*options, "--skip-conflicts")
    assert shop.run(COUNT) == [5]
    assert risks_of(job) == {"last-copies": False}

    repairs.repair(*options, "--accept=last-copies")
    assert shop.run(COUNT) == [0]


def test_import_into_a_table_without_a_key_is_reverted_without_a_risk(repairs):
    shop = repairs.start(READINGS)
    mistake = shop.commit(f"{IMPORT}; INSERT INTO readings VALUES (9, 'new')")
    shop.run("INSERT INTO readings VALUES (10, 'later'); DELETE FROM readings WHERE sensor = 10")
    assert risks_of(repairs.repair(*each(mistake))) == {}
    assert shop.run("SELECT sensor FROM readings ORDER BY 1") == [1, 2, 3, 4, 5]


def test_undo_stops_before_it_deletes_the_originals(repairs):
    shop = repairs.start(f"{READINGS}; {IMPORT}")
    job = repairs.repair(*each(shop.commit(KEEP.format("min"))))
    shop.run("DELETE FROM readings WHERE age(xmin) = (SELECT min(age(xmin)) FROM readings)")
    said = repairs.call("undo_restore", str(job.id), "--yes")
    assert shop.run(COUNT) == [5]
    assert "--accept last-copies" in said.err

    assert repairs.call("undo_restore", str(job.id), "--yes", "--accept=last-copies").code == 0
    assert shop.run(COUNT) == [0]


ROLES = "CREATE TABLE roles (member int, role text, PRIMARY KEY (member, role))"
GRANT = "INSERT INTO roles VALUES (2, 'admin'), (3, 'admin')"
EDIT = "UPDATE roles SET role = 'owner' WHERE member = 2"
MEMBERS_WITH_ROLES = "SELECT member FROM roles ORDER BY 1"


@pytest.mark.parametrize("way", ["one", "replay", "set"])
def test_inserted_row_whose_key_was_edited_is_a_conflict(repairs, way):
    shop = repairs.start(ROLES)
    options = each(shop.commit(GRANT))
    if way == "set":
        options += each(shop.commit("INSERT INTO roles VALUES (4, 'admin')"))
    if way == "replay":
        options.append("--replay")
    shop.run(EDIT)
    assert "given another key later" in (repairs.attempt(*options).error or "")
    assert 3 in shop.run(MEMBERS_WITH_ROLES)

    assert risks_of(repairs.repair(*options, "--skip-conflicts")) == {"skipped-conflicts": True}
    assert shop.run(MEMBERS_WITH_ROLES) == [2]


def test_inserted_row_that_was_really_deleted_is_neither_a_conflict_nor_a_risk(repairs):
    shop = repairs.start(ROLES)
    mistake = shop.commit(GRANT)
    with shop.connect() as aborted:
        aborted.execute(EDIT.encode())
        aborted.rollback()
    shop.run("DELETE FROM roles WHERE member = 2; INSERT INTO roles VALUES (2, 'owner')")
    assert risks_of(repairs.repair(*each(mistake))) == {}
    assert shop.run(MEMBERS_WITH_ROLES) == [2]


@pytest.mark.parametrize(("accept", "code"), [([], 3), (["--accept=edited-keys"], 0)])
def test_period_that_cannot_tell_an_edited_key_from_a_delete_is_unfinished(repairs, accept, code):
    shop = repairs.start(ROLES)
    options = [*make_mistake(shop, "period", GRANT, "roles"), f"--until={shop.store()}", "--only=inserted"]
    shop.run(EDIT)
    job = repairs.repair(*options, *accept)
    assert shop.run(MEMBERS_WITH_ROLES) == [2]
    assert repairs.call("wait_job", str(job.id)).code == code
    assert job.unfinished


def test_undo_that_cannot_find_a_returned_row_exits_as_unfinished(repairs):
    shop = repairs.start(f"{ROLES}; {GRANT}")
    job = repairs.repair(*each(shop.commit("DELETE FROM roles")))
    shop.run(EDIT)
    said = repairs.call("undo_restore", str(job.id), "--yes")
    assert shop.run(MEMBERS_WITH_ROLES) == [2]
    assert said.code == 3
    assert "may remain under another key" in said.out
