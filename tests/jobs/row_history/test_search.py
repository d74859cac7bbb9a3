"""The search of all tables for a text, and what a history offers as the next step."""

import json
import re
import shlex

import pytest
from django.urls import reverse

from jobs.models import QueuedJob, RestoreJob
from jobs.row_history import matches
from jobs.row_history.text_search import TextTest, fold
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.test_guide import guide
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.test_guided import guided
from tests.jobs.row_history.test_jobs import history as history

pytestmark = pytest.mark.slow

NOISE = "(SELECT string_agg(md5(n::text), '') FROM generate_series(1, 400) n)"
TABLES = f"""
CREATE TABLE issues (id int PRIMARY KEY, name text, body text, stars int);
INSERT INTO issues VALUES (1, 'Trip to TROMSØ', '', 0), (2, 'Other', '', 0), (3, '100% _done_', '', 0),
    (4, 'Compressed', repeat('a ', 5000) || 'tromsø', 0), (5, 'Outside', {NOISE} || 'Tromsø', 0);
CREATE SCHEMA cms;
CREATE TABLE cms.pages (id int, blocks jsonb, tags text[], raw json) PARTITION BY LIST (id);
CREATE TABLE cms.rest PARTITION OF cms.pages DEFAULT;
INSERT INTO cms.pages VALUES (1, '{{"a": ["in Tromsø"]}}', NULL, NULL), (2, NULL, '{{x,tromsø}}', NULL),
    (3, NULL, NULL, '"Troms\\u00d8"'), (4, '["Trom", "sø"]', NULL, NULL);
CREATE UNLOGGED TABLE cache (value text)
"""


def found_rows(said):
    assert said.code == 0, said.err
    found = []
    for entry in json.loads(said.out)["history"]["entries"]:
        found += [(change["kind"], change["table"], int(change["key"]["id"])) for change in entry["changes"]]
    return sorted(found)


@pytest.mark.parametrize(
    ("typed", "stored"),
    [
        ("strasse", "Straße"),
        ("İZMİR", "izmir"),
        ("e\u0301", "É"),
        ("😀", "\\ud83d\\ude00"),
        ("it's", "It\u2019s"),
    ],
)
def test_spellings_that_people_take_for_the_same_match(typed, stored):
    assert fold(typed) == fold(stored)


def test_a_text_is_found_in_any_case_table_and_stored_form(repairs, history, monkeypatch, caplog):
    monkeypatch.setattr(matches, "FLUSH_BYTES", 14_000)  # A batch ends among a deleted row's chunks.
    shop = repairs.start(TABLES)
    shop.run("UPDATE issues SET stars = 1 WHERE id < 4; INSERT INTO issues VALUES (6, 'Tromsø')")
    shop.run("BEGIN; DELETE FROM issues WHERE id = 1; ROLLBACK")
    shop.run("DELETE FROM issues WHERE id IN (4, 5); DELETE FROM cms.pages")

    said = history("--search", " tromSØ ", "--json")
    pages = [("deleted", "cms.pages", number) for number in (1, 2, 3)]
    issues = [
        ("deleted", "public.issues", 4),
        ("deleted", "public.issues", 5),
        ("updated", "public.issues", 1),
    ]
    assert found_rows(said) == pages + issues
    result = json.loads(said.out)["history"]
    assert result["complete"]
    assert "public.cache" in " ".join(result["notes"])
    assert result["entries"][0]["changes"][0]["labels"] == {
        "name": "Compressed",
        "body": f"…{'a ' * 10}tromsø",
    }
    assert found_rows(history("--search=tromsø", "--table=pages", "--json")) == pages
    assert (
        "updated id=3 in public.issues, name '100% _done_'\n    stars: 0 -> 1\n" in history("--search=%").out
    )
    records = [*RestoreJob.objects.values(), *QueuedJob.objects.values(), caplog.text]
    assert "troms" not in str(records).lower()


def test_the_dashboard_and_the_api_leave_out_undo_tables_and_name_a_reverted_change(repairs):
    shop = repairs.start(TABLES)
    root = guided(shop, "SELECT 1")
    revert = repairs.repair(*each(shop.commit("DELETE FROM issues WHERE id = 1")))
    shop.store()
    page = root.get(guide(shop.database)).text
    assert page.index("Search for") < page.index("What happened?")
    assert "public.issues" in page
    assert "pgbr_undo" not in page

    answer = root.post(f"{reverse('history-new')}?database={shop.database.pk}", {"search": "tromsø"})
    complete_queued()
    page = root.get(answer.url).text
    assert "<mark><bdi>Trip to TROMSØ</bdi></mark>" in page
    assert str(revert.id) in page
    assert "Preview revert" not in page

    api = client_for(shop.user)
    options = {"search": "tromsø", "only": ["inserted"]}
    job = api.post("/row-histories", {"database": "shop", "options": options}).json()
    complete_queued()
    (entry,) = api.get(f"/row-histories/{job['id']}").json()["items"]
    assert [change["table"] for change in entry["changes"]] == ["public.issues"]


