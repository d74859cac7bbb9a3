"""Simulates a worker of pgbr's first version by running the same SQL statements.

The statements are from commit f5d72b4, with its ORM queries written out as SQL. Do not change them.
"""

from __future__ import annotations

import threading
import time
import uuid
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

import psycopg
from psycopg.rows import dict_row

MIGRATIONS = [("jobs", "0003_triggers_and_foreign_keys"), ("schedules", "0002_foreign_keys")]

ENQUEUE = """
INSERT INTO job_queue (id, queue, user_id, payload, status, attempts, max_attempts, stalls)
VALUES (%(id)s, 'backup', %(user)s, '{"database_name": "shop", "flags": {}}', 'pending', 0, 1, 0)
"""
CLAIM = """
WITH due AS MATERIALIZED (
    SELECT id
    FROM job_queue
    WHERE queue = %(queue)s AND status = 'pending' AND run_at <= now()
    ORDER BY run_at, created_at
    LIMIT %(slots)s
    FOR UPDATE SKIP LOCKED
), claimed AS (
    UPDATE job_queue AS job
    SET status = 'active',
        claim_id = gen_random_uuid(),
        locked_by = %(worker)s,
        locked_at = now(),
        heartbeat_at = now(),
        attempts = job.attempts + 1
    FROM due
    WHERE job.id = due.id
    RETURNING job.id, job.queue, job.user_id, job.payload, job.claim_id, job.attempts, job.max_attempts,
              job.stalls, job.schedule_id, job.slot, job.created_at, job.run_at
), line AS (
    INSERT INTO job_timeline (job_id, event, attempt, worker)
    SELECT id, 'claimed', attempts, %(worker)s FROM claimed
)
SELECT id, queue, user_id, payload, claim_id, attempts, max_attempts, stalls, schedule_id, slot, created_at
FROM claimed
ORDER BY run_at, created_at
"""
HEARTBEAT = """
WITH held AS MATERIALIZED (
    SELECT id
    FROM job_queue
    WHERE claim_id = ANY(%(claims)s) AND status = 'active'
    ORDER BY id
    FOR UPDATE
)
UPDATE job_queue AS job
SET heartbeat_at = now()
FROM held
WHERE job.id = held.id
RETURNING job.claim_id, job.cancel_requested_at IS NOT NULL AS cancelled
"""
LOCK_HELD = """
SELECT status, cancel_requested_at IS NOT NULL AS cancelled
FROM job_queue
WHERE id = %(id)s AND claim_id = %(claim_id)s
FOR UPDATE
"""
START = """
INSERT INTO backup_jobs (id, user_id, created_at, status, flags, progress, log, warnings, error, started_at,
    completed_at, database_id, database_name, schedule_id, slot, storage_key, size, sha256, manifest,
    pinned, trashed_at)
VALUES (%(id)s, %(user_id)s, %(created_at)s, 'running', '{}', NULL, '', '[]', NULL, statement_timestamp(),
    NULL, NULL, 'shop', %(schedule_id)s, %(slot)s, NULL, NULL, NULL, NULL, false, NULL)
"""
FINISH = """
UPDATE job_queue
SET status = %(status)s, last_error = %(error)s, completed_at = now()
WHERE id = %(id)s AND claim_id = %(claim_id)s AND status = 'active'
"""
FINALISE = """
UPDATE backup_jobs
SET status = %(status)s, error = %(error)s, completed_at = statement_timestamp(), storage_key = 'shop/1.dump',
    size = 1, sha256 = 'ab'
WHERE id = %(id)s
"""
NOTE = """
INSERT INTO job_timeline (job_id, at, event, attempt, worker, detail)
VALUES (%(id)s, statement_timestamp(), %(status)s, 1, 'first', '')
"""


@dataclass
class FirstWorker:
    """Repeatedly enqueues a job, claims it, sends a heartbeat and finishes it."""

    url: str
    user: int
    done: list[uuid.UUID] = field(default_factory=list)
    error: Exception | None = None

    def __post_init__(self) -> None:
        self._stop = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Stop the thread and raise any error that occurred in it."""
        self._stop.set()
        self._thread.join(120)
        if self.error:
            raise self.error

    def has_done(self, more: int, since: int) -> bool:
        if self.error:
            raise self.error
        return len(self.done) >= since + more

    def _run(self) -> None:
        try:
            with psycopg.connect(self.url, autocommit=True, row_factory=dict_row) as session:
                while not self._stop.is_set():
                    _retry_on_deadlock(session.execute, ENQUEUE, {"id": uuid.uuid4(), "user": self.user})
                    wanted = {"queue": "backup", "slots": 5, "worker": "first"}
                    for job in _retry_on_deadlock(session.execute, CLAIM, wanted):
                        _retry_on_deadlock(self._start, session, job)
                        _retry_on_deadlock(self._finish, session, job)
                    time.sleep(0.05)
        except (psycopg.Error, AssertionError) as error:
            self.error = error

    def _start(self, session: psycopg.Connection[dict[str, Any]], job: dict[str, Any]) -> None:
        with session.transaction():
            assert session.execute(LOCK_HELD, job).fetchone() == {"status": "active", "cancelled": False}
            session.execute(START, job)

    def _finish(self, session: psycopg.Connection[dict[str, Any]], job: dict[str, Any]) -> None:
        assert session.execute(HEARTBEAT, {"claims": [job["claim_id"]]}).fetchone()
        verdict = job | {"status": "completed", "error": None}
        with session.transaction():
            session.execute(LOCK_HELD, job)
            assert session.execute(FINISH, verdict).rowcount == 1
            assert session.execute(FINALISE, verdict).rowcount == 1
            session.execute(NOTE, verdict)
        self.done.append(job["id"])


def _retry_on_deadlock(step: Callable[..., Any], *arguments: Any) -> Any:
    """Call `step`, retrying after a deadlock.

    Either side can lose a deadlock with `migrate`. The first version retries, as it does after an outage.
    """
    while True:
        with suppress(psycopg.errors.DeadlockDetected):
            return step(*arguments)
