"""A preview opens with the things that people know, and stores their titles only with its samples."""

import logging
import re

import pytest
from django.db import connection
from django.db.models.functions import Now

from jobs.models import RepairChunk
from jobs.repair.previews import stored
from tests.abuse.markup import injected_markup
from tests.dashboard.api.conftest import client_for
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.backups import warned
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.reading import form_of, job_of, offers, opening, plain, unfolded
from tests.jobs.repair.reading import reader as reader
from tests.jobs.repair.test_pages import text

pytestmark = pytest.mark.slow

DETAILS = ("attachments", "boards", "custom_values", "enabled_modules", "members", "trackers", "watchers")
# As in Redmine, only the names of columns show the references, and the alphabet puts children first.
TRACKER = """
CREATE TABLE projects (id int PRIMARY KEY, name text);
CREATE TABLE issues (id int PRIMARY KEY, project_id int, subject text);
CREATE TABLE comments (id int PRIMARY KEY, issue_id int, notes text);
INSERT INTO projects VALUES (1, 'Harbour'), (2, 'Airport');
INSERT INTO issues SELECT n, 1, 'Dredge berth ' || n FROM generate_series(11, 40) n;
INSERT INTO comments SELECT id, id, 'Noted' FROM issues;
"""
DETAIL = """
CREATE TABLE {0} (id int PRIMARY KEY, project_id int); INSERT INTO {0} VALUES (1, 1), (2, 1), (3, 2);
"""
SECRET = "s3cr3t"
MARKUP = f'{SECRET}"><script>alert(1)</script><img src=x onerror=y>\x1b[2J\u202e'
SHOP = f"""
CREATE TABLE products (id int PRIMARY KEY, name text, label text, note text, price numeric);
CREATE TABLE sales (id int PRIMARY KEY, product_id int REFERENCES products, title text, price numeric);
CREATE TABLE offers (id int PRIMARY KEY, product_id int REFERENCES products, percent int);
INSERT INTO products SELECT n, n || '{MARKUP}', 'old{MARKUP}', 'old{MARKUP}', 5 FROM generate_series(1, 3) n;
INSERT INTO offers VALUES (1, 1, 10)
"""


def test_deleted_project_that_was_searched_for_opens_the_page_and_the_commands_text(reader):
    shop = reader.repairs.start(TRACKER + "".join(map(DETAIL.format, DETAILS)))
    before = shop.snapshot()
    statements = [f"DELETE FROM {table} WHERE project_id = 1" for table in (*DETAILS, "issues")]
    mistake = shop.commit(f"DELETE FROM comments; {'; '.join(statements)}; DELETE FROM projects WHERE id = 1")
    related = 30 + 30 + 2 * len(DETAILS)

    page = reader.preview_found("Harbour", mistake)
    assert opening(page) == f"Brings back the project Harbour, and {related} related rows."
    assert "Changes to revert" not in re.findall(r"<h\d[^>]*>(.*?)</h\d>", page.text)
    shown = plain(unfolded(page))
    assert len(shown.split()) < 200, shown
    assert re.search(r"Rows to repair.*? projects 1 [^:]*: Harbour issues 30 ", shown), shown
    assert shown.count("Dredge berth") == 3
    # Each table is listed once, and its samples open where it is listed.
    lines = re.findall(r"<li><details>\s*<summary><strong>(\w+)</strong>(.*?)</details>", form_of(page), re.S)
    tables = [name for name, _ in lines]
    assert sorted(tables) == sorted(["projects", "issues", "comments", *DETAILS])
    assert tables.index("issues") < tables.index("comments")
    assert "Noted" in dict(lines)["comments"]

    printed = reader.printed(page)
    assert f'Brings back the project "Harbour", and {related} related rows.' in printed.splitlines()[1]
    assert re.findall(r"preview public\.(\w+):", printed) == tables
    assert re.findall(r"Sample rows of public\.(\w+)", printed) == tables

    reader.apply(page)
    after = shop.snapshot()
    assert {oid: after[oid] for oid in before} == before


def test_preview_opens_with_the_row_that_the_user_came_from_even_after_adding_a_transaction(reader):
    shop = reader.repairs.start(TRACKER)
    first = shop.commit("DELETE FROM comments")
    mistake = shop.commit("DELETE FROM issues; DELETE FROM projects WHERE id = 1")
    # It is neither the topmost row, nor among the first rows of its table.
    page = reader.preview_found("berth 39", mistake)
    start = "Brings back the issue Dredge berth 39, brings back 29 other rows of issues"
    assert opening(page) == f"{start}, and changes 1 related row."
    assert [str(first)] in offers(form_of(page)).values()
    larger = reader.press(page, add=str(first))
    assert opening(larger) == f"{start}, and changes 31 related rows."


