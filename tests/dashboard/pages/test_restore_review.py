"""A link that has made the choices of a restore opens a summary, with the form behind a button."""

import re

from pgbr.postgres.options import NEEDS_NEW_WORKER
from tests.dashboard.pages.forms import Form
from tests.dashboard.pages.restore_pages import page_of
from tests.dashboard.pages.restore_pages import shop as shop


def visible_fields(page):
    form = page.partition('class="backup-form')[2].partition("</form>")[0]
    fields = re.findall(r"<(?:input|select|textarea)\b[^>]*>", form)
    return [re.search(r'name="(.*?)"', each)[1] for each in fields if 'type="hidden"' not in each]


def test_review_asks_only_for_the_name_and_starts_the_proposed_restore(shop):
    page = page_of(shop.client, f"{shop.restore}?check=1&mode=existing&tables=items&missing_roles=create")
    assert visible_fields(page) == ["word"]
    wrong = page_of(shop.client, shop.restore, Form(page).sent("go", word="other"))
    assert ("The name does not match" in wrong, visible_fields(wrong), shop.jobs()) == (True, ["word"], [])
    shop.client.post(shop.restore, Form(wrong).sent("go", word=shop.name))
    (job,) = shop.jobs()
    assert job.payload["mode"] == "existing"
    assert job.payload["flags"] == {"tables": ["items"], "missing_roles": "create", NEEDS_NEW_WORKER: True}


def test_change_opens_the_form_with_the_same_choices_and_recommends_no_other_mode(shop):
    review = Form(page_of(shop.client, f"{shop.restore}?check=1&mode=existing&tables=items"))
    assert ("step", "edit") in review.buttons
    page = page_of(shop.client, shop.restore, review.sent("edit"))
    assert {"mode", "tables", "no_owner"} <= set(visible_fields(page))
    sent = Form(page).sent()
    assert (sent["mode"], sent["tables"], sent["token"]) == (["existing"], ["items"], review.values["token"])
    assert ("recommended" in page, shop.jobs()) == (False, [])


def test_blocked_review_shows_the_blocker_and_cannot_start(shop):
    page = page_of(shop.client, f"{shop.restore}?check=1&mode=empty")
    assert ("badge-stop" in page, Form(page).buttons) == (True, [("step", "check"), ("step", "edit")])
    shop.client.post(shop.restore, Form(page).sent("go", word=shop.name))
    assert shop.jobs() == []