def test_the_history_of_a_dropped_table_leads_to_its_recovery(repairs, history, call):
    shop = repairs.start(f"{TABLES}; CREATE TABLE votes AS SELECT 1 AS issue_id")
    shop.run("ALTER TABLE issues DROP stars")
    shop.run("DROP TABLE issues, votes")
    refusal = history("--table=issues").err
    point = shop.point("drop_table").public_id
    assert f"recovery point {point}" in history("--search=tromsø").out
    said = call(*shlex.split(re.search(r" (recover shop .*)`", refusal)[1]), "--yes", "--wait")
    assert said.code == 0, said.err
    assert shop.run("SELECT count(stars) FROM issues, votes") == [5]
    assert f"recovery point {point}" in history("--table=issues").out


def test_a_text_is_found_in_a_type_that_is_newer_than_the_base_backup(repairs, history):
    shop = repairs.start("SELECT 1")
    shop.run("CREATE EXTENSION citext; CREATE TABLE people (id int PRIMARY KEY, name citext)")
    shop.run("INSERT INTO people VALUES (1, 'Müller'), (2, 'Meier'); DELETE FROM people")
    assert found_rows(history("--search=MÜLLER", "--json")) == [("deleted", "public.people", 1)]


def test_a_transaction_with_missing_rows_is_only_partly_reverted(repairs, history):
    shop = repairs.start(TABLES)
    repairs.repair(*each(shop.commit("DELETE FROM issues")), "--where=id=1")
    assert "(partly reverted by job" in history("--search=other").out


def test_gaps_that_hide_no_match_do_not_block_the_ids(repairs, history):
    shop = repairs.start(f"""
        CREATE TABLE posts (id int PRIMARY KEY, body text, views int, spare int) PARTITION BY RANGE (id);
        CREATE TABLE old PARTITION OF posts FOR VALUES FROM (0) TO (10);
        CREATE TABLE present PARTITION OF posts FOR VALUES FROM (10) TO (20);
        INSERT INTO posts VALUES (1, 'a'), (11, 'b'), (12, {NOISE})
    """)
    mistake = shop.commit("UPDATE posts SET body = '' WHERE id = 11")
    shop.run("UPDATE posts SET views = 1 WHERE id = 12")
    shop.run("DROP TABLE old")
    shop.run("CREATE TABLE coming (LIKE posts)")
    shop.run("ALTER TABLE posts ATTACH PARTITION coming FOR VALUES FROM (20) TO (30)")
    shop.run("ALTER TABLE posts DROP spare")
    for option in ("--column=body", "--where-new=body="):
        said = history("--table=posts", "--ids", option)
        assert said.out == f"--transaction={mistake}\n", said.err

    assert "A partition was dropped" in history("--table=posts", "--ids", "--only=deleted").err
    shop.run("CREATE TABLE filled (LIKE posts); INSERT INTO filled VALUES (31, '')")
    shop.run("ALTER TABLE posts ATTACH PARTITION filled FOR VALUES FROM (30) TO (40)")
    assert history("--table=posts", "--ids", "--where-new=body=").out == ""


def test_updates_of_times_and_counters_need_no_new_test_of_the_text(repairs, history, monkeypatch):
    shop = repairs.start("""
        CREATE TABLE posts (id int2, gone int, stars bigint, title text, body text, views int, seen bool);
        INSERT INTO posts VALUES (1, NULL, 0, 'a', 'b', 0, true), (2, NULL, NULL, 'Oslo', NULL, NULL, true),
            (3, 0, 0, NULL, 'in Oslo', NULL, NULL), (4, 0, 0, 'a', 'in Osl', 111, true)""")
    tested = []

    def may_be_in_row(self, row, original=TextTest.may_be_in_row):
        tested.append(row)
        return original(self, row)

    monkeypatch.setattr(TextTest, "may_be_in_row", may_be_in_row)
    shop.run("UPDATE posts SET stars = stars + 1, views = views + 1 WHERE id = 1;" * 200)
    shop.run("DELETE FROM posts")

    said = history("--search", "oslo", "--json")

    deleted = [change for entry in json.loads(said.out)["history"]["entries"] for change in entry["changes"]]
    assert sorted(change["old"]["id"] for change in deleted) == ["2", "3"]
    assert len(tested) < 20
