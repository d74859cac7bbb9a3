"""The queue's raw SQL statements.

All times come from the database's clock, and every write that a worker makes about a job names its claim.

The first part of the module builds the INSERT of a job's history row, which the claim statement embeds.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache

from jobs.models.queue import UNCHECKED
from jobs.models.unfinished import unfinished_sql

HISTORY_TABLES = {"backup": "backup_jobs", "restore": "restore_jobs", "migration": "migration_jobs"}
JOB_COLUMNS = (
    "id, queue, kind, user_id, payload, claim_id, attempts, max_attempts, stalls, schedule_id, slot, "
    "created_at"
)
UUID_PATTERN = "^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$"


def start_history_sql(queue: str, jobs: str) -> str:
    """Return SQL that creates or resets a running history row for every job in `jobs`.

    `jobs` is an SQL relation with the columns of job_queue. Payload values that are missing or have the wrong
    type are left empty, so that a job with an invalid payload still gets a row to report its failure. When a
    job is claimed again, the previous attempt's error, progress, log and warnings are cleared. The warnings
    stay if that attempt reached the swap, because they describe the database that it may have put in place.
    """
    values, joined = _COLUMNS_AND_JOINS[queue]
    table = HISTORY_TABLES[queue]
    warnings = "'[]'"
    if queue != "backup":
        warnings = f"CASE WHEN {table}.landed_oid IS NULL THEN '[]' ELSE {table}.warnings END"
    return f"""
    INSERT INTO {table} ({", ".join(values)})
    SELECT {", ".join(values.values())}
    FROM {jobs} AS job {" ".join(joined)}
    ON CONFLICT (id) DO UPDATE
    SET status = 'running', started_at = statement_timestamp(), completed_at = NULL,
        error = NULL, progress = NULL, log = '', warnings = {warnings}
    """  # noqa: S608  # built only from the constants below


def _payload_uuid(key: str) -> str:
    return f"CASE WHEN job.payload ->> '{key}' ~* '{UUID_PATTERN}' THEN (job.payload ->> '{key}')::uuid END"


def _payload_text(key: str) -> str:
    return f"CASE jsonb_typeof(job.payload -> '{key}') WHEN 'string' THEN job.payload ->> '{key}' ELSE '' END"


def _join_owned(table: str, key: str, name: str) -> str:
    """Return a LEFT JOIN, aliased `name`, to the row in payload[key] if the job's owner owns it."""
    return f"LEFT JOIN {table} AS {name} ON {name}.id = {_payload_uuid(key)} AND {name}.user_id = job.user_id"


def _database_name(database: str, key: str) -> str:
    """Return SQL for a database's current name, or the name in the payload if it was deleted."""
    return f"left(COALESCE({database}.name, {_payload_text(key)}), 100)"


