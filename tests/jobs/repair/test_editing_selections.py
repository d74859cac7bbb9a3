"""A user takes rows and transactions out of a preview and puts them back, in every interface."""

import json
import re

import pytest

from jobs.access.roles import Role, set_role
from jobs.pitr.recovery import route_records
from jobs.pitr.transactions import scan
from jobs.repair.engine.repeats import reverted_transactions
from jobs.repair.sources.from_transaction.nearby import listing
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr.recovering import complete_queued, run_queued
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import IDS, MARKER
from tests.jobs.repair.ordering import backed_up as backed_up
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.reading import Reader, form_of, job_of, offers, plain, unfolded
from tests.jobs.repair.reading import reader as reader
from tests.jobs.repair.test_pages import (
    apply,
    boxes,
    fields,
    finish,
    link,
    preview,
    submit,
    text,
    values,
    views,
)

pytestmark = pytest.mark.slow

PRODUCTS = """
CREATE TABLE products (id serial PRIMARY KEY, name text, price int, api_key text);
INSERT INTO products (name, price, api_key) SELECT 'Product ' || n || '.', n, 'hunter' || n
FROM generate_series(1, 200) n
"""
FREE = "SELECT id FROM products WHERE price = 0 ORDER BY id"
SHOP = """
CREATE TABLE orders (id serial PRIMARY KEY, name text, total int);
CREATE TABLE lines (id serial PRIMARY KEY, order_id int REFERENCES orders, name text, price int);
INSERT INTO orders (name, total) SELECT 'Order ' || n, 10 * (1 + n % 3) FROM generate_series(1, 70) n;
INSERT INTO lines (order_id, name, price) SELECT id, 'Line ' || id, total FROM orders ORDER BY id
"""
# It runs for 12 seconds. In the middle, a customer redeems a voucher for order 70.
SCRIPT = """DO $$ BEGIN FOR n IN 2..60 LOOP
    UPDATE lines SET price = {price} WHERE id = n; COMMIT;
    UPDATE orders SET total = {total} WHERE id = n; COMMIT;
    IF n = 30 THEN UPDATE lines SET price = 0 WHERE id = 70; COMMIT; END IF;
    PERFORM pg_sleep(0.2);
END LOOP; END $$"""


@pytest.fixture
def wal_reads(monkeypatch):
    """A list with an entry for each reading of stored WAL."""
    reads = []
    for module in (scan, route_records):

        def counted(*arguments, read=module.read_records, **options):
            reads.append(arguments)
            return read(*arguments, **options)

        monkeypatch.setattr(module, "read_records", counted)
    return reads


def items(page):
    """Return the ID of each line of a list of rows or transactions, by its text."""
    lines = re.findall(r'<li><label.*?value="([^"]*)"(.*?)</li>', page.text, re.S)
    return {plain(f"<{markup}"): value for value, markup in lines}


def untick(client, page, /, *texts, **changes):
    ids = [value for line, value in items(page).items() if any(one in line for one in texts)]
    assert len(ids) == len(texts), items(page)
    return submit(client, page, revert=[one for one in fields(page)["revert"] if one not in ids], **changes)


