"""The search finds mistakes in the forms in which applications store and repeat their changes."""

import html
import json
import re

import pytest
from django.urls import reverse

from jobs.models import BackupJob
from jobs.row_history import matches
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_guided import guided
from tests.jobs.row_history.recorded import mark_caught_up
from tests.jobs.row_history.test_jobs import history as history
from tests.jobs.row_history.test_search import found_rows

pytestmark = pytest.mark.slow

WIKI = """
CREATE TABLE pages (id int PRIMARY KEY, title text, touched int);
CREATE TABLE revisions (id serial PRIMARY KEY, page_id int, body text);
CREATE TABLE prices (page_id int PRIMARY KEY, cents int);
INSERT INTO pages VALUES (1, 'Night_bus_times', 0), (2, 'Night-bus-times', 0), (3, 'Day bus', 0);
INSERT INTO prices VALUES (1, 250)
"""
TOUCH = "UPDATE pages SET touched = touched + 1 WHERE id = 1"


def search_page(shop, text, **values):
    root = guided(shop, "SELECT 1")
    mark_caught_up(shop.server)
    answer = root.post(f"{reverse('history-new')}?database={shop.database.pk}", {"search": text, **values})
    complete_queued()
    return html.unescape(root.get(answer.url).text)


def search_api(shop, **options):
    api = client_for(shop.user)
    job = api.post("/row-histories", {"database": "shop", "options": options}).json()
    complete_queued()
    return api.get(f"/row-histories/{job['id']}").json()


def test_the_dashboard_lists_inserted_rows_apart_and_outside_its_limit_and_selection(repairs):
    shop = repairs.start(WIKI)
    updates = [shop.commit(f"UPDATE pages SET title = 'Spam {n}' WHERE id = {n}") for n in (1, 2)]
    inserts = [shop.commit(f"INSERT INTO revisions VALUES ({n}, 1, 'Buy spam')") for n in (1, 2, 3)]

    changed, _, inserted = search_page(shop, "spam", limit=2).partition("<h3>Inserted rows</h3>")

    assert "This history is incomplete" not in changed
    assert "Spam 1" in changed
    assert re.search(r'value="([^"]*)" id="select-all"', changed)[1] == ",".join(map(str, updates))
    for transaction in inserts:
        assert str(transaction) in inserted
        assert str(transaction) not in changed


def test_the_dashboard_says_if_it_lists_only_some_inserted_rows(repairs):
    shop = repairs.start(WIKI)
    with shop.connect(autocommit=True) as conn:
        for _ in range(matches.MAX_INSERTED_APART + 1):
            conn.execute("INSERT INTO revisions (body) VALUES ('spam')")
    page = search_page(shop, "spam")
    assert "Not all inserted rows" in page
    assert "--only" not in page
    assert page.count("Preview revert") == matches.MAX_INSERTED_APART


def test_commands_and_the_api_leave_out_inserted_rows_and_say_how_to_list_them(repairs, history):
    shop = repairs.start(WIKI)
    mistake = shop.commit("INSERT INTO revisions VALUES (1, 1, 'Buy spam')")

    said = history("--search=spam", "--ids")
    assert said.out == ""
    advice = re.search(r"Inserted rows were left out.*`(.*)`", said.err)[1]
    assert history("--search=spam", "--ids", *advice.split()).out == f"--transaction={mistake}\n"
    result = search_api(shop, search="spam")
    assert result["items"] == []
    assert "Inserted rows were left out. To list them, add `options.only: inserted`." in result["notes"]


def test_a_space_matches_an_underscore_in_the_dashboard_and_on_request(repairs, history):
    shop = repairs.start(WIKI)
    shop.run("DELETE FROM pages")

    option = re.search(r"underscore.*`(--.*)`", history("--search=night bus times").out)[1]
    assert found_rows(history("--search=night bus times", option, "--json")) == [
        ("deleted", "public.pages", 1)
    ]
    assert found_rows(history("--search=day_bus", option, "--json")) == []
    assert "`options.match_underscores`" in " ".join(search_api(shop, search="night bus")["notes"])
    assert len(search_api(shop, search="night bus", match_underscores=True)["items"]) == 1
    assert "<mark><bdi>Night_bus_times</bdi></mark>" in search_page(shop, "Night bus times")


