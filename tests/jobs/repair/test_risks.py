"""A repair stops at the harm that it would cause, and is unfinished if it leaves damage."""

import re

import pytest
from django.urls import reverse

from jobs.runtime.risk_log import RiskStop
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr.recovering import complete_queued
from tests.jobs.repair.commands import each
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_copied_values import patience as patience
from tests.jobs.repair.test_manual_keys import make_mistake
from tests.jobs.repair.test_risky_rows import risks_of
from tests.jobs.repair.test_whole_actions import page_of, printed
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.usefixtures("patience")]

CHARGES = """
CREATE TABLE totals (account int PRIMARY KEY, total int); INSERT INTO totals VALUES (1, 0);
CREATE TABLE charges (id int PRIMARY KEY, account int, amount int);
CREATE FUNCTION add_to(int, int) RETURNS void LANGUAGE sql
    AS 'UPDATE public.totals SET total = total + $2 WHERE account = $1';
CREATE FUNCTION keep_total() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM public.add_to(1, COALESCE(NEW.amount, 0) - COALESCE(OLD.amount, 0)); RETURN NULL;
END $$;
CREATE TRIGGER keeps AFTER INSERT OR DELETE ON charges FOR EACH ROW EXECUTE FUNCTION keep_total();
INSERT INTO charges VALUES (1, 1, 10), (2, 1, 20)
"""
SUMS = "SELECT concat(total, ' of ', (SELECT COALESCE(sum(amount), 0) FROM charges)) FROM totals"


@pytest.mark.parametrize("kind", ["backup", "time"])
def test_charges_do_not_return_without_their_total_and_the_advice_repairs_both(repairs, kind):
    shop = repairs.start(CHARGES)
    options = make_mistake(shop, kind, "DELETE FROM charges", "charges")
    job = repairs.attempt(*options)
    assert shop.run(SUMS) == ["0 of 0"]
    assert risks_of(job) == {"skipped-triggers": False}
    assert repairs.attempt(*options, "--table=totals").status == "failed"

    advice = " ".join(re.findall("`(--table.*?|--until.*?)`", job.error))
    assert risks_of(repairs.repair(*options, *advice.split())) == {}
    assert shop.run(SUMS) == ["30 of 30"]


def test_whole_transaction_includes_its_total_and_a_part_of_it_stops(repairs):
    shop = repairs.start(CHARGES)
    mistake = each(shop.commit("DELETE FROM charges"))
    assert risks_of(repairs.attempt(*mistake, "--table=charges")) == {"skipped-triggers": False}
    assert risks_of(repairs.repair(*mistake)) == {}
    assert shop.run(SUMS) == ["30 of 30"]


def test_preview_shows_the_risk_with_a_command_and_an_unticked_box_that_accept_it(repairs):
    shop = repairs.start(CHARGES)
    preview = repairs.repair(*make_mistake(shop, "backup", "DELETE FROM charges", "charges"), "--preview")
    (shown,) = repairs.call("wait_job", str(preview.id), "--json").objects[-1]["risks"]
    assert shown["objects"] == ["public.totals"]
    assert re.search(
        '<input type="checkbox" name="accept" value="skipped-triggers"(?![^>]*checked)',
        page_of(repairs, preview),
    )

    command = re.search("To accept the risks, use `.*? shop (.*?)`", printed(repairs, preview))[1]
    job = repairs.repair(*command.split())
    assert shop.run(SUMS) == ["0 of 30"]
    assert repairs.call("wait_job", str(job.id)).code == 0

    client = browser(shop.user)
    undo = reverse("admin:jobs_restorejob_undo", args=[job.pk])
    assert 'name="accept" value="skipped-triggers"' in client.post(undo, {"word": "shop"}).text
    assert shop.run(SUMS) == ["0 of 30"]
    client.post(undo, {"word": "shop", "accept": "skipped-triggers"})
    assert shop.run(SUMS) == ["0 of 0"]

    data = {"step": "go", "word": "shop", "accept": "skipped-triggers"}
    data |= {"keep_bookkeeping": "on", "merge_values": "on"}
    client.post(reverse("repair-apply", args=[preview.pk]), data)
    complete_queued()
    assert shop.run(SUMS) == ["0 of 30"]


def test_trigger_that_sets_its_own_row_stops_only_a_repair_that_leaves_its_column_wrong(repairs):
    shop = repairs.start("""
        CREATE TABLE pages (id int PRIMARY KEY, title text, slug text, plan text, updated_at timestamptz);
        CREATE FUNCTION derive() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
            NEW.slug := lower(NEW.title); NEW.updated_at = now(); RETURN NEW;
        END $$;
        CREATE TRIGGER derives BEFORE INSERT OR UPDATE ON pages FOR EACH ROW EXECUTE FUNCTION derive();
        INSERT INTO pages (id, title, plan) VALUES (1, 'One', 'pro'), (2, 'Two', 'pro')""")
    mistake = "UPDATE pages SET title = 'Wrong', plan = ''; DELETE FROM pages WHERE id = 2"
    options = make_mistake(shop, "backup", mistake, "pages")
    assert "public.pages.slug" in (repairs.attempt(*options, "--column=title").error or "")
    for columns in (["--column=plan"], ["--column=title", "--column=slug"], []):
        assert risks_of(repairs.repair(*options, *columns)) == {}
    assert shop.run("SELECT concat(title, slug, plan) FROM pages ORDER BY id") == ["Oneonepro", "Twotwopro"]


