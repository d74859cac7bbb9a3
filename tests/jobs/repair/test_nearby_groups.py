"""Nearby transactions share a line if they wrote the same, and only the user adds them."""

import pytest

from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.reading import form_of, job_of, offers, plain, unfolded
from tests.jobs.repair.reading import reader as reader
from tests.jobs.repair.test_pages import text

pytestmark = pytest.mark.slow

TRACKER = """
CREATE TABLE projects (id int PRIMARY KEY, name text, updated_on timestamptz);
CREATE TABLE issues (id int PRIMARY KEY, project_id int, subject text, state int, done int, lock_version int,
    updated_on timestamptz);
CREATE TABLE journals (id serial PRIMARY KEY, issue_id int);
INSERT INTO projects VALUES (1, 'Harbour', now());
INSERT INTO issues SELECT n, 1, 'Berth ' || chr(64 + n), 1, 0, n, now() FROM generate_series(1, 20) n
"""
# Rails saves each issue of a bulk edit in a separate transaction.
SAVE = """
UPDATE issues SET {assignment}, lock_version = lock_version + 1, updated_on = now() WHERE id = {issue};
INSERT INTO journals (issue_id) VALUES ({issue}); UPDATE projects SET updated_on = now()
"""
STATES = "SELECT state FROM issues ORDER BY id"
PARTIES = """
CREATE TABLE party (id int PRIMARY KEY, name text, active bool);
CREATE TABLE sale (id int PRIMARY KEY, party int REFERENCES party);
CREATE TABLE session_wizard (id int PRIMARY KEY, data text);
INSERT INTO party VALUES (1, 'Ada Lovelace', true), (2, 'Ada Byron', true);
INSERT INTO sale VALUES (1, 1), (2, 1), (3, 2)
"""
MERGE = "UPDATE party SET active = false WHERE id = 1; UPDATE sale SET party = 2"


def edit(shop, issue, assignment):
    shop.run(SAVE.format(issue=issue, assignment=assignment))


def first_edit(shop):
    return shop.commit(SAVE.format(issue=1, assignment="state = 5"))


def test_rest_of_a_bulk_edit_is_one_line_with_titles_and_one_add(reader):
    shop = reader.repairs.start(TRACKER)
    mistake = first_edit(shop)
    for issue in range(2, 13):
        edit(shop, issue, "state = 5")
    edit(shop, 13, "state = 3")
    edit(shop, 14, "done = 50")
    page = reader.preview(mistake)

    # The other two only share the project's row.
    ((line, ids),) = offers(unfolded(page)).items()
    titles = ", ".join(f"Berth {letter}" for letter in "BCDEFGHIJKL")
    assert line.startswith(f"11 more set state to 5: {titles}.")
    assert len(ids) == 11
    assert len(offers(form_of(page))) == 3
    assert '11 more set state to 5 ("Berth B", ' in reader.printed(page)

    reader.apply(reader.press(page, add=",".join(ids)))
    assert shop.run(STATES) == [1] * 12 + [3] + [1] * 7
    assert shop.run("SELECT issue_id FROM journals ORDER BY id") == [13, 14]
    assert shop.run("SELECT done FROM issues WHERE id = 14") == [50]


def test_add_of_a_small_bulk_edit_does_not_include_transactions_that_set_other_values(reader):
    shop = reader.repairs.start(TRACKER)
    mistake = first_edit(shop)
    for issue, state in enumerate([5, 5, 5, 2, 2, 2, 3, 3], 2):
        edit(shop, issue, f"state = {state}")
    lines = offers(unfolded(reader.preview(mistake)))
    assert [line.partition(".")[0] for line in lines] == ["3 more set state to 5: Berth B, Berth C, Berth D"]


def test_transaction_that_only_shares_a_row_or_a_parent_is_not_urged_and_none_is_added_unasked(reader):
    shop = reader.repairs.start(TRACKER)
    mistake = first_edit(shop)
    edit(shop, 1, "done = 50")
    edit(shop, 2, "subject = 'Renamed'")
    edit(shop, 3, "state = 5")
    page = reader.preview(mistake)
    assert len(offers(form_of(page))) == 3
    assert [line.partition(":")[0] for line in offers(unfolded(page))] == ["1 more set state to 5"]
    assert "notice-warn" not in form_of(page)
    for shown in (text(page), reader.printed(page)):
        assert "part of the same action" not in shown

    reader.apply(page)
    assert shop.run(STATES)[:3] == [1, 1, 5]
    assert shop.run("SELECT done FROM issues WHERE id = 1") == [50]


def test_others_are_not_called_similar_for_a_column_that_is_left_out(reader):
    shop = reader.repairs.start("""
        CREATE TABLE users (id int PRIMARY KEY, plan text, logins int);
        INSERT INTO users SELECT n, 'pro', 0 FROM generate_series(1, 3) n""")
    selected = [
        shop.commit(f"UPDATE users SET {change} WHERE id = 1") for change in ("plan = 'free'", "logins = 1")
    ]
    shop.run("UPDATE users SET logins = 1 WHERE id = 2")
    for options, is_similar in (([], True), (["--column=plan"], False)):
        preview = reader.repairs.repair(*each(*selected), *options, "--preview")
        assert ("similar change" in reader.repairs.call("wait_job", str(preview.id)).out) == is_similar


