"""Transactions are listed and searched for in WAL that the real receiver stored."""

from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta

import psycopg
import pytest
from django.db import connection
from django.urls import reverse

from dashboard.api import pitr_schemas
from jobs.catalog.encryption import set_encryption
from jobs.catalog.storages import default_storage, store_for
from jobs.errors import NotFound
from jobs.models import CatalogNames, LargeTransaction, PitrServer, WalFile
from jobs.pitr.streaming import monitor
from jobs.pitr.transactions import find_transaction, scan, search, summary
from jobs.pitr.wal.wal_files import fetch_wal
from jobs.pitr.windows import plan_recovery
from jobs.times import parse_time
from pgbr.crypto import age
from pgbr.postgres.wal.target import find_stop
from tests.dashboard.api.conftest import client_for, refusal
from tests.dashboard.management.conftest import call as call
from tests.dashboard.pages.conftest import browser
from tests.jobs.pitr import sources
from tests.jobs.pitr.importing import lose_metadata, run_import
from tests.jobs.pitr.indexing import MAJORS, tools_of
from tests.jobs.pitr.streamed import SEGMENT, fill_segments, run
from tests.jobs.pitr.streaming import protect, streaming
from tests.waiting import until

pytestmark = pytest.mark.django_db(transaction=True)
TABLES = """
CREATE TABLE orders (id int PRIMARY KEY, note text); INSERT INTO orders SELECT generate_series(1, 1000);
CREATE SCHEMA "Sales"; CREATE TABLE "Sales".visits (id int); CREATE TABLE quiet (id int)
"""


@pytest.fixture(autouse=True)
def short_margin(monkeypatch):
    monkeypatch.setattr(monitor, "COMMIT_MARGIN", timedelta(0))


@pytest.fixture
def source(make_source, request):
    server = make_source(getattr(request, "param", 17))
    run(server, TABLES)
    return server


def changes(said):
    assert said.code == 0, said.err
    return [[tuple(table.values()) for table in each["tables"]] for each in said.objects]


def now(source):
    return run(source, "SELECT clock_timestamp()::text")[0][0]


@pytest.mark.parametrize("source", MAJORS, indirect=True)
def test_small_transactions_are_found_by_table_and_time_in_encrypted_wal(
    source, shop, superuser, call, tmp_path, monkeypatch
):
    key_file = tmp_path / "key"
    key_file.write_text(key := age.generate_key())
    set_encryption(default_storage(), [age.public_key(key)], by=superuser)
    server = protect(shop, superuser)
    with streaming(server) as streamer:
        run(source, "UPDATE orders SET note = 'secret' WHERE id = 1", "VACUUM FULL orders")
        middle = now(source)
        run(source, 'DELETE FROM orders WHERE id = 2; INSERT INTO "Sales".visits VALUES (1), (2)')
        run(source, "DELETE FROM orders WHERE id > 800")
        streamer.catch_up()
    updated, large = [("public.orders", 0, 1, 0)], [("public.orders", 0, 0, 200)]
    mixed = [("public.orders", 0, 0, 1), ("Sales.visits", 2, 0, 0)]

    def listed(*arguments):
        return call("list_transactions", "shop", "--json", "--key-file", str(key_file), *arguments)

    assert changes(call("list_transactions", "shop", "--json", "--since", middle)) == [large]
    assert "--key-file" in call("list_transactions", "shop", "--table", "orders").err
    said = listed("--table", "orders")
    assert (changes(said), "Searched the WAL from" in said.err) == ([large, mixed, updated], True)
    assert "begun before" not in said.err
    assert changes(listed("--table", '"Sales".visits')) == [mixed]
    assert changes(listed("--table", "public.orders", "--until", middle)) == [updated]
    assert changes(listed("--min-rows", "3", "--since", middle)) == [large, mixed]
    assert changes(listed("--table", "quiet")) == []
    assert "knows no table 'order'" in listed("--table", "order").err
    limited = listed("--min-rows", "1", "--limit", "2")
    assert (changes(limited), "Only the newest 2" in limited.err) == ([large, mixed], True)

    small = said.objects[1]
    assert find_transaction(server, small["id"], [key]).as_dict() == small
    with pytest.raises(NotFound):
        find_transaction(server, small["id"] + "0", [key])

    api, path = client_for(superuser), "/pitr/servers/shop/transactions"
    found = api.post(f"{path}/search", {"table": "orders", "limit": 2, "private_key": key}).json()
    assert (found["items"], pitr_schemas.FoundTransactions(**found).complete) == (said.objects[:2], False)
    assert api.get(path).json()["items"][0] == said.objects[0]
    assert refusal(api.post(f"{path}/search", {"since": "recently"})) == (422, "invalid_value", "since")
    form = {"table": "visits", "min_rows": "1", "private_key": key}
    page = browser(superuser).post(reverse("pitr-transactions", args=[server.pk]), form).content.decode()
    assert "deleted 1 row from orders; inserted 2 rows into Sales.visits" in page
    assert (f"transaction={small['id']}" in page, key in page) == (True, False)

    # An earlier release stored neither transactions nor the names of columns.
    LargeTransaction.objects.all().delete()
    for row in CatalogNames.objects.all():
        row.relations.pop("columns", None)
        row.save()
    assert listed("--table", "orders").objects == said.objects
    monkeypatch.setattr(search, "MAX_BYTES", 1)
    assert "Search a shorter period" in listed("--table", "orders").err


