"""Reverts, and their Undo, after a migration has renamed, dropped or converted columns."""

import re

import pytest

from jobs.repair.previews.stored_selection import StoredSelector
from jobs.requests.repair import read_repair_choices
from jobs.runtime.interface import JobFailed
from tests.jobs.repair.rows import on_14_and_18
from tests.jobs.repair.rows import shop as shop

DOCS = """
CREATE TABLE docs (uid int PRIMARY KEY, title text, private bool DEFAULT false, price int, note text);
INSERT INTO docs SELECT n, 'title ' || n, true, 25, 'note' FROM generate_series(1, 3) n
"""
MISTAKE = """DELETE FROM docs WHERE uid = 1; UPDATE docs SET private = false, title = '' WHERE uid = 2;
INSERT INTO docs VALUES (4)"""
TITLES = "SELECT title FROM docs ORDER BY uid"
ALL_TITLES = ["title 1", "title 2", "title 3"]
SWAP = """CREATE TABLE copy (LIKE docs INCLUDING ALL); INSERT INTO copy TABLE docs;
ALTER TABLE docs RENAME TO docs_old; ALTER TABLE copy RENAME TO docs"""


@pytest.fixture(autouse=True)
def docs(shop):
    shop.run(DOCS)


def alter(shop, *actions):
    shop.run("; ".join(f"ALTER TABLE docs {action}" for action in actions))


def refusal(shop, changes, **policy):
    before = shop.state()
    with pytest.raises(JobFailed) as raised:
        shop.repair(changes, **policy)
    assert shop.state() == before
    return str(raised.value)


@on_14_and_18
def test_revert_undo_and_redo_follow_renamed_and_swapped_columns(shop):
    right, changes, wrong = shop.state(), shop.mistake(MISTAKE), shop.state()
    swap = "RENAME title TO x", "RENAME note TO title", "RENAME x TO note"
    alter(shop, "RENAME private TO is_private", "RENAME uid TO id", *swap)
    shop.repair(changes)
    assert shop.state() == right
    alter(shop, *swap)
    shop.reverse()
    assert shop.state() == wrong
    alter(shop, "RENAME is_private TO hidden")
    shop.reverse()
    assert shop.state() == right


def test_undo_still_adjusts_and_keeps_renamed_columns(shop):
    changes = shop.mistake("UPDATE docs SET price = 20, note = ''")
    alter(shop, "RENAME note TO memo")
    shop.repair(changes, adjust_columns=("price",), keep_columns=("memo",))
    shop.run("UPDATE docs SET price = price + 100, memo = 'later'")
    alter(shop, "RENAME price TO cost", "RENAME memo TO remark")
    shop.reverse()
    assert shop.ask("SELECT DISTINCT cost, remark FROM docs") == [(120, "later")]


def test_rows_that_an_undo_skipped_survive_a_rename(shop):
    shop.repair(shop.mistake("UPDATE docs SET title = ''"))
    shop.run("UPDATE docs SET title = 'later' WHERE uid = 1")
    shop.reverse(skip_conflicts=True)
    alter(shop, "RENAME title TO name")
    shop.reverse()
    shop.run("UPDATE docs SET name = 'title 1' WHERE uid = 1")
    shop.reverse()
    assert shop.ask("SELECT DISTINCT name FROM docs") == [""]


@on_14_and_18
@pytest.mark.parametrize(
    "actions",
    [
        ["DROP note, DROP price"],
        ["DROP note", "ADD note int NOT NULL DEFAULT 7"],
        ["DROP note", "RENAME price TO note"],
        ["ALTER title TYPE varchar(7)", "ALTER note TYPE varchar(1) USING 'n'"],
        ["ALTER note TYPE int USING uid", "ADD twice int GENERATED ALWAYS AS (note * 2) STORED UNIQUE"],
    ],
    ids=["dropped", "added again", "name taken", "shorter", "converted"],
)
def test_update_needs_only_the_key_and_its_changed_columns(shop, actions):
    changes = shop.mistake("UPDATE docs SET title = ''")
    alter(shop, *actions)
    others = "SELECT to_jsonb(d) - 'title' FROM docs d ORDER BY uid"
    wrong, untouched = shop.state(), shop.ask(others)
    shop.preview(changes)
    shop.repair(changes)
    assert shop.ask(TITLES) == ALL_TITLES
    assert shop.ask(others) == untouched
    shop.reverse()
    assert shop.state() == wrong


