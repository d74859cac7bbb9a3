"""A client that keeps writing to a source, and records what the source has committed."""

import threading
from contextlib import suppress
from datetime import UTC, datetime

import psycopg

from tests.waiting import until


def ids(url: str, table: str) -> set[int]:
    with psycopg.connect(url) as conn:
        return {row[0] for row in conn.execute(f"SELECT id FROM {table}")}


class Ledger:
    """A thread that inserts numbered rows into a new table, one per commit, and survives outages.

    `acknowledged` maps each id to when its commit returned.
    """

    def __init__(self, url: str, table: str, padding: int = 100) -> None:
        self.url, self.table, self._padding = url, table, padding
        self.acknowledged: dict[int, datetime] = {}
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._write, daemon=True)

    def __enter__(self) -> Ledger:
        with psycopg.connect(self.url) as conn:
            conn.execute(f"CREATE TABLE {self.table} (id integer PRIMARY KEY, padding text)")
            conn.execute(f"ALTER TABLE {self.table} ALTER padding SET STORAGE EXTERNAL")
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        self._stop.set()
        self._thread.join()

    def wait_for(self, rows: int) -> None:
        """Wait until this many more rows are committed."""
        wanted = len(self.acknowledged) + rows
        until(lambda: len(self.acknowledged) >= wanted, f"{rows} more rows are in {self.table}")

    def commit_times(self) -> dict[int, datetime]:
        """Return the source's record of when each row was committed. It needs track_commit_timestamp."""
        with psycopg.connect(self.url) as conn:
            return dict(conn.execute(f"SELECT id, pg_xact_commit_timestamp(xmin) FROM {self.table}"))

    def _write(self) -> None:
        number = 0
        insert = f"INSERT INTO {self.table} VALUES (%s, repeat('x', %s))"
        while not self._stop.wait(0.02):
            with suppress(psycopg.Error), psycopg.connect(self.url, autocommit=True) as conn:
                while not self._stop.wait(0.01):
                    number += 1
                    conn.execute(insert, [number, self._padding])
                    self.acknowledged[number] = datetime.now(UTC)