def test_repeated_changes_share_a_line_and_a_match_says_what_else_was_changed(repairs, history):
    shop = repairs.start(WIKI)
    routine = [shop.commit(TOUCH) for _ in range(3)]
    mistake = shop.commit(f"UPDATE prices SET cents = 0; {TOUCH}")
    routine += [shop.commit(TOUCH) for _ in range(3)]
    whole = "The whole transaction updated 1 row in prices and 1 in pages."

    text = history("--search=night_bus").out
    assert "6 transactions updated touched of the same row" in text
    assert re.findall(r"Z  (\S+)  updated", text) == [str(routine[-1]), str(mistake)]
    assert text.count("The whole transaction") == 1
    assert whole in text
    unfolded = history("--search=night_bus", "--verbosity=2").out
    assert len(re.findall(r"Z  (\S+)  updated", unfolded)) == 7
    entries = json.loads(history("--search=night_bus", "--json").out)["history"]["entries"]
    (tables,) = [entry["tables"] for entry in entries if entry["summary"]]
    assert [(one["name"], one["updated"]) for one in tables] == [("public.prices", 1), ("public.pages", 1)]

    page = search_page(shop, "night_bus")
    folded, _, rest = page.partition('<details class="repeats">')[2].partition("</ol></details>")
    assert all(str(transaction) in folded for transaction in routine)
    assert str(mistake) not in folded
    assert whole in rest


def test_a_long_transaction_is_counted_whole_with_its_savepoints_and_without_its_rollbacks(repairs, history):
    shop = repairs.start(WIKI)
    shop.commit("""
        INSERT INTO prices SELECT n, 1 FROM generate_series(2, 20001) n;
        SAVEPOINT one; DELETE FROM prices; ROLLBACK TO one;
        DELETE FROM pages WHERE id = 3
    """)
    assert "deleted 1 row from pages; inserted 20,000 rows into prices." in history("--search=day bus").out


@pytest.mark.parametrize("evidence", ["base backup", "later write"])
def test_an_older_transaction_is_a_gap_only_if_it_may_be_in_this_database(repairs, history, evidence):
    shop = repairs.shop
    shop.source.create_database("crm")
    shop.run("CREATE TABLE notes (body text)", "crm")
    shop.run("CREATE TABLE notes (body text)")
    with shop.connect("crm") as elsewhere, shop.connect() as here:
        for conn in (elsewhere, here):
            conn.execute("INSERT INTO notes VALUES ('early')")
        shop.admin("SELECT pg_switch_wal()")
        repairs.start(WIKI)
        if evidence == "later write":  # as for a standby's base backup, or one of 1.4.0
            backup = BackupJob.objects.get()
            backup.manifest.pop("open_transactions", None)
            backup.save(update_fields=["manifest"])
            elsewhere.execute("INSERT INTO notes VALUES ('late')")
        elsewhere.commit()
        assert "incomplete" not in history("--search=bus").out
        here.commit()
        assert "A transaction began before" in history("--search=bus").out


def test_a_search_with_a_filter_lists_inserted_rows_or_says_that_it_does_not(repairs, history):
    shop = repairs.start(WIKI)
    mistake = shop.commit("INSERT INTO revisions VALUES (1, 1, 'Buy spam')")

    page = search_page(shop, "spam", table="revisions", where="page_id=1")
    text = history("--search=spam", "--table=revisions", "--where=page_id=1").out

    assert str(mistake) in page
    assert "Inserted rows were left out" in text


def test_a_move_between_partitions_is_not_summarized_as_a_delete(repairs, history):
    shop = repairs.start("""
        CREATE TABLE tickets (id int, state text, title text) PARTITION BY LIST (state);
        CREATE TABLE open_tickets PARTITION OF tickets FOR VALUES IN ('open');
        CREATE TABLE other_tickets PARTITION OF tickets DEFAULT;
        INSERT INTO tickets VALUES (1, 'open', 'Broken printer')""")
    shop.commit("UPDATE tickets SET state = 'closed'")

    (entry,) = json.loads(history("--search=printer", "--json").out)["history"]["entries"]

    assert (entry["counts"], entry["summary"]) == ({"updated": 1}, "")


@pytest.mark.parametrize(
    ("statement", "word"),
    [
        ("ALTER TABLE prices DROP COLUMN cents", "dropped"),
        ("UPDATE pages SET touched = 1 WHERE id = 3; TRUNCATE prices", "truncated"),
    ],
)
def test_the_whole_transaction_includes_a_dropped_column_and_a_truncation(repairs, history, statement, word):
    shop = repairs.start(WIKI)
    shop.commit(f"{TOUCH}; {statement}")

    text = history("--search=night_bus").out

    assert word in text, text


def test_a_mass_delete_is_not_folded_among_routine_inserts(repairs, history):
    shop = repairs.start(f"{WIKI}; INSERT INTO revisions (body) SELECT 'x' FROM generate_series(1, 5000)")
    routine = f"{TOUCH}; INSERT INTO revisions (body) VALUES ('x')"
    shop.commit(routine)
    mistake = shop.commit(f"{TOUCH}; DELETE FROM revisions")
    shop.commit(routine)

    text = history("--search=night_bus").out

    assert f"{mistake}  updated" in text, text
