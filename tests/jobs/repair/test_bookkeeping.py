"""Columns that record when a row was last changed, by whom, and its version for optimistic locking."""

import pytest

from jobs.repair.engine.model.report import HasConflicts
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import run_queued
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.reading import job_of, opening, plain, run_printed, unfolded
from tests.jobs.repair.reading import reader as reader
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_pages import boxes, link

ISSUES = """
CREATE TABLE issues (uid int PRIMARY KEY, subject text, body text, done int, lock_version int,
    updated_on timestamp);
INSERT INTO issues VALUES (1, 'Dredge the berth', 'old', 0, 0, '2020-01-01')
"""
OVERWRITE = "UPDATE issues SET body = 'wrong', lock_version = 1, updated_on = '2021-01-01'"
LATER_EDIT = "UPDATE issues SET done = 50, lock_version = 2, updated_on = '2022-01-01'"
ISSUE = "SELECT concat_ws(' ', body, done, lock_version, updated_on::date) FROM issues"
# The names are those in the frameworks' manuals.
TIMES = ("updated_at", "updated_on", "updatedAt", "modified", "last_modified_date", "write_date")
NUMBERS = ("lock_version", "OPTLOCK", "RowVersion", "version", "write_uid", "last_modified_by")
TWO_TABLES = """
CREATE TABLE pages (uid int PRIMARY KEY, body text, rank int); INSERT INTO pages VALUES (1, 'old', 1);
CREATE TABLE posts (LIKE pages INCLUDING ALL); INSERT INTO posts TABLE pages
"""
BOTH = "UPDATE pages SET {0}; UPDATE posts SET {0}"
BOTH_ROWS = "SELECT body, rank FROM pages UNION ALL SELECT body, rank FROM posts"


def conflicting(report):
    return {conflict.table.removeprefix("public."): conflict.columns for conflict in report.conflicts}


def overwrite_and_edit(repairs):
    shop = repairs.start(ISSUES)
    mistake = shop.commit(OVERWRITE)
    shop.run(LATER_EDIT)
    return mistake


@pytest.mark.slow
def test_body_returns_at_the_first_apply_although_a_later_edit_raised_the_version(reader):
    page = reader.preview(overwrite_and_edit(reader.repairs))
    done = reader.apply(page)
    assert reader.shop.run(ISSUE) == ["old 50 2 2022-01-01"]

    assert opening(page) == "Restores body of the issue Dredge the berth."
    assert "Keep later changes of lock_version and updated_on" in plain(unfolded(page))
    assert job_of(page).warnings == job_of(done).warnings == []
    reader.client.post(link(done, "Undo"), {"word": "shop"})
    assert reader.shop.run(ISSUE) == ["wrong 50 2 2022-01-01"]


@pytest.mark.slow
def test_switch_can_be_turned_off_and_on_again(reader):
    page = reader.preview(overwrite_and_edit(reader.repairs))
    assert list(boxes(page, "keep_bookkeeping").values()) == [("on", True)]
    # Apply only previews what the page has not shown.
    strict = reader.press(page, "go", word="shop", keep_bookkeeping=[])
    assert list(boxes(strict, "keep_bookkeeping").values()) == [("on", False)]
    assert "lock_version and updated_on were changed again" in plain(unfolded(strict))
    assert reader.shop.run(ISSUE) == ["wrong 50 2 2022-01-01"]
    reader.apply(reader.press(strict, keep_bookkeeping="on"))
    assert reader.shop.run(ISSUE) == ["old 50 2 2022-01-01"]


@pytest.mark.slow
def test_command_keeps_later_values_by_default_and_apply_can_turn_that_off(repairs):
    preview = repairs.repair(f"--transaction={overwrite_and_edit(repairs)}", "--preview")
    body = {"confirm": "shop", "options": {"keep_bookkeeping": False}}
    assert client_for(repairs.shop.user).post(f"/repairs/{preview.id}/apply", body).status_code == 202
    assert run_queued().status == "failed"
    assert repairs.shop.run(ISSUE) == ["wrong 50 2 2022-01-01"]

    repairs.repair(f"--apply={preview.id}", "--yes")
    assert repairs.shop.run(ISSUE) == ["old 50 2 2022-01-01"]