def test_search_by_table_names_only_its_transactions_and_points_to_the_history(
    source, shop, superuser, call, monkeypatch
):
    with streaming(protect(shop, superuser)) as streamer:
        run(source, *(f"UPDATE orders SET note = 'x' WHERE id = {n}" for n in range(1, 300)))
        run(source, "DELETE FROM orders WHERE id = 1; INSERT INTO quiet VALUES (1)")
        streamer.catch_up()
    named, describe = [], search.Namer.describe
    monkeypatch.setattr(search.Namer, "describe", lambda *given: named.append(1) or describe(*given))

    said = call("list_transactions", "shop", "--table", "quiet", "--json")

    assert changes(said) == [[("public.orders", 0, 0, 1), ("public.quiet", 1, 0, 0)]]
    assert len(named) < 30
    monkeypatch.setattr(search, "MAX_BYTES", 1)
    assert "history`, which runs on a worker" in call("list_transactions", "shop", "--table", "quiet").err


def test_transactions_that_span_segments_and_a_restart_of_streaming_are_counted_exactly(
    source, shop, superuser, call, monkeypatch
):
    server, url = protect(shop, superuser), source.superuser_url(sources.SHOP)
    with psycopg.connect(url) as large, psycopg.connect(url) as small:
        with streaming(server) as streamer:
            large.execute("DELETE FROM orders WHERE id <= 150")
            small.execute("INSERT INTO quiet VALUES (1)")
            fill_segments(source, 3)
            large.execute("DELETE FROM orders WHERE id <= 170")
            run(source, "CHECKPOINT")
            streamer.catch_up()
        large.execute("DELETE FROM orders WHERE id <= 175")
        since = now(source)
    with streaming(server) as streamer:
        streamer.catch_up()

    (found,) = call("list_transactions", "shop", "--json", "--since", since).objects
    assert (found["tables"][0]["deleted"], found["exact"]) == (175, True)
    search_small = ("list_transactions", "shop", "--json", "--since", since, "--table", "quiet")
    assert changes(call(*search_small)) == [[("public.quiet", 1, 0, 0)]]
    monkeypatch.setattr(scan, "LOOKBACK_BYTES", (SEGMENT,))
    said = call(*search_small)
    assert (said.objects, "2 of the period's transactions may have begun before" in said.err) == ([], True)


def test_list_waits_for_a_dropped_column_whose_time_stops_before_the_drop_and_survives_an_import(
    source, shop, superuser, call, tmp_path
):
    def list_in_thread():
        try:
            return call("list_transactions", "shop", "--json")
        finally:
            connection.close()

    server = protect(shop, superuser)
    with streaming(server) as streamer, ThreadPoolExecutor(1) as pool:
        streamer.catch_up()
        run(source, "UPDATE orders SET note = 'x'", "ALTER TABLE orders DROP note")
        streamer.claim.renew()
        listing = pool.submit(list_in_thread)
        until(lambda: streamer.claim.renew() and streamer.step() and listing.done(), "the command ends")
        fill_segments(source, 1)  # The whole segment replaces its parts and their manifests.
        streamer.catch_up()
    drop, update = listing.result().objects[:2]
    (column,) = drop["dropped_columns"]
    assert (column["table"], column["column"], drop["tables"]) == ("public.orders", "note", [])
    assert "dropped_columns" not in update
    assert "dropped column note of orders" in call("list_transactions", "shop").out
    assert call("list_recovery_points", "shop", "--json").objects == []

    plan = plan_recovery(server, at=(at := parse_time(column["at"])))
    fetch_wal(server, plan.files, tmp_path / "wal")
    positions = {"start_lsn": plan.base.start_lsn, "consistent_lsn": plan.base.end_lsn}
    stop = find_stop(
        tools_of(source), [tmp_path / "wal"], scratch=tmp_path, segment_bytes=SEGMENT, at=at,
        end_lsn=plan.records_end_lsn, **positions,
    )  # fmt: skip
    commits = [find_transaction(server, each["id"]).id.commit_lsn for each in (update, drop)]
    assert commits[0] <= stop.lsn < commits[1]

    for part in WalFile.objects.exclude(delete_after=None):
        for suffix in ("", ".json"):
            store_for(server.storage).delete(part.storage_key + suffix)
    lose_metadata()
    run_import(server)
    name = PitrServer.objects.get(folder=server.folder).name
    assert call("list_transactions", name, "--json").objects[:2] == [drop, update]
    said = call("list_transactions", name, "--json", "--table", "orders")
    assert (said.objects, "could not read the table names" in said.err) == ([drop, update], True)
    assert not LargeTransaction.objects.exclude(streamed_at=None)  # They cause no notification.


def test_transaction_is_found_by_each_of_its_many_tables(source, shop, superuser, call, monkeypatch):
    monkeypatch.setattr(summary, "MAX_STORED_TABLES", 200)
    tables = [f"tenant_{number}" for number in range(250)]
    run(source, ";".join(f"CREATE TABLE {table} (id int)" for table in tables))
    with streaming(protect(shop, superuser)) as streamer:
        run(source, ";".join(f"INSERT INTO {table} VALUES (1)" for table in tables))
        streamer.catch_up()
    for table in (tables[0], tables[-1]):
        said = call("list_transactions", "shop", "--table", table, "--json")
        assert changes(said) == [[(f"public.{name}", 1, 0, 0) for name in tables]]