_COMMON_COLUMNS: Mapping[str, str] = {
    "id": "job.id",
    "kind": "job.kind",
    "user_id": "job.user_id",
    "created_at": "job.created_at",
    "status": "'running'",
    "started_at": "statement_timestamp()",
    "flags": "CASE jsonb_typeof(job.payload -> 'flags') WHEN 'object' THEN job.payload -> 'flags' "
    "ELSE '{}' END",
    "log": "''",
    "warnings": "'[]'::jsonb",
}
_BACKUP_COLUMNS: Mapping[str, str] = {
    "database_id": "database.id",
    "database_name": _database_name("database", "database_name"),
    "schedule_id": "job.schedule_id",
    # If another row already has this scheduled time, store NULL: the unique constraint would otherwise reject
    # the whole row.
    "slot": "CASE WHEN NOT EXISTS (SELECT FROM backup_jobs AS other WHERE other.id <> job.id "
    "AND other.schedule_id = job.schedule_id AND other.slot = job.slot) THEN job.slot END",
    "late": "COALESCE(job.payload -> 'late' = 'true', false)",
    "pinned": "COALESCE(job.payload -> 'pin' = 'true', false)",
    "label": f"left({_payload_text('label')}, 100)",
    "trash_reason": "''",
}
_TARGET_COLUMNS: Mapping[str, str] = {
    "mode": f"left({_payload_text('mode')}, 20)",
    "target_name": _payload_text("target_name"),
}
_RESTORE_COLUMNS: Mapping[str, str] = {
    "database_id": "database.id",
    "database_name": _database_name("database", "database_name"),
    "backup_id": "backup.id",
    "upload_id": "upload.id",
    "source_name": _payload_text("source_name"),
}
_MIGRATION_COLUMNS: Mapping[str, str] = {
    "source_database_id": "source.id",
    "source_database_name": _database_name("source", "source_database_name"),
    "source_sealed_url": "''",
    "target_database_id": "target.id",
    "target_database_name": _database_name("target", "target_database_name"),
    "target_sealed_url": "''",
}
_COLUMNS_AND_JOINS: Mapping[str, tuple[Mapping[str, str], list[str]]] = {
    "backup": ({**_COMMON_COLUMNS, **_BACKUP_COLUMNS}, [_join_owned("databases", "database_id", "database")]),
    "restore": (
        {**_COMMON_COLUMNS, **_TARGET_COLUMNS, **_RESTORE_COLUMNS},
        [
            _join_owned("databases", "database_id", "database"),
            _join_owned("backup_jobs", "backup_id", "backup"),
            _join_owned("uploads", "upload_id", "upload"),
        ],
    ),
    "migration": (
        {**_COMMON_COLUMNS, **_TARGET_COLUMNS, **_MIGRATION_COLUMNS},
        [
            _join_owned("databases", "source_database_id", "source"),
            _join_owned("databases", "target_database_id", "target"),
        ],
    ),
}


# The CTE is MATERIALIZED so that LIMIT holds: a plain subquery may run once per candidate row and claim too
# many jobs. SKIP LOCKED keeps workers from waiting for each other. This is one auto-committed statement, so
# no transaction stays open while the job runs.
_CLAIM = f"""
WITH due AS MATERIALIZED (
    SELECT id
    FROM job_queue
    WHERE queue = %(queue)s AND status = 'pending' AND waits_for = '' AND run_at <= now()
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
    RETURNING job.*
), line AS (
    INSERT INTO job_timeline (job_id, event, attempt, worker)
    SELECT id, 'claimed', attempts, %(worker)s FROM claimed
)<history>
SELECT {JOB_COLUMNS}<notify>
FROM claimed
ORDER BY run_at, created_at
"""  # noqa: S608  # built only from a constant
_NOTIFY_PROGRESS = """,
    pg_notify(
        %(channel)s,
        json_build_object('queue', queue, 'event', 'progress', 'id', id, 'user', user_id)::text
    )
"""

CLAIM = _CLAIM.replace("<history>", "").replace("<notify>", "")

# Claim jobs and create their history rows together, which saves a round trip and a COMMIT per job.
CLAIM_WITH_HISTORY = {
    queue: _CLAIM.replace("<history>", f", history AS ({start_history_sql(queue, 'claimed')})").replace(
        "<notify>", _NOTIFY_PROGRESS
    )
    for queue in HISTORY_TABLES
}
START_HISTORY = {
    queue: start_history_sql(queue, "(SELECT * FROM job_queue WHERE id = %(id)s)") for queue in HISTORY_TABLES
}

# Each scheduled time fires once. It is skipped if the queue or the history already has a job for it.
ENQUEUE_BACKUPS = """
WITH planned AS MATERIALIZED (
    SELECT *
    FROM jsonb_to_recordset(%(planned)s::jsonb)
        AS row (id uuid, user_id integer, payload jsonb, schedule_id uuid, slot timestamptz, needs jsonb,
                waits_for text)
), queued AS (
    INSERT INTO job_queue
        (id, queue, kind, user_id, payload, status, attempts, max_attempts, stalls, schedule_id, slot, needs,
         waits_for)
    SELECT id, 'backup', 'backup', user_id, payload, 'pending', 0, 1, 0, schedule_id, slot, needs, waits_for
    FROM planned
    WHERE NOT EXISTS (
        SELECT FROM backup_jobs AS history
        WHERE history.schedule_id = planned.schedule_id AND history.slot = planned.slot
    )
    ON CONFLICT (schedule_id, slot) DO NOTHING
    RETURNING id
), line AS (
    INSERT INTO job_timeline (job_id, event, attempt, detail)
    SELECT id, 'enqueued', 0, %(detail)s FROM queued
)
SELECT id FROM queued
"""

