"""The round trips that a backup adds to those of pg_dump, each of which counts for a distant database."""

from contextlib import nullcontext

import psycopg
import pytest

from jobs.backup.dump import Dump
from pgbr.postgres.client.connection.session import read_rows
from pgbr.postgres.client.errors import QueryFailed
from tests.delaying_proxy import DelayingProxy


def test_pg_dump_starts_after_few_round_trips(backups, shop, monkeypatch):
    counts = []
    run = Dump.run

    def count_and_run(dump, sink):
        counts.append(proxy.round_trips)
        run(dump, sink)

    monkeypatch.setattr(Dump, "run", count_and_run)
    # Other tests change this server's roles, and pg_dumpall's round trips grow with their number.
    monkeypatch.setattr("jobs.backup.processor.current_globals", lambda *_: (b"", None))
    monkeypatch.setattr("jobs.backup.processor.watch_locks", lambda *_: nullcontext())
    monkeypatch.setattr("jobs.backup.processor.watch_blocking", lambda *_: nullcontext())
    with DelayingProxy(shop.server.port, 0) as proxy:
        row = backups.take(shop.url.replace(f":{shop.server.port}/", f":{proxy.port}/"), {})
    backups.assert_whole(row)
    assert 10 < counts[0] <= 25


@pytest.mark.parametrize("standard_strings", ["on", "off"])
def test_a_single_query_has_the_safeguards_of_a_transaction_and_leaves_no_setting(shop, standard_strings):
    settings = "SELECT current_setting('search_path'), current_setting('statement_timeout')"
    with psycopg.connect(shop.url, autocommit=True) as conn:
        conn.execute(f"SET standard_conforming_strings = {standard_strings}")
        before = conn.execute(settings).fetchall()
        assert read_rows(conn, rf"{settings}, 'a\_%%'", []) == [('""', "1min", r"a\_%")]
        with pytest.raises(QueryFailed, match="read-only transaction"):
            read_rows(conn, "DELETE FROM public.orders RETURNING n")
        with pytest.raises(QueryFailed, match="timeout"):
            read_rows(conn, "SELECT pg_sleep(30)", setup="SET LOCAL statement_timeout = 10")
        assert conn.execute(settings).fetchall() == before
