"""pgbr warns of copied values and stale counts only if it finds rows, or cannot look at them all."""

import re
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.dashboard.management.conftest import call as call
from tests.jobs.repair.backups import warned
from tests.jobs.repair.commands import repairs as repairs
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.reading import job_of
from tests.jobs.repair.reading import reader as reader
from tests.jobs.repair.rows import said
from tests.jobs.repair.rows import shop as shop
from tests.jobs.repair.test_pages import text
from tests.servers import APP, SUPERUSER

BOUNDED = "jobs.repair.engine.tables.bounded"
EMPTY = ("bom", "cost", "identifier", "lot", "move", "supplier")
# As in Tryton, every table has write_uid, and a sale's price has another name than the product's.
ERP = """
CREATE TABLE product (id int PRIMARY KEY, name text, list_price numeric, write_uid int);
CREATE TABLE sale_line (id int PRIMARY KEY, product int REFERENCES product, name text, unit_price numeric,
    write_uid int);
INSERT INTO product VALUES (1, 'Anvil', 20, 1), (2, 'Bucket', 8, 1);
"""
CHILD = "CREATE TABLE {} (id int PRIMARY KEY, product int REFERENCES product, write_uid int);"
SHOP = """
CREATE TABLE products (uid int PRIMARY KEY, price numeric); INSERT INTO products VALUES (1, 20), (2, 8);
CREATE TABLE sales (uid int PRIMARY KEY, product int REFERENCES products, price numeric)
"""
IMPORT = "UPDATE products SET price = price * 100"
PRICES = "SELECT price FROM products ORDER BY uid"
UNCHECKED = r"public\.sales\.price.*Wrong values that were copied there after the mistake are not repaired"
WAITING = "SELECT pid FROM pg_locks WHERE relation = 'sales'::regclass AND NOT granted"


@pytest.fixture
def patience(monkeypatch):
    """A busy machine must not make the search give up."""
    monkeypatch.setattr(f"{BOUNDED}.QUERY_SECONDS", 30)
    monkeypatch.setattr(f"{BOUNDED}.TOTAL_SECONDS", 60)


pytestmark = pytest.mark.usefixtures("patience")


@pytest.mark.slow
def test_import_of_wrong_prices_warns_once_of_the_later_sale_and_looks_again_at_apply(reader):
    shop = reader.repairs.start(ERP + "".join(map(CHILD.format, EMPTY)))
    shop.run("INSERT INTO sale_line VALUES (1, 1, 'Earlier order', 2000, 2)")
    mistake = shop.commit("UPDATE product SET list_price = list_price * 100, write_uid = 2")
    shop.run("""INSERT INTO sale_line VALUES (2, 1, 'Order of Ada', 2000, 2), (3, 1, 'Haggled order', 20, 2);
        INSERT INTO move VALUES (1, 1, 2)""")
    page = reader.preview(mistake)
    (warning,) = warned(job_of(page)).splitlines()
    assert "1 row of public.sale_line (unit_price)" in warning
    assert "write_uid" not in warning
    for shown in (text(page), reader.printed(page)):
        assert "Order of Ada" in shown
        assert "Earlier order" not in shown
        assert "Haggled order" not in shown

    shop.run("INSERT INTO sale_line VALUES (4, 2, 'Order of Mei', 800, 2)")
    (warning,) = warned(job_of(reader.apply(page))).splitlines()
    assert "2 rows of public.sale_line (unit_price)" in warning
    assert shop.run("SELECT list_price FROM product ORDER BY id") == [20, 8]
    assert shop.run("SELECT unit_price FROM sale_line ORDER BY id") == [2000, 2000, 20, 800]


def test_nothing_is_said_about_copies_until_a_row_holds_its_own_parents_wrong_value(shop):
    shop.run(SHOP)
    changes = shop.mistake(IMPORT)
    shop.run("INSERT INTO sales VALUES (1, 1, 20), (2, 1, 800), (3, NULL, 2000)")
    report = shop.preview(changes)
    assert (said(report), report.notes) == ([], [])
    shop.run("INSERT INTO sales VALUES (4, 1, 2000)")
    (warning,) = said(shop.repair(changes))
    assert "1 row of public.sales (price)" in warning
    assert "2000" not in warning


