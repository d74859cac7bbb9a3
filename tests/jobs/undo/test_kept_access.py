"""Rows kept for Undo break nobody's dump, and give nobody new access."""

import uuid

import psycopg
import pytest

from tests.jobs.repair.rows import Shop, on_14_and_18
from tests.jobs.repair.rows import shop as shop
from tests.jobs.undo.dumps import assert_dump_restores
from tests.servers import APP, RESTORER, SUPERUSER

pytestmark = pytest.mark.slow

ORDERS = "CREATE TABLE orders (uid int PRIMARY KEY, note text); INSERT INTO orders VALUES (1, 'secret');"
MISTAKE = "UPDATE orders SET note = 'secret too'"
KEPT = "SELECT oid::regclass::text FROM pg_class WHERE relname ~ '^pgbr_undo' AND relkind = 'r'"
ROW_SECURITY = "ALTER TABLE orders ENABLE ROW LEVEL SECURITY"


@pytest.fixture
def role(shop, monkeypatch):
    """Create the table, make repairs run as the superuser, and yield a role without privileges."""
    monkeypatch.setattr(Shop, "connect", connect_as_superuser)
    name = f"Other {uuid.uuid4().hex[:8]}"
    shop.run(ORDERS)
    shop.run(f'CREATE ROLE "{name}"', SUPERUSER)
    yield name
    shop.run(f'DROP OWNED BY "{name}"; DROP ROLE "{name}"', SUPERUSER)


def connect_as_superuser(shop, user=SUPERUSER):
    return psycopg.connect(shop.server.url(shop.name, user), autocommit=True)


def readable(shop, role):
    """Return the text of everything that the role can read in the kept tables and the journal."""
    rows = []
    with shop.connect() as session:
        session.execute(f'SET ROLE "{role}"')
        for table in shop.ask(KEPT):
            try:
                rows += session.execute(f"TABLE {table}").fetchall()
            except psycopg.errors.InsufficientPrivilege:
                continue
    return str(rows)


@on_14_and_18
@pytest.mark.parametrize("setup", ["SELECT", "CREATE PUBLICATION everything FOR ALL TABLES"])
def test_whoever_could_dump_still_can_and_the_dump_restores(shop, role, setup):
    shop.run(f'{setup}; GRANT SELECT ON orders TO "{role}"', SUPERUSER)
    shop.repair(shop.mistake(MISTAKE))
    for dumper in (SUPERUSER, APP, "pg_read_all_data", role):
        assert_dump_restores(shop, dumper)
    shop.reverse()
    assert_dump_restores(shop, role, [["--schema-only"], ["--data-only"]])
    assert "secret" in readable(shop, role)


def test_roles_that_bypass_row_security_can_dump_and_others_see_no_row(shop, role):
    shop.run(f'{ROW_SECURITY}; GRANT SELECT ON orders TO PUBLIC; ALTER ROLE "{role}" BYPASSRLS', SUPERUSER)
    shop.repair(shop.mistake(MISTAKE))
    assert_dump_restores(shop, APP)
    assert_dump_restores(shop, role)
    assert "secret" not in readable(shop, "pg_read_all_data")


@pytest.mark.parametrize("login", [SUPERUSER, RESTORER])
def test_forced_row_security_also_hides_the_kept_rows_from_the_owner(shop, role, monkeypatch, login):
    changes = shop.mistake(MISTAKE)
    monkeypatch.setattr(Shop, "connect", lambda shop, user=login: connect_as_superuser(shop, user))
    shop.run(f"{ROW_SECURITY}, FORCE ROW LEVEL SECURITY")
    shop.repair(changes)
    assert "secret" not in readable(shop, APP)


@pytest.mark.parametrize(
    "setup",
    [
        "GRANT SELECT (uid) ON orders TO PUBLIC",
        "GRANT SELECT ON orders TO PUBLIC; REVOKE USAGE ON SCHEMA public FROM PUBLIC",
        "ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO PUBLIC",
    ],
)
def test_role_that_cannot_read_the_whole_table_reads_nothing(shop, role, setup):
    shop.run(f"{setup}; ALTER DEFAULT PRIVILEGES GRANT USAGE ON SCHEMAS TO PUBLIC", SUPERUSER)
    shop.repair(shop.mistake(MISTAKE))
    assert readable(shop, role) == "[]"


@pytest.mark.parametrize("writer", [APP, "pg_write_all_data"])
def test_nobody_can_write_to_the_kept_rows_or_the_journal(shop, role, writer):
    shop.repair(shop.mistake(MISTAKE))
    shop.run(f"GRANT ALL ON ALL TABLES IN SCHEMA {shop.journal} TO {APP}", SUPERUSER)
    before = readable(shop, SUPERUSER)
    statements = [f"UPDATE {shop.journal}.{shop.journal} SET state = ''"]
    for table in shop.ask(KEPT):
        statements += [f"INSERT INTO {table} DEFAULT VALUES", f"DELETE FROM {table}", f"TRUNCATE {table}"]
    for statement in statements:
        with pytest.raises((psycopg.errors.InsufficientPrivilege, psycopg.errors.TriggerProtocolViolated)):
            shop.run(f"SET ROLE {writer}; {statement}", SUPERUSER)
    assert readable(shop, SUPERUSER) == before
