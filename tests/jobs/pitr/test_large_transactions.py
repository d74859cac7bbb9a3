"""Stored large transactions: their limits, and how commands, pages and notifications present them."""

import html
import json
import re
from dataclasses import replace
from datetime import timedelta
from urllib.parse import parse_qsl, urlsplit
from uuid import uuid4

import pytest
from django.db.models.functions import Now
from django.urls import reverse
from django.utils import timezone

from jobs.errors import ServiceError
from jobs.models import LargeTransaction, NotificationTarget, RestoreJob, WalFile
from jobs.models.notification import usual_kinds
from jobs.pitr.importing.stored_metadata import parse_transactions
from jobs.pitr.retention import prune
from jobs.pitr.transactions import Transaction, TransactionId, search
from jobs.pitr.transactions.summary import DroppedColumn, TableCounts
from jobs.pitr.wal import large_transactions
from tests.abuse.hostile import MARK
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.notifications.conftest import deliver
from tests.jobs.notifications.conftest import make_target as make_target
from tests.jobs.notifications.conftest import sink as sink
from tests.jobs.pitr import stored
from tests.jobs.pitr.stored import day, lsn
from tests.jobs.pitr.streaming import protect

pytestmark = pytest.mark.django_db
ACCIDENT = (TableCounts("public", "orders", deleted=1204), TableCounts("public", "order_items", deleted=3310))
BATCH = (TableCounts("public", "events", inserted=5000),)


@pytest.fixture
def server(superuser, tmp_path):
    """A server with a window from day 21.5 to 30, and WAL from before it."""
    made = stored.make_server(superuser, stored.folder_storage(tmp_path / "wal"))
    stored.put_days(made, 21, 29)
    stored.put_base(made, 21.5)
    return made


def transaction(at, tables=ACCIDENT, **fields):
    return Transaction(TransactionId(1, lsn(at), 741), day(at), 5, "shop", tables, **fields)


def save(server, *transactions):
    large_transactions.save_transactions(server, [each.to_row(server) for each in transactions])


def links(page, label):
    found = re.findall(rf'formaction="([^"]+)" aria-label="{label}', page)
    return [dict(parse_qsl(urlsplit(html.unescape(url)).query)) for url in found]


@pytest.mark.parametrize("text", ["", "741", "1-G-741", "1-3000A28-741-1", "1-" + "F" * 16 + "-1", "1-1-\0"])
def test_malformed_transaction_id_is_refused(text):
    with pytest.raises(ServiceError, match="not a transaction ID"):
        TransactionId.parse(text)


def test_summary_names_the_first_tables_and_adds_up_the_others():
    tables = tuple(TableCounts("a", f"t{number}", updated=number) for number in range(1, 6))
    assert transaction(1).summary == "deleted 1,204 rows from orders and 3,310 from order_items"
    assert (
        transaction(1, tables).summary
        == "updated 1 row in a.t1, 2 in a.t2, 3 in a.t3 and 9 in 2 other tables"
    )


def test_bulk_loading_stores_a_limited_number_an_hour_and_keeps_the_accident(server, call, monkeypatch):
    for module in (large_transactions, search):
        monkeypatch.setattr(module, "MAX_PER_HOUR", 3)
    hour = day(25).replace(minute=0)
    save(server, replace(transaction(25.001), time=hour))
    assert "busy hour" not in call("list_transactions", "main").err
    for number in range(2, 9):
        save(server, replace(transaction(25 + number / 1000, BATCH), time=hour.replace(minute=number)))
    said = call("list_transactions", "main")
    assert (LargeTransaction.objects.count(), "busy hour" in said.err) == (3, True)
    assert "deleted 1,204 rows from orders" in said.out


def test_list_transactions_filters_by_time_and_rows_and_refuses_bad_input(server, call, user):
    save(server, transaction(23), transaction(24, BATCH), transaction(25))

    def days(*arguments):
        found = call("list_transactions", "main", "--json", "--user", server.user.username, *arguments)
        return [each["time"] for each in found.objects]

    assert days("--since", f"{day(24)}") == [day(25).isoformat(), day(24).isoformat()]
    assert days("--until", f"{day(23.5)}") == [day(23).isoformat()]
    assert days("--min-rows", "5000") == [day(24).isoformat()]
    for bad in (
        ("--limit", "0"),
        ("--min-rows", "-1"),
        ("--min-rows", "9" * 30),
        ("--since", "recently"),
        ("--since", "now", "--until", "1 day ago"),
        ("--table", "x" * 10_000),
        ("--table", "a\0b"),
        ("--user", user.username),
    ):
        said = call("list_transactions", "main", "--user", server.user.username, *bad)
        assert (said.code, said.out) == (2, ""), bad


def test_search_of_an_unmounted_storage_is_refused_and_loses_no_wal(server, call, tmp_path):
    (tmp_path / "wal").rename(tmp_path / "unmounted")
    said = call("list_transactions", "main", "--min-rows", "1", "--since", f"{day(28)}")
    assert (said.code, stored.spans(server)) == (2, [(21.5, 30)])


def test_transactions_expire_with_their_wal(server):
    save(server, transaction(21.2), transaction(22))
    prune(server)
    assert [row.time for row in LargeTransaction.objects.all()] == [day(22)]


