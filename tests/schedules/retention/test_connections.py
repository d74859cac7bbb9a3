"""Retention keeps its connection to the metadata database while it deletes files."""

import pytest
from django.db import connection
from psycopg.pq import TransactionStatus

from pgbr.database import base
from pgbr.storage.local.store import LocalStore
from schedules.prune import task
from tests.schedules.conftest import ago
from tests.schedules.retention.conftest import objects, remaining

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.fixture
def newest(make_schedule, backup):
    schedule = make_schedule(keep_last=1)
    return [backup(schedule, ago(days=days)) for days in (4, 3, 2, 1)][-1]


def before_each_deletion(monkeypatch, step):
    delete = LocalStore.delete

    def observed(store, key):
        step()
        delete(store, key)

    monkeypatch.setattr(LocalStore, "delete", observed)


def test_deletions_share_one_connection_without_an_open_transaction(newest, storage, monkeypatch):
    session, states = connection.connection, set()
    before_each_deletion(monkeypatch, lambda: states.add(session.info.transaction_status))
    task.prune_due()
    assert connection.connection is session
    assert states == {TransactionStatus.IDLE}
    assert objects(storage) == {str(newest.id)}


def test_a_connection_that_is_lost_during_a_slow_deletion_is_replaced(newest, storage, monkeypatch):
    monkeypatch.setattr(base, "RECHECK_SECONDS", 0)  # Every deletion counts as slow.
    pids = set()

    def terminate():
        pids.add(pid := connection.connection.info.backend_pid)
        with connection.get_new_connection(connection.get_connection_params()) as other:
            other.execute("SELECT pg_terminate_backend(%s, 30000)", [pid])

    before_each_deletion(monkeypatch, terminate)
    task.prune_due()
    assert len(pids) == 3
    assert (remaining(), objects(storage)) == ({newest.id}, {str(newest.id)})
