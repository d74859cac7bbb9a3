"""SQL for `bench.scale`: statements that enlarge the data set, and the measurement queries."""

# Jobs that finished within the last week, oldest first, spread over all schedules.
FINISHED = """
INSERT INTO job_queue (id, created_at, queue, user_id, payload, status, run_at, attempts, max_attempts,
    stalls, claim_id, locked_by, locked_at, heartbeat_at, completed_at, schedule_id, slot)
SELECT gen_random_uuid(), at, 'backup', plan.user_id,
    jsonb_build_object('database_id', plan.database_id, 'flags', '{}'::jsonb),
    CASE WHEN mod(n, 50) = 7 THEN 'failed' ELSE 'completed' END, at, 1, 1, 0, gen_random_uuid(), 'elsewhere',
    at, at, at + interval '1 minute', plan.id, at
FROM (SELECT n, now() - n * (interval '164 hours' / %(count)s) AS at FROM generate_series(1, %(count)s) AS n)
    AS made
JOIN (SELECT *, row_number() OVER (ORDER BY name) - 1 AS number FROM backup_schedules) AS plan
    ON plan.number = mod(made.n, (SELECT count(*) FROM backup_schedules))
ORDER BY at
"""

PENDING = """
INSERT INTO job_queue (id, queue, user_id, payload, status, attempts, max_attempts, stalls, created_at,
    run_at)
SELECT gen_random_uuid(), 'backup', owner.user_id,
    jsonb_build_object('database_id', owner.id, 'database_name', owner.name, 'flags', '{}'::jsonb),
    'pending', 0, 1, 0, now() - n * interval '1 second', now() - n * interval '1 second'
FROM generate_series(1, %(count)s) AS n
JOIN (SELECT *, row_number() OVER (ORDER BY name) - 1 AS number FROM databases) AS owner
    ON owner.number = mod(n, (SELECT count(*) FROM databases))
"""

# Jobs claimed by other workers. `ALIVE` keeps their heartbeats valid for the whole measurement.
ACTIVE = """
WITH job AS (
    INSERT INTO job_queue (id, queue, user_id, payload, status, attempts, max_attempts, stalls, claim_id,
        locked_by, locked_at, heartbeat_at)
    SELECT gen_random_uuid(), 'backup', owner.user_id,
        jsonb_build_object('database_id', owner.id, 'database_name', owner.name, 'flags', '{}'::jsonb),
        'active', 1, 1, 0, gen_random_uuid(), 'elsewhere ' || n / 5, now(), now()
    FROM generate_series(1, %(count)s) AS n
    JOIN (SELECT *, row_number() OVER (ORDER BY name) - 1 AS number FROM databases) AS owner
        ON owner.number = mod(n, (SELECT count(*) FROM databases))
    RETURNING id, user_id, created_at, payload
)
INSERT INTO backup_jobs (id, user_id, created_at, status, flags, progress, log, warnings, started_at,
    database_id, database_name, late, pinned, trash_reason)
SELECT id, user_id, created_at, 'running', '{}', '{"phase": "dumping", "share": 0.42}', '', '[]', created_at,
    (payload ->> 'database_id')::uuid, payload ->> 'database_name', false, false, ''
FROM job
"""

ALIVE = "UPDATE job_queue SET heartbeat_at = now() + interval '1 day' WHERE status = 'active'"

# Add schedules up to a total of `count`, at different minutes and in five time zones. None is due. Every
# second one skips a run while its previous backup is unfinished.
SCHEDULES = """
INSERT INTO backup_schedules (id, user_id, created_at, database_id, name, cron_expression, timezone, enabled,
    flags, next_run_at, skip_missed, overlap, keep_last, ping_start_url, ping_success_url, ping_failure_url)
SELECT gen_random_uuid(), owner.user_id, now() - interval '90 days', owner.id, 'plan ' || n,
    format('%%s %%s * * *', mod(n, 60), mod(n / 60, 24)),
    (ARRAY['UTC', 'Europe/Berlin', 'America/New_York', 'Asia/Kolkata', 'Australia/Lord_Howe'])[1 + mod(n, 5)],
    true, '{}', now() + interval '1 day' + n * interval '1 second', false,
    CASE WHEN mod(n, 2) = 0 THEN 'skip' ELSE 'allow' END, 400, '', '', ''
FROM generate_series((SELECT count(*) FROM backup_schedules) + 1, %(count)s) AS n
JOIN (SELECT *, row_number() OVER (ORDER BY name) - 1 AS number FROM databases) AS owner
    ON owner.number = mod(n, (SELECT count(*) FROM databases))
"""

