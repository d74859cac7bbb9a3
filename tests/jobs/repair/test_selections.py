"""Selections in a stored preview, and what a preview says about its conditions and counters."""

import re

import pytest

from jobs.models import RepairChunk
from jobs.repair.sources.source_reader import SourceReader
from tests.jobs.repair.backups import narrow, printed, recorded, refusal, repair, warned
from tests.jobs.repair.test_period import until
from tests.jobs.restore.tables.conftest import backups as backups
from tests.jobs.restore.tables.conftest import call as call
from tests.jobs.restore.tables.conftest import folder as folder
from tests.jobs.restore.tables.conftest import in_a_thread as in_a_thread
from tests.jobs.restore.tables.conftest import make_live as make_live
from tests.jobs.restore.tables.conftest import restores as restores
from tests.jobs.restore.tables.conftest import tool_folders as tool_folders

SITE = """
CREATE TABLE users (id int PRIMARY KEY, plan text, logins int, deleted_at timestamptz);
INSERT INTO users SELECT n, 'pro', 0 FROM generate_series(1, 4) n;
CREATE TABLE cards (id int PRIMARY KEY, user_id int REFERENCES users);
INSERT INTO cards VALUES (1, 1), (2, 4)
"""
MISTAKE = """UPDATE users SET plan = 'free' WHERE id < 4; UPDATE users SET logins = id WHERE id IN (1, 2);
DELETE FROM cards"""
USERS = "SELECT plan || logins FROM users ORDER BY id"
CARDS = "SELECT id FROM cards ORDER BY id"
PERIOD = ("--until=now", "--table", "users", "cards", "--preview")


@pytest.fixture
def site(make_live):
    live = make_live(SITE)
    live.run(MISTAKE)
    return live


def test_preview_is_narrowed_without_reading_its_source_again(site, monkeypatch):
    preview = repair(site, *PERIOD)
    monkeypatch.delattr(SourceReader, "between")
    for options, users, cards in (
        (["--column=users.plan"], "pro1 pro2 pro0 pro0", []),
        (["--table=cards"], "free1 free2 free0 pro0", [1, 2]),
        (["--only=updated"], "pro0 pro0 pro0 pro0", []),
        (["--where=users.id=4"], "free1 free2 free0 pro0", [2]),
        (["--where-new=logins=2", "--column=plan"], "free1 pro2 free0 pro0", []),
    ):
        row = narrow(site, preview, *options)
        assert row.status == "completed", row.error
        assert (site.ask(USERS), site.ask(CARDS)) == (users.split(), cards), options
        site.undo(row)


def test_selections_of_successive_previews_intersect_and_expire(site):
    first = narrow(site, repair(site, *PERIOD), "--where=id=1", "--where=id=2", "--column=plan", "--preview")
    row = narrow(site, first, "--where=id=2", "--where=id=3", "--where=logins=0")
    assert site.ask(USERS) == ["free1", "pro2", "free0", "pro0"], row.error
    site.undo(row)
    RepairChunk.objects.all().delete()
    assert "deleted after a day" in site.command("rerun_job", str(row.id), "--yes").err


def test_condition_reaches_through_a_table_without_selected_changes(make_live):
    live = make_live(f"""{SITE}; CREATE TABLE charges (id int PRIMARY KEY, card_id int REFERENCES cards);
        INSERT INTO charges VALUES (1, 1), (2, 2)""")
    live.run("DELETE FROM charges")
    preview = repair(live, "--until=now", "--table", "users", "cards", "charges", "--preview")
    row = narrow(live, preview, "--where=users.id=4")
    assert live.ask("SELECT id FROM charges") == [2], row.error


def test_parts_select_a_column_of_one_table_and_the_deletes_of_another(site):
    preview = repair(site, *PERIOD)
    ids = {"".join(part["columns"]) or part["kind"]: part["id"] for part in preview.repair["result"]["parts"]}
    site.run("UPDATE users SET logins = logins + 5")
    narrow(site, preview, "--group", ids["plan"], "--group", ids["deleted"])
    assert (site.ask(USERS), site.ask(CARDS)) == (["pro6", "pro7", "pro5", "pro5"], [1, 2])


