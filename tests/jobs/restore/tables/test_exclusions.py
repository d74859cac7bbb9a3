"""A table that a publication of PostgreSQL 19 excludes is still excluded after it is restored."""

import pytest

from tests.jobs.restore.conftest import postgresql_19 as postgresql_19
from tests.servers import SUPERUSER

pytestmark = [pytest.mark.exhaustive, pytest.mark.django_db(transaction=True)]

TABLES = """
CREATE TABLE orders (id serial PRIMARY KEY); INSERT INTO orders DEFAULT VALUES;
CREATE TABLE tokens (id int PRIMARY KEY); INSERT INTO tokens VALUES (1);
CREATE SCHEMA "Vault";
CREATE TABLE "Vault".secrets (id int PRIMARY KEY, value text) PARTITION BY RANGE (id);
CREATE TABLE "Vault".secrets_1 PARTITION OF "Vault".secrets DEFAULT;
INSERT INTO "Vault".secrets VALUES (1, 'hunter2');
"""
PUBLICATION = (
    'CREATE PUBLICATION most FOR ALL TABLES EXCEPT (TABLE tokens, TABLE "Vault".secrets), ALL SEQUENCES'
)
PUBLISHED = """SELECT tablename::text FROM pg_publication_tables
UNION ALL SELECT sequencename FROM pg_publication_sequences ORDER BY 1"""
AS_BEFORE = ["orders", "orders_id_seq"]
SECRETS = '--table="Vault".secrets'
SLOT = "replace(current_database(), ' ', '_')"
SENT = f"""SELECT count(*) FROM pg_logical_slot_get_binary_changes({SLOT}, NULL, NULL,
    'proto_version', '1', 'publication_names', 'most') WHERE position('hunter2' IN data) > 0"""


@pytest.fixture
def live(make_live, postgresql_19, restores):
    """pgbr connects as a superuser, and a logical slot records what subscribers would receive."""
    made = make_live(TABLES, major=19)
    made.run(PUBLICATION, SUPERUSER)
    made.database = restores.backups.register(made.server.superuser_url(made.name))
    made.backup = restores.backups.of(made.database, {})
    made.run(f"SELECT pg_create_logical_replication_slot({SLOT}, 'pgoutput')", SUPERUSER)
    yield made
    made.run(f"SELECT pg_drop_replication_slot({SLOT})", SUPERUSER)


def secrets_sent(live):
    live.run("CHECKPOINT", SUPERUSER)  # The slot reads only flushed WAL.
    return live.ask(SENT)[0]


def assert_private(live):
    assert live.ask(PUBLISHED) == AS_BEFORE
    assert secrets_sent(live) == 0


def test_slot_shows_a_secret_that_is_published(live):
    live.run("ALTER PUBLICATION most SET ALL TABLES", SUPERUSER)
    live.run("UPDATE \"Vault\".secrets SET value = 'hunter2'")
    assert secrets_sent(live) == 1


def test_dropped_table_returns_with_its_exclusion_also_after_undo_and_redo(live):
    live.run('DROP TABLE "Vault".secrets')
    check = live.check(SECRETS)
    assert 'The publication "most" will exclude Vault.secrets' in check
    assert "affects publications" not in check
    row = live.restore(SECRETS)
    assert_private(live)
    live.undo(row)
    live.undo(row, "--redo")
    assert live.ask('SELECT value FROM "Vault".secrets') == ["hunter2"]
    assert_private(live)


@pytest.mark.parametrize("table", ["secrets", "secrets_1"])
def test_copy_of_an_excluded_table_is_excluded(live, table):
    live.restore(f'--table="Vault".{table}', "--as-table=public.copy")
    assert live.ask("SELECT value FROM copy") == ["hunter2"]
    assert_private(live)


def test_only_the_restore_of_a_published_table_warns_of_the_publication(live):
    assert "affects publications" not in live.check(SECRETS)
    assert "affects publications: most" in live.check("--table=orders")


