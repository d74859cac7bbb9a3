"""A table restore reports the partitions, views and large objects that relate to its tables."""

import pytest

from tests.jobs.restore.cli import call as call
from tests.jobs.restore.cli import cli as cli
from tests.jobs.restore.conftest import number
from tests.jobs.restore.test_access_risks import risks_of

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

ORDERS = "CREATE TABLE orders AS SELECT 1 AS id;"


def test_newer_partition_that_gets_rows_of_the_default_one_is_not_said_to_become_empty(cli):
    shop = cli.target("""CREATE TABLE orders (id int) PARTITION BY LIST (id);
        CREATE TABLE others PARTITION OF orders DEFAULT; INSERT INTO orders VALUES (1), (2)""")
    backup = cli.backup(shop)
    shop.execute("""SET ROLE restorer; DELETE FROM orders WHERE id = 1;
        CREATE TABLE ones PARTITION OF orders FOR VALUES IN (1); INSERT INTO orders VALUES (1)""")

    check = cli.check(backup, shop, "--table=orders")
    cli.succeeds(backup, shop, "--table=orders")

    assert shop.rows()["public.ones"] == ["(1)"]
    assert (check["tables_emptied"], check["tables_unverified"]) == ([], ["public.ones"])


def test_views_that_return_with_a_table_are_listed(cli):
    shop = cli.target(f"{ORDERS} CREATE VIEW retired AS TABLE orders; GRANT SELECT ON retired TO PUBLIC")
    backup = cli.backup(shop)
    shop.execute("DROP VIEW retired; DROP TABLE orders")

    row = cli.run(backup, shop, "--table=orders")

    assert number(shop.server, shop.name, "SELECT has_table_privilege('public', 'retired', 'SELECT')")
    (warning,) = row.warnings
    assert "public.retired" in warning
    assert "privileges" in warning
    assert row.risks is None


def test_harms_that_cannot_be_checked_share_one_note(cli):
    shop = cli.target(f"""{ORDERS} CREATE VIEW recent AS TABLE orders; CREATE TABLE notes ();
        CREATE MATERIALIZED VIEW total AS SELECT count(*) FROM recent""")
    backup = cli.backup(shop)
    assert cli.succeeds(backup, shop, "--table=notes") == []
    shop.execute("""DELETE FROM orders; REFRESH MATERIALIZED VIEW total;
        CREATE FUNCTION noop() RETURNS event_trigger LANGUAGE plpgsql AS 'BEGIN END';
        CREATE EVENT TRIGGER audit ON sql_drop EXECUTE FUNCTION noop()""")

    (note,) = cli.succeeds(backup, shop, "--table=orders")

    assert number(shop.server, shop.name, "TABLE total") == 0
    assert note.startswith("Not checked: ")
    assert "public.total" in note
    assert "audit" in note


def test_rows_that_return_without_their_large_objects_are_unfinished(cli):
    shop = cli.target("""CREATE DOMAIN file AS oid; CREATE TABLE files (id int, content file, kind oid);
        INSERT INTO files SELECT n, lo_from_bytea(0, 'x'), 25 FROM generate_series(1, 3) n""")
    backup = cli.backup(shop)
    shop.execute("DELETE FROM files WHERE id = 1")
    assert cli.run(backup, shop, "--table=files").risks is None
    shop.execute("SELECT lo_unlink(content) FROM files WHERE id = 1; DELETE FROM files WHERE id = 1")

    row = cli.run(backup, shop, "--table=files")

    missing = "SELECT count(*) FROM files WHERE content NOT IN (SELECT oid FROM pg_largeobject_metadata)"
    assert number(shop.server, shop.name, missing) == 1
    assert (row.needs_attention, risks_of(row)) == (True, {"steps-left": False})
    assert "public.files.content" in row.found_risks[0].message
    assert not cli.run(backup, shop, "--table=files", "--accept=steps-left").needs_attention
