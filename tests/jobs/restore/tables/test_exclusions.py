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


def test_role_that_cannot_exclude_the_table_is_refused(live, restores):
    live.run('DROP TABLE "Vault".secrets')
    live.database = restores.backups.register(live.server.url(live.name))
    said = live.enqueue(SECRETS, "--yes")
    assert said.code == 2
    assert "would publish Vault.secrets" in said.err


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
    live.restore(SECRETS)
    assert live.ask('SELECT value FROM "Vault".secrets') == ["hunter2"]
    assert_private(live)
