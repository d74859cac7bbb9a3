"""Finding a transaction's rows as part of a real repair job."""

import re
import signal
from functools import partial
from pathlib import Path

import pytest
from django.conf import settings

from jobs import services
from jobs.pitr.transactions import TransactionId
from jobs.repair.sources.from_transaction.changes import transaction_changes
from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.postgres.servers import postmaster
from pgbr.postgres.servers.os_user import server_account
from pgbr.postgres.wal.lsn import parse_lsn
from tests.dashboard.management.conftest import call as call
from tests.jobs.pitr.indexing import flushed_lsn
from tests.jobs.repair.ordering import finished
from tests.jobs.repair.ordering import source as source
from tests.jobs.repair.ordering import streamed as streamed
from tests.jobs.repair.streamed import waldump
from tests.waiting import until

pytestmark = pytest.mark.slow
UPDATE = "UPDATE orders SET note = 'wrong'"


def test_a_repair_and_its_undo_are_refused_with_the_advice_to_undo(streamed):
    def assert_last_write_is_refused():
        (xid,) = streamed.run("SELECT DISTINCT xmin::text::bigint FROM orders")
        lines = waldump(streamed, since, "Transaction")
        (lsn, top) = next(
            (found[2], int(found[1]))
            for found in re.finditer(r"tx: +(\d+), lsn: ([^,]+), .*desc: COMMIT .*", lines)
            if xid == int(found[1]) or re.search(rf"subxacts:[ \d]* {xid}\b", found[0])
        )
        transaction = TransactionId(1, parse_lsn(lsn), top)
        streamed.store()
        with (
            scratch.make_temporary_directory("repair") as folder,
            pytest.raises(JobFailed, match=r"pgbr's own repairs.* undo`"),
        ):
            transaction_changes(None, streamed.server, [transaction], (), folder, JobControl())

    mistake, since = streamed.mistake(UPDATE), flushed_lsn(streamed.source)
    row = finished(streamed.revert(mistake))
    assert_last_write_is_refused()
    services.undo(row, by=streamed.user)
    assert_last_write_is_refused()


def test_worker_killed_with_a_server_and_its_copy_leaves_neither(streamed, start_worker, tmp_path):
    streamed.revert(streamed.mistake(UPDATE))
    streamed.run("VACUUM FULL orders")  # Only a replay makes a copy.
    paused = tmp_path / "paused"
    worker = start_worker(
        "--queue", "restore", DJANGO_SETTINGS_MODULE="tests.settings_pausing", PAUSE_FILE=paused,
        PAUSE_AT="before jobs.repair.sources.from_transaction.with_replay.row_versions.RowReader.read",
    )  # fmt: skip
    until(paused.exists, "the old rows are about to be read")
    (copy,) = Path(settings.SCRATCH_FOLDER).glob("*/server/spare")
    data = copy.with_name("data")
    serving = partial(postmaster.is_serving, postmaster.read_pid_file(data).pid, data, server_account())
    assert serving()

    worker.signal(signal.SIGKILL, worker.python_pids())

    until(lambda: not serving(), "the temporary server has exited")
    until(lambda: scratch.sweep_orphans() >= 0 and not copy.parents[1].exists(), "the directory is swept")


def test_period_that_ends_with_latest_warns_if_streaming_has_stopped(streamed, call):
    (before,) = streamed.run("SELECT clock_timestamp()")
    streamed.mistake("DELETE FROM orders")
    streamed.server.enabled = False
    streamed.server.save()
    said = call("enqueue_repair", "shop", f"--at={before}", "--until=latest", "--table=orders", "--preview")
    assert said.code == 0, said.err
    assert "does not stream the server" in said.err
