"""An updated row that was changed later is one plain question, asked once per table and set of columns."""

import re

import pytest

from jobs.models import RestoreJob
from tests.abuse.pages import Page
from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.reading import form_of, plain, unfolded
from tests.jobs.repair.reading import reader as reader
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_pages import boxes, decide, decision, text

SHOP = """
CREATE TABLE products (id int PRIMARY KEY, name text, note text, color text, stock int);
INSERT INTO products VALUES (1, 'Anvil', 'old', 'red', 10), (2, 'Bucket', 'old', 'red', 10),
    (3, 'Chisel', 'old', 'red', 10), (4, 'Drill', 'old', 'red', 10)
"""
MISTAKE = "UPDATE products SET note = 'wrong', color = 'pink', stock = 110"
PRODUCTS = "SELECT concat_ws(' ', note, color, stock) FROM products ORDER BY id"
WIKI = """
CREATE TABLE page (page_id int PRIMARY KEY, page_title text, latest int, page_len int);
CREATE TABLE revision (rev_id int PRIMARY KEY, rev_page int);
INSERT INTO page VALUES (1, 'Night_bus_times', 7, 200); INSERT INTO revision VALUES (7, 1)
"""
EDIT = "INSERT INTO revision VALUES ({0}, 1); UPDATE page SET latest = {0}, page_len = {1}"


def questions(page):
    """Return the HTML of each question, by the columns that it asks about."""
    found = {}
    for markup in re.findall(r'<fieldset class="question">.*?</fieldset>', form_of(page), re.S):
        found[re.match(r"(.*?) (was|were) changed again", plain(markup))[1]] = markup
    return found


def radios(markup):
    return [given for _, given in Page(markup).tags if given.get("type") == "radio"]


def answer(page, columns, words):
    """Return the field that is sent for the only answer to a question whose label starts with `words`."""
    labels = re.findall(r"<label.*?</label>", questions(page)[columns], re.S)
    (radio,) = (radios(label)[0] for label in labels if plain(label).startswith(words))
    return {radio["name"]: radio["value"]}


def preview_after(reader, later):
    shop = reader.repairs.start(SHOP)
    mistake = shop.commit(MISTAKE)
    shop.run(later)
    return reader.preview(mistake)


@pytest.mark.slow
def test_question_shows_three_values_and_only_an_answer_lets_the_repair_leave_its_rows(reader):
    page = preview_after(reader, "UPDATE products SET color = 'shade ' || id WHERE id < 3")
    ((columns, question),) = questions(page).items()
    assert columns == "color"
    assert "in 2 rows of products" in plain(question)
    assert "Before the mistake After it Now Anvil red pink shade 1 Bucket red pink shade 2" in plain(question)
    assert "Restore note and stock" in plain(question)
    assert "Adjust" not in plain(question)
    assert [radio for radio in radios(question) if "checked" in radio] == []
    assert "Skip conflicts" not in text(page)

    before = reader.shop.run(PRODUCTS)
    stopped = reader.apply(page, "failed")
    assert reader.shop.run(PRODUCTS) == before
    reader.apply(stopped, **answer(stopped, "color", "Leave"))
    assert reader.shop.run(PRODUCTS) == [*before[:2], "old red 10", "old red 10"]


@pytest.mark.slow
def test_question_shows_the_key_of_a_row_that_has_only_the_title_of_its_parent(reader):
    shop = reader.repairs.start(f"""{SHOP};
        CREATE TABLE orders (id int PRIMARY KEY, product int REFERENCES products, total int);
        INSERT INTO orders VALUES (7, 1, 10), (8, 1, 10)""")
    mistake = shop.commit("UPDATE orders SET total = 0")
    shop.run("UPDATE orders SET total = 5 WHERE id = 8")
    assert "Anvil id 8 10 0 5" in plain(questions(reader.preview(mistake))["total"])


@pytest.mark.slow
def test_question_shows_the_end_of_a_long_key(reader):
    shop = reader.repairs.start(f"""{SHOP};
        CREATE TABLE orders (organization_id uuid, order_id int, product int REFERENCES products, total int,
            PRIMARY KEY (organization_id, order_id));
        INSERT INTO orders SELECT md5('')::uuid, n, 1, 10 FROM generate_series(7001, 7002) n""")
    mistake = shop.commit("UPDATE orders SET total = 0")
    shop.run("UPDATE orders SET total = 5 WHERE order_id = 7002")
    assert "order_id 7002 10 0 5" in plain(questions(reader.preview(mistake))["total"])