def test_undo_stops_at_a_trigger_that_was_created_after_the_repair(shop):
    shop.run(f"{CHARGES}; DROP TRIGGER keeps ON charges")
    shop.repair(shop.mistake("DELETE FROM charges"))
    shop.run("CREATE TRIGGER keeps AFTER DELETE ON charges FOR EACH ROW EXECUTE FUNCTION keep_total()")
    with pytest.raises(RiskStop, match=r"public\.totals"):
        shop.reverse()
    assert shop.ask(SUMS) == ["30 of 30"]


PEOPLE = """
CREATE TABLE people (id int PRIMARY KEY, name text); INSERT INTO people VALUES (1, 'Ann');
CREATE TABLE django_migrations (id serial PRIMARY KEY, name text)
"""
DATA_MIGRATION = "UPDATE people SET name = ''; INSERT INTO django_migrations (name) VALUES ('0002')"
MIGRATION = f"ALTER TABLE people ADD nick text; {DATA_MIGRATION}"
STATE = "SELECT name || (SELECT count(*) FROM django_migrations) FROM people"


@pytest.mark.parametrize(
    ("migration", "state"), [(MIGRATION, "Ann1"), (DATA_MIGRATION, "Ann0")], ids=["ddl", "data"]
)
def test_record_of_a_migration_stays_while_its_definitions_do(repairs, migration, state):
    shop = repairs.start(PEOPLE)
    job = repairs.repair(*each(shop.commit(migration)))
    assert shop.run(STATE) == [state]
    assert risks_of(job) == {}


@pytest.mark.parametrize("kind", ["transaction", "period"])
def test_record_of_a_migration_that_is_selected_goes_only_if_that_is_accepted(repairs, kind):
    shop = repairs.start(PEOPLE)
    options = [*make_mistake(shop, kind, MIGRATION), "--table=people", "--table=django_migrations"]
    if kind == "period":
        options += ["--until=now", "--only=inserted,updated"]
    assert risks_of(repairs.attempt(*options)) == {"migration-records": False}
    assert shop.run(STATE) == ["1"]
    repairs.repair(*options, "--accept=migration-records")
    assert shop.run(STATE) == ["Ann0"]


PRICES = """
CREATE TABLE products (id int PRIMARY KEY, price numeric); INSERT INTO products VALUES (1, 20), (2, 8);
CREATE TABLE sales (id int PRIMARY KEY, product int REFERENCES products, price numeric)
"""
WRONG_PRICES = "UPDATE products SET price = price * 100"


@pytest.mark.parametrize(("accept", "code"), [([], 3), (["--accept=copied-values"], 0)])
def test_copy_by_a_checkout_that_was_already_open_leaves_the_job_unfinished(repairs, accept, code):
    shop = repairs.start(PRICES)
    with shop.connect() as checkout:
        checkout.execute("INSERT INTO sales VALUES (1, NULL, 0)")
        shop.run("INSERT INTO sales VALUES (3, 1, 2000)")  # This one was meant, and ended before the mistake.
        mistake = shop.commit(WRONG_PRICES)
        checkout.execute("INSERT INTO sales SELECT 2, id, price FROM products WHERE id = 1")
    job = repairs.repair(*each(mistake), *accept)
    assert shop.run("SELECT price FROM products ORDER BY id") == [20, 8]
    assert repairs.call("wait_job", str(job.id)).code == code
    assert [(risk["objects"], risk["count"]) for risk in job.risks] == [(["public.sales"], 1)]


def test_skipped_conflicts_leave_the_job_unfinished_without_an_alert(repairs):
    shop = repairs.start(PRICES)
    mistake = shop.commit(WRONG_PRICES)
    shop.run("UPDATE products SET price = 9 WHERE id = 2")
    job = repairs.repair(*each(mistake), "--skip-conflicts")
    assert shop.run("SELECT price FROM products ORDER BY id") == [20, 9]
    said = repairs.call("wait_job", str(job.id), "--json")
    assert said.code == 0
    (left,) = said.objects[-1]["risks"]
    assert (left["name"], left["objects"], left["count"]) == ("skipped-conflicts", ["public.products"], 1)
    assert ">unfinished<" in re.search("<h1.*?</h1>", page_of(repairs, job), re.DOTALL)[0]
    assert not job.needs_attention