def test_three_of_200_rows_are_found_and_left_out_without_reading_the_wal(reader, wal_reads):
    shop, client = reader.repairs.start(PRODUCTS), reader.client
    mistake = shop.commit("UPDATE products SET price = 0")
    first = reader.preview(mistake)
    assert wal_reads
    wal_reads.clear()

    rows = client.get(link(first, "Choose rows"))
    assert "Product 7. updated in public.products id 7 price 7 → 0" in items(rows)
    rows = untick(client, rows, "Product 7.", "Product 8.", page=2)
    assert "51 to 100 of 200" in text(rows)
    rows = untick(client, rows, "Product 77.", search="product 177.")
    assert len(items(rows)) == 1
    page = finish(client, untick(client, rows, "Product 177.", step="preview"))
    assert "You have left out 4 rows." in text(page)

    rows = client.get(link(page, "Choose rows"))
    (eighth,) = [value for line, value in items(rows).items() if line.startswith("Product 8.")]
    assert eighth not in fields(rows)["revert"]
    page = finish(client, submit(client, rows, revert=[*fields(rows)["revert"], eighth], step="preview"))
    assert "197 to restore" in text(page)
    assert wal_reads == []
    assert len(shop.run(FREE)) == 200

    done = job_of(reader.apply(page))
    assert shop.run(FREE) == [7, 77, 177]
    assert "Product" not in json.dumps(done.repair)
    assert reverted_transactions(shop.server)[str(mistake)].is_partial
    assert reader.repairs.call("undo_restore", str(done.id), "--yes").code == 0
    assert len(shop.run(FREE)) == 200


def test_search_finds_no_secret_and_each_view_needs_the_rights_and_is_audited(reader, other_user):
    shop, client = reader.repairs.start(PRODUCTS), reader.client
    page = reader.preview(shop.commit("UPDATE products SET api_key = 'leaked' || id"))
    address, job, before = link(page, "Choose rows"), str(job_of(page).id), views()
    rows = client.get(address)
    assert "api_key [secret 1] → [secret 2]" in text(rows)
    assert "no-store" in rows["Cache-Control"]
    assert views() == before + 1
    api = client_for(shop.user)
    for search in ("hunter1", "leaked", "secret", "k"):
        assert items(submit(client, rows, search=search)) == {}
        assert reader.repairs.call("list_preview_rows", job, "--search", search).out == ""
        assert api.post(f"/repairs/{job}/rows", {"search": search}).json()["total"] == 0
    assert "hunter" not in rows.text + reader.repairs.call("list_preview_rows", job).out
    assert browser(other_user).get(address).status_code == 404
    assert client_for(shop.user, "operator").post(f"/repairs/{job}/rows", {}).status_code in (403, 404)


def test_command_lists_and_leaves_out_rows_and_says_which_follow(repairs):
    shop = repairs.start(SHOP)
    first = repairs.repair(*each(shop.commit("DELETE FROM lines; DELETE FROM orders")), "--preview")
    said = repairs.call("list_preview_rows", str(first.id), "--offset", "70", "--limit", "2")
    assert "--offset 72" in said.err
    order_id = said.out.splitlines()[1].split()[0]
    assert "Order 1" in said.out.splitlines()[1]
    second = repairs.repair("--apply", first.id, "--leave-out", order_id, "--preview")
    assert "you left out: 1 row of public.lines." in repairs.call("wait_job", str(second.id)).out
    repairs.repair("--apply", second.id)
    assert shop.run("SELECT min(id) FROM orders UNION ALL SELECT count(*) FROM lines") == [2, 69]


def test_ids_from_a_backup_fit_only_their_own_preview(backed_up):
    api, client = client_for(backed_up.user), browser(backed_up.user)
    first, other = job_of(preview(client, backed_up)), job_of(preview(client, backed_up))
    (row,) = api.post(f"/repairs/{first.id}/rows", {"search": f"{MARKER}-2"}).json()["rows"]
    options = {"leave_out": [row["id"]]}
    body = {"options": options, "confirm": backed_up.name}
    fresh = body | {"database": "shop", "backup": "latest:shop", "options": options | {"tables": ["orders"]}}
    assert refusal(api.post("/repairs", fresh))[2] == "options.leave_out"
    mistyped = api.post(f"/repairs/{first.id}/apply", {"options": {"leave_out": [MARKER]}})
    assert refusal(mistyped)[2] == "options.leave_out"
    assert MARKER not in mistyped.text
    assert api.post(f"/repairs/{other.id}/apply", body).status_code == 202
    assert "names nothing in this repair" in run_queued().error
    assert backed_up.run(IDS) == [1, 4, 5, 6]

    assert api.post(f"/repairs/{first.id}/apply", body | {"preview": True}).status_code == 202
    edited = complete_queued()
    apply(client, client.get(edited.kind.url(edited.pk)), backed_up.name)
    assert backed_up.run(IDS) == [1, 3, 4, 5, 6]
    set_role(backed_up.user, Role.VIEWER)
    assert client.get(f"/admin/jobs/repair/{first.id}/rows/").status_code == 403


