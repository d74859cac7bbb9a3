"""Continuous monitoring of the queue, the sessions in the targets, and two users' live pages.

`Watch.trouble` returns a message for each violation observed. The monitors survive any outage.
"""

from __future__ import annotations

import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

import psycopg

from tests.chaos.flows.scene import Scene
from tests.chaos.live import Live
from tests.workers import database_url

EACH, AGAIN = 0.1, 0.3  # Seconds between polls, and before reconnecting.
HELD = """
SELECT locked_by, queue, count(*) FROM job_queue WHERE status = 'active' GROUP BY 1, 2
"""
CLAIMS = "SELECT id, claim_id FROM job_queue WHERE claim_id IS NOT NULL"
# A job's queue row and history row are written in one transaction, so no snapshot may show them disagreeing.
APART = """
SELECT queued.id, queued.status, row.status
FROM job_queue AS queued JOIN (
    SELECT id, status FROM backup_jobs UNION ALL SELECT id, status FROM restore_jobs
    UNION ALL SELECT id, status FROM migration_jobs
) AS row ON row.id = queued.id
WHERE CASE queued.status WHEN 'pending' THEN row.status <> 'pending'
    WHEN 'active' THEN row.status NOT IN ('pending', 'running') ELSE row.status <> queued.status END
"""
SESSIONS = """
SELECT datname, application_name, pid, backend_start, backend_xid IS NOT NULL FROM pg_stat_activity
WHERE application_name LIKE 'pgbr/%%' AND backend_type = 'client backend' AND datname <> 'postgres'
AND datname <> ALL(%s)
"""
CLAIMED = "SELECT job_id, at FROM job_timeline WHERE event = 'claimed' ORDER BY id"
EXPIRED = "SELECT id FROM backup_jobs WHERE expired_at IS NOT NULL"


@dataclass(frozen=True)
class Session:
    """A job's session on a target server. `writes` is true if its transaction has written data."""

    job: UUID
    pid: int
    since: datetime
    writes: bool


Seen = tuple[str, frozenset[Session]]  # A database name and the sessions that were in it at the same time.


class Watch:
    """A context manager that monitors the run in background threads."""

    def __init__(self, scene: Scene, live: Live) -> None:
        self.scene, self.live = scene, live
        self.claims: dict[UUID, set[UUID]] = defaultdict(set)
        self.looks: Counter[str] = Counter()  # The number of polls, by server URL.
        self.seen_in_the_queue: set[str] = set()
        self._seen: set[Seen] = set()
        self._done = threading.Event()
        most = {worker.concurrency for worker in scene.stage.workers}
        self._most = max(most)
        self._sources = [source.name for source in scene.sources.values()]
        url = database_url()
        self._threads = [threading.Thread(target=self._looking, args=[url, self.look_at_queue], daemon=True)]
        for server in scene.stage.servers:
            arguments = [server.itself.superuser_url(), self.look_at_target]
            self._threads.append(threading.Thread(target=self._looking, args=arguments, daemon=True))

    def __enter__(self) -> Watch:
        for thread in self._threads:
            thread.start()
        self.live.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._done.set()
        self.live.stop()
        for thread in self._threads:
            thread.join(30)

    def trouble(self, session: psycopg.Connection[Any]) -> list[str]:
        """Return all violations observed. `session` is a connection to the metadata database."""
        claimed: dict[UUID, list[datetime]] = defaultdict(list)
        for job, at in session.execute(CLAIMED).fetchall():
            claimed[job].append(at)
        expired = expired_runs(session)
        return [
            *sorted(self.seen_in_the_queue),
            *two_writers(self._seen, claimed),
            *self._unknown_claims(claimed, expired),
        ]

    def _unknown_claims(self, claimed: dict[UUID, list[datetime]], expired: set[UUID]) -> Iterable[str]:
        for job, claims in self.claims.items():
            if len(claims) > len(claimed[job]) and job not in expired:
                yield f"job {job} had {len(claims)} claims, of which its timeline tells {len(claimed[job])}"

    def _looking(self, url: str, look: Callable[[psycopg.Connection[Any]], None]) -> None:
        while not self._done.is_set():
            try:
                with _connected(url) as session:
                    while not self._done.wait(EACH):
                        look(session)
                        self.looks[url] += 1
            except psycopg.OperationalError, psycopg.InterfaceError:
                self._done.wait(AGAIN)
            except Exception as error:
                self.seen_in_the_queue.add(f"a watch broke off: {error!r}")
                raise

    def look_at_queue(self, session: psycopg.Connection[Any]) -> None:
        for worker, queue, count in session.execute(HELD).fetchall():
            if count > self._most or f":{queue}:" not in worker:
                self.seen_in_the_queue.add(f"{worker} holds {count} jobs of the queue {queue}")
        for job, status, shown in session.execute(APART).fetchall():
            self.seen_in_the_queue.add(f"job {job} is {status} in the queue and {shown} in the history")
        for job, claim in session.execute(CLAIMS).fetchall():
            self.claims[job].add(claim)

    def look_at_target(self, session: psycopg.Connection[Any]) -> None:
        found: dict[str, set[Session]] = defaultdict(set)
        for database, name, pid, since, writes in session.execute(SESSIONS, [self._sources]).fetchall():
            with suppress(ValueError):
                found[database].add(Session(UUID(name.removeprefix("pgbr/")), pid, since, writes))
        self._seen |= {(name, frozenset(at_once)) for name, at_once in found.items() if len(at_once) > 1}


def expired_runs(session: psycopg.Connection[Any]) -> set[UUID]:
    """Return the backups that retention has reduced to a record without a timeline."""
    return {job for (job,) in session.execute(EXPIRED)}


def two_writers(seen: Iterable[Seen], claimed: dict[UUID, list[datetime]]) -> list[str]:
    """Return a message for each case of concurrent writers in one database.

    Either two jobs wrote at the same time, or an earlier attempt of a job was still connected while a later
    one wrote. `claimed` has each job's claim times in order.
    """
    found = set()
    for database, at_once in seen:
        writers = {session.job for session in at_once if session.writes}
        if len(writers) > 1:
            found.add(f"{', '.join(sorted(map(str, writers)))} wrote into {database} at once")
        for job in {session.job for session in at_once}:
            turns = [(_turn(one, claimed), one) for one in at_once if one.job == job]
            first = min(turn for turn, _ in turns)
            if any(turn > first and session.writes for turn, session in turns):
                found.add(f"an earlier run of job {job} was still in {database} when a later one wrote")
    return sorted(found)


def _turn(session: Session, claimed: dict[UUID, list[datetime]]) -> int:
    """Return the number of the job's attempt during which the session started."""
    return sum(at <= session.since for at in claimed[session.job])


def _connected(url: str) -> psycopg.Connection[Any]:
    return psycopg.connect(url, autocommit=True, application_name="watch", connect_timeout=5)