def test_titles_and_values_are_escaped_and_stored_only_with_the_samples(reader, caplog):
    caplog.set_level(logging.DEBUG)
    shop = reader.repairs.start(SHOP)
    wrong = f"UPDATE products SET label = 'wrong{MARKUP}', note = 'wrong{MARKUP}', price = 4711.25"
    mistake = shop.commit(f"{wrong} WHERE id < 3; UPDATE offers SET percent = 20")
    shop.run(f"{wrong} WHERE id = 3")
    shop.run(f"UPDATE products SET note = 'later{MARKUP}' WHERE id = 2")
    shop.run(f"INSERT INTO sales VALUES (1, 1, 'sale{MARKUP}', 4711.25)")

    page = reader.preview_found(f"1{SECRET}", mistake)
    assert f"1{SECRET}" in opening(page)
    assert injected_markup(page.text) == []
    printed = reader.printed(page)
    # These are the titles and values of the question, of a nearby transaction and of the copy.
    for value in (f"2{SECRET}", f"later{SECRET}", f"3{SECRET}", f"sale{SECRET}"):
        assert value in text(page)
        assert value in printed
    for output in (printed, reader.printed(page, "--verbosity=2"), reader.printed(page, "--json")):
        assert output.replace("\n", "").isprintable()

    done = reader.apply(page, **{"answer-0": "leave"})
    assert injected_markup(done.text) == []
    api = client_for(shop.user)
    public = [caplog.text, reader.repairs.call("list_jobs", "--json").out]
    for job in (job_of(page), job_of(done)):
        assert "public.sales" in warned(job)
        public.append(api.get(f"/jobs/{job.id}").text)
    with connection.cursor() as cursor:
        for table in connection.introspection.table_names():
            cursor.execute(f'SELECT t::text FROM "{table}" t')
            public += [row for (row,) in cursor.fetchall()]
    assert [one for one in public if SECRET in one or re.search(r"\b4711\.25\b", one)] == []


def test_titles_are_hidden_from_a_viewer_and_expire_with_the_samples(reader):
    shop = reader.repairs.start(TRACKER)
    mistake = shop.commit("UPDATE issues SET project_id = 2 WHERE id = 11")
    shop.run("UPDATE issues SET project_id = 2 WHERE id = 12")
    page = reader.preview_found("berth 11", mistake)
    path = page.wsgi_request.path
    assert "Dredge berth 11" in opening(page)
    assert "Dredge berth 12" in text(page)
    assert "Dredge" not in reader.client.get(path, headers={"X-Pgbr-Live": "1"}).text
    viewer = client_for(shop.user, "viewer")
    assert viewer.get(f"/repairs/{job_of(page).id}/samples").status_code == 403
    assert "Dredge" not in viewer.get(f"/jobs/{job_of(page).id}").text

    chunks = RepairChunk.objects.filter(job=job_of(page))
    assert chunks.values("expires_at").distinct().count() == 1
    chunks.update(expires_at=Now())
    for shown in (reader.client.get(path).text, reader.printed(page), reader.printed(page, "--json")):
        assert "Dredge" not in shown


def as_stored_by_an_earlier_release(job):
    """Remove the keys and parts that previews have had since they show titles."""
    result = job.repair["result"]
    del job.repair["keep_bookkeeping"], job.repair["allow_overlaps"], result["outline"]
    for line in (*result["nearby"]["related"], *result["nearby"]["others"]):
        del line["columns"], line["is_alike"]
    samples = stored.load_document(job.id, stored.SAMPLES)
    for sample in samples:
        del sample["written"], sample["title"]
    for part in (stored.NEARBY, stored.RELEASE, stored.SAMPLES):
        stored.delete_document(job.id, part)
    stored.put_document(job.id, stored.SAMPLES, samples)
    job.save()


def test_preview_that_an_earlier_release_stored_opens_but_is_not_applied(reader):
    shop = reader.repairs.start(TRACKER)
    mistake = shop.commit("UPDATE issues SET project_id = 2, subject = 'wrong' WHERE id < 13")
    later = shop.commit("UPDATE issues SET subject = 'later' WHERE id = 12")
    job = reader.repairs.repair(f"--transaction={mistake}", "--preview")
    as_stored_by_an_earlier_release(job)

    page = reader.client.get(job.kind.url(job.pk))
    assert "updates 1 row" in opening(page)
    assert list(offers(form_of(page)).values()) == [[str(later)]]
    assert "Dredge berth 11" in reader.printed(page)
    api = client_for(shop.user)
    assert api.get(f"/jobs/{job.id}").status_code == 200
    assert api.get(f"/repairs/{job.id}/samples").status_code == 200

    assert "Start a new preview" in reader.repairs.enqueue(f"--apply={job.id}").err