def test_text_is_never_cut_even_if_only_spaces_are_too_long(shop):
    shop.run("UPDATE docs SET title = 'secret   '")
    changes = shop.mistake("DELETE FROM docs")
    alter(shop, "ALTER title TYPE varchar(7)")
    message = refusal(shop, changes)
    assert "from text to character varying(7)" in message
    assert "secret" not in message


def test_narrower_number_stays_refused(shop):
    changes = shop.mistake("UPDATE docs SET price = 0")
    alter(shop, "ALTER price TYPE smallint")
    assert "from integer to smallint" in refusal(shop, changes)


@pytest.mark.parametrize(("advice", "private"), [(0, [True, True, True]), (1, [False, False, True])])
def test_replaced_column_is_refused_with_two_remedies_that_work(shop, advice, private):
    changes = shop.mistake(MISTAKE)
    shop.run("ALTER TABLE docs ADD copy bool DEFAULT false; UPDATE docs SET copy = private")
    alter(shop, "DROP private", "RENAME copy TO private")
    mapping = (re.findall(r"`--map-column (\S+)`", refusal(shop, changes))[advice],)
    shop.preview(changes, map_columns=mapping)
    shop.repair(changes, map_columns=mapping)
    assert shop.ask("SELECT private FROM docs ORDER BY uid") == private
    assert shop.ask(TITLES) == ALL_TITLES


def test_leaving_out_the_deleted_rows_avoids_their_refusals(shop):
    changes = shop.mistake(MISTAKE)
    groups = tuple(group.id for group in shop.preview(changes).groups if group.kind != "deleted")
    alter(shop, "DROP note", "ADD must int NOT NULL DEFAULT 1", "ALTER must DROP DEFAULT")
    assert "have changed since (note)" in refusal(shop, changes)
    assert "without a default: must" in refusal(shop, changes, map_columns=("note=",))
    shop.repair(changes, groups=groups)
    assert shop.ask(TITLES) == ALL_TITLES[1:]


@pytest.mark.parametrize("action", ["DROP price", "ALTER price TYPE bool USING true"])
def test_selected_column_avoids_a_refusal_and_a_condition_still_reads_the_old_values(shop, action):
    shop.run("UPDATE docs SET price = 100 WHERE uid = 1")
    changes = shop.mistake("UPDATE docs SET title = '', price = 0; INSERT INTO docs VALUES (4, 'new')")
    alter(shop, action, "RENAME title TO name")
    assert "price" in refusal(shop, changes)
    selection = read_repair_choices(preview=True, columns=["name"], where=["price>30"]).selection
    for attempt in (shop.preview, shop.repair):
        attempt(changes, selector=StoredSelector([selection]))
    assert shop.ask("SELECT name FROM docs ORDER BY uid") == ["title 1", "", "", "new"]


def test_undo_removes_returned_rows_after_a_column_was_dropped(shop):
    shop.repair(shop.mistake("DELETE FROM docs WHERE uid = 1"))
    alter(shop, "DROP note")
    shop.reverse()
    assert shop.ask(TITLES) == ALL_TITLES[1:]
    shop.reverse()
    assert shop.ask(TITLES) == ALL_TITLES


def test_emptied_table_with_a_generated_column_returns_without_a_dropped_one(shop):
    alter(shop, "ADD twice int GENERATED ALWAYS AS (uid * 2) STORED UNIQUE")
    shop.run("CREATE TABLE links (doc int REFERENCES docs (twice)); INSERT INTO links VALUES (2)")
    changes = shop.mistake("TRUNCATE docs CASCADE")
    changes.emptied.append(("public", "docs"))
    alter(shop, "DROP note")
    shop.repair(changes, map_columns=("note=",))
    assert shop.ask("SELECT title FROM docs JOIN links ON doc = twice") == ["title 1"]


def test_table_without_a_key_needs_all_its_columns(shop):
    changes = shop.mistake("UPDATE docs SET title = ''")
    alter(shop, "DROP uid")
    assert "have changed since (uid)" in refusal(shop, changes)