def test_wizards_session_row_that_was_deleted_at_once_is_no_loss(reader):
    shop = reader.repairs.start(PARTIES)
    shop.run("INSERT INTO session_wizard VALUES (1, '{}')")
    shop.run("UPDATE session_wizard SET data = 'asked'")
    mistake = shop.commit(f"{MERGE}; UPDATE session_wizard SET data = 'merged'")
    shop.run("DELETE FROM session_wizard")
    page = reader.preview(mistake)
    assert offers(unfolded(page)) == {}
    assert "part of the same action" not in reader.printed(page)
    assert job_of(page).warnings == []

    done = reader.apply(page)
    assert shop.run("SELECT party FROM sale ORDER BY id") == [1, 1, 2]
    assert shop.run("SELECT active FROM party") == [True, True]
    assert "unfinished" not in text(done).lower()
    for shown in (plain(unfolded(page)), text(done)):
        assert "session_wizard" in shown
        assert "deleted within seconds and no table refers to them" in shown


def test_row_with_a_title_that_was_deleted_at_once_still_stops_the_repair(reader):
    shop = reader.repairs.start(f"""{PARTIES};
        CREATE TABLE contract (id int PRIMARY KEY, title text, party int REFERENCES party);
        INSERT INTO contract VALUES (1, 'Lease', 1)""")
    mistake = shop.commit(f"{MERGE}; UPDATE contract SET party = 2")
    shop.run("DELETE FROM contract")
    stopped = reader.apply(reader.preview(mistake), "failed")
    assert shop.run("SELECT party FROM sale") == [2, 2, 2]
    assert "unfinished" in text(reader.apply(stopped, skip_conflicts="on")).lower()


def test_delete_of_another_row_nearby_does_not_make_a_lost_row_a_session(reader):
    shop = reader.repairs.start(f"{PARTIES}; INSERT INTO session_wizard VALUES (1, 'a'), (2, 'b')")
    shop.run(f"DELETE FROM session_wizard WHERE id = 2; {'UPDATE party SET active = NOT active;' * 2}")
    page = reader.preview(shop.commit(f"{MERGE}; UPDATE session_wizard SET data = 'merged'"))
    shop.run("DELETE FROM session_wizard")
    assert "deleted within seconds" not in text(reader.apply(page, "failed"))


def test_sessions_row_does_not_let_a_new_conflict_be_skipped(reader):
    shop = reader.repairs.start(f"{PARTIES}; INSERT INTO session_wizard VALUES (1, 'a')")
    mistake = shop.commit(f"{MERGE}; UPDATE session_wizard SET data = 'merged'")
    shop.run("DELETE FROM session_wizard")
    page = reader.preview(mistake)
    shop.run("DELETE FROM sale WHERE id = 1")
    reader.apply(page, "failed")
    assert shop.run("SELECT party FROM sale") == [2, 2]


def test_same_change_in_other_tenants_is_one_line_apart_from_their_normal_use(reader):
    tenant = """CREATE SCHEMA t{0}; CREATE TABLE t{0}.customers (id int PRIMARY KEY, plan text, visits int);
        INSERT INTO t{0}.customers VALUES (1, 'pro', 0), (2, 'pro', 0);"""
    unlike = """CREATE SCHEMA crm; CREATE TABLE crm.customers (id int PRIMARY KEY, plan text);
        INSERT INTO crm.customers VALUES (1, 'pro')"""
    shop = reader.repairs.start("".join(map(tenant.format, range(8))) + unlike)
    downgrade = "UPDATE t{}.customers SET plan = 'free';".format
    mistake = shop.commit(downgrade(0) + downgrade(1))
    for number in (2, 4, 6):
        shop.run(downgrade(number) + downgrade(number + 1))
        shop.run(f"UPDATE t{number}.customers SET visits = 1 WHERE id = 1")
    shop.run("UPDATE crm.customers SET plan = 'free'")
    page = reader.preview(mistake)

    ((line, ids),) = offers(unfolded(page)).items()
    assert line.startswith("3 more set plan to free")
    page = reader.press(page, add=",".join(ids))
    assert ", and restores 14 rows of the same table in 7 other schemas." in text(page)
    assert "related row" not in text(page)
    reader.apply(page)
    for number in range(8):
        assert shop.run(f"SELECT plan FROM t{number}.customers") == ["pro", "pro"]
    assert shop.run("SELECT sum(visits) FROM t6.customers") == [1]
    assert shop.run("SELECT plan FROM crm.customers") == ["free"]


def test_title_beside_a_nearby_value_is_that_of_a_row_which_got_the_value(repairs):
    shop = repairs.start("""
        CREATE TABLE customers (id int PRIMARY KEY, name text, plan text, hits int);
        CREATE TABLE products (id int PRIMARY KEY, name text, hits int);
        INSERT INTO customers VALUES (1, 'Ada', 'pro', 0); INSERT INTO products VALUES (1, 'Lamp', 0)""")
    mistake = shop.commit("UPDATE customers SET plan = 'free'; UPDATE products SET name = name")
    shop.run("UPDATE customers SET hits = 2; UPDATE products SET hits = 135")
    preview = repairs.repair(*each(mistake), "--preview")
    assert 'set hits to 135 ("Lamp")' in repairs.call("job", "wait", str(preview.id)).out
