"""The lists that lead to a repair, and those that show it afterwards."""

import re
import shlex

import psycopg
from django.urls import reverse

from dashboard.api import pitr_schemas
from jobs.pitr.transactions import search
from jobs.runtime.progress_writer import LogTail
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr import sources
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.ordering import finished
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed
from tests.servers import APP

SEARCH = ("list_transactions", "shop", "--min-rows", "1", "--since", "1 hour ago")


def run_script(streamed, number):
    """Update orders row by row between inserts into visits, and return the updates' XIDs."""
    xids = []
    with psycopg.connect(streamed.source.url(sources.SHOP, APP), autocommit=True) as conn:
        for row in range(number):
            update = "UPDATE orders SET note = 'wrong' WHERE id = %s RETURNING xmin::text"
            xids += conn.execute(update, [1 + row % 5]).fetchone()
            conn.execute("INSERT INTO visits VALUES ('c')")
    return xids


def xids_of(ids):
    return [each.rpartition("-")[2] for each in ids]


def search_page(streamed, **fields):
    url = reverse("pitr-transactions", args=[streamed.server.pk])
    return browser(streamed.user).post(url, {"min_rows": "1", **fields}).content.decode()


def test_script_among_other_writes_is_one_line_that_the_limit_does_not_cut(streamed, call, monkeypatch):
    xids = run_script(streamed, 15)
    streamed.run("DELETE FROM orders WHERE id = 5")
    streamed.store()
    updates = (*SEARCH, "--only", "updated", "--limit", "1")

    said = call(*updates)
    line = said.out.splitlines()[1]
    assert re.search(r"15 transactions, [\d:]{8} to [\d:]{8}: each updated 1 row in orders$", line)
    assert "`--run ID`" in said.err
    opened = (*updates, "--run", line.split()[0])
    assert xids_of(each["id"] for each in call(*opened, "--json").objects) == xids[::-1]
    flag, _, ids = call(*opened, "--ids").out.strip().partition("=")
    assert (flag, xids_of(ids.split(","))) == ("--transaction", xids)
    assert [call(*SEARCH, "--ids").code, call(*SEARCH, "--run", "1-1-1").code] == [2, 2]

    assert len(call(*SEARCH, "--only", "updated", "--only", "deleted", "--json").objects) == 16
    (run,) = call(*updates, "--json", "--fold").objects
    assert (xids_of(run["ids"]), run["complete"], run["tables"][0]["updated"]) == (xids, True, 15)
    api, path = client_for(streamed.user), "/pitr/servers/shop/transactions/search"
    found = api.post(path, {"only": ["updated"], "fold": True, "since": "1 hour ago"}).json()
    assert (found["items"], pitr_schemas.FoundTransactions(**found).complete) == ([run], True)
    assert len(api.post(path, {"only": ["updated"]}).json()["items"]) == 15
    assert re.findall(r'name="transaction" value="(.*?)"', search_page(streamed, only="updated")) == [ids]

    monkeypatch.setattr(search, "MAX_LIMIT", 10)
    assert "This run may be incomplete" in call(*updates).out


def test_lossy_type_change_is_listed_with_a_remedy_that_works(streamed, call):
    emails = "SELECT email FROM orders ORDER BY id"
    streamed.run("ALTER TABLE orders DROP CONSTRAINT orders_email_key")
    before = streamed.run(emails)
    streamed.run("VACUUM FULL visits")
    streamed.run("ALTER TABLE orders ALTER email TYPE varchar(3) USING left(email, 3)")
    streamed.store()

    said = call("list_transactions", "shop", "--table", "orders", "--only", "updated")
    assert "rewrote orders with ALTER TABLE" in said.out
    assert "change the type back, then repair the column" in said.out
    page = search_page(streamed, only="updated")
    assert ("Repair column of public.orders" in page, "Revert:" in page) == (True, False)
    assert "rewrote visits" not in page

    streamed.run("ALTER TABLE orders ALTER email TYPE text")
    options = shlex.split(re.search(r"`(--at .*)`", said.out)[1].replace("NAME", "email"))
    assert call("enqueue_repair", "shop", *options, "--yes").code == 0
    complete_queued()
    assert streamed.run(emails) == before


def test_truncation_and_column_that_was_added_again_are_offered_for_a_revert(streamed, call):
    since = streamed.store().isoformat()  # The first segment also has the deletes of earlier tests.
    streamed.run("TRUNCATE visits")
    streamed.run("ALTER TABLE orders DROP note; ALTER TABLE orders ADD note text")
    streamed.store()
    (truncation,) = call(*SEARCH[:-1], since, "--only", "deleted", "--json").objects
    assert truncation["truncated_tables"] == ["public.visits"]
    page = search_page(streamed)
    assert "Revert: truncated visits" in page
    assert "Revert: dropped column note of orders" in page


def test_preview_is_listed_as_a_preview_and_its_log_has_no_fatal_line(streamed, call, monkeypatch):
    lines = []
    monkeypatch.setattr(LogTail, "add", lambda _tail, line: lines.append(line))
    finished(streamed.revert(streamed.mistake("DELETE FROM visits"), preview=True))
    assert any("ready to accept connections" in line for line in lines)
    assert [line for line in lines if "FATAL" in line] == []
    assert call("list_jobs", "--limit", "1").out.splitlines()[1].split()[1] == "preview"
    assert call("list_jobs", "--limit", "1", "--json").objects[0]["kind"] == "repair"
    for path in ("/admin/", reverse("job-list")):
        assert "Repair preview" in browser(streamed.user).get(path, follow=True).content.decode(), path
