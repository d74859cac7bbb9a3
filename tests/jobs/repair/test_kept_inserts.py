"""Skipping is not advised if it would keep an inserted row and delete the rows that belong to it."""

import re

import pytest
from django.urls import reverse

from jobs.repair.engine.model.advice import Advice
from jobs.repair.engine.model.report import RepairReport
from jobs.times import format_time
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.backups import warned
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_pages import link
from tests.jobs.repair.test_whole_actions import follow, page_of, printed

pytestmark = pytest.mark.slow

# As in MediaWiki, neither a foreign key nor a name says what a version belongs to.
NOTES = """
CREATE TABLE notes (id int PRIMARY KEY, title text);
CREATE TABLE versions (id int PRIMARY KEY, owner text);
INSERT INTO notes VALUES (1, 'old'); INSERT INTO versions VALUES (11, 'note:1')
"""
NOTE = "INSERT INTO notes VALUES (2, 'new')"
VERSION = "INSERT INTO versions VALUES (12, 'note:2')"
OVERWRITE = "UPDATE notes SET title = 'wrong' WHERE id = 1"
EDIT = "UPDATE notes SET title = 'edited' WHERE id = 2"
WITH_VERSIONS = "SELECT title FROM notes n JOIN versions ON owner = 'note:' || n.id ORDER BY n.id"


def preview_of_notes(repairs, kind="transaction"):
    shop = repairs.start(NOTES)
    start = shop.store()
    if kind == "set":
        options = each(shop.commit(f"{NOTE}; {OVERWRITE}"))
        shop.run(EDIT)
        options += each(shop.commit(VERSION))
    else:
        options = each(shop.commit(f"{NOTE}; {VERSION}; {OVERWRITE}"))
    if kind == "period":
        options = ["--at", format_time(start), "--until", format_time(shop.store())]
        options += ["--table=notes", "--table=versions", "--only=inserted,updated"]
    shop.run(EDIT)
    return repairs.repair(*options, "--preview")


@pytest.mark.parametrize("kind", ["transaction", "set", "period"])
def test_the_printed_commands_repair_the_rest_and_leave_a_note_its_version(repairs, kind):
    preview = preview_of_notes(repairs, kind)
    text = printed(repairs, preview)
    error = repairs.attempt("--apply", preview.id).error
    for shown in (text, page_of(repairs, preview), error):
        assert "--skip-conflicts" not in shown
        assert "Skip the others" not in shown
        assert "Do not skip" in shown

    repairs.repair("--apply", follow(repairs, text, "run").id)

    assert repairs.shop.run(WITH_VERSIONS) == ["old", "edited"]


def test_one_click_repairs_the_rest_and_leaves_a_note_its_version(repairs):
    preview = preview_of_notes(repairs)
    page = page_of(repairs, preview)
    assert 'name="keep_inserts"' in page
    data = {"keep_inserts": "on", "group": re.findall(r'name="group" value="(.*?)"', page)}
    browser(repairs.shop.user).post(reverse("repair-apply", args=[preview.pk]), data)
    repairs.repair("--apply", complete_queued().id)
    assert repairs.shop.run(WITH_VERSIONS) == ["old", "edited"]


@pytest.mark.parametrize("way", ["delete", "--where"])
def test_the_other_advised_ways_remove_the_rest_of_an_import(repairs, way):
    shop = repairs.start(NOTES)
    mistake = shop.commit(f"""{NOTE}; {VERSION};
        INSERT INTO notes VALUES (3, 'new'); INSERT INTO versions VALUES (13, 'note:3')""")
    shop.run(EDIT)
    preview = repairs.repair(*each(mistake), "--preview")
    (warning,) = [text for text in preview.warnings if text.startswith("Instead of skipping")]
    assert way in warning
    assert "--only" not in warning

    if way == "delete":
        shop.run("DELETE FROM notes WHERE id = 2")
        repairs.repair("--apply", follow(repairs, printed(repairs, preview), "run").id)
    else:
        repairs.repair("--apply", preview.id, "--where=notes.id<>2", "--where=versions.owner<>note:2")

    kept = [1] if way == "delete" else [1, 2]
    assert shop.run("SELECT id FROM notes ORDER BY id") == kept
    assert shop.run("SELECT id - 10 FROM versions ORDER BY id") == kept