def test_copy_that_the_mistake_wrote_itself_is_repaired_and_causes_no_warning(shop):
    shop.run(f"{SHOP}; INSERT INTO sales VALUES (1, 1, 20)")
    report = shop.repair(shop.mistake(f"{IMPORT}; UPDATE sales SET price = 2000"))
    assert shop.ask("SELECT price FROM sales") == [20]
    assert said(report) == []


def test_copy_that_the_repair_leaves_out_is_counted(shop):
    shop.run(f"{SHOP}; INSERT INTO sales VALUES (1, 1, 20)")
    changes = shop.mistake(f"{IMPORT}; UPDATE sales SET price = 2000")
    (warning,) = said(shop.repair(changes, keep_tables=("sales",)))
    assert shop.ask("SELECT price FROM sales") == [2000]
    assert "1 row of public.sales (price)" in warning


@pytest.mark.parametrize(
    "hiding",
    [
        pytest.param(f"ALTER TABLE sales OWNER TO {SUPERUSER}", id="no privilege"),
        pytest.param(
            f"""ALTER TABLE sales OWNER TO {SUPERUSER}, ENABLE ROW LEVEL SECURITY;
            GRANT SELECT ON sales TO {APP}; CREATE POLICY cheap ON sales USING (price < 100)""",
            id="row security",
        ),
    ],
)
def test_general_warning_stays_if_the_role_cannot_see_every_row(shop, hiding):
    shop.run(SHOP)
    changes = shop.mistake(IMPORT)
    shop.run(f"INSERT INTO sales VALUES (1, 1, 20), (2, 1, 2000); {hiding}", SUPERUSER)
    for report in (shop.preview(changes), shop.repair(changes)):
        (warning,) = said(report)
        assert re.search(UNCHECKED, warning)
    assert shop.ask(PRICES) == [20, 8]


def test_general_warning_stays_if_the_query_runs_out_of_time(shop, monkeypatch):
    monkeypatch.setattr(f"{BOUNDED}.QUERY_SECONDS", 0.1)
    shop.run(SHOP)
    changes = shop.mistake(IMPORT)
    with shop.connect() as migration, migration.transaction():
        migration.execute("LOCK TABLE sales")
        (warning,) = said(shop.preview(changes))
    assert re.search(UNCHECKED, warning)


def test_writers_are_not_blocked_while_apply_looks_for_copies(shop):
    shop.run(SHOP)
    changes = shop.mistake(IMPORT)
    shop.run("INSERT INTO sales VALUES (1, 1, 2000)")
    with ThreadPoolExecutor() as pool, shop.connect() as migration:
        with migration.transaction():
            migration.execute("LOCK TABLE sales")  # This holds the search up.
            repair = pool.submit(shop.repair, changes)
            while not (repair.done() or shop.ask(WAITING)):
                time.sleep(0.01)
            wanted = shop.ask("SELECT mode FROM pg_locks WHERE relation = 'sales'::regclass AND NOT granted")
            assert wanted == ["AccessShareLock"]
            shop.run("""SET lock_timeout = '2s';
                UPDATE products SET price = price; INSERT INTO products VALUES (3, 1)""")
        (warning,) = said(repair.result())
    assert "1 row of public.sales" in warning
    assert shop.ask(PRICES) == [20, 8, 1]


def test_count_of_returning_rows_causes_a_warning_only_where_it_will_be_wrong(shop):
    shop.run("""
        CREATE TABLE labels (uid int PRIMARY KEY, num_issues int); INSERT INTO labels VALUES (1, 1), (2, 1);
        CREATE TABLE issues (uid int PRIMARY KEY, label int REFERENCES labels);
        INSERT INTO issues VALUES (1, 1), (2, 2)""")
    changes = shop.mistake("DELETE FROM issues")
    assert said(shop.preview(changes)) == []
    shop.run("UPDATE labels SET num_issues = 0 WHERE uid = 2")
    (warning,) = said(shop.preview(changes))
    assert "public.labels.num_issues in 1 row" in warning
    assert [risk.accepted for risk in shop.repair(changes, accept=["stale-counts"]).risks] == [True]
    assert shop.ask("SELECT count(*) FROM issues") == [2]