def test_import_ignores_malformed_transactions_of_a_manifest(server):
    file = WalFile(server=server)
    (entry,) = large_transactions.manifest_entries(file, [transaction(22).to_row(server)])
    (row,) = parse_transactions(server, {"transactions": [entry]})
    assert Transaction.from_row(row) == transaction(22)
    for bad in (None, "x", [1], [entry | {"xid": -1}], [entry | {"tables": [{"schema": 1}]}]):
        assert parse_transactions(server, {"transactions": bad}) == []
    assert parse_transactions(server, {}) == []


def test_server_page_keeps_an_accident_and_a_dropped_column_in_view_among_later_batches(server, superuser):
    column = DroppedColumn("Sales", f"<b>{MARK}", "a&b")
    save(server, transaction(21.2), transaction(22), transaction(23, (), dropped_columns=(column,)))
    purge = (TableCounts("public", "events", deleted=200),)
    save(server, *(transaction(24 + n / 100, purge if n % 2 else BATCH) for n in range(100)))
    client = browser(superuser)
    page = client.get(reverse("pitr-server", args=[server.pk])).content.decode()

    assert links(page, "Revert: deleted 1,204") == [
        {"server": str(server.pk), "transaction": str(transaction(22).id)}
    ]
    assert "Outside the recovery window" in page
    (link,) = links(page, "Bring back")
    assert link == {
        "server": str(server.pk),
        "at": (day(23) - timedelta(microseconds=1)).isoformat(),
        "source_database": "shop",
        "table": f'"Sales"."<b>{MARK}"',
        "column": "a&b",
    }
    assert f"<b>{MARK}" not in page
    assert re.search(r"window-transaction[^>]*><title>deleted 1,204 rows from orders", page)
    assert len(links(page, "Revert")) < 20
    everything = client.get(reverse("pitr-transactions", args=[server.pk])).content.decode()
    assert len(links(everything, "Revert")) == 102
    refused = client.post(reverse("pitr-transactions", args=[server.pk]), {"table": "nothing"})
    assert (refused.status_code, b"knows no table" in refused.content) == (400, True)


def test_server_page_offers_no_revert_for_a_repair_or_for_what_it_reverted(server, superuser):
    save(server, transaction(22), transaction(23, BATCH, by_pgbr=True))
    result = {"tables": [{"name": "public.orders", "inserted": 1204}]}
    repair = {"transaction": str(transaction(22).id), "result": result}
    source = {"recovery": {"server_id": str(server.pk)}, "repair": repair}
    times = dict.fromkeys(("created_at", "started_at", "completed_at"), day(23))
    job = RestoreJob.objects.create(user=superuser, mode="repair", status="completed", **source, **times)
    client, path = browser(superuser), reverse("pitr-transactions", args=[server.pk])
    page = client.get(path).content.decode()
    assert (links(page, "Revert"), f'{job.pk}/change/">Reverted' in page) == ([], True)
    RestoreJob.objects.update(repair=repair | {"keep_tables": ["lines"]})
    assert f'{job.pk}/change/">Partly reverted' in client.get(path).content.decode()
    RestoreJob.objects.update(repair=repair | {"result": {"tables": [{"name": "public.orders"}]}})
    assert len(links(client.get(path).content.decode(), "Revert")) == 1  # That job changed nothing.
    RestoreJob.objects.update(repair=repair, undone_at=day(24))
    assert len(links(client.get(path).content.decode(), "Revert")) == 1


@pytest.mark.slow
@pytest.mark.django_db(transaction=True)
def test_mass_change_is_not_sent_to_a_channel_for_another_database(shop, superuser, make_target, sink):
    server = protect(shop, superuser)
    for name, chosen in (("own", shop.pk), ("other", uuid4())):
        make_target(name, user=superuser, kinds=["mass_change"], chosen=[chosen])
    NotificationTarget.objects.update(since=timezone.now() - timedelta(hours=1))
    save(server, replace(transaction(22, (replace(ACCIDENT[0], most=True),)), time=timezone.now()))
    LargeTransaction.objects.update(streamed_at=Now())
    deliver()

    assert [each.path for each in sink.calls if json.loads(each.body)["type"] == "mass_change"] == ["/own"]


@pytest.mark.django_db(transaction=True)
def test_mass_change_is_sent_once_and_only_to_superusers_who_opted_in(server, superuser, make_target, sink):
    make_target("opted-in", user=superuser, kinds=["mass_change"])
    make_target("default", user=superuser, kinds=usual_kinds())
    make_target("ordinary", kinds=["mass_change"])
    most = (replace(ACCIDENT[0], most=True), ACCIDENT[1])
    start = timezone.now().replace(minute=0)
    NotificationTarget.objects.update(since=start - timedelta(hours=1))
    for at, tables in ((22, most), (23, most), (24, ACCIDENT)):
        save(server, replace(transaction(at, tables), time=start + timedelta(microseconds=at)))
    LargeTransaction.objects.update(streamed_at=Now())
    deliver()
    deliver()

    (sent,) = [each for each in sink.calls if json.loads(each.body)["type"] == "mass_change"]
    data = json.loads(sent.body)["data"]
    assert (sent.path, data["title"]) == ("/opted-in", "A transaction deleted most of public.orders")
    assert "1,204 rows deleted" in data["detail"]
    assert str(transaction(22).id) in data["detail"]
    assert data["url"].endswith(reverse("pitr-server", args=[server.pk]))
