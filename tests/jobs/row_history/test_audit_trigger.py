"""A history agrees with an audit trigger. HISTORY_CHANGES sets the number of changes."""

import os
import signal
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from psycopg import sql

from jobs.catalog.encryption import set_encryption
from jobs.catalog.storages import default_storage
from jobs.databases.registration import register
from jobs.pitr.transactions import find_transaction
from jobs.row_history import matches
from pgbr.crypto import age
from pgbr.postgres.wal import heap_pages
from tests.jobs.pitr import sources
from tests.jobs.pitr.conftest import make_source as make_source
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import protect, streaming
from tests.jobs.row_history import audited
from tests.jobs.row_history.reading import history_of
from tests.seeds import SEED
from tests.servers import newer
from tests.waiting import until

pytestmark = [pytest.mark.slow, pytest.mark.django_db(transaction=True)]

CHANGES = int(os.environ.get("HISTORY_CHANGES", "2000"))
WRITERS = 3
COUNT = "SELECT count(*) FROM audit WHERE old IS NOT NULL OR verb <> 'UPDATE'"
CASES = [
    (18, "lz4", "replica"),
    newer(14, "on", "replica"),
    newer(15, "pglz", "logical"),
    newer(16, "off", "replica"),
    newer(17, "zstd", "logical"),
    newer(19, "lz4", "replica"),
]


def write_until(server, streamer, changes, then=lambda: None):
    def has_enough():
        streamer.claim.renew()
        if run(server, "SELECT last_value FROM audit_number_seq")[0][0] < changes:  # This is quicker.
            return False
        return run(server, COUNT)[0][0] >= changes

    done, url = Event(), server.superuser_url(sources.SHOP)
    with ThreadPoolExecutor(WRITERS) as pool:
        writers = [pool.submit(audited.write, url, f"{SEED} {changes} {n}", done) for n in range(WRITERS)]
        try:
            until(
                lambda: any(one.done() for one in writers) or has_enough(),
                "all is written",
                seconds=900,
            )
            then()
        finally:
            done.set()
    for writer in writers:
        writer.result()
    streamer.step()


def commit_prepared(server):
    for (name,) in run(server, "SELECT gid FROM pg_prepared_xacts"):
        run(server, f"COMMIT PREPARED '{name}'")


@pytest.mark.parametrize(("major", "compression", "level"), CASES)
def test_history_from_a_standby_matches_the_trigger_across_a_crash_and_a_failover(
    make_source, superuser, monkeypatch, major, compression, level
):
    monkeypatch.setattr(matches, "MAX_BYTES", 2**40)
    monkeypatch.setattr(heap_pages, "MAX_HELD_BYTES", 100_000)
    primary, key = make_source(major), age.generate_key()
    set_encryption(default_storage(), [age.public_key(key)], by=superuser)
    settings = {"track_commit_timestamp": "on", "max_prepared_transactions": "9", "wal_keep_size": "2GB"}
    sources.configure(
        primary, wal_compression=compression, wal_level=level, wal_retrieve_retry_interval="100", **settings
    )
    primary.drop_database(sources.SHOP)
    primary.execute(sql.SQL("CREATE DATABASE shop OWNER app TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'"))
    run(primary, audited.SCHEMA)

    with sources.standby_of(primary) as standby:
        database = register(superuser, "shop", standby.url(sources.SHOP), by=superuser)
        server = protect(database, superuser)
        ((start,),) = run(primary, "SELECT clock_timestamp()")
        with streaming(server) as streamer:
            write_until(primary, streamer, CHANGES // 3, then=primary.stop)
            primary.start()
            commit_prepared(primary)
            run(primary, "ALTER TYPE mood ADD VALUE 'böse'")
            until(lambda: len(run(standby, "TABLE pg_enum")) == 3, "the standby follows again")
            write_until(primary, streamer, CHANGES * 2 // 3, then=primary.stop)
            run(standby, "SELECT pg_promote()")
            commit_prepared(standby)
            write_until(standby, streamer, CHANGES)
            end = streamer.catch_up()
        expected = audited.audited_changes(standby.superuser_url(sources.SHOP))
        since = sorted(time for _, time, _, _ in expected)[len(expected) // 2]
        options = {"keys": [key], "until": end, "limit": 2 * len(expected)}
        whole = history_of(server, database, "items", since=start, **options)
        part = history_of(
            server, database, "items", ["price>50", "mood is null", "mood=böse"], since=since, **options
        )
        searched = history_of(server, database, "", search="GRÖSSE 1", since=start, **options)
        long = history_of(server, database, "", search="ÉÉÉ", since=start, **options)

    def is_selected(row):
        return row and float(row["price"] or 0) > 50 and row["mood"] in (None, "böse")

    print(f"{len(expected):,} changes in {len(whole.entries):,} transactions")
    assert len(expected) >= CHANGES
    audited.assert_lists(whole, expected)
    audited.assert_lists(
        part, [one for one in expected if one[1] >= since and any(map(is_selected, one[2:]))]
    )
    changed = [one for one in expected if one[2]]
    audited.assert_lists(searched, [one for one in changed if "Größe 1" in str(one[2:])])
    # The search need not see a long value that an update left as it was.
    for entry in long.entries:
        entry.changes[:] = [change for change in entry.changes if "body" in change.old]
        entry.counts.clear()
        entry.counts.update(Counter(change.kind for change in entry.changes))
    with_text = [one for one in changed if "ééé" in str(one[2:])]
    audited.assert_lists(long, [one for one in with_text if not one[3] or one[2]["body"] != one[3]["body"]])
    for entry, timeline in ((whole.entries[-1], 1), (whole.entries[0], 2)):
        found = find_transaction(server, entry.transaction, [key])
        assert (found.id.timeline, found.time) == (timeline, entry.time)


def test_old_rows_that_a_promoted_standby_did_not_log_are_reported(make_source, superuser):
    primary = make_source(18)
    sources.configure(primary, wal_keep_size="1GB", autovacuum="off")
    run(primary, "CREATE TABLE notes (id int)", "CREATE TABLE pages (id int, body text)")
    run(primary, "ALTER TABLE pages ALTER body SET STORAGE EXTERNAL")
    with sources.standby_of(primary) as standby:
        database = register(superuser, "shop", standby.url(sources.SHOP), by=superuser)
        server = protect(database, superuser)
        ((pid,),) = run(standby, "SELECT pid FROM pg_stat_activity WHERE backend_type = 'checkpointer'")
        with streaming(server) as streamer:
            os.kill(pid, signal.SIGSTOP)  # as if it were busy
            try:
                run(primary, "INSERT INTO notes VALUES (1); INSERT INTO pages VALUES (1, repeat('a', 5000))")
                run(primary, "CHECKPOINT", "UPDATE pages SET id = 2")
                until(lambda: run(standby, "SELECT id FROM pages") == [(2,)], "the standby has replayed it")
                run(standby, "SELECT pg_promote()", "DELETE FROM notes; UPDATE pages SET body = NULL")
            finally:
                os.kill(pid, signal.SIGCONT)
            end = streamer.catch_up()
        for table in ("pages", "notes"):
            history = history_of(server, database, table, until=end)
            assert ["failover" in gap.reason for gap in history.gaps] == [True], history.notes
