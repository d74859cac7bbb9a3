"""SQL statements for the scheduler tick. All times come from the database clock."""

CLOCK = "SELECT clock_timestamp() AS now"

# Run this on its own as the first statement of the transaction, so that later statements see everything the
# previous tick wrote. The lock is released with the transaction, even if this process dies.
TRY_TICK_LOCK = "SELECT pg_try_advisory_xact_lock(%(key)s) AS got, statement_timestamp() AS now"

UNFINISHED_JOBS = """
SELECT DISTINCT ON (schedule_id) schedule_id, id, status
FROM job_queue
WHERE schedule_id = ANY(%(schedules)s) AND status IN ('pending', 'active')
ORDER BY schedule_id, created_at DESC
"""

# A slot that has a job is never recorded as skipped, whatever happened to the job. The backup's row is locked
# until the commit so that it cannot be deleted meanwhile. If that row is already locked, the skip is recorded
# without the link.
RECORD_SKIPS = """
INSERT INTO backup_schedule_skips (schedule_id, slot, reason, backup_id)
SELECT skip.schedule_id, skip.slot, skip.reason,
       (SELECT id FROM backup_jobs WHERE id = skip.backup_id FOR KEY SHARE SKIP LOCKED)
FROM jsonb_to_recordset(%(skips)s::jsonb)
    AS skip (schedule_id uuid, slot timestamptz, reason text, backup_id uuid)
WHERE NOT EXISTS (
        SELECT FROM job_queue AS job WHERE job.schedule_id = skip.schedule_id AND job.slot = skip.slot
    )
    AND NOT EXISTS (
        SELECT FROM backup_jobs AS run WHERE run.schedule_id = skip.schedule_id AND run.slot = skip.slot
    )
ON CONFLICT (schedule_id, slot) DO NOTHING
"""

# Save the tick's results to the rows it has locked. A NULL next_run_at leaves the column unchanged. A row
# that is still broken for the same reason is not rewritten on every tick.
SAVE_TICK_RESULTS = """
UPDATE backup_schedules AS schedule
SET next_run_at = COALESCE(seen.next_run_at, schedule.next_run_at),
    last_slot = COALESCE(seen.slot, schedule.last_slot),
    broken = seen.broken
FROM jsonb_to_recordset(%(seen)s::jsonb)
    AS seen (id uuid, next_run_at timestamptz, slot timestamptz, broken text)
WHERE schedule.id = seen.id
    AND (seen.next_run_at IS NOT NULL OR schedule.broken IS DISTINCT FROM seen.broken)
"""

PURGE_SKIPS = """
DELETE FROM backup_schedule_skips
WHERE id = ANY(ARRAY(
    SELECT id FROM backup_schedule_skips
    WHERE slot < now() - make_interval(days => %(days)s)
    ORDER BY id
    LIMIT %(batch)s
    FOR UPDATE SKIP LOCKED
))
"""
