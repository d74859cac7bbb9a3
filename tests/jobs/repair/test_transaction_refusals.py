"""Transactions that cannot be reverted are refused, and harmless writes to the catalogs are not."""

from collections import Counter
from collections.abc import Iterator
from dataclasses import replace

import pytest

from jobs.catalog.encryption import set_encryption
from jobs.errors import ServiceError
from jobs.models import BaseBackup, WalFile
from jobs.pitr.recovery import replay
from jobs.repair.enqueue import require_recoverable
from jobs.runtime.interface import JobFailed
from pgbr.crypto import age
from tests.jobs.pitr.recovering import shared_source
from tests.jobs.repair.streamed import Streamed
from tests.servers import TestServer

pytestmark = pytest.mark.slow
SCHEMA = """
CREATE TABLE orders (id int PRIMARY KEY, note text);
INSERT INTO orders SELECT n, 'first' FROM generate_series(1, 20) n;
CREATE TABLE drafts (id int); CREATE TABLE notes (id int);
CREATE MATERIALIZED VIEW totals AS SELECT count(*) FROM orders; CREATE UNIQUE INDEX ON totals (count);
CREATE UNLOGGED TABLE cache (id int);
CREATE FUNCTION fail() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE ''protected''; END';
CREATE TRIGGER protect BEFORE UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION fail();
"""
DELETE = "DELETE FROM orders WHERE id = (SELECT max(id) FROM orders)"


@pytest.fixture(scope="module", params=[18, 14])
def source(request) -> Iterator[TestServer]:
    with shared_source(request.param) as server:
        yield server


@pytest.fixture
def unsaved(transactional_db, source, superuser, tmp_path) -> Streamed:
    shop = Streamed(source, superuser, tmp_path)
    shop.run(SCHEMA)
    return shop


@pytest.fixture
def shop(unsaved) -> Streamed:
    unsaved.back_up()
    return unsaved


@pytest.fixture
def no_replay(monkeypatch):
    monkeypatch.setattr(replay, "unpack_verified", lambda *_: pytest.fail("the base backup was unpacked"))


def test_refusals_that_the_wal_shows_come_before_the_replay(shop, no_replay):
    refusals = {
        f"{DELETE}; SELECT lo_from_bytea(0, 'x')": "wrote large objects",
        f"{DELETE}; CREATE TABLE pgbr_undo_0123456789ab (state text)": "own repairs.*manage.py undo`",
        "INSERT INTO cache VALUES (1); SELECT pg_logical_emit_message(true, '', '')": "no changed rows",
        "SELECT FROM orders FOR UPDATE": "no changed rows",
    }
    transactions = {shop.commit(statements): message for statements, message in refusals.items()}
    real = shop.commit(DELETE)
    shop.commit(DELETE)
    for changed in (
        {"xid": real.xid + 1},
        {"commit_lsn": real.commit_lsn - 8},
        {"commit_lsn": real.commit_lsn + 1},
    ):
        transactions[replace(real, **changed)] = "has no commit of the transaction"
    transactions[replace(real, timeline=2)] = "outside the recovery window"
    for transaction, message in transactions.items():
        with pytest.raises(JobFailed, match=message):
            shop.find(transaction)


@pytest.mark.parametrize(
    ("statements", "message"),
    [
        (
            "ALTER TABLE orders DROP note; ALTER TABLE orders RENAME TO sales",
            "dropped note of public.sales, which it renamed.*--until",
        ),
        (
            "ALTER TABLE orders ADD added int; UPDATE drafts SET id = 1; DROP TRIGGER protect ON orders",
            "no changed rows",
        ),
        (f"{DELETE}; SELECT lo_from_bytea(0, 'x')", "wrote large objects"),
        ("INSERT INTO drafts VALUES (1); DELETE FROM drafts", "no changed rows"),
    ],
    ids=["column", "definitions", "large_object", "nothing"],
)
def test_refusals_that_only_the_recovered_catalogs_show(shop, statements, message):
    shop.admin("VACUUM FULL pg_largeobject, pg_largeobject_metadata")
    with pytest.raises(JobFailed, match=message):
        shop.find(shop.commit(statements))


def test_temporary_tables_analyze_locks_and_a_reenabled_trigger_are_accepted(shop):
    with shop.connect() as conn:
        conn.execute("CREATE TEMP TABLE earlier (id int PRIMARY KEY)")
        conn.commit()
        conn.execute("""
            DROP TABLE earlier;
            CREATE TEMP TABLE kept (id serial PRIMARY KEY, note text NOT NULL DEFAULT '' CHECK (id > 0));
            CREATE TEMP VIEW shown AS TABLE kept;
            CREATE TEMP TABLE chosen ON COMMIT DROP AS SELECT 1 AS id;
            LOCK orders; TRUNCATE kept; INSERT INTO cache VALUES (1);
            ALTER TABLE orders DISABLE TRIGGER protect;
            UPDATE orders SET note = 'second' WHERE id IN (TABLE chosen);
            ALTER TABLE orders ENABLE TRIGGER protect;
            ANALYZE orders, chosen""")
        transaction = shop.finish(conn)

    found = shop.find(transaction)

    assert (list(found.old), found.pairs("orders")) == (["orders"], Counter([(b"1\tfirst", b"1\tsecond")]))
    (warning,) = found.changes.unchecked
    assert "unlogged tables" in warning
    assert "public.cache" in warning


def test_transaction_before_the_window_or_whose_start_is_not_stored_is_refused(unsaved, no_replay):
    unsaved.follow()
    early = unsaved.commit(DELETE)
    with unsaved.connect() as conn:
        conn.execute(DELETE)
        unsaved.admin("SELECT pg_switch_wal()")
        unsaved.admin("CHECKPOINT")
        unsaved.back_up()
        conn.execute(DELETE)
        long = unsaved.finish(conn)
    unsaved.store()

    with pytest.raises(ServiceError, match=r"outside the recovery window.*Only transactions from"):
        require_recoverable(unsaved.server, early, ())
    assert require_recoverable(unsaved.server, long, ()).base == BaseBackup.objects.get()
    with pytest.raises(JobFailed, match="began before the oldest WAL that is stored"):
        unsaved.find(long)


def test_encrypted_wal_needs_its_private_key(shop):
    key = age.generate_key()
    set_encryption(shop.server.storage, [age.public_key(key)], by=shop.user)
    shop.server.refresh_from_db()
    transaction = shop.commit(DELETE)
    shop.store()
    assert all(WalFile.objects.values_list("recipients", flat=True))

    with pytest.raises(ServiceError, match="--key-file"):
        require_recoverable(shop.server, transaction, ())
    with pytest.raises(JobFailed, match="--key-file"):
        shop.find(transaction)
    require_recoverable(shop.server, transaction, [key])
    assert shop.find(transaction, [key]).pairs("orders") == Counter([(b"20\tfirst", None)])
