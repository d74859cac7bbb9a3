"""Repairs from backups and periods after a migration, whose renames a dump does not show."""

import re
import shlex
import uuid

import pytest

from tests.jobs.repair.backups import failure, refusal, repair, warned
from tests.jobs.repair.test_period import until
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders

DOCS = """
CREATE TABLE docs (id int PRIMARY KEY, early int, title text, price int, private bool DEFAULT false);
ALTER TABLE docs DROP early;
INSERT INTO docs SELECT n, 'title ' || n, 25, true FROM generate_series(1, 5) n;
CREATE TABLE drafts (LIKE docs INCLUDING ALL); INSERT INTO drafts TABLE docs
"""
ROWS = "SELECT d::text FROM docs d ORDER BY 1"
RIGHT = [f'({n},"title {n}",25,t)' for n in range(1, 6)]
DELETE = "DELETE FROM docs WHERE id = 1"
RENAME = "ALTER TABLE docs RENAME private TO is_private"
with_and_without_end = pytest.mark.parametrize("end", [[], ["--until=now"]], ids=["backup", "period"])


def advised(message, place=0):
    return shlex.split(re.findall(r"--map-column (?:'.*?'|[\w.]+=\w*)", message)[place])


def apply(live, preview, *options):
    said = live.command(
        "enqueue_repair", live.database.name, f"--apply={preview.id}", "--yes", "--json", *options
    )
    assert said.code == 0, said.err
    return live.restores.finish(uuid.UUID(said.objects[0]["id"]))


@pytest.mark.parametrize("rename", ["private TO is_private", 'title TO "A=b %s"', "id TO number"])
def test_likely_rename_is_refused_until_it_is_mapped(make_live, rename):
    live = make_live(DOCS)
    live.run(f"{DELETE}; ALTER TABLE docs RENAME {rename}")
    repair(live, "--table=docs", *advised(refusal(live, "--table=docs")))
    assert live.ask(ROWS) == RIGHT


@pytest.mark.parametrize("flags", [{}, {"inserts": True}], ids=["copy", "inserts"])
@pytest.mark.parametrize("end", ["before", "after", "now"])
def test_period_maps_a_rename_on_either_side_of_its_end(make_live, end, flags):
    live = make_live(DOCS, flags=flags)
    live.run(f"{DELETE}; UPDATE docs SET private = false WHERE id = 2")
    option = until(live) if end == "before" else "--until=now"
    live.run(RENAME)
    option = until(live) if end == "after" else option
    repair(live, "--table=docs", option, *advised(refusal(live, "--table=docs", option)))
    assert live.ask(ROWS) == RIGHT


def test_column_is_left_out_if_the_user_or_the_catalog_says_that_it_was_dropped(make_live):
    live = make_live(DOCS)
    live.run(f"{DELETE}; {RENAME}; DELETE FROM drafts; ALTER TABLE drafts DROP private, ADD pinned bool")
    assert "OLD=NEW" in refusal(live, "--table=docs", "--map-column=private")
    repair(live, "--table", "docs", "drafts", *advised(refusal(live, "--table=docs"), 1))
    assert live.ask("SELECT is_private FROM docs WHERE id = 1") == [False]
    assert live.ask("SELECT count(*) FROM drafts WHERE pinned IS NULL") == [5]


@with_and_without_end
def test_rename_matters_only_to_a_repair_of_that_column(make_live, end):
    live = make_live(DOCS)
    live.run(f"UPDATE docs SET title = '', private = false; {RENAME}")
    repair(live, "--table=docs", "--column=title", *end)
    mapping = advised(refusal(live, "--table=docs", "--column=private", *end))
    repair(live, "--table=docs", "--column=is_private", "--where=is_private=true", *mapping, *end)
    assert live.ask(ROWS) == RIGHT


def test_stored_preview_is_mapped_once_and_takes_a_later_rename(make_live):
    live = make_live(DOCS)
    live.run(f"{DELETE}; {RENAME}; ALTER TABLE docs RENAME title TO private")
    mappings = "--map-column=private=is_private", "--map-column=title=private"
    preview = repair(live, "--table=docs", "--preview", *mappings)
    live.run("ALTER TABLE docs RENAME price TO cost")
    apply(live, preview, *advised(apply(live, preview).error))
    assert live.ask(ROWS) == RIGHT


@with_and_without_end
def test_shorter_text_is_accepted_only_if_the_returning_values_fit(make_live, end):
    live = make_live(f"{DOCS}; INSERT INTO docs VALUES (6, 'far too long')")
    live.run("DELETE FROM docs WHERE id IN (1, 6); ALTER TABLE docs ALTER title TYPE varchar(7)")
    assert "from text to character varying(7)" in failure(live, "--table=docs", *end).error
    repair(live, "--table=docs", "--where=id=1", *end)
    assert live.ask(ROWS) == RIGHT


@with_and_without_end
def test_preview_warns_of_a_changed_type(make_live, end):
    live = make_live(DOCS)
    live.run(f"{DELETE}; ALTER TABLE docs ALTER price TYPE bigint USING price * 100")
    row = repair(live, "--table=docs", "--preview", *end)
    assert '"price" of public.docs has changed from integer to bigint' in warned(row)


@with_and_without_end
def test_column_can_name_its_table(make_live, end):
    live = make_live(DOCS)
    live.run("UPDATE docs SET title = '', price = 0; UPDATE drafts SET title = '', price = 0")
    assert "identifies the rows" in refusal(live, "--table=docs", "--column=docs.id", *end)
    repair(live, "--table", "docs", "drafts", "--column=docs.title", "--column=public.drafts.price", *end)
    assert live.ask("SELECT title, price FROM docs WHERE id = 1") == [("title 1", 0)]
    assert live.ask("SELECT title, price FROM drafts WHERE id = 1") == [("", 25)]


@pytest.mark.parametrize("listed", ["groups", "parts"])
def test_ids_of_a_preview_still_select_a_column_that_was_renamed(make_live, listed):
    live = make_live(DOCS)
    live.run("UPDATE docs SET private = false")
    preview = repair(live, "--table=docs", "--until=now", "--preview")
    live.run(RENAME)
    (group,) = preview.repair["result"][listed]
    row = apply(live, preview, "--group", group["id"], "--map-column=private=is_private")
    assert live.ask(ROWS) == RIGHT, row.error