@pytest.mark.parametrize(("price", "total"), [("0", "0"), ("price / 2", "total / 2")])
def test_one_add_gets_a_whole_script_and_its_outlier_is_taken_out_again(repairs, wal_reads, price, total):
    shop, reader = repairs.start(SHOP), Reader(repairs)
    mistake = shop.commit(f"UPDATE lines SET price = {price} WHERE id = 1")
    shop.run(f"UPDATE orders SET total = {total} WHERE id = 1")
    shop.run(SCRIPT.format(price=price, total=total))
    page = reader.preview(mistake)
    assert [len(ids) for ids in offers(unfolded(page)).values()] == [60, 60]
    (everything,) = re.findall(r'value="([^"]*)" formnovalidate>Add these 120 transactions', page.text)
    page = reader.press(page, add=everything)
    assert offers(form_of(page)) == {}

    wal_reads.clear()
    listed = submit(reader.client, reader.client.get(link(page, "Choose transactions")), search="Line 70")
    ((line, voucher),) = items(listed).items()
    assert "price 20 → 0" in line
    page = finish(reader.client, untick(reader.client, listed, "Line 70", step="preview"))
    assert wal_reads == []
    done = job_of(reader.apply(page))
    assert shop.run("SELECT id FROM lines WHERE price <> 10 * (1 + id % 3)") == [70]
    assert shop.run("SELECT id FROM orders WHERE total <> 10 * (1 + id % 3)") == []
    assert not reverted_transactions(shop.server)[str(mistake)].is_partial
    assert not any("split" in warning for warning in done.warnings)

    repairs.repair(*each(voucher))
    assert shop.run("SELECT price FROM lines WHERE id = 70") == [20]
    assert "already reverted" in repairs.enqueue(*each(mistake)).err


def test_steady_traffic_on_a_busy_database_is_not_followed(repairs, monkeypatch):
    monkeypatch.setattr(listing, "MARGIN", listing.MARGIN / 5)
    shop = repairs.start(SHOP)
    mistake = shop.commit("UPDATE lines SET price = 0 WHERE id = 1")
    shop.run("""DO $$ BEGIN FOR n IN 1..1500 LOOP
        UPDATE lines SET price = n + 100 WHERE id = 2 + n * 31 % 67; COMMIT; PERFORM pg_sleep(0.001);
    END LOOP; END $$""")
    margins, restarted = set(), listing.RecordFilter.restarted

    def recording(record_filter, margin):
        margins.add(margin)
        return restarted(record_filter, margin)

    monkeypatch.setattr(listing.RecordFilter, "restarted", recording)
    assert repairs.repair(*each(mistake), "--preview").repair["result"]["nearby"]["others"]
    assert margins == {listing.MARGIN}


SHARED = """
CREATE TABLE plans (id int PRIMARY KEY, plan text, seats int);
CREATE TABLE notes (who text, note text);
INSERT INTO plans SELECT n, 'pro', 1 FROM generate_series(1, 6) n;
INSERT INTO notes VALUES ('ada', 'old'), ('bo', 'old')
"""
STEPS = (
    """UPDATE plans SET plan = 'a' WHERE id IN (1, 2, 3); DELETE FROM plans WHERE id = 4;
    INSERT INTO plans VALUES (7, 'a', 1); UPDATE notes SET note = 'a'""",
    """UPDATE plans SET plan = 'b' WHERE id IN (1, 5); UPDATE plans SET seats = 2 WHERE id IN (2, 7);
    INSERT INTO plans VALUES (4, 'b', 1); UPDATE notes SET who = 'cy' WHERE who = 'ada'""",
    "UPDATE plans SET plan = 'c' WHERE id IN (2, 5, 6); DELETE FROM plans WHERE id = 3",
)
PLANS = "SELECT concat_ws(' ', id, plan, seats) FROM plans ORDER BY id"
NOTES = "SELECT who || ' ' || note FROM notes ORDER BY 1"


