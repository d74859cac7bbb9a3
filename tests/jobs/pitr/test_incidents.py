"""One transaction is one incident, which counts as restored only if jobs have taken back all of it."""

from datetime import timedelta

import pytest
from django.utils import timezone

from jobs.alarms.incidents import find_incidents
from jobs.guide.advice import advise
from jobs.guide.proposal import Situation
from jobs.pitr.transactions.summary import TransactionId
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.model.table_counts import TableReport
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import Period, State, Transactions
from tests.jobs.pitr.test_guide import NAME, delete, drop
from tests.jobs.pitr.test_guide import server as server
from tests.jobs.pitr.test_guide import shop as shop
from tests.jobs.pitr.test_guide import url as url

pytestmark = pytest.mark.django_db


def record_repair(shop, server, result, kind, **fields):
    source = kind(name="shop", server=server, database_name=NAME, **fields)
    row = RepairOrder(shop, "repair", NAME, source).history_row()
    row.user, row.status = server.user, "completed"
    row.created_at = row.completed_at = timezone.now()
    row.repair["result"] = RepairReport([result]).as_dict()
    row.save()


def restored(server):
    """Return whether each incident was restored, oldest first."""
    return [each.restored_at is not None for each in reversed(find_incidents([server]))]


def test_revert_of_several_transactions_covers_exactly_those(shop, server):
    first, _, last = (delete(server, minutes) for minutes in (5, 4, 3))
    source = {"first_commit_at": first.time, "last_commit_at": last.time}
    source["ids"] = [TransactionId.parse(one.public_id) for one in (first, last)]
    record_repair(shop, server, TableReport("public.orders", inserted=1000), Transactions, **source)
    assert restored(server) == [True, False, True]


@pytest.mark.parametrize(("verb", "expected"), [("inserted", [True, False]), ("updated", [False, False])])
def test_period_covers_the_deletes_before_its_end_if_it_brought_rows_back(shop, server, verb, expected):
    first, _ = (delete(server, minutes) for minutes in (5, 3))
    minute = timedelta(minutes=1)
    source = {"start": State(at=first.time - minute), "end": State(at=first.time + minute)}
    record_repair(shop, server, TableReport("public.orders", **{verb: 500}), Period, **source)
    assert restored(server) == expected


def test_transaction_is_one_incident_that_names_its_drops_first(shop, server):
    drop(server, "carts", kind="truncate", relation_oid=1)
    drop(server, "coupons", relation_oid=2)
    drop(server, "vouchers", relation_oid=3)
    delete(server, 5)
    (incident,) = find_incidents([server])
    assert str(incident) == (
        "DROP TABLE public.coupons, public.vouchers; TRUNCATE public.carts; deleted 500 rows from orders"
    )


def test_rows_of_a_table_that_the_transaction_then_dropped_need_no_repair(shop, server):
    drop(server, "orders")
    delete(server, 5)
    assert [str(each) for each in find_incidents([server])] == ["DROP TABLE public.orders"]


@pytest.mark.parametrize("situation", [Situation.ROWS, Situation.TABLE])
def test_one_revert_takes_back_a_truncation_with_the_other_changes(shop, server, situation):
    drop(server, "carts", kind="truncate")
    row = delete(server, 5)
    assert advise(shop, situation, by=server.user).proposals[0].transaction == row.public_id
    source = dict.fromkeys(("first_commit_at", "last_commit_at"), row.time - timedelta(minutes=1))
    source["ids"] = [TransactionId.parse(row.public_id)]
    record_repair(shop, server, TableReport("public.orders", inserted=500), Transactions, **source)
    assert restored(server) == [True]
