"""A user leaves the three intended rows out of a preview with 200."""

from playwright.sync_api import expect

from tests.e2e.flows import PATIENCE, see_completed, see_preview
from tests.e2e.test_repair import inspect
from tests.e2e.test_transaction_runs import shop as shop
from tests.e2e.walking import LOOKS, log_in
from tests.jobs.pitr.recovering import complete_queued

PRODUCTS = """
CREATE TABLE products (id int PRIMARY KEY, name text, price int);
INSERT INTO products SELECT n, CASE WHEN n IN (77, 177) THEN 'Free sample ' ELSE 'Product ' END || n, 7 * n
FROM generate_series(1, 200) n
"""


def test_rows_are_paged_searched_and_unticked(open_page, shop):
    shop.run(PRODUCTS)
    shop.back_up()
    mistake = shop.commit("UPDATE products SET price = 0")
    shop.store()
    page = open_page(*LOOKS[0])
    log_in(page)
    page.goto(f"/admin/jobs/repair/?server={shop.server.pk}&transaction={mistake}")

    def run_job(button):
        page.get_by_role("button", name=button, exact=True).click()
        expect(page.get_by_text("Cancel …")).to_be_visible(timeout=PATIENCE)
        complete_queued()

    run_job("Preview")
    see_preview(page)
    page.get_by_role("link", name="Choose rows").click()
    page.get_by_role("button", name="Next").click()
    page.get_by_role("checkbox", name="Product 53 ").uncheck()
    inspect(page, "rows")
    page.get_by_role("searchbox").fill("free")
    page.keyboard.press("Enter")
    page.get_by_role("button", name="Untick all 2").click()
    expect(page.get_by_role("checkbox", checked=False)).to_have_count(2)
    inspect(page, "rows-found")

    run_job("Preview this selection")
    see_preview(page)
    expect(page.get_by_text("You have left out 3 rows.")).to_be_visible()
    inspect(page, "rows-left-out")
    page.get_by_label("Type shop to confirm").fill("shop")
    run_job("Apply")
    see_completed(page)
    assert shop.run("SELECT id FROM products WHERE price <> 7 * id ORDER BY id") == [53, 77, 177]