def test_set_without_a_transaction_ends_as_if_that_had_never_been_selected(repairs):
    shop = repairs.start(SHARED)
    ids = [shop.commit(step) for step in STEPS]
    whole = repairs.repair(*each(*ids), "--preview")

    def outcome(*options):
        done = repairs.repair(*options, "--skip-conflicts", "--accept=likely-duplicates")
        rows = shop.run(PLANS), shop.run(NOTES)
        assert repairs.call("undo_restore", str(done.id), "--yes").code == 0
        return rows, done.repair_record.preview_id

    for left_out in ids:
        rows, preview_id = outcome("--apply", whole.id, f"--leave-out={left_out}")
        assert preview_id == str(whole.id)
        assert rows == outcome(*each(*(one for one in ids if one != left_out)))[0]
    everything = repairs.enqueue("--apply", whole.id, f"--leave-out={','.join(map(str, ids))}")
    assert "Keep at least one" in everything.err


def test_row_of_several_transactions_is_left_out_whole_and_stays_so_after_an_add(reader):
    shop, client = reader.repairs.start(SHARED), reader.client
    first = shop.commit("UPDATE plans SET plan = 'a' WHERE id <= 2; UPDATE notes SET note = 'a'")
    second = shop.commit("UPDATE plans SET seats = 9 WHERE id IN (1, 3)")
    page = reader.preview(first)
    page = reader.press(page, group=values(page, "group", "plan"))
    page = finish(client, untick(client, client.get(link(page, "Choose rows")), "id 1 ", step="preview"))
    page = reader.press(page, add=str(second))
    assert [label.split()[0] for label, (_, is_ticked) in boxes(page, "group").items() if is_ticked] == [
        "plan",
        "seats",
    ]
    reader.apply(page)
    assert shop.run(PLANS)[:3] == ["1 a 9", "2 pro 1", "3 pro 1"]
    assert shop.run(NOTES) == ["ada a", "bo a"]


def test_set_with_savepoints_is_read_again_without_the_transaction(repairs):
    shop = repairs.start(SHARED)
    first = shop.commit("UPDATE plans SET plan = 'a' WHERE id = 1")
    second = shop.commit("SAVEPOINT s; UPDATE plans SET plan = 'b' WHERE id = 2")
    whole = repairs.repair(*each(first, second), "--preview")
    done = repairs.repair("--apply", whole.id, f"--leave-out={second}")
    assert done.repair["transactions"] == [str(first)]
    assert shop.run(PLANS)[:2] == ["1 pro 1", "2 b 1"]


def test_row_stays_left_out_if_its_transaction_is_too_and_another_is_added(reader):
    repairs = reader.repairs
    shop = repairs.start(PRODUCTS)
    first = shop.commit("UPDATE products SET price = 0 WHERE id IN (1, 2)")
    second = shop.commit("UPDATE products SET name = 'Renamed' WHERE id = 2")
    third = shop.commit("UPDATE products SET price = 0 WHERE id = 3")
    whole = repairs.repair(*each(first, second), "--preview")
    (row,) = repairs.call("list_preview_rows", str(whole.id), "--search=renamed", "--json").objects
    less = repairs.repair(f"--apply={whole.id}", f"--leave-out={row['id']},{second}", "--preview")

    reader.apply(reader.press(reader.client.get(less.kind.url(less.pk)), add=str(third)))

    assert shop.run(FREE) == [2]