# One statement for all jobs of a process. It skips locked rows, so a claim that is not returned is either
# locked or lost: ACTIVE_CLAIMS distinguishes the two.
HEARTBEAT = """
WITH held AS MATERIALIZED (
    SELECT id
    FROM job_queue
    WHERE claim_id = ANY(%(claims)s) AND status = 'active'
    FOR UPDATE SKIP LOCKED
)
UPDATE job_queue AS job
SET heartbeat_at = now()
FROM held
WHERE job.id = held.id
RETURNING job.claim_id, job.cancel_requested_at IS NOT NULL AS cancelled
"""

ACTIVE_CLAIMS = """
SELECT claim_id, cancel_requested_at IS NOT NULL AS cancelled
FROM job_queue
WHERE claim_id = ANY(%(claims)s) AND status = 'active'
"""

# Lock the job's row, so that it cannot be reassigned until the transaction ends. A status other than active
# means that the job has ended under this same claim: either its worker ended it (the COMMIT succeeded but the
# response was lost) or the reaper did.
LOCK_CLAIM = """
SELECT status, cancel_requested_at IS NOT NULL AS cancelled
FROM job_queue
WHERE id = %(id)s AND claim_id = %(claim_id)s
FOR UPDATE
"""

# Write the final status to the queue and history rows, add a timeline entry, and send a live update to the
# job's current owner. As one statement, this is atomic even outside a transaction. A job without a history
# row is left unchanged.
_FINISH = """
WITH held AS MATERIALIZED (
    SELECT id FROM job_queue
    WHERE id = %(id)s AND claim_id = %(claim_id)s AND status = 'active'
    FOR UPDATE
), history AS (
    UPDATE <table> AS history
    SET status = %(status)s, error = %(error)s, completed_at = statement_timestamp()<columns>
    FROM held
    WHERE history.id = held.id
    RETURNING history.id, <unfinished> AS unfinished
), ended AS (
    UPDATE job_queue AS job
    SET status = %(status)s, last_error = %(error)s, completed_at = now(), stalls = stalls + %(stalled)s,
        sealed_key = ''
    FROM history
    WHERE job.id = history.id
    RETURNING job.id, job.queue, job.user_id, job.attempts, history.unfinished
), line AS (
    INSERT INTO job_timeline (job_id, event, attempt, worker, detail)
    SELECT id, %(status)s, attempts, %(worker)s, COALESCE(%(error)s, '') FROM ended
)
SELECT pg_notify(
    %(channel)s,
    json_strip_nulls(json_build_object(
        'queue', queue, 'event', %(event)s::text, 'id', id, 'user', user_id,
        'unfinished', NULLIF(unfinished, false)
    ))::text
)
FROM ended
"""


@lru_cache(maxsize=100)
def finish_statement(queue: str, columns: tuple[str, ...]) -> str:
    """Return the statement that finishes a job and also sets `columns` of its history row.

    Each column takes its value from the query parameter of the same name.
    """
    also = "".join(f", {column} = %({column})s" for column in columns)
    if queue == "backup":  # A pin would only keep a backup without a file from being deleted.
        also += ", pinned = history.pinned AND %(status)s = 'completed'"
    statement = _FINISH.replace("<table>", HISTORY_TABLES[queue]).replace("<columns>", also)
    return statement.replace("<unfinished>", "false" if queue == "backup" else unfinished_sql("history"))


