"""A streamed server with a given amount of pgbench's WAL, and a quiet table beside pgbench's own."""

from __future__ import annotations

import subprocess
import time
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

import psycopg

from bench.instance import Instance
from bench.processes import MB

SCALE, CLIENTS = 20, 2
POLL_SECONDS = 0.5
QUIET_BYTES = 10 * MB  # of WAL between two updates of the quiet table
CREATE = """
CREATE TABLE plans (id int PRIMARY KEY, name text);
INSERT INTO plans SELECT id, 'pro' FROM generate_series(1, 10000) AS id
"""
POSITION = "SELECT (pg_current_wal_insert_lsn() - '0/0')::bigint, clock_timestamp()"


@dataclass(frozen=True)
class Mark:
    """A position in the WAL and its time. The quiet table's rows up to `updates` were updated before it."""

    lsn: int
    time: datetime
    updates: int


def _pipelined_script(pgbench: Path, folder: Path) -> Path:
    """Write pgbench's own transaction so that it takes one round trip. That gives the same WAL sooner."""
    shown = subprocess.run([pgbench, "--show-script=tpcb-like"], check=True, capture_output=True, text=True)
    path = folder / "pgbench.sql"
    path.write_text(shown.stderr.replace("BEGIN;", "\\startpipeline\nBEGIN;") + "\\endpipeline\n")
    return path


def write_wal(instance: Instance, url: str, programs: Path, sizes: Sequence[int]) -> list[Mark]:
    """Return the start of pgbench's WAL, and the end of each size in MB. The server keeps all of it."""
    pgbench = programs / "pgbench"
    subprocess.run([pgbench, "--initialize", f"--scale={SCALE}", url], check=True, capture_output=True)
    with psycopg.connect(url, autocommit=True) as conn:
        conn.execute(CREATE)
        conn.execute(f"ALTER SYSTEM SET wal_keep_size = '{max(sizes) + 2000}MB'")
        conn.execute("ALTER SYSTEM SET full_page_writes = on")
        conn.execute("SELECT pg_reload_conf()")
        instance.protect(url)
        ((lsn, now),) = conn.execute(POSITION)
        marks, updates = [Mark(lsn, now, 0)], 0
        options = [f"--client={CLIENTS}", "--protocol=prepared", "--no-vacuum", "--time=86400"]
        options += [f"--scale={SCALE}", f"--file={_pipelined_script(pgbench, instance.home)}"]
        with subprocess.Popen([pgbench, *options, url], stdout=subprocess.DEVNULL) as load:
            try:
                for size in sizes:
                    while lsn - marks[0].lsn < size * MB:
                        if load.poll() is not None:
                            raise SystemExit("pgbench has failed.")
                        if lsn - marks[0].lsn >= updates * QUIET_BYTES:
                            updates += 1
                            conn.execute("UPDATE plans SET name = 'free' WHERE id = %s", [updates])
                        time.sleep(POLL_SECONDS)
                        ((lsn, now),) = conn.execute(POSITION)
                    marks.append(Mark(lsn, now, updates))
            finally:
                load.terminate()
    return marks