def test_only_a_superuser_may_restore_an_excluded_table_even_if_another_role_owns_the_publication(live):
    live.run('DROP TABLE "Vault".secrets')
    owner = "ALTER ROLE app SUPERUSER; ALTER PUBLICATION most OWNER TO app; ALTER ROLE app NOSUPERUSER"
    live.run(owner, SUPERUSER)
    said = live.enqueue(SECRETS, "--role=app", "--yes")
    assert said.code == 2
    assert "would publish Vault.secrets" in said.err
    assert "omit `--role`" in said.err


@pytest.mark.parametrize(
    ("accident", "options"),
    [
        ('DROP SCHEMA "Vault" CASCADE', ['--schema="Vault"', "--mode=existing"]),
        ('ALTER TABLE "Vault".secrets DROP value', [SECRETS, "--clean"]),
    ],
    ids=["schema", "clean"],
)
def test_pg_restore_may_not_create_an_excluded_table_and_the_advice_works(live, accident, options):
    live.run(accident)
    said = live.enqueue(*options, "--yes")
    assert said.code == 2
    assert "would publish Vault.secrets" in said.err
    live.run('DROP TABLE IF EXISTS "Vault".secrets')
    live.restore('--table="Vault".*')
    assert live.ask('SELECT value FROM "Vault".secrets') == ["hunter2"]
    assert_private(live)


def test_advice_keeps_an_exclusion_that_is_newer_than_the_backup(live, restores):
    live.run("ALTER PUBLICATION most SET ALL TABLES", SUPERUSER)
    live.backup = restores.backups.of(live.database, {})
    live.run(f"DROP PUBLICATION most; {PUBLICATION}", SUPERUSER)
    live.run('ALTER TABLE "Vault".secrets DROP value')
    said = live.enqueue(SECRETS, "--clean", "--yes")
    assert said.code == 2
    assert "do not drop them yet" in said.err
    live.restore(SECRETS, "--as-table=public.copy")
    assert live.ask("SELECT value FROM copy") == ["hunter2"]
    assert_private(live)


def test_pg_restore_may_not_create_a_partition_of_an_excluded_table_alone(live):
    live.run('DROP TABLE "Vault".secrets_1; ALTER TABLE orders ADD note text')
    said = live.enqueue(f"{SECRETS}_1", "--table=orders", "--clean", "--yes")
    assert said.code == 2
    assert "would publish Vault.secrets_1" in said.err


def test_dropped_partition_of_an_excluded_table_returns_without_a_warning(live):
    live.run('DROP TABLE "Vault".secrets_1')
    assert "publication" not in live.check(f"{SECRETS}_1")
    live.restore(f"{SECRETS}_1")
    assert live.ask('SELECT value FROM "Vault".secrets') == ["hunter2"]
    assert_private(live)


def test_copy_with_the_rows_of_an_excluded_child_table_is_excluded(live, restores):
    live.run("CREATE TABLE people (name text); CREATE TABLE vips () INHERITS (people)")
    live.run("ALTER PUBLICATION most SET ALL TABLES EXCEPT (TABLE vips)", SUPERUSER)
    live.backup = restores.backups.of(live.database, {})
    live.restore("--table=people", "--as-table=public.copy")
    published = live.ask(PUBLISHED)
    assert "people" in published
    assert "copy" not in published


def test_publication_of_a_partitions_schema_is_named(live, restores):
    live.run("""CREATE SCHEMA parts; CREATE TABLE events (id int PRIMARY KEY) PARTITION BY RANGE (id);
        CREATE TABLE parts.events_1 PARTITION OF events DEFAULT""")
    live.run("CREATE PUBLICATION feed FOR TABLES IN SCHEMA parts", SUPERUSER)
    live.backup = restores.backups.of(live.database, {})
    live.run("DROP TABLE events")
    assert "affects publications: feed, most" in live.check("--table=events")