# Requeue a job. With refund = 1, the attempt does not count towards max_attempts. An interrupted job keeps
# its place ahead of those that wait for its server or target, or it would overwrite what a later job wrote.
REQUEUE = f"""
UPDATE job_queue
SET status = 'pending',
    run_at = CASE WHEN needs IS NOT NULL AND %(delay)s = 0 THEN run_at
                  ELSE now() + make_interval(secs => %(delay)s) END,
    attempts = attempts - %(refund)s,
    stalls = stalls + %(stalled)s,
    last_error = %(reason)s,
    waits_for = CASE WHEN needs IS NULL THEN '' ELSE '{UNCHECKED}' END,
    claim_id = NULL,
    locked_by = NULL,
    locked_at = NULL,
    heartbeat_at = NULL
WHERE id = %(id)s AND claim_id = %(claim_id)s AND status = 'active'
"""  # noqa: S608  # built only from a constant

# Find jobs whose heartbeat has timed out. After a database restart, wait for one timeout period so that
# healthy workers can reconnect. A job is not stale while a live process reports that a lock kept it from
# updating the heartbeat.
#
# Ordering by claim_id makes PostgreSQL use an index scan on job_queue_held, which marks the entries of
# finished jobs as dead. A bitmap scan would read every job that ended since the last vacuum.
STALE = f"""
SELECT {JOB_COLUMNS}, locked_by, cancel_requested_at IS NOT NULL AS cancelled,
       EXTRACT(EPOCH FROM now() - heartbeat_at)::float8 AS silent_for
FROM job_queue
WHERE status = 'active'
  AND heartbeat_at < now() - make_interval(secs => %(stale)s)
  AND pg_postmaster_start_time() < now() - make_interval(secs => %(stale)s)
  AND NOT COALESCE((
      SELECT process.facts -> 'locked_claims' ? claim_id::text
      FROM worker_processes AS process
      WHERE process.name = locked_by AND process.heartbeat_at >= now() - make_interval(secs => %(stale)s)
  ), false)
ORDER BY claim_id
LIMIT %(batch)s
FOR UPDATE SKIP LOCKED
"""  # noqa: S608  # built only from a constant

LOCK_UNFINISHED = f"""
SELECT {JOB_COLUMNS}, status, locked_by
FROM job_queue
WHERE id = %(id)s AND status IN ('pending', 'active')
FOR UPDATE
"""  # noqa: S608  # built only from a constant

# Find the active jobs of a process that its supervisor has seen exit.
CLAIMED_BY_WORKER = f"""
SELECT {JOB_COLUMNS}, locked_by, cancel_requested_at IS NOT NULL AS cancelled
FROM job_queue
WHERE status = 'active' AND locked_by = %(worker)s
ORDER BY id
FOR UPDATE SKIP LOCKED
"""  # noqa: S608  # built only from a constant

# Find jobs that a process claimed without receiving the response.
UNCONFIRMED_CLAIMS = f"""
SELECT {JOB_COLUMNS}
FROM job_queue
WHERE status = 'active' AND locked_by = %(worker)s AND claim_id <> ALL(%(known)s)
ORDER BY id
FOR UPDATE SKIP LOCKED
"""  # noqa: S608  # built only from a constant

CANCEL_QUEUED = """
UPDATE job_queue
SET status = 'cancelled', cancel_requested_at = now(), completed_at = now(), last_error = %(reason)s,
    sealed_key = ''
WHERE id = %(id)s AND status = 'pending'
"""

REQUEST_CANCEL = """
UPDATE job_queue
SET cancel_requested_at = COALESCE(cancel_requested_at, now())
WHERE id = %(id)s AND status = 'active'
"""

# Delete in batches and skip locked rows, to avoid blocking or deadlocking with other sessions.
PURGE = """
WITH old AS MATERIALIZED (
    SELECT id
    FROM job_queue
    WHERE completed_at < now() - make_interval(days => %(days)s)
    ORDER BY completed_at
    LIMIT %(batch)s
    FOR UPDATE SKIP LOCKED
)
DELETE FROM job_queue AS job USING old WHERE job.id = old.id
"""

NOTIFY = "SELECT pg_notify(%(channel)s, %(payload)s)"

# Read the owner from the row, because the job may have been transferred to another user since the claim.
NOTIFY_OWNER = """
SELECT pg_notify(
    %(channel)s,
    json_build_object('queue', queue, 'event', %(event)s::text, 'id', id, 'user', user_id)::text
)
FROM job_queue
WHERE id = %(id)s
"""
