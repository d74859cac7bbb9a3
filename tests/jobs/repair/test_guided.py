"""The pages lead from a mistake among other changes to jobs that take it back."""

import re

import pytest
from django.urls import reverse

from jobs import services
from jobs.alarms.incidents import find_incidents
from jobs.guide.advice import advise
from jobs.guide.proposal import Situation
from jobs.models import RecoveryPoint
from jobs.pitr.servers import addresses_of, join_addresses
from jobs.pitr.transactions.search import find_transaction
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr import base_backups
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.pitr.test_guide import fields, guide, review, submit
from tests.jobs.repair.ordering import IDS, VISITS, apply
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed
from tests.jobs.repair.test_listing import search_page

pytestmark = pytest.mark.slow

TABLES = """
CREATE TABLE coupons (code text PRIMARY KEY); INSERT INTO coupons VALUES ('a');
CREATE TABLE products (id int PRIMARY KEY, price int);
INSERT INTO products SELECT n, n FROM generate_series(1, 200) n
"""
TITLE = "DROP TABLE public.coupons; TRUNCATE public.visits; updated 200 rows in products"


def lines(page):
    return re.findall(r'<th scope="row">(?:<label><input[^>]*> )?([^<\n]*)', page)


def test_filters_find_a_small_delete_among_other_writes(streamed, call):
    streamed.run("DELETE FROM orders WHERE id <= 3")
    for write in ("UPDATE orders SET note = 'x'", "DELETE FROM visits", "INSERT INTO visits VALUES ('c')"):
        streamed.run(write)
    streamed.store()
    page = search_page(streamed, table="orders", only="deleted")
    assert lines(page) == ["deleted 3 rows from orders"]
    assert ("Revert: deleted 3 rows" in page, "Revert selected" in page) == (True, False)

    page = search_page(streamed, only="deleted", min_rows="")
    assert lines(page) == ["deleted 3 rows from visits", "deleted 3 rows from orders"]
    assert "Revert selected" in page
    assert "deleted 3 rows from orders" in call("list_transactions", "shop", "--only", "deleted").out


def test_drop_truncation_and_update_are_one_incident_and_one_job(streamed):
    server, root = streamed.server, guided(streamed, TABLES)
    large_mistake(streamed, "DROP TABLE coupons; TRUNCATE visits; UPDATE products SET price = 0")
    streamed.run("UPDATE products SET price = 7 WHERE id = 1; DELETE FROM orders WHERE id = 5")
    streamed.store()
    assert re.findall(r'aria-label="Get the data back: (.*?)"', root.get(reverse("admin:index")).text) == [
        TITLE
    ]
    assert lines(search_page(streamed, only="updated"))[-1].startswith("dropped coupons; truncated visits")

    accept_proposal(streamed, root, "table")
    assert (streamed.run("TABLE coupons"), streamed.run(VISITS)) == (["a"], ["a", "a", "b"])
    assert streamed.run("SELECT price FROM products ORDER BY id") == [7, *range(2, 201)]
    assert (streamed.run(IDS), open_incidents(server)) == ([1, 2, 3, 4], [])


def test_incident_stays_open_if_only_its_dropped_table_is_recovered(streamed):
    guided(streamed, TABLES)
    large_mistake(streamed, "DROP TABLE coupons; UPDATE products SET price = 0")
    streamed.recover(streamed.point("drop_table"), "shop", mode="existing", flags={"tables": ["coupons"]})
    assert list(map(str, open_incidents(streamed.server))) == ["A transaction updated 200 rows in products"]


def open_incidents(server):
    return [each for each in find_incidents([server]) if each.is_open]


def test_review_of_a_dropped_table_does_not_say_that_a_referenced_table_is_replaced(backed_up):
    backed_up.run(
        "CREATE TABLE items (id int, orders int REFERENCES orders); INSERT INTO items VALUES (1, 1)"
    )
    services.enqueue_backup(backed_up.database, {}, by=backed_up.user)
    base_backups.start_queued().result()
    backed_up.run("DROP TABLE items; INSERT INTO orders VALUES (7, 'new', 'new')")
    client = browser(backed_up.user)
    page = review(client, client.get(guide(backed_up.database, "table")))
    assert re.findall(r"(?i)\breplac\w+", re.sub("<[^>]*>", "", page.text)) == []
    assert "The rows of public.orders do not change" in page.text
    submit(client, page, step="go", word=backed_up.name)
    complete_queued()
    assert (backed_up.run("TABLE items"), backed_up.run(IDS)) == ([1], [1, 4, 5, 6, 7])


