"""The job log and the progress while pg_dump runs."""

from __future__ import annotations

import threading

import psycopg
import pytest

from jobs.backup import blocking_watch
from jobs.models import BackupJob
from jobs.runtime.progress_writer import RECENT_LINES, ByteMeter, LogTail
from tests.jobs.backup.conftest import NOISE_BYTES, Backups, Source
from tests.waiting import until


def test_job_log_shows_recent_pg_dump_output_while_running_and_keeps_it_afterwards(
    backups: Backups, noise: Source
) -> None:
    database = backups.register(noise.url, bandwidth_limit=NOISE_BYTES // 3)
    job_id = backups.order(database, {"compress": "none"})
    thread = backups.start()

    def told() -> str:
        row = BackupJob.objects.filter(id=job_id, status="running").first()
        return row.log if row and "dumping contents of table" in row.log else ""

    so_far = until(told, "the log has the tool's lines") or ""
    thread.join(60)
    row = BackupJob.objects.get(id=job_id)
    assert row.status == "completed"
    assert so_far.splitlines()[-1] in row.log
    assert len(so_far.splitlines()) <= RECENT_LINES


def test_log_tail_keeps_only_the_most_recent_lines() -> None:
    heard = LogTail()
    for number in range(RECENT_LINES + 5):
        heard.add(f"line {number}")
    lines = heard.text().splitlines()
    assert lines[:2] == ["… earlier lines omitted …", "line 5"]
    assert len(lines[1:]) == RECENT_LINES


def test_progress_follows_the_rows_of_a_table_that_compresses_very_well(backups, make_source, monkeypatch):
    """The dump is held after a megabyte of output, and the server says how far it has got by then."""
    total = 600_000
    source = make_source(
        17,
        f"""CREATE TABLE accounts AS SELECT n, left(md5(n::text), 12) AS code, ''::char(200) AS filler
        FROM generate_series(1, {total}) AS n; ANALYZE accounts""",
    )
    held, released = threading.Event(), threading.Event()
    add = ByteMeter.add

    def hold(meter, count):
        add(meter, count)
        if meter.bytes > 1_000_000:
            held.set()
            released.wait()

    def agrees():
        ((sent,),) = conn.execute(
            "SELECT tuples_processed FROM pg_stat_progress_copy WHERE datname = %s", [source.name]
        )
        shown = BackupJob.objects.get(id=job_id).progress or {}
        return sent > total / 10 and shown.get("share") == pytest.approx(sent / total, abs=0.02)

    monkeypatch.setattr(ByteMeter, "add", hold)
    monkeypatch.setattr(blocking_watch, "CHECK_SECONDS", 0.2)
    job_id = backups.order(backups.register(source.url))
    thread = backups.start()
    try:
        assert held.wait(60)
        with psycopg.connect(source.url, autocommit=True) as conn:
            until(agrees, "the progress is that of the rows")
    finally:
        released.set()
        thread.join(60)
    backups.assert_whole(BackupJob.objects.get(id=job_id))
