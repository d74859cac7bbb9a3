"""A row-by-row script is found in the browser, and its transactions are posted to the repair form."""

from urllib.parse import parse_qs

from django.contrib.auth.models import User
from playwright.sync_api import expect

from tests.e2e.flows import PATIENCE, shot
from tests.e2e.test_repair import inspect
from tests.e2e.walking import LOOKS, PASSWORD, log_in
from tests.pitr.recovering import Protected, shared_source
from tests.repair.ordering import TABLES
from tests.repair.test_listing import run_script, xids_of


def test_script_is_selected_from_the_restore_button_and_one_transaction_is_left_out(open_page, tmp_path):
    with shared_source(17) as source:
        shop = Protected(source, User.objects.create_superuser("root", password=PASSWORD), tmp_path)
        shop.run(TABLES)
        shop.back_up()
        xids = run_script(shop, 1100)
        shop.run("ALTER TABLE orders ALTER id TYPE bigint")
        shop.store()
        page = open_page(*LOOKS[0])
        log_in(page)
        page.goto(f"/admin/jobs/database/{shop.database.pk}/overview/")
        page.locator("#content").get_by_role("link", name="Restore").first.click()
        page.get_by_role("link", name="Rows were deleted or changed").click()
        page.get_by_role("button", name="Find transactions").click(timeout=PATIENCE)
        script = page.get_by_role("row").filter(has_text="1,100 transactions: each updated 1 row in orders")
        script.get_by_label("1,100 transactions").check()
        expect(page.get_by_text("1,100 selected")).to_be_visible()

        script.get_by_text("Show transactions").click()
        script.locator("li input").nth(1).uncheck()
        expect(page.get_by_text("1,099 selected")).to_be_visible()
        shot(page, "run-opened")
        script.get_by_text("Show transactions").click()  # Checking 1,100 more inputs takes axe too long.
        inspect(page, "runs")
        page.route("**/admin/jobs/repair/", lambda route: route.fulfill(body="posted"))
        with page.expect_request("**/admin/jobs/repair/") as sent:
            page.get_by_role("button", name="Revert selected").click()

    fields = parse_qs(sent.value.post_data)
    (ids,) = fields["transaction"]
    assert (fields["step"], fields["server"]) == (["select"], [str(shop.server.pk)])
    assert xids_of(ids.split(",")) == [xids[0], *xids[2:]]