def guided(streamed, tables):
    """Create more tables, and return the browser of a superuser whose guide knows the server."""
    streamed.server.address = join_addresses(addresses_of(streamed.database))
    streamed.server.save(update_fields=["address"])
    streamed.run(tables)
    streamed.store()
    RecoveryPoint.objects.all().delete()  # The fixture dropped the previous test's database.
    return browser(streamed.user)


def large_mistake(streamed, statements):
    found = streamed.mistake(statements)
    find_transaction(streamed.server, found).to_row(streamed.server).save()  # as streaming does
    return found


def accept_proposal(streamed, root, what):
    form = review(root, root.get(guide(streamed.database, what)))
    root.post(form.wsgi_request.get_full_path(), fields(form))
    apply(complete_queued(), streamed.user, skip_conflicts=True)


def test_revert_is_proposed_for_a_column_that_was_added_again_and_keeps_later_edits(streamed, call):
    root = guided(streamed, TABLES)
    found = large_mistake(streamed, "ALTER TABLE products DROP price; ALTER TABLE products ADD price int")
    streamed.run("UPDATE products SET price = 7 WHERE id = 1")
    assert f"bring back with `--transaction {found}`" in call("list_transactions", "shop").out
    assert "Bring back" not in search_page(streamed)
    accept_proposal(streamed, root, "rows")
    assert streamed.run("SELECT price FROM products ORDER BY id") == [7, *range(2, 201)]


def test_revert_is_proposed_for_a_table_that_was_truncated_and_filled_again(streamed):
    root = guided(streamed, TABLES)
    large_mistake(streamed, "TRUNCATE products; INSERT INTO products SELECT generate_series(101, 400), 0")
    accept_proposal(streamed, root, "table")
    assert streamed.run("SELECT price FROM products ORDER BY id") == list(range(1, 201))


def test_revert_is_offered_for_a_plain_truncation(streamed):
    guided(streamed, TABLES)
    found = streamed.mistake("TRUNCATE visits")
    proposals = advise(streamed.database, Situation.TABLE, by=streamed.user).proposals
    assert str(found) in [each.transaction for each in proposals]


def test_after_a_reset_the_alert_says_to_stop_writers_and_migrations_are_left_alone(streamed, call):
    migrate = "INSERT INTO _prisma_migrations VALUES (gen_random_uuid(), 'init')"
    root = guided(
        streamed, f"CREATE TABLE _prisma_migrations (id uuid PRIMARY KEY, name text); {migrate}; {TABLES}"
    )
    streamed.run("TRUNCATE _prisma_migrations, products RESTART IDENTITY")
    streamed.mistake(migrate)
    proposals = root.get(guide(streamed.database, "table")).text
    for shown in (root.get(reverse("admin:index")).text, proposals, call("status").out):
        assert shown.index("first stop the applications") < shown.index("TRUNCATE")
    assert 'class="loss">Nothing' not in proposals
    accept_proposal(streamed, root, "table")
    assert streamed.run("SELECT name FROM _prisma_migrations") == ["init"]
    assert streamed.run("SELECT count(*) FROM products") == [200]
    assert open_incidents(streamed.server) == []


def test_incident_stays_open_after_only_some_of_its_rows_were_reverted(streamed):
    guided(streamed, TABLES)
    large_mistake(streamed, "DELETE FROM products")
    (incident,) = find_incidents([streamed.server])
    streamed.revert(incident.id, where=["id=1"])
    complete_queued()
    assert [each.is_open for each in find_incidents([streamed.server])] == [True]


def test_repair_of_only_a_dropped_column_names_the_revert_that_includes_its_rows(streamed, call):
    guided(streamed, TABLES)
    found = large_mistake(streamed, "ALTER TABLE products DROP price; DELETE FROM coupons")
    _, column, rows, *_ = advise(streamed.database, Situation.ROWS, by=streamed.user).proposals
    assert list(rows.tables) == ["public.coupons"]
    call("enqueue_repair", "shop", "--at", column.time, "--table", "products", "--column", "price", "--yes")
    warnings = " ".join(complete_queued().warnings)
    assert "also deleted 1 row from coupons" in warnings

    streamed.revert(re.search(r"revert the transaction (\S+)\.", warnings)[1])
    assert complete_queued().repair["transaction"] == found
    assert streamed.run("SELECT sum(price) FROM products") == [sum(range(1, 201))]
    assert streamed.run("TABLE coupons") == ["a"]