def test_preview_says_when_a_condition_tests_live_parents(site):
    preview = repair(site, "--table", "users", "cards", "--preview")
    assert "live values of 2 rows" in warned(narrow(site, preview, "--where=plan=pro", "--preview"))
    assert "live values" not in warned(narrow(site, preview, "--where=users.id=1", "--preview"))


def test_advice_for_a_period_never_applies_everything(site):
    (advised,) = re.findall(r"--apply [^`]*", printed(site, repair(site, *PERIOD)))
    assert advised.endswith("--group GROUP")


def test_selection_that_a_preview_cannot_answer_changes_nothing(site):
    before, preview = site.rows(), repair(site, "--table=users", "--column=plan", "--preview")
    for option, message in (
        ("--where=logins=0", "has not stored"),
        ('--where=plan!="pro"', "without quotes"),
        ("--column=plna", "names no column"),
        ("--table=cards", "No table in these changes"),
    ):
        assert message in narrow(site, preview, option).error
    said = site.command("enqueue_repair", site.database.name, f"--apply={preview.id}", "--only=deleted")
    assert "has only updated rows" in said.err
    assert site.rows() == before


def test_dropped_column_that_is_not_selected_is_not_created(make_live):
    live = make_live(SITE)
    live.run("ALTER TABLE users DROP plan, DROP logins")
    preview = repair(live, "--table=users", "--column=plan", "--column=logins", "--preview")
    row = narrow(live, preview, "--column=plan")
    assert live.ask("SELECT * FROM users WHERE id = 1") == [(1, None, "pro")], row.error


def test_time_without_a_zone_is_shown_as_an_instant(make_live):
    live = make_live(SITE)
    live.run(f"""ALTER DATABASE "{live.name}" SET TimeZone = 'Europe/Berlin' """)
    live.run("UPDATE users SET deleted_at = timestamptz '2026-12-31 11:30Z' + id * interval '1 hour'")
    options = "--table=users", "--column=deleted_at", "--preview"
    assert "time zone" not in warned(repair(live, *options, "--where-new=deleted_at>=2026-12-31 14:00+00"))
    preview = repair(live, *options, "--where-new=deleted_at>=2026-12-31 14:00")
    assert "stands for 2026-12-31 13:00:00 UTC" in printed(live, preview)
    assert "Europe/Berlin" in warned(preview)
    assert "2026-12-31 13:00:00" not in recorded(preview)
    narrow(live, preview)
    assert live.ask("SELECT id FROM users WHERE deleted_at IS NOT NULL") == [1]


def test_counter_is_not_adjusted_until_now_and_other_periods_show_its_differences(make_live):
    live = make_live(SITE)
    live.run("UPDATE users SET logins = -10; UPDATE users SET logins = logins + 2500 WHERE id = 1")
    options = "--table=users", "--adjust-column=logins"
    assert "would erase them" in refusal(live, *options, "--until=now")
    text = printed(live, repair(live, *options, until(live), "--preview"))
    assert (
        "changed by +2,460 in total. The most common differences are: -10 in 3 rows; +2,490 in 1 row" in text
    )


def test_condition_does_not_take_new_values_for_old_ones(site):
    before = site.rows()
    preview = repair(site, *PERIOD, "--column=logins", "--only=updated", "--only=deleted")
    row = narrow(site, preview, "--where=plan=free")
    assert site.rows() == before
    assert "has not stored" in row.error


def test_deleted_and_inserted_rows_include_those_with_the_same_key(make_live):
    live = make_live(SITE)
    before, kinds = live.rows(), ("--only=deleted", "--only=inserted")
    live.run("TRUNCATE users CASCADE; INSERT INTO users VALUES (1, 'fixture')")
    narrow(live, repair(live, *PERIOD, *kinds), *kinds)
    assert live.rows() == before


def test_replaced_rows_can_be_selected_as_the_updates_that_the_preview_shows(make_live):
    live = make_live(SITE)
    live.run("TRUNCATE users CASCADE; INSERT INTO users VALUES (1, 'free', 9)")
    preview = repair(live, *PERIOD, "--only=deleted", "--only=inserted")
    narrow(live, preview, "--only=updated")
    assert live.ask(USERS) == ["pro0"]