@pytest.mark.slow
def test_restoring_and_adjusting_are_previewed_and_leave_the_rows_of_a_third_question_open(reader):
    page = preview_after(
        reader,
        """UPDATE products SET color = 'blue' WHERE id = 1; UPDATE products SET stock = 107 WHERE id = 2;
        UPDATE products SET note = 'later' WHERE id = 3""",
    )
    assert questions(page).keys() == {"color", "stock", "note"}
    assert [radio for radio in radios(form_of(page)) if "checked" in radio] == []
    answers = answer(page, "color", "Restore") | answer(page, "stock", "Adjust")
    before = reader.shop.run(PRODUCTS)
    page = reader.press(page, "go", word="shop", **answers, **answer(page, "note", "Leave"))
    assert reader.shop.run(PRODUCTS) == before

    assert questions(page).keys() == {"note"}
    reader.apply(page, **answer(page, "note", "Leave"))
    assert reader.shop.run(PRODUCTS) == ["old blue 10", "old red 7", "later pink 110", "old red 10"]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("about_stock", "about_both"),
    [("Leave", "Restore"), ("Restore", "Adjust")],
    ids=["leaving and restoring", "keeping and adjusting"],
)
def test_answers_that_contradict_each_other_are_refused(reader, about_stock, about_both):
    later = "UPDATE products SET stock = 107 WHERE id < 3; UPDATE products SET color = 'blue' WHERE id = 2"
    page = preview_after(reader, later)
    answers = answer(page, "stock", about_stock) | answer(page, "color and stock", about_both)
    refused = decide(reader.client, page, "go", word="shop", **answers)
    assert RestoreJob.objects.count() == 1
    assert "other answer about public.products" in text(refused)
    ticked = {radio["name"]: radio["value"] for radio in radios(form_of(refused)) if "checked" in radio}
    assert ticked == answers


@pytest.mark.slow
def test_adjusting_is_not_offered_for_the_latest_revision_and_the_page_has_another_way_on(reader):
    shop = reader.repairs.start(WIKI)
    mistake = shop.commit(EDIT.format(74, 20))
    later = shop.commit(EDIT.format(77, 20))
    page = reader.preview(mistake)
    printed = reader.printed(page)
    assert "Adjust" not in text(page)
    assert "--adjust-column" not in printed

    assert "Night_bus_times 7 74 77" in plain(questions(page)["latest"])
    assert "Do not skip" in printed
    assert "first revert their later changes" in printed
    assert "first revert their later changes" in plain(unfolded(page))
    reader.apply(reader.preview(mistake, later))
    assert shop.run("SELECT latest || ' ' || page_len FROM page") == ["7 200"]


@pytest.mark.slow
def test_other_conflicts_keep_their_remedies_beside_a_question(reader):
    shop = reader.repairs.start(SHOP)
    mistake = shop.commit(f"DELETE FROM products WHERE id = 4; {MISTAKE}")
    shop.run(
        "UPDATE products SET color = 'blue' WHERE id = 1; INSERT INTO products VALUES (4, 'Easel', 'new')"
    )
    page = reader.preview(mistake)
    assert questions(page).keys() == {"color"}
    assert "Drill" not in questions(page)["color"]
    assert "Skip conflicts" in plain(unfolded(page))
    assert "skip_conflicts" not in decision(page).fields

    # Leaving the rows of the question is no consent to lose the deleted row.
    before = shop.run(PRODUCTS)
    stopped = reader.apply(page, "failed", **answer(page, "color", "Leave"))
    assert shop.run(PRODUCTS) == before
    reader.apply(stopped, skip_conflicts="on", **answer(stopped, "color", "Leave"))
    assert shop.run(PRODUCTS) == ["wrong blue 110", "old red 10", "old red 10", "new"]


@pytest.mark.slow
def test_row_whose_key_may_have_been_reused_is_no_question(reader):
    shop = reader.repairs.start("""
        CREATE TABLE users (id serial PRIMARY KEY, name text, plan text);
        INSERT INTO users (name, plan) VALUES ('ada', 'gold')""")
    mistake = shop.commit("UPDATE users SET plan = 'free'")
    shop.run("TRUNCATE users RESTART IDENTITY; INSERT INTO users (name, plan) VALUES ('mei', 'trial')")
    page = reader.preview(mistake)
    assert questions(page) == {}
    assert list(boxes(page, "trust_keys").values()) == [("on", False)]


def test_only_a_number_that_holds_no_other_rows_id_can_be_adjusted(shop):
    shop.run("""
        CREATE TABLE revision (uid int PRIMARY KEY); INSERT INTO revision VALUES (7), (8), (9);
        CREATE TABLE page (uid int PRIMARY KEY, latest int, approved int REFERENCES revision, editor_id int,
            views int);
        INSERT INTO page VALUES (1, 7, 7, 1, 100)""")
    edit = """INSERT INTO revision VALUES ({0});
        UPDATE page SET latest = {0}, approved = approved + 1, editor_id = editor_id + 1, views = views + 5"""
    changes = shop.mistake(edit.format(74))
    shop.run(edit.format(77))
    assert shop.preview(changes).counters == ["public.page.views"]
