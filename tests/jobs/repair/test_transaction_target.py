"""A transaction is reverted only in its own database, on a primary whose history has it."""

from collections import Counter
from collections.abc import Iterator
from datetime import timedelta

import pytest

from jobs.errors import ServiceError
from jobs.models import PitrServer, WalFile, WalTimeline
from jobs.repair.sources.from_transaction.target import require_streamed_target
from tests.jobs.pitr import histories
from tests.jobs.pitr.recovering import shared_source
from tests.jobs.repair.streamed import Streamed

pytestmark = pytest.mark.slow
COPY = "is a copy of 'main' or was reset"


@pytest.fixture(params=[18, 14])
def shop(request, transactional_db, superuser, tmp_path) -> Iterator[Streamed]:
    with shared_source(request.param) as source:
        shop = Streamed(source, superuser, tmp_path)
        shop.run("CREATE TABLE orders (id int PRIMARY KEY); INSERT INTO orders SELECT generate_series(1, 9)")
        shop.back_up()
        yield shop


def require(shop, transaction, database="shop"):
    """Check as the owner of a table, without any other privilege."""
    (oid,) = shop.admin("SELECT oid FROM pg_database WHERE datname = 'shop'")
    with shop.connect(database, autocommit=True) as conn:
        require_streamed_target(conn, shop.server, transaction, oid)


def test_another_server_or_database_and_a_reset_server_are_refused(shop):
    shop.admin("ALTER ROLE app NOREPLICATION NOCREATEDB")
    shop.admin("SELECT pg_create_physical_replication_slot('unused', true)")
    shop.server.slot_exists = True
    snapshot = histories.snapshot(shop.source)
    transaction = shop.commit("DELETE FROM orders WHERE id = 1")
    shop.store()
    require(shop, transaction)  # The slot follows the stored WAL a little later.
    shop.admin("SELECT pg_replication_slot_advance('unused', pg_current_wal_flush_lsn())")
    WalFile.objects.update(created_at=WalFile.objects.first().created_at - timedelta(hours=1))
    require(shop, transaction)

    with pytest.raises(ServiceError, match=r'in "postgres": it was committed in another database'):
        require(shop, transaction, "postgres")
    identifier, shop.server.system_identifier = shop.server.system_identifier, "1"
    with pytest.raises(ServiceError, match="not on the streamed server 'main'"):
        require(shop, transaction)
    shop.server.system_identifier = identifier

    histories.reset(shop.source, snapshot)
    shop.server.slot_exists = False
    shop.admin("SELECT pg_logical_emit_message(false, 'x', 'x'), pg_switch_wal()")
    with pytest.raises(ServiceError, match=COPY):  # It has more WAL, but has not committed that ID.
        require(shop, transaction)
    assert shop.run("DELETE FROM orders WHERE id = 2 RETURNING xmax::text::bigint") == [transaction.xid]
    shop.server.slot_exists = True
    with pytest.raises(ServiceError, match=COPY):  # Only the slot differs now.
        require(shop, transaction)
    shop.admin("SELECT pg_drop_replication_slot('unused')")
    with pytest.raises(ServiceError, match=COPY):
        require(shop, transaction)

    # This is what streaming does when it notices the reset.
    shop.server.name, shop.server.enabled = "main-until-2025-03-01", False
    shop.server.save()
    PitrServer.objects.create(name="main", user=shop.user, storage=shop.server.storage)
    with pytest.raises(ServiceError, match="was reset"):
        require(shop, transaction)


def test_after_a_failover_only_the_transactions_of_the_new_primary_are_accepted(shop):
    shared = shop.commit("DELETE FROM orders WHERE id = 1")
    with shop.connect() as conn:
        conn.execute("UPDATE orders SET id = 20 WHERE id = 2")
        (xid,) = conn.execute("SELECT pg_current_xact_id()::text::bigint").fetchone()
        conn.execute("PREPARE TRANSACTION 'spanning'")
    snapshot = histories.snapshot(shop.source)
    lost = shop.commit("DELETE FROM orders WHERE id = 3")
    shop.store()

    histories.reset(shop.source, snapshot, standby=True)
    with pytest.raises(ServiceError, match="is a standby"):
        require(shop, shared)
    shop.admin("SELECT pg_promote()")
    with pytest.raises(ServiceError, match=r"is on timeline 2, but the latest WAL .* is from timeline 1"):
        require(shop, shared)  # So far, it could be a recovered copy.
    shop.admin("CHECKPOINT")
    shop.follow()
    since = shop.follower.lsn
    shop.run("COMMIT PREPARED 'spanning'")
    spanning = shop.id_of(xid, since)
    shop.store()

    require(shop, shared)
    require(shop, spanning)
    with pytest.raises(ServiceError, match="a part of timeline 1 that a failover abandoned"):
        require(shop, lost)
    assert shop.find(spanning).pairs("orders") == Counter([(b"2", b"20")])
    assert shop.find(shared).pairs("orders") == Counter([(b"1", None)])

    WalTimeline.objects.update(history="# unknown\n")  # as after the server lost its history file
    with pytest.raises(ServiceError, match="timeline history does not include its timeline 1"):
        require(shop, shared)