@pytest.mark.slow
def test_apply_keeps_a_previews_choice_to_stop_and_the_printed_command_resolves_the_conflict(repairs):
    preview = repairs.repair(
        f"--transaction={overwrite_and_edit(repairs)}", "--preview", "--no-keep-bookkeeping"
    )
    api = client_for(repairs.shop.user)
    assert api.post(f"/repairs/{preview.id}/apply", {"confirm": "shop"}).status_code == 202
    stopped = run_queued()
    assert stopped.status == "failed"
    assert repairs.shop.run(ISSUE) == ["wrong 50 2 2022-01-01"]
    for name in ("lock_version", "updated_on"):
        assert f"--keep-column public.issues.{name}" in stopped.error

    printed = repairs.call("wait_job", str(preview.id)).out
    assert "Do not skip" not in printed
    assert "--skip-conflicts" not in printed
    done = run_printed(repairs, printed)
    assert repairs.shop.run(ISSUE) == ["old 50 2 2022-01-01"]

    assert api.post(f"/jobs/{done.id}/undo", {"confirm": "shop"}).status_code == 200
    body = {"confirm": "shop", "options": {"keep_bookkeeping": True}}
    assert api.post(f"/repairs/{preview.id}/apply", body).status_code == 202
    assert run_queued().status == "completed"
    assert repairs.shop.run(ISSUE) == ["old 50 2 2022-01-01"]


def test_each_frameworks_columns_keep_later_values_and_are_reverted_in_other_rows(shop):
    columns = [f"\"{name}\" date DEFAULT '2020-01-01'" for name in TIMES]
    columns += [f'"{name}" int DEFAULT 1' for name in NUMBERS]
    touch = ", ".join(f'"{name}" = "{name}" + 1' for name in (*TIMES, *NUMBERS))
    shop.run(f"""CREATE TABLE notes (uid int PRIMARY KEY, body text, {", ".join(columns)});
        INSERT INTO notes VALUES (1, 'old'), (2, 'old')""")
    untouched = shop.ask("SELECT * FROM notes WHERE uid = 2")
    changes = shop.mistake(f"UPDATE notes SET body = 'wrong', {touch}")
    shop.run(f"UPDATE notes SET {touch} WHERE uid = 1")
    ((_, _, *later),) = shop.ask("SELECT * FROM notes WHERE uid = 1")
    shop.repair(changes, keep_bookkeeping=True)
    assert shop.ask("SELECT * FROM notes ORDER BY uid") == [(1, "old", *later), *untouched]


def test_real_data_with_a_similar_name_is_no_bookkeeping(shop):
    shop.run("""
        CREATE TABLE users (uid int PRIMARY KEY, email text, password_changed_at date, modified bool,
            api_version int);
        INSERT INTO users VALUES (1, 'old', '2020-01-01', NULL, 1)""")
    edit = "password_changed_at = password_changed_at + 1, api_version = api_version + 1"
    changes = shop.mistake(f"UPDATE users SET email = 'wrong', modified = true, {edit}")
    shop.run(f"UPDATE users SET modified = false, {edit}")
    found = conflicting(shop.preview(changes, keep_bookkeeping=True))
    assert sorted(found["users"]) == ["api_version", "modified", "password_changed_at"]


def test_plain_version_counts_only_in_a_table_in_which_the_mistake_raised_it_by_exactly_one(shop):
    raised = {"by_one": "1", "by_two": "2", "lowered": "-1", "mixed": "uid", "emptied": "NULL"}
    for table in raised:
        shop.run(f"""CREATE TABLE {table} (uid int PRIMARY KEY, body text, version int);
            INSERT INTO {table} VALUES (1, 'old', 5), (2, 'old', 5)""")
    edits = [f"UPDATE {table} SET body = 'wrong', version = version + {by}" for table, by in raised.items()]
    changes = shop.mistake("; ".join(edits))
    shop.run("; ".join(f"UPDATE {table} SET version = 20" for table in raised))
    report = shop.repair(changes, keep_bookkeeping=True, skip_conflicts=True)
    assert conflicting(report) == {table: ["version"] for table in raised if table != "by_one"}
    for table in raised:
        body = "old" if table == "by_one" else "wrong"
        assert shop.ask(f"SELECT DISTINCT body, version FROM {table}") == [(body, 20)]