@pytest.mark.parametrize("way", ["revert", "--where"])
def test_the_advised_ways_work_with_a_foreign_key(repairs, way):
    shop = repairs.start("""CREATE TABLE notes (id int PRIMARY KEY, title text);
        CREATE TABLE note_versions (id int PRIMARY KEY, note_id int REFERENCES notes)""")
    mistake = shop.commit("""INSERT INTO notes VALUES (2, 'new'), (3, 'new');
        INSERT INTO note_versions VALUES (12, 2), (13, 3)""")
    edit = shop.commit(EDIT)
    preview = repairs.repair(*each(mistake), "--preview")
    (warning,) = [text for text in preview.warnings if text.startswith("Instead of skipping")]
    assert way in warning

    if way == "revert":
        repairs.repair(*each(edit))
        repairs.repair("--apply", preview.id)
    else:
        example = re.search(r"as in (\S+)VALUE", warning)[1]
        repairs.repair("--apply", preview.id, f"--where={example}2")

    kept = [] if way == "revert" else [2]
    assert shop.run("SELECT id FROM notes") == kept
    assert shop.run("SELECT note_id FROM note_versions") == kept


def test_job_that_skips_still_deletes_the_version_and_names_the_tables(repairs):
    job = repairs.repair("--apply", preview_of_notes(repairs).id, "--skip-conflicts")
    assert repairs.shop.run("SELECT id FROM versions") == [11]
    assert re.search("row of public.notes.* rows of public.versions", warned(job))


def test_row_that_a_set_inserted_and_then_updated_counts_as_inserted(repairs):
    shop = repairs.start(NOTES)
    first = shop.commit(f"{NOTE}; {VERSION}; {OVERWRITE}")
    shop.run(EDIT)
    last = shop.commit("UPDATE notes SET title = 'again' WHERE id = 2")
    assert "--skip-conflicts" not in repairs.attempt(*each(first, last)).error


@pytest.mark.parametrize(
    ("reference", "parent", "is_advised"),
    [("", 1, False), ("REFERENCES posts", 1, False), ("", "NULL", True), ("REFERENCES users", 1, True)],
)
def test_within_a_table_only_a_row_that_holds_the_kept_key_belongs_to_it(shop, reference, parent, is_advised):
    shop.run(f"""
        CREATE TABLE users (id int PRIMARY KEY); INSERT INTO users VALUES (1);
        CREATE TABLE posts (id int PRIMARY KEY, answers bigint {reference}, body text)""")
    changes = shop.mistake(f"INSERT INTO posts VALUES (1, NULL, 'a'), (2, {parent}, 'b')")
    shop.run("UPDATE posts SET body = 'edited' WHERE id = 1")
    stored = RepairReport.from_dict(shop.preview(changes).as_dict())
    assert ("--skip-conflicts" in Advice(stored).options) == is_advised


def test_undo_does_not_advise_to_delete_the_version_of_an_edited_note(repairs):
    shop = repairs.start(f"{NOTES}; {NOTE}; {VERSION}")
    job = repairs.repair(*each(shop.commit("DELETE FROM notes; DELETE FROM versions")))
    shop.run(EDIT)
    client = browser(shop.user)
    page = client.post(link(client.get(job.kind.url(job.pk)), "Undo"), {"word": "shop"})
    for shown in (page.text, repairs.call("undo_restore", str(job.id), "--yes").err):
        assert "Do not skip" in shown
        assert "--skip-conflicts" not in shown
    assert shop.run(WITH_VERSIONS) == ["old", "edited"]
