"""The WAL alone and a replay give the same bytes for random transactions.

BOTH_WAYS=30 compares that many in each test and major version, as `make repairs` does. pgbr connects as the
tables' owner, who is no superuser.
"""

import os
import subprocess
import sys
from collections import Counter
from random import Random

import psycopg
import pytest
from psycopg import sql

from jobs.connections.conninfo import conninfo_for
from jobs.databases.registration import register
from jobs.models import PitrServer
from jobs.pitr.transactions import TransactionId
from jobs.pitr.wal.wal_files import live_files
from jobs.pitr.windows import windows_of
from tests import workers
from tests.exact_values import session_at
from tests.jobs.pitr import sources
from tests.jobs.pitr.conftest import make_source as make_source
from tests.jobs.pitr.indexing import flushed_lsn
from tests.jobs.pitr.recovering import shared_source
from tests.jobs.pitr.sources import SHOP
from tests.jobs.pitr.streamed import run
from tests.jobs.pitr.streaming import streaming
from tests.jobs.repair.drawn import tables
from tests.jobs.repair.drawn.writer import Writer
from tests.jobs.repair.streamed import find_both_ways
from tests.jobs.repair.test_drawn_reverts import SETTINGS, SmallSource
from tests.jobs.row_history import audited
from tests.jobs.row_history.reading import history_of
from tests.servers import newer
from tests.upgrading.conftest import check_out as check_out
from tests.waiting import until

pytestmark = [
    pytest.mark.slow,
    pytest.mark.django_db(transaction=True),
    pytest.mark.parametrize("major", [18, *map(newer, (14, 15, 16, 17, 19))]),
]
COUNT = int(os.environ.get("BOTH_WAYS", "2"))
RELEASE = "ce3faa94"


def report(major, results):
    reasons = Counter(
        found.replay_notice.partition(" The replay downloads")[0] or "equal" for found in results
    )
    print(f"Both ways on PostgreSQL {major}: {dict(reasons)}")
    assert len(results) == COUNT
    assert reasons["equal"] >= COUNT / 2


def test_transactions_on_many_types_and_constraints(major, superuser, tmp_path):
    results = []
    with shared_source(major) as source:
        shop = SmallSource(source, superuser, tmp_path)
        shop.admin("GRANT pg_read_all_data TO app")
        with session_at(source.url(SHOP)) as session, session_at(source.url(SHOP)) as bystander:
            tables.create_tables(session)
            for name, value in SETTINGS.items():
                session.execute(f"ALTER DATABASE {SHOP} SET {name} = '{value}'")
            shop.back_up()
            for number in range(COUNT):
                random = Random(f"{major} {number}")  # noqa: S311
                writer = Writer(session, bystander, random, counting=False)
                writer.fill()
                shop.admin(random.choice(["SELECT", "CHECKPOINT"]))
                since = flushed_lsn(source)
                xid = writer.transaction(calm=False).xid
                results.append(shop.find_both_ways(shop.id_of(xid, since)))
    report(major, results)


def write_until(server, random, count):
    with psycopg.connect(server.url(SHOP), autocommit=True) as session:
        while session.execute("SELECT count(DISTINCT xid) FROM audit").fetchone()[0] < count:
            try:
                audited.run_transaction(session, random)
            except audited.EXPECTED:
                session.execute("ROLLBACK")
            run(server, random.choice(["SELECT"] * 6 + ["VACUUM items", "CHECKPOINT"]))


def test_latin1_wal_that_an_earlier_release_stored_from_a_standby_and_that_after_a_failover(
    major, make_source, superuser, check_out, start_worker, monkeypatch
):
    old_checkout = check_out(RELEASE)
    random = Random(major)  # noqa: S311
    primary = make_source(major)
    sources.configure(primary, max_prepared_transactions="2", wal_keep_size="1GB")
    primary.drop_database(SHOP)
    primary.execute(sql.SQL("CREATE DATABASE shop OWNER app TEMPLATE template0 ENCODING LATIN1 LOCALE 'C'"))
    large = f"UPDATE items SET body = 'é' || {audited.RANDOM_TEXT.format(n='id')} WHERE id % 20 = 0"
    run(primary, f"GRANT pg_read_all_data TO app; SET ROLE app; {audited.SCHEMA}; {large}; TRUNCATE audit")

    with sources.standby_of(primary) as standby:
        database = register(superuser, "shop", standby.url(SHOP), by=superuser)
        argv = [
            sys.executable,
            "manage.py",
            "enable_pitr",
            "shop",
            "--no-drills",
            "--user",
            superuser.username,
        ]
        subprocess.run(argv, cwd=old_checkout, env=workers.process_environment(), check=True)
        server = PitrServer.objects.get()
        with monkeypatch.context() as patch:
            patch.setattr(workers, "CHECKOUT", old_checkout)
            worker = start_worker(fork=False)
        until(lambda: windows_of(server), "the old release has opened a window")
        ((start,),) = run(primary, "SELECT clock_timestamp()")
        write_until(primary, random, COUNT // 2)
        stored = live_files(server).filter(end_lsn__gte=flushed_lsn(primary))
        until(stored.exists, "the old release has stored the WAL")
        worker.terminate()
        primary.stop()
        run(standby, "SELECT pg_promote()")
        run(standby, "CHECKPOINT")  # The history, which supplies the IDs, needs it.
        write_until(standby, random, COUNT)
        with streaming(server) as streamer:
            end = streamer.catch_up()
        history = history_of(server, database, "audit", since=start, until=end)
        ids = [TransactionId.parse(entry.transaction) for entry in history.entries]
        assert {one.timeline for one in ids} == {1, 2}
        report(major, [find_both_ways(server, [one], conninfo_for(database)) for one in ids])