def test_wrong_mappings_are_refused(shop):
    shop.run("CREATE TABLE drafts AS SELECT price FROM docs")
    changes = shop.mistake("DELETE FROM docs; DELETE FROM drafts")
    for mapping, words in {
        ("titel=note",): "earlier rows have no such column",
        ("title=titel",): "public.docs has no such column",
        ("title=note", "note=note"): "maps two columns",
        ("title=note",): "have changed since (note)",
        ("price=",): "Several tables",
        ("uid=",): "no longer has the primary key",
    }.items():
        assert words in refusal(shop, changes, map_columns=mapping)


def test_preview_warns_of_a_changed_type(shop):
    changes = shop.mistake("DELETE FROM docs WHERE uid = 1")
    alter(shop, "ALTER price TYPE bigint USING price * 100")
    report = shop.preview(changes)
    assert '"price" of public.docs has changed from integer to bigint' in str(report.warnings)
    assert "25" not in str(report.warnings)
    assert "25. Live values: 2500, 2500." in str(report.notes)


def test_table_whose_name_another_has_taken_is_refused_unless_it_is_named(shop):
    changes = shop.mistake("DELETE FROM docs")
    shop.run(SWAP)
    for named in ((), ("docs",), ("docs*",)):
        assert "`--table public.docs_old`" in refusal(shop, changes, named_tables=named)
    shop.repair(changes, named_tables=("public.docs_old",))
    assert shop.ask("SELECT count(*) FROM docs_old") == [3]
    shop.reverse()
    assert shop.ask("SELECT count(*) FROM docs_old") == [0]


def test_undo_refuses_a_table_that_was_swapped(shop):
    shop.repair(shop.mistake("DELETE FROM docs"))
    shop.run(SWAP)
    with pytest.raises(JobFailed, match="Rename the tables back"):
        shop.reverse()


def test_view_under_the_old_name_is_no_obstacle(shop):
    changes = shop.mistake("DELETE FROM docs")
    shop.run("ALTER TABLE docs RENAME TO documents; CREATE VIEW docs AS TABLE documents")
    shop.repair(changes)
    assert shop.ask(TITLES) == ALL_TITLES


@pytest.mark.parametrize("column", ["title", "title_old"])
def test_user_chooses_between_a_renamed_column_and_the_one_that_took_its_name(shop, column):
    changes = shop.mistake("UPDATE docs SET title = ''")
    shop.run("ALTER TABLE docs ADD title_new text; UPDATE docs SET title_new = title")
    alter(shop, "RENAME title TO title_old", "RENAME title_new TO title")
    mapping = f"public.docs.title={column}"
    assert f"`--map-column {mapping}`" in refusal(shop, changes)
    shop.repair(changes, map_columns=(mapping,))
    assert shop.ask(f"SELECT {column} FROM docs ORDER BY uid") == ALL_TITLES


def test_renamed_label_of_an_enum_matters_only_if_its_column_is_needed(shop):
    shop.run("CREATE TYPE state AS ENUM ('draft'); ALTER TABLE docs ADD state state NOT NULL DEFAULT 'draft'")
    deleted = shop.mistake("DELETE FROM docs WHERE uid = 3")
    updated = shop.mistake("UPDATE docs SET title = ''")
    shop.run("ALTER TYPE state RENAME VALUE 'draft' TO 'open'")
    shop.repair(updated)
    assert shop.ask("SELECT title || state FROM docs ORDER BY uid") == ["title 1open", "title 2open"]
    assert 'the column "state" of public.docs' in refusal(shop, deleted)
    shop.run("ALTER TYPE state RENAME VALUE 'open' TO 'draft'")
    shop.repair(deleted)
    assert shop.ask(TITLES) == ALL_TITLES


def test_column_with_one_of_pgbrs_own_names_must_be_renamed(shop):
    alter(shop, "ADD pgbr_action text")
    changes = shop.mistake("DELETE FROM docs")
    assert "Rename that column" in refusal(shop, changes)
    alter(shop, "RENAME pgbr_action TO action")
    shop.repair(changes)
    assert shop.ask(TITLES) == ALL_TITLES
