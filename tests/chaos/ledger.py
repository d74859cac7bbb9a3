"""Self-verifying databases, whose content shows whether it is consistent and when it was current.

Each change is one numbered transaction that also records its time and a hash of all data. Any restored
snapshot can therefore be checked to be exactly the state after one change.
"""

from __future__ import annotations

import random
import threading
import time
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any

import psycopg

# The allowed delay between the time that a transaction records and the moment it becomes visible.
SLACK = timedelta(seconds=1)

GOODS = 1200
# About a kilobyte per row that compresses poorly, so that a dump takes a while.
TEXT = "(SELECT string_agg(md5(concat({id}, ' ', {version}, ' ', i)), '') FROM generate_series(1, 28) AS i)"
DIGEST = "(SELECT md5(string_agg(concat_ws(' ', id, version, text), '|' ORDER BY id)) FROM public.goods)"
SCHEMA = f"""
CREATE TABLE ledger (version bigint PRIMARY KEY, at timestamptz NOT NULL, digest text NOT NULL);
CREATE TABLE shop (name text NOT NULL);
CREATE TABLE goods (id int PRIMARY KEY, version bigint NOT NULL, text text NOT NULL);
CREATE INDEX goods_by_version ON goods (version);
INSERT INTO shop VALUES ('{{name}}');
INSERT INTO goods SELECT id, 1, {TEXT.format(id="id", version=1)} FROM generate_series(1, {GOODS}) AS id;
INSERT INTO ledger SELECT 1, clock_timestamp(), {DIGEST};
"""
CHANGES = (
    f"""UPDATE goods SET version = next.n, text = {TEXT.format(id="id", version="next.n")}
    FROM (SELECT max(version) + 1 AS n FROM ledger) AS next WHERE id % 60 = next.n % 60""",
    """INSERT INTO goods SELECT 100000 + n, n, md5(n::text)
    FROM (SELECT max(version) + 1 AS n FROM ledger) AS next""",
    "DELETE FROM goods WHERE id > 100000 AND version < (SELECT max(version) - 20 FROM ledger)",
    f"""INSERT INTO ledger SELECT n, clock_timestamp(), {DIGEST}
    FROM (SELECT max(version) + 1 AS n FROM ledger) AS next RETURNING version""",
)
LOOK = f"""
SELECT (SELECT string_agg(name, ',') FROM public.shop), version, at, digest, {DIGEST},
    (SELECT count(*) FROM public.ledger)
FROM public.ledger ORDER BY version DESC LIMIT 1
"""
EMPTY = """
SELECT NOT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
    WHERE n.nspname = 'public' AND c.relkind IN ('r', 'S'))
"""


class Torn(AssertionError):
    """The content does not match any state that a source database ever had."""


@dataclass(frozen=True)
class Snapshot:
    """The identity of a database's content: its source and the last change that it includes."""

    source: str
    version: int
    digest: str


@dataclass
class Source:
    """A source database that a background thread keeps changing.

    `url` may point to a proxy. `name` is recorded in the data to identify the source.
    """

    name: str
    url: str
    dice: random.Random
    pause: float = 1.0  # The average seconds between changes.
    seen_by: dict[int, datetime] = field(default_factory=dict)  # When each change was known to be committed.
    _done: threading.Event = field(default_factory=threading.Event)
    _thread: threading.Thread | None = None

    def create(self) -> None:
        with _session(self.url) as session:
            session.execute(SCHEMA.replace("{name}", self.name).encode())

    def start(self) -> None:
        self._thread = threading.Thread(target=self._run, name=f"changes of {self.name}", daemon=True)
        self._thread.start()

    def stop(self) -> None:
        self._done.set()
        if self._thread is not None:
            self._thread.join(60)

    def journal(self) -> dict[int, tuple[datetime, str]]:
        """Return the time and resulting hash of each change, by version."""
        with _session(self.url) as session:
            rows = session.execute("SELECT version, at, digest FROM ledger").fetchall()
        return {version: (at, digest) for version, at, digest in rows}

    def require(self, found: Snapshot, began: datetime, ended: datetime) -> None:
        """Assert that `found` was this database's content at some time between `began` and `ended`."""
        journal = self.journal()
        assert found.source == self.name, f"{found} is no content of {self.name}"
        if found.version not in journal or journal[found.version][1] != found.digest:
            raise Torn(f"{found} was never the content of {self.name}")
        assert journal[found.version][0] <= ended + SLACK, f"{found} is newer than the backup's end {ended}"
        if found.version + 1 in journal:
            replaced = self.seen_by.get(found.version + 1, journal[found.version + 1][0])
            assert replaced + SLACK >= began, f"{found} is older than the backup's start {began}"

    def _run(self) -> None:
        while not self._done.wait(self.dice.uniform(0, 2 * self.pause)):
            try:
                with _session(self.url) as session:
                    while not self._done.wait(self.dice.uniform(0, 2 * self.pause)):
                        self._change(session)
            except psycopg.Error:
                time.sleep(0.2)

    def _change(self, session: psycopg.Connection[tuple[Any, ...]]) -> None:
        with session.transaction():
            for statement in CHANGES:
                cursor = session.execute(statement.encode())
            (version,) = cursor.fetchone() or (0,)
        self.seen_by[version] = datetime.now(UTC)


def look(url: str) -> Snapshot | None:
    """Return the snapshot that the database contains, or None if it is empty.

    Raise `Torn` if the content is inconsistent, or `psycopg.Error` if it cannot be read.
    """
    with _session(url) as session:
        (empty,) = session.execute(EMPTY).fetchone() or (False,)
        if empty:
            return None
        try:
            row = session.execute(LOOK.encode()).fetchone()
        except (psycopg.errors.UndefinedTable, psycopg.errors.UndefinedColumn) as error:
            raise Torn(f"a part is missing: {error}") from error
    if row is None:
        raise Torn("no change is in the ledger")
    name, version, _, digest, found, count = row
    if digest != found or count != version:
        raise Torn(f"change {version} of {name} left {digest}, but here is {found} ({count} changes)")
    return Snapshot(name, version, digest)


def _session(url: str) -> psycopg.Connection[tuple[Any, ...]]:
    session = psycopg.connect(url, autocommit=True, application_name="shop", connect_timeout=10)
    # The test servers disable this, so a crash could lose commits that other sessions have already seen.
    session.execute("SET synchronous_commit = on")
    return session