@pytest.mark.parametrize(
    ("change", "risks"),
    [
        ("SELECT", {}),
        ("UPDATE carts SET items = 0", {"unlogged-changes": True}),
        ("DELETE FROM carts", {"unlogged-changes": True}),
    ],
)
def test_change_to_an_unlogged_table_leaves_the_job_unfinished(repairs, change, risks):
    shop = repairs.start(f"{PRICES}; CREATE UNLOGGED TABLE carts AS SELECT 1 AS items")
    mistake = shop.commit(f"{WRONG_PRICES}; {change}")
    if change.startswith("DELETE"):  # The statistics can be ten seconds late.
        until(
            lambda: shop.run("SELECT pg_stat_get_tuples_deleted('carts'::regclass)") == [1], "the statistics"
        )
        shop.admin("SELECT pg_stat_reset_single_table_counters('carts'::regclass)")
    assert risks_of(repairs.repair(*each(mistake), "--accept=unlogged-changes")) == risks
    assert shop.run("SELECT price FROM products ORDER BY id") == [20, 8]


def test_ordinary_delete_from_an_unlogged_table_gets_only_a_note(repairs):
    shop = repairs.start(f"{PRICES}; CREATE UNLOGGED TABLE carts AS SELECT generate_series(1, 2) AS id")
    shop.run("DELETE FROM carts WHERE id = 1")
    until(lambda: shop.run("SELECT pg_stat_get_tuples_deleted('carts'::regclass)") == [1], "the statistics")
    job = repairs.repair(*each(shop.commit(WRONG_PRICES)))
    assert risks_of(job) == {}
    assert "public.carts" in " ".join(job.warnings)


VIEWS = """
CREATE VIEW prices AS SELECT id, price FROM products;
CREATE MATERIALIZED VIEW offers AS TABLE prices; CREATE UNIQUE INDEX ON offers (id);
CREATE MATERIALIZED VIEW earlier AS TABLE prices; CREATE MATERIALIZED VIEW ids AS SELECT id FROM products
"""


@pytest.mark.parametrize(
    ("kind", "change", "how"),
    [
        ("transaction", WRONG_PRICES, ""),
        ("transaction", "DELETE FROM products WHERE id = 1", "CONCURRENTLY"),
        ("backup", WRONG_PRICES, "CONCURRENTLY"),
    ],
)
def test_only_a_view_that_was_refreshed_after_the_mistake_is_stale(repairs, kind, change, how):
    shop = repairs.start(f"{PRICES}; {VIEWS}")
    options = make_mistake(shop, kind, change, "products")
    if kind == "backup":
        options.append("--column=price")
    shop.run(f"REFRESH MATERIALIZED VIEW {how} offers; GRANT SELECT ON earlier TO PUBLIC")
    if change == WRONG_PRICES:
        shop.run("REFRESH MATERIALIZED VIEW ids")
    else:
        until(lambda: shop.run("SELECT pg_stat_get_tuples_deleted('offers'::regclass)") == [1], "statistics")

    job = repairs.repair(*options, "--accept=stale-views")

    assert [(risk.name, risk.objects) for risk in job.found_risks] == [("stale-views", ["public.offers"])]
    totals = "SELECT sum(price) FROM products UNION ALL SELECT sum(price) FROM earlier"
    assert shop.run(totals) == [28, 28]
    assert shop.run("SELECT sum(price) FROM offers") != [28]


def test_view_that_the_mistake_refreshed_leaves_the_job_unfinished(repairs):
    shop = repairs.start(f"{PRICES}; CREATE MATERIALIZED VIEW offers AS SELECT max(price) FROM products")
    mistake = shop.commit(f"{WRONG_PRICES}; REFRESH MATERIALIZED VIEW offers")
    assert risks_of(repairs.repair(*each(mistake), "--accept=stale-views")) == {"stale-views": True}
    assert shop.run("SELECT max(price) FROM products UNION ALL TABLE offers") == [20, 2000]


def test_rows_whose_large_objects_are_gone_leave_the_repair_unfinished(shop):
    shop.run("CREATE TABLE files AS SELECT n AS uid, lo_create(0) AS content FROM generate_series(1, 2) n")
    assert shop.repair(shop.mistake("DELETE FROM files WHERE uid = 1")).risks == []
    report = shop.repair(shop.mistake("SELECT lo_unlink(content) FROM files; DELETE FROM files"))
    assert [(risk.name, risk.objects) for risk in report.risks] == [("steps-left", ["public.files.content"])]


def test_rows_of_a_detached_partition_do_not_return_as_copies(repairs):
    shop = repairs.start("""
        CREATE TABLE events (id int PRIMARY KEY) PARTITION BY LIST (id);
        CREATE TABLE early PARTITION OF events FOR VALUES IN (1);
        CREATE TABLE rest PARTITION OF events DEFAULT;
        INSERT INTO events VALUES (1), (2)""")
    options = make_mistake(shop, "backup", "DELETE FROM rest; ALTER TABLE events DETACH PARTITION early")
    assert "were detached" in repairs.enqueue(*options, "--table=events").err
    repairs.repair(*options, "--table=rest")
    assert shop.run("TABLE events") == [2]