# The last two runs of those schedules, of which 3% failed.
RUNS_OF_SCHEDULES = """
INSERT INTO backup_jobs (id, user_id, created_at, status, flags, log, warnings, started_at, completed_at,
    database_id, database_name, schedule_id, slot, storage_key, size, sha256, late, pinned, trash_reason)
SELECT gen_random_uuid(), user_id, at, status, '{}', '', '[]', at, at + interval '1 minute', database_id,
    name, id, at, id || '.dump', 1000000, repeat('0123456789abcdef', 4), false, false, ''
FROM (
    SELECT plan.*, CASE WHEN mod(number * 31 + back, 100) < 3 THEN 'failed' ELSE 'completed' END AS status,
        now() - make_interval(days => back, secs => number) AS at
    FROM (SELECT *, row_number() OVER (ORDER BY name) AS number FROM backup_schedules
        WHERE name LIKE 'plan %%') AS plan
    CROSS JOIN generate_series(1, %(back)s) AS back
) AS made
ORDER BY at
"""

# Make `count` schedules due; each value of `turn` selects different ones. Schedules with an unfinished run
# are excluded, because the tick would skip them.
DUE = """
UPDATE backup_schedules SET next_run_at = now()
WHERE id IN (
    SELECT id FROM backup_schedules AS schedule
    WHERE enabled AND broken IS NULL AND NOT EXISTS (
        SELECT FROM job_queue AS job
        WHERE job.schedule_id = schedule.id AND job.status IN ('pending', 'active')
    )
    ORDER BY md5(id::text || %(turn)s) LIMIT %(count)s
)
"""

# Mark jobs as completed long enough ago to be purged, even if they have not finished.
AGED = """
UPDATE job_queue SET status = 'completed', completed_at = now() - interval '8 days' WHERE id = ANY(%(ids)s)
"""

# Make all queued jobs due in an hour (POSTPONE) or now (RELEASE).
POSTPONE = "UPDATE job_queue SET run_at = now() + interval '1 hour' WHERE status = 'pending'"
RELEASE = "UPDATE job_queue SET run_at = now() WHERE status = 'pending'"

RUNS = "CREATE TABLE IF NOT EXISTS runs (n bigserial PRIMARY KEY, job uuid, worker text)"
RUN = "INSERT INTO runs (job, worker) VALUES (%(job)s, %(worker)s)"
# Record the ids of the queued jobs, to check afterwards that each one ran.
POOL = "CREATE TABLE pool AS SELECT id FROM job_queue WHERE status = 'pending'"
NO_POOL = "DROP TABLE IF EXISTS pool, runs"
TWICE = "SELECT count(*) AS n FROM (SELECT job FROM runs GROUP BY job HAVING count(*) > 1) AS often"
LOST = """
SELECT count(*) AS n FROM pool
WHERE NOT EXISTS (
    SELECT FROM job_queue AS job
    JOIN backup_jobs AS history ON history.id = job.id AND history.status = 'completed'
    JOIN runs ON runs.job = job.id
    WHERE job.id = pool.id AND job.status = 'completed' AND job.attempts = 1 AND job.stalls = 0
)
"""
LEFT = """
SELECT count(*) AS n FROM job_queue JOIN pool USING (id) WHERE status IN ('pending', 'active')
"""
SPEED = """
SELECT count(*) AS jobs, EXTRACT(EPOCH FROM max(completed_at) - min(locked_at))::float8 AS seconds
FROM job_queue JOIN pool USING (id)
"""
# Milliseconds from the enqueueing transaction to the claim, for jobs that were due immediately.
WAITED = """
SELECT EXTRACT(EPOCH FROM locked_at - created_at)::float8 * 1000 AS ms FROM job_queue WHERE id = ANY(%(ids)s)
"""
CONNECTIONS = """
SELECT count(*) AS n FROM pg_stat_activity
WHERE datname = current_database() AND backend_type = 'client backend' AND pid <> pg_backend_pid()
"""
UPTIME = "SELECT EXTRACT(EPOCH FROM now() - pg_postmaster_start_time())::float8 AS seconds"