def test_harms_that_no_query_can_confirm_have_one_warning_of_each_kind(shop):
    shop.run(f"""{SHOP}; INSERT INTO sales VALUES (1, 1, 20);
        CREATE FUNCTION noted() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RETURN NULL; END';
        CREATE TRIGGER note_product AFTER INSERT ON products EXECUTE FUNCTION noted();
        CREATE TRIGGER note_sale AFTER INSERT ON sales EXECUTE FUNCTION noted()""")
    changes = shop.mistake("DELETE FROM sales; DELETE FROM products")
    shop.run("ALTER TABLE products ADD color text DEFAULT 'red'; ALTER TABLE sales ADD tax int DEFAULT 0")
    defaults, triggers = said(shop.preview(changes))
    assert re.search("triggers.*note_product.*note_sale.*do not fire", triggers)
    assert re.search("defaults.*products.color.*sales.tax", defaults)


def test_copy_in_an_inheriting_table_is_found(shop):
    shop.run("""
        CREATE TABLE goods (uid int PRIMARY KEY, price numeric); INSERT INTO goods VALUES (1, 20);
        CREATE TABLE receipts (uid int, item int REFERENCES goods, price numeric);
        CREATE TABLE old_receipts () INHERITS (receipts)""")
    changes = shop.mistake("UPDATE goods SET price = 2000")
    shop.run("INSERT INTO old_receipts VALUES (1, 1, 2000)")
    assert "1 row of public.receipts (price)" in " ".join(said(shop.preview(changes)))


def test_foreign_partition_that_cannot_be_read_does_not_stop_the_repair(shop):
    shop.run("CREATE TABLE goods (uid int PRIMARY KEY, price numeric); INSERT INTO goods VALUES (1, 20)")
    changes = shop.mistake("UPDATE goods SET price = 2000")
    shop.run(
        f"""
        CREATE EXTENSION file_fdw; CREATE SERVER files FOREIGN DATA WRAPPER file_fdw;
        CREATE TABLE receipts (year int, good_id int, price numeric) PARTITION BY LIST (year);
        CREATE FOREIGN TABLE archived PARTITION OF receipts DEFAULT
            SERVER files OPTIONS (filename 'gone.csv');
        GRANT SELECT ON receipts TO {APP}""",
        SUPERUSER,
    )
    assert "could not check all rows of public.receipts.price" in " ".join(said(shop.repair(changes)))
    assert shop.ask("SELECT price FROM goods") == [20]


def test_one_round_number_under_another_name_is_taken_for_chance(shop):
    shop.run(f"{SHOP}; ALTER TABLE sales RENAME price TO total")
    changes = shop.mistake(IMPORT)
    shop.run("INSERT INTO sales VALUES (1, 1, 2000)")
    assert said(shop.preview(changes)) == []
    shop.run("INSERT INTO sales VALUES (2, 2, 800)")
    assert "2 rows of public.sales (total)" in " ".join(said(shop.preview(changes)))


POSTS = """
CREATE TABLE posts (uid int PRIMARY KEY, n_comments int); INSERT INTO posts VALUES (1, 1), (2, 1);
CREATE TABLE comments (uid int PRIMARY KEY, post int REFERENCES posts);
INSERT INTO comments VALUES (1, 1), (2, 2)
"""
COUNTED = "(SELECT count(*) FROM comments WHERE post = posts.uid)"
RECOUNT = f"UPDATE posts SET n_comments = {COUNTED}"
MISCOUNTED = f"SELECT count(*) FROM posts WHERE n_comments <> {COUNTED}"


@pytest.mark.parametrize(
    "mistake", ["INSERT INTO comments VALUES (3, 1)", "UPDATE comments SET post = 1", "DELETE FROM comments"]
)
def test_every_kind_of_change_and_its_undo_reports_the_counts_that_it_leaves_wrong(shop, mistake):
    shop.run(POSTS)
    changes = shop.mistake(mistake)
    assert said(shop.preview(changes)) == []
    for change in (lambda: shop.repair(changes), shop.reverse):
        shop.run(RECOUNT)
        (risk,) = change().risks
        assert risk.name == "stale-counts"
        assert [risk.count] == shop.ask(MISCOUNTED)


def test_count_of_a_parent_that_is_deleted_too_is_no_risk(shop):
    shop.run(POSTS)
    changes = shop.mistake("INSERT INTO posts VALUES (3, 1); INSERT INTO comments VALUES (3, 3)")
    assert said(shop.repair(changes)) == []
