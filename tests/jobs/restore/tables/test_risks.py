"""A table restore and its Undo stop before they leave a total wrong, or lose later rules."""

import pytest

pytestmark = pytest.mark.django_db(transaction=True)

TOTALS = """
CREATE TABLE customers (id int PRIMARY KEY, balance int); CREATE TABLE orders (id int PRIMARY KEY, total int);
CREATE TABLE log (action text);
CREATE FUNCTION book() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    INSERT INTO public.log VALUES (TG_OP);
    UPDATE public.customers SET balance = balance + COALESCE(NEW.total, 0) - COALESCE(OLD.total, 0);
    RETURN NULL; END $$;
CREATE TRIGGER book AFTER INSERT OR DELETE ON orders FOR EACH ROW EXECUTE FUNCTION book();
INSERT INTO customers VALUES (1, 0); INSERT INTO orders VALUES (1, 10), (2, 20);
"""
SUMS = "SELECT balance FROM customers UNION ALL SELECT sum(total) FROM orders"
NOTES = "CREATE TABLE notes (id int PRIMARY KEY); GRANT SELECT, DELETE ON notes TO PUBLIC"


def test_restore_stops_if_a_trigger_keeps_a_total_in_another_table(make_live):
    live = make_live(TOTALS)
    live.run("DELETE FROM orders WHERE id = 1")

    said = live.enqueue("--table=orders", "--yes")
    assert (said.code, "public.customers" in said.err, "public.log" in said.err) == (2, True, False)

    said = live.enqueue("--table=customers", "--yes")
    assert (said.code, "public.orders" in said.err) == (2, True)

    live.restore("--table=orders", "--accept=skipped-triggers")
    assert live.ask(SUMS) == [20, 30]
    assert live.restore("--table=orders", "--table=customers").found_risks == []
    assert live.ask(SUMS) == [30, 30]


@pytest.mark.parametrize(
    "change",
    [
        "REVOKE DELETE ON notes FROM PUBLIC",
        "ALTER TABLE notes ENABLE ROW LEVEL SECURITY",
        "ALTER TABLE notes ADD CHECK (id > 0)",
        "ALTER TABLE notes ALTER id SET DEFAULT 7",
    ],
)
def test_undo_stops_before_it_loses_a_later_rule_of_a_recreated_table(make_live, change):
    live = make_live(NOTES)
    live.run("DROP TABLE notes")
    row = live.restore("--table=notes")
    live.undo(row)
    live.undo(row, "--redo")
    live.run(f"INSERT INTO notes VALUES (1); {change}")

    assert "--accept definitions-lost" in live.command("undo_restore", str(row.id), "--yes").err
    assert live.ask("SELECT id FROM notes") == [1]

    live.undo(row, "--accept=definitions-lost")
    assert live.ask("SELECT to_regclass('notes')") == [None]


EVENTS = """
CREATE TABLE events (id int) PARTITION BY LIST (id); CREATE TABLE others PARTITION OF events DEFAULT;
CREATE TABLE first PARTITION OF events FOR VALUES IN (1);
CREATE TABLE unused PARTITION OF events FOR VALUES IN (2);
INSERT INTO events VALUES (1), (3)
"""


def test_undo_stops_before_it_doubles_the_rows_of_a_detached_partition(make_live):
    live = make_live(EVENTS)
    row = live.restore("--table=events")
    live.run("DROP TABLE unused; ALTER TABLE events DETACH PARTITION first")
    assert "public.first would go" in live.command("undo_restore", str(row.id), "--yes").err
    assert live.ask("SELECT id FROM events") == [3]

    live.run("ALTER TABLE events ATTACH PARTITION first FOR VALUES IN (1)")
    live.undo(row)
    live.undo(row, "--redo")
    assert live.ask("SELECT id FROM events ORDER BY id") == [1, 3]


def test_partition_whose_range_has_later_rows_says_how_to_make_room(make_live):
    live = make_live(EVENTS)
    live.run("DROP TABLE first; INSERT INTO events VALUES (1)")
    assert "public.others has later rows" in live.attempt("--table=first").error

    live.run("CREATE TABLE later AS TABLE others; DELETE FROM others")
    live.restore("--table=first")
    live.run("INSERT INTO events TABLE later")
    assert live.ask("SELECT id FROM events ORDER BY id") == [1, 1, 3]


BILLING = """
CREATE SCHEMA billing; CREATE TABLE billing.invoices (net int, vat int);
ALTER DEFAULT PRIVILEGES IN SCHEMA billing GRANT SELECT ON TABLES TO PUBLIC;
CREATE FUNCTION billing.vat_of(int) RETURNS int LANGUAGE sql AS 'SELECT $1 / 5';
CREATE FUNCTION billing.add_vat() RETURNS trigger LANGUAGE plpgsql
    AS 'BEGIN NEW.vat := billing.vat_of(NEW.net); RETURN NEW; END';
CREATE TRIGGER adds BEFORE INSERT ON billing.invoices FOR EACH ROW EXECUTE FUNCTION billing.add_vat()
"""