def test_columns_do_not_count_where_nothing_else_changed_except_in_a_touched_parent(shop):
    shop.run("""
        CREATE TABLE projects (uid int PRIMARY KEY, updated_at date);
        CREATE TABLE feeds (LIKE projects INCLUDING ALL);
        CREATE TABLE tasks (uid int PRIMARY KEY, project int REFERENCES projects, body text);
        INSERT INTO projects VALUES (1, '2020-01-01'); INSERT INTO feeds TABLE projects;
        INSERT INTO tasks VALUES (1, 1, 'old')""")
    touch = "UPDATE projects SET updated_at = updated_at + 1; UPDATE feeds SET updated_at = updated_at + 1"
    changes = shop.mistake(f"UPDATE tasks SET body = 'wrong'; {touch}")
    shop.run(touch)
    assert conflicting(shop.preview(changes, keep_bookkeeping=True)) == {"feeds": ["updated_at"]}

    changes = shop.mistake(touch)
    shop.run(touch)
    assert conflicting(shop.preview(changes, keep_bookkeeping=True)).keys() == {"feeds", "projects"}


def test_inserted_row_that_was_touched_later_stays_a_conflict(shop):
    shop.run(ISSUES)
    changes = shop.mistake(f"{OVERWRITE}; INSERT INTO issues VALUES (2, 'Copy', 'new', 0, 1, '2021-01-01')")
    shop.run("UPDATE issues SET lock_version = 2, updated_on = '2022-01-01'")
    with pytest.raises(HasConflicts):
        shop.repair(changes, keep_bookkeeping=True)
    shop.repair(changes, keep_bookkeeping=True, skip_conflicts=True)
    assert shop.ask(f"{ISSUE} ORDER BY uid") == ["old 0 2 2022-01-01", "new 0 2 2022-01-01"]


def test_rows_that_differ_only_in_their_bookkeeping_cause_no_warning(shop):
    shop.run(f"{ISSUES}; INSERT INTO issues VALUES (2, 'Paint the crane', 'old', 0, 0, '2021-01-01')")
    assert shop.preview(shop.mistake(OVERWRITE)).warnings == []


def test_column_to_keep_that_is_named_with_its_table_is_kept_only_there(shop):
    shop.run(TWO_TABLES)
    changes = shop.mistake(BOTH.format("body = 'wrong', rank = 2"))
    shop.run(BOTH.format("rank = 3"))
    for name in ("pages.rank", "public.pages.rank"):
        assert conflicting(shop.preview(changes, keep_columns=(name,))) == {"posts": ["rank"]}
    assert conflicting(shop.preview(changes, keep_columns=("rank",))) == {}
    shop.repair(changes, keep_columns=("pages.rank",), skip_conflicts=True)
    assert shop.ask(BOTH_ROWS) == [("old", 3), ("wrong", 3)]


@pytest.mark.parametrize("given_to", ["repair", "undo"])
def test_undo_keeps_a_column_only_in_the_named_table(shop, given_to):
    shop.run(TWO_TABLES)
    kept = {"repair": {}, "undo": {}, given_to: {"keep_columns": ("pages.rank",)}}
    shop.repair(shop.mistake(BOTH.format("body = 'wrong', rank = 2")), **kept["repair"])
    shop.run(BOTH.format("rank = 3"))
    assert conflicting(shop.reverse(skip_conflicts=True, **kept["undo"])) == {"posts": ["rank"]}
    assert shop.ask(BOTH_ROWS) == [("wrong", 3), ("old", 3)]


def test_undo_keeps_the_bookkeeping_of_an_edit_after_the_repair(shop):
    shop.run(ISSUES)
    shop.repair(shop.mistake(OVERWRITE), keep_bookkeeping=True)
    shop.run(LATER_EDIT)
    shop.reverse()
    assert shop.ask(ISSUE) == ["wrong 50 2 2022-01-01"]


def test_repair_whose_journal_an_earlier_release_wrote_is_undone_with_its_kept_column(shop):
    shop.run(TWO_TABLES)
    shop.repair(shop.mistake(BOTH.format("body = 'wrong', rank = 2")), keep_columns=("rank",))
    older = "state::jsonb"
    for path in ("kept", "allow_overlaps", "report,outline"):
        older += f" #- '{{journal,repair,{path}}}'"
    journal = f"{shop.journal}.{shop.journal}"
    assert shop.ask(f"SELECT state::jsonb <> {older} FROM {journal}") == [True]
    shop.run(f"UPDATE {journal} SET state = {older}; {BOTH.format('rank = 3')}")
    shop.reverse()
    assert shop.ask(BOTH_ROWS) == [("wrong", 3), ("wrong", 3)]
