"""SQL statements for the ping outbox. All times come from the database clock."""

# Runs created in the last day, plus the few older ones that are still running or finished within it. The
# queue table is used to find the latter.
_RECENT = """
    SELECT id FROM backup_jobs
    WHERE schedule_id = ANY(%(schedules)s::uuid[]) AND created_at > now() - interval '1 day'
    UNION
    SELECT id FROM job_queue
    WHERE schedule_id = ANY(%(schedules)s::uuid[])
      AND created_at <= now() - interval '1 day'
      AND (status = 'active' OR completed_at > now() - interval '1 day')
"""
# True if the run has reached the stage that the ping reports.
_REACHED = """
    CASE wanted.kind
        WHEN 'start' THEN run.started_at > now() - interval '1 day'
        WHEN 'success' THEN run.status = 'completed' AND run.completed_at > now() - interval '1 day'
        ELSE run.status IN ('failed', 'cancelled') AND run.completed_at > now() - interval '1 day'
    END
"""

# One statement inserts all kinds from the same snapshot, so an end ping never appears without its start ping.
# Rows are inserted in a fixed order, so concurrent workers wait for each other instead of deadlocking.
COLLECT = f"""
WITH recent AS MATERIALIZED ({_RECENT})
INSERT INTO backup_schedule_pings (id, schedule_id, backup_id, kind, attempts)
SELECT gen_random_uuid(), schedule.id, run.id, wanted.kind, 0
FROM recent
JOIN backup_jobs AS run ON run.id = recent.id
JOIN unnest(%(schedules)s::uuid[], %(kinds)s::text[]) AS wanted (schedule_id, kind)
    ON wanted.schedule_id = run.schedule_id
JOIN backup_schedules AS schedule ON schedule.id = run.schedule_id
WHERE {_REACHED}
  AND NOT EXISTS (
      SELECT FROM backup_schedule_pings AS known
      WHERE known.backup_id = run.id AND known.kind = wanted.kind
  )
ORDER BY run.id, wanted.kind
FOR KEY SHARE OF schedule
ON CONFLICT (backup_id, kind) DO NOTHING
"""  # noqa: S608  # Only constants are interpolated.

# Record earlier events as skipped, so that they are not sent to a newly added URL.
SKIP_PAST_EVENTS = f"""
WITH recent AS MATERIALIZED ({_RECENT})
INSERT INTO backup_schedule_pings (id, schedule_id, backup_id, kind, attempts, next_attempt_at, error)
SELECT gen_random_uuid(), run.schedule_id, run.id, wanted.kind, 0, NULL, %(reason)s
FROM recent
JOIN backup_jobs AS run ON run.id = recent.id
CROSS JOIN unnest(%(kinds)s::text[]) AS wanted (kind)
WHERE {_REACHED}
ORDER BY run.id, wanted.kind
ON CONFLICT (backup_id, kind) DO NOTHING
"""  # noqa: S608  # Only constants are interpolated.

# Run this on its own as the first statement of the transaction, so that the next holder sees all earlier
# leases.
TRY_LEASE_LOCK = "SELECT pg_try_advisory_xact_lock(%(key)s) AS got"

# A start ping sent after the end ping would make the monitor think that the next run has begun.
DROP_LATE_STARTS = """
WITH late AS MATERIALIZED (
    SELECT ping.id
    FROM backup_schedule_pings AS ping
    WHERE ping.next_attempt_at <= now()
      AND ping.kind = 'start'
      AND EXISTS (
          SELECT FROM backup_schedule_pings AS verdict
          WHERE verdict.backup_id = ping.backup_id AND verdict.kind <> 'start' AND verdict.sent_at IS NOT NULL
      )
    FOR UPDATE SKIP LOCKED
)
UPDATE backup_schedule_pings AS ping
SET next_attempt_at = NULL, error = COALESCE(ping.error || ' ', '') || %(reason)s
FROM late
WHERE ping.id = late.id
"""

# A leased ping has an attempt but no error yet. An end ping waits while its start ping is leased.
LEASE = """
WITH owed AS MATERIALIZED (
    SELECT ping.id
    FROM backup_schedule_pings AS ping
    WHERE ping.next_attempt_at <= now()
      AND (ping.kind = 'start' OR NOT EXISTS (
          SELECT FROM backup_schedule_pings AS start
          WHERE start.backup_id = ping.backup_id AND start.kind = 'start'
            AND start.next_attempt_at > now() AND start.error IS NULL
      ))
    ORDER BY ping.kind = 'start' DESC, ping.next_attempt_at
    LIMIT %(batch)s
    FOR UPDATE SKIP LOCKED
)
UPDATE backup_schedule_pings AS ping
SET attempts = ping.attempts + 1,
    next_attempt_at = now() + make_interval(secs => %(lease)s),
    error = NULL
FROM owed
WHERE ping.id = owed.id
RETURNING ping.id, ping.schedule_id, ping.backup_id, ping.kind, ping.attempts
"""