def test_table_of_a_dropped_schema_returns_with_what_its_trigger_calls(make_live):
    live = make_live(BILLING)
    live.run("DROP SCHEMA billing CASCADE")
    row = live.restore("--table=billing.*")
    assert row.found_risks == []
    assert live.ask("INSERT INTO billing.invoices VALUES (10) RETURNING vat") == [2]
    assert live.ask("SELECT defaclnamespace::regnamespace::text FROM pg_default_acl") == ["billing"]

    live.undo(row)
    assert live.ask("SELECT to_regnamespace('billing')") == [None]


def test_restore_is_unfinished_if_a_dropped_schema_had_more_than_its_tables(make_live):
    function = "CREATE FUNCTION billing.is_visible() RETURNS bool LANGUAGE sql AS 'SELECT true'"
    live = make_live(f"{BILLING}; {function}")
    live.run("DROP SCHEMA billing CASCADE")
    row = live.restore("--table=billing.*")
    assert (row.needs_attention, "billing.is_visible" in str(row.warnings)) == (True, True)

    live.undo(row)
    assert not live.restore("--schema=billing").needs_attention
    assert live.ask("SELECT billing.is_visible()") == [True]


def test_restore_is_unfinished_if_a_dropped_table_returns_without_its_rows(make_live):
    live = make_live(f"{NOTES}; INSERT INTO notes VALUES (1)", flags={"exclude_table_data": ["notes"]})
    live.run("DROP TABLE notes")
    row = live.restore("--table=notes", "--mode=existing")
    assert (row.needs_attention, live.ask("TABLE notes")) == (True, [])


@pytest.mark.parametrize("options", [["--table=events"], ["--mode=replace"], ["--mode=existing", "--clean"]])
def test_restore_stops_before_it_empties_a_partition_that_the_backup_excluded(make_live, options):
    live = make_live(EVENTS, flags={"exclude_tables": ["first"]})
    said = live.enqueue(*options, "--yes")
    assert (said.code, "--accept rows-missing" in said.err, "public.first" in said.err) == (2, True, True)


def test_restore_stops_before_it_empties_an_excluded_partition_that_was_renamed(make_live):
    live = make_live(EVENTS)
    live.run("ALTER TABLE first RENAME TO january")
    options = ("--table=events", "--exclude-table=first")
    assert "--accept rows-missing" in live.enqueue(*options, "--yes").err

    live.run("ALTER TABLE january RENAME TO first")
    live.restore(*options)
    assert live.ask("SELECT id FROM events ORDER BY id") == [1, 3]


def test_clean_restore_stops_before_it_drops_a_partition_in_another_schema(make_live):
    live = make_live(f"{EVENTS}; CREATE SCHEMA cold; ALTER TABLE first SET SCHEMA cold")
    said = live.enqueue("--schema=public", "--clean", "--mode=existing", "--yes")
    assert (said.code, "--accept rows-missing" in said.err) == (2, True)


def test_restore_leaves_a_former_child_alone(make_live):
    live = make_live("CREATE TABLE log (n int); CREATE TABLE old () INHERITS (log)")
    live.run("ALTER TABLE old NO INHERIT log; INSERT INTO old VALUES (1)")
    assert "separate tables now: public.old" in live.enqueue("--table=log", "--yes").err
    live.restore("--table=log", "--exclude-table=old")
    assert live.ask("TABLE old") == [1]


def test_restore_is_unfinished_if_a_sequence_without_a_table_was_restarted(make_live):
    live = make_live(f"{NOTES}; CREATE SEQUENCE ids; INSERT INTO notes VALUES (nextval('ids'))")
    assert live.restore("--table=notes").found_risks == []
    live.run("TRUNCATE notes; ALTER SEQUENCE ids RESTART")
    row = live.restore("--table=notes")
    assert row.needs_attention

    live.run(" ".join(row.warnings).partition("run: ")[2].partition(";")[0])
    assert live.ask("INSERT INTO notes VALUES (nextval('ids')) RETURNING id") == [2]


TENANT = """
CREATE SCHEMA {0}; CREATE TABLE {0}.lines (n int); CREATE TABLE {0}.totals (n bigint);
CREATE FUNCTION {0}.recount() RETURNS void LANGUAGE sql AS 'UPDATE {0}.totals SET n = n + 1';
CREATE FUNCTION {0}.keep() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN
    PERFORM {0}.recount(); UPDATE public.tenants SET seen = timezone('utc', now()); RETURN NULL; END $$;
CREATE TRIGGER keeps AFTER INSERT ON {0}.lines EXECUTE FUNCTION {0}.keep();
"""
UNRELATED = """
CREATE TABLE tenants (seen timestamp); CREATE RULE stay AS ON DELETE TO tenants DO INSTEAD NOTHING;
CREATE SEQUENCE tickets; SELECT setval('tickets', 500); SELECT lo_create(0);
"""


def test_restore_of_one_tenant_meets_no_risk_from_the_rest_of_the_database(make_live):
    audit = "CREATE TABLE a.audit AS SELECT 99999::oid AS relid"
    live = make_live(UNRELATED + TENANT.format("a") + TENANT.format("b") + audit)
    live.run("ALTER SEQUENCE tickets RESTART")
    assert "a.totals" in live.enqueue("--table=a.lines", "--yes").err
    with live.connect() as migration, migration.transaction():
        migration.execute("LOCK tenants")
        assert live.restore("--table=a.*").found_risks == []
