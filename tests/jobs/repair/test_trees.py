"""A repair does not let the nodes of a nested set overlap, unless the user will have the tree rebuilt."""

import re

import pytest

from jobs.repair.engine.model.report import HasConflicts
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.reading import job_of, plain, unfolded
from tests.jobs.repair.reading import reader as reader
from tests.jobs.repair.rows import said
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_pages import boxes, text

PROJECTS = """
CREATE TABLE projects (uid int PRIMARY KEY, name text, lft int, rgt int);
INSERT INTO projects VALUES (1, 'Airport', 1, 2), (2, 'Harbour', 3, 6), (3, 'Quay', 4, 5)
"""
DELETE = "DELETE FROM projects WHERE lft >= 3"
NEWCOMER = "INSERT INTO projects VALUES (4, 'Station', 3, 4)"
NAMES = "SELECT name FROM projects ORDER BY uid"
REBUILD = re.compile("application (must )?rebuild the tree")


@pytest.mark.slow
def test_overlap_stops_the_repair_until_it_is_allowed_and_then_the_preview_and_the_job_warn(reader):
    shop = reader.repairs.start(PROJECTS)
    mistake = shop.commit(DELETE)
    shop.run(NEWCOMER)
    page = reader.preview(mistake)
    stopped = reader.apply(page, "failed")
    assert shop.run(NAMES) == ["Airport", "Station"]
    for shown in (plain(unfolded(page)), reader.printed(page), job_of(stopped).error):
        assert "overlap in lft and rgt" in shown
        assert REBUILD.search(shown)
    assert "--allow-overlaps" in reader.printed(page)
    assert list(boxes(page, "allow_overlaps").values()) == [("on", False)]

    allowed = reader.press(stopped, allow_overlaps="on")
    done = reader.apply(allowed)
    assert shop.run(NAMES) == ["Airport", "Harbour", "Quay", "Station"]
    for shown in (text(allowed), text(done), reader.printed(done)):
        assert "public.projects overlap in lft and rgt" in shown
        assert REBUILD.search(shown)


def test_tree_that_stays_sound_is_repaired_without_a_warning(shop):
    shop.run(PROJECTS)
    changes = shop.mistake(
        "DELETE FROM projects WHERE uid = 1; UPDATE projects SET lft = lft - 2, rgt = rgt - 2"
    )
    assert said(shop.preview(changes)) == []
    assert said(shop.repair(changes)) == []
    assert shop.ask("SELECT lft, rgt FROM projects ORDER BY uid") == [(1, 2), (3, 6), (4, 5)]


def test_overlap_that_appears_after_the_preview_stops_the_repair_and_skipping_brings_no_part_back(shop):
    shop.run(PROJECTS)
    changes = shop.mistake(DELETE)
    assert shop.preview(changes).conflicts == []
    shop.run(NEWCOMER)
    with pytest.raises(HasConflicts, match="overlap in lft and rgt"):
        shop.repair(changes)
    shop.repair(changes, skip_conflicts=True)
    assert shop.ask(NAMES) == ["Airport", "Station"]


def test_allowing_overlaps_brings_a_node_back_although_the_others_were_numbered_again(shop):
    shop.run(PROJECTS)
    changes = shop.mistake(
        "DELETE FROM projects WHERE uid = 1; UPDATE projects SET lft = lft - 2, rgt = rgt - 2"
    )
    shop.run("UPDATE projects SET rgt = 6 WHERE uid = 2; INSERT INTO projects VALUES (4, 'Pier', 4, 5)")
    with pytest.raises(HasConflicts, match="overlap in lft and rgt"):
        shop.repair(changes)
    (warning,) = said(shop.repair(changes, allow_overlaps=True))
    assert REBUILD.search(warning)
    assert shop.ask(NAMES) == ["Airport", "Harbour", "Quay", "Pier"]


@pytest.mark.parametrize(("tree", "conflicts"), [(1, 1), (2, 0)], ids=["same tree", "another tree"])
def test_nodes_overlap_only_within_one_tree_of_a_table(shop, tree, conflicts):
    shop.run("""CREATE TABLE pages (uid int PRIMARY KEY, tree_id int, lft int, rght int);
        INSERT INTO pages VALUES (1, 1, 1, 2)""")
    changes = shop.mistake("DELETE FROM pages")
    shop.run(f"INSERT INTO pages VALUES (2, {tree}, 1, 2)")
    assert shop.repair(changes, skip_conflicts=True).tables[0].conflicts == conflicts
    assert shop.ask("SELECT count(*) FROM pages") == [2 - conflicts]


def test_other_columns_of_a_node_are_restored_whatever_has_happened_to_the_tree(shop):
    shop.run(PROJECTS)
    changes = shop.mistake("UPDATE projects SET name = 'wrong' WHERE uid = 2")
    shop.run(NEWCOMER)
    assert said(shop.repair(changes)) == []
    assert shop.ask(NAMES) == ["Airport", "Harbour", "Quay", "Station"]


def test_redo_does_not_let_nodes_overlap_either(shop):
    shop.run(PROJECTS)
    shop.repair(shop.mistake(DELETE))
    shop.reverse()
    shop.run(NEWCOMER)
    with pytest.raises(HasConflicts, match="overlap in lft and rgt"):
        shop.reverse()
    assert shop.ask(NAMES) == ["Airport", "Station"]


def test_emptied_table_with_several_trees_comes_back_whole(shop):
    shop.run("""
        CREATE TABLE items (uid int PRIMARY KEY, menu_id int, lft int, rgt int);
        INSERT INTO items VALUES (1, 1, 1, 4), (2, 1, 2, 3), (3, 2, 1, 4), (4, 2, 2, 3)""")
    before = shop.state()
    shop.repair(shop.mistake("DELETE FROM items"))
    assert shop.state() == before


def test_undo_returns_to_the_overlap_that_the_mistake_made(shop):
    shop.run(PROJECTS)
    changes = shop.mistake("UPDATE projects SET lft = 1 WHERE lft = 3")
    broken = shop.state()
    shop.repair(changes)
    assert shop.state() != broken
    shop.reverse()
    assert shop.state() == broken
