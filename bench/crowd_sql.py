"""SQL statements that generate the large benchmark data set on the server.

The temporary table "crowd" has one row per database, numbered from 0. Each database gets `%(runs)s` backups,
`%(step)s` seconds apart, with the newest last. Variation is derived from row numbers instead of random
values, so that the data set is reproducible.
"""

DATABASES = """
CREATE TEMP TABLE crowd AS
SELECT id, user_id, name, row_number() OVER (ORDER BY name) - 1 AS number, gen_random_uuid() AS schedule_id
FROM databases
"""

# One database in ten has no schedule. One in fifty has a disabled schedule, and one in a hundred an overdue
# one.
SCHEDULES = """
INSERT INTO backup_schedules (id, user_id, created_at, database_id, name, cron_expression, timezone, enabled,
    flags, next_run_at, last_slot, skip_missed, overlap, keep_last,
    ping_start_url, ping_success_url, ping_failure_url)
SELECT schedule_id, user_id, now() - interval '90 days', id, 'nightly ' || name, '30 2 * * *',
    'Europe/Berlin', mod(number, 50) <> 7, '{}',
    now() + CASE WHEN mod(number, 100) = 11 THEN interval '-2 hours'
        ELSE make_interval(mins => 5 + mod(number, 1400)::int) END,
    now() - interval '1 day', false, 'allow', 400, '', '', ''
FROM crowd WHERE mod(number, 10) <> 3
"""

# 3% of the backups failed, 1% were cancelled, and a few are in the trash. One database in fifty has been
# failing since yesterday, and one in a hundred has never been backed up.
BACKUPS = """
INSERT INTO backup_jobs (id, user_id, created_at, status, flags, progress, log, warnings, error, started_at,
    completed_at, database_id, database_name, schedule_id, slot, storage_key, size, sha256, manifest, late,
    pinned, trashed_at, trash_reason)
SELECT gen_random_uuid(), user_id, at, status, '{"format": "custom", "compress": "zstd:3"}',
    CASE WHEN status = 'completed' THEN '{"phase": "done", "share": 1, "bytes": 1234567}'::jsonb END,
    repeat('pg_dump: dumping contents of table "public.orders"' || chr(10), 6), '[]',
    CASE WHEN status = 'failed' THEN 'pg_dump: error: connection to server at "db.example.test" failed: '
        'FATAL: the database system is shutting down' END,
    at + interval '1 second', at + make_interval(secs => 20 + mod(run, 300)), id, name,
    CASE WHEN planned THEN schedule_id END, CASE WHEN planned THEN at END,
    CASE WHEN status = 'completed' THEN format('%%s/%%s_%%s.dump', name, run, number) END,
    CASE WHEN status = 'completed' THEN 1000000 + mod(number * 7919, 500) * 1000000 + run * 10000 END,
    CASE WHEN status = 'completed' THEN repeat('0123456789abcdef', 4) END,
    CASE WHEN status = 'completed' THEN '{"format_version": 1, "database": {"encoding": "UTF8"}}'::jsonb END,
    false, mod(run, 97) = 13, CASE WHEN status = 'completed' AND run <= %(runs)s / 50 THEN now() END, ''
FROM (
    SELECT crowd.*, run, mod(number, 10) <> 3 AND mod(run, 20) <> 19 AS planned,
        now() - make_interval(secs => (%(runs)s - run) * %(step)s + mod(number * 37, 3600)) AS at,
        CASE WHEN mod(number, 50) = 21 AND run > %(runs)s - 5 THEN 'failed'
            WHEN mod(run * 31 + number, 100) < 3 THEN 'failed'
            WHEN mod(run * 31 + number, 100) = 3 THEN 'cancelled'
            ELSE 'completed' END AS status
    FROM crowd CROSS JOIN generate_series(1, %(runs)s) AS run
    WHERE mod(number, 100) <> 42
) AS made
ORDER BY at
"""

PRIMARY_COPIES = """
INSERT INTO backup_copies (id, backup_id, storage_id, state, is_first, storage_key, upload_token, size,
    sha256, has_globals, attempts, created_at, completed_at)
SELECT gen_random_uuid(), id, %(local)s, 'good', true, storage_key, '', size, sha256, true, 0, started_at,
    completed_at
FROM backup_jobs WHERE status = 'completed' ORDER BY created_at
"""

# Two databases in three also have remote copies. Some of the newest copies are waiting for a retry.
ADDITIONAL_COPIES = """
INSERT INTO backup_copies (id, backup_id, storage_id, state, is_first, storage_key, upload_token, size,
    sha256, has_globals, attempts, error, next_attempt_at, created_at, completed_at)
SELECT gen_random_uuid(), backup.id, %(remote)s, CASE WHEN behind THEN 'failed' ELSE 'good' END, false,
    storage_key, '', size, sha256, true, 1, CASE WHEN behind THEN 'connection refused' END,
    CASE WHEN behind THEN now() + interval '10 minutes' END, started_at, completed_at
FROM (
    SELECT backup.*, mod(number, 40) = 5 AND backup.created_at > now() - interval '1 day' AS behind
    FROM backup_jobs AS backup JOIN crowd ON crowd.id = backup.database_id
    WHERE status = 'completed' AND mod(number, 3) <> 0
) AS backup
ORDER BY backup.created_at
"""

RESTORES = """
INSERT INTO restore_jobs (id, user_id, created_at, status, flags, log, warnings, error, started_at,
    completed_at, mode, target_name, database_id, database_name, backup_id, source_name)
SELECT gen_random_uuid(), user_id, at, status, '{}', 'pg_restore: creating TABLE "public.orders"', '[]',
    CASE WHEN status = 'failed' THEN 'pg_restore: error: out of disk space' END, at,
    at + interval '40 seconds', 'new', name || '_check', database_id, name, backup_id, name
FROM (
    SELECT user_id, database_id, database_name AS name, id AS backup_id,
        completed_at + interval '5 minutes' AS at,
        CASE WHEN mod(number, 25) = 7 THEN 'failed' ELSE 'completed' END AS status
    FROM (SELECT *, row_number() OVER (ORDER BY created_at) AS number FROM backup_jobs
        WHERE status = 'completed') AS backup
    WHERE mod(number, 40) = 7
) AS made
"""

MIGRATIONS = """
INSERT INTO migration_jobs (id, user_id, created_at, status, flags, log, warnings, error, started_at,
    completed_at, mode, target_name, source_database_id, source_database_name, source_sealed_url,
    target_database_id, target_database_name, target_sealed_url, size)
SELECT gen_random_uuid(), user_id, at, CASE WHEN mod(run, 30) = 11 THEN 'failed' ELSE 'completed' END, '{}',
    '', '[]', CASE WHEN mod(run, 30) = 11 THEN 'pg_restore: error: permission denied' END, at,
    at + interval '2 minutes', 'new', name || '_moved', id, name, '', id, name, '', 50000000
FROM (
    SELECT crowd.*, run, now() - make_interval(hours => run * 12, mins => mod(number, 700)::int) AS at
    FROM crowd CROSS JOIN generate_series(1, 4) AS run
) AS made
"""

# Jobs from the last week have not been purged from the queue yet.
QUEUE = """
INSERT INTO job_queue (id, user_id, created_at, queue, payload, status, run_at, attempts, max_attempts,
    stalls, schedule_id, slot, completed_at)
SELECT id, user_id, created_at, 'backup',
    jsonb_build_object('database_id', database_id, 'database_name', database_name, 'flags', flags), status,
    created_at, 1, 1, 0, schedule_id, slot, completed_at
FROM backup_jobs WHERE created_at > now() - interval '7 days'
"""

WAITING = """
INSERT INTO job_queue (id, user_id, created_at, queue, payload, status, run_at, attempts, max_attempts,
    stalls)
SELECT gen_random_uuid(), user_id, now(), 'backup',
    jsonb_build_object('database_id', id, 'database_name', name, 'flags', '{}'::jsonb), 'pending', now(),
    0, 1, 0
FROM crowd WHERE mod(number, 12) = 1
"""

RUNNING = """
WITH job AS (
    INSERT INTO job_queue (id, user_id, created_at, queue, payload, status, run_at, attempts, max_attempts,
        stalls, claim_id, locked_by, locked_at, heartbeat_at)
    SELECT gen_random_uuid(), user_id, now() - interval '5 minutes', 'backup',
        jsonb_build_object('database_id', id, 'database_name', name, 'flags', '{}'::jsonb), 'active', now(),
        1, 1, 0, gen_random_uuid(), 'worker', now(), now()
    FROM crowd WHERE mod(number, 30) = 4
    RETURNING id, user_id, created_at, payload
)
INSERT INTO backup_jobs (id, user_id, created_at, status, flags, progress, log, warnings, started_at,
    database_id, database_name, late, pinned, trash_reason)
SELECT id, user_id, created_at, 'running', '{}', '{"phase": "dumping", "share": 0.42, "bytes": 91000000,
    "rate": 21000000, "eta": 95, "table": "public.orders"}', '', '[]', created_at + interval '1 second',
    (payload ->> 'database_id')::uuid, payload ->> 'database_name', false, false, ''
FROM job
"""

TIMELINE = """
INSERT INTO job_timeline (job_id, at, event, attempt, worker, detail)
SELECT id, created_at, event, 1, 'worker', ''
FROM job_queue CROSS JOIN unnest(ARRAY['enqueued', 'claimed', 'completed']) AS event
WHERE status = 'completed'
"""

ACTIVITY = """
INSERT INTO activity_events
    (at, user_id, owner_id, username, action, object_type, object_id, object_name, detail)
SELECT now() - make_interval(mins => run * 90 + mod(number, 90)::int), user_id, user_id, account.username,
    (ARRAY['backup', 'change', 'download', 'restore', 'pin', 'delete'])[1 + mod(run + number, 6)],
    (ARRAY['database', 'backup', 'schedule'])[1 + mod(run + number, 3)], crowd.id::text, crowd.name,
    '{"note": "made for a crowd"}'
FROM crowd JOIN auth_user AS account ON account.id = user_id CROSS JOIN generate_series(1, %(acts)s) AS run
ORDER BY run DESC
"""

USAGE = """
INSERT INTO usage_samples (day, user_id, storage_id, database_name, bytes, copies)
SELECT current_date - back, user_id, storage, name,
    (90 - back) * 40000000::bigint + mod(number * 7919, 500) * 1000000, 100 - back
FROM crowd CROSS JOIN generate_series(0, 89) AS back
    CROSS JOIN unnest(ARRAY[%(local)s, %(remote)s]::uuid[]) AS storage
"""

ALL_STATEMENTS = (
    DATABASES, SCHEDULES, BACKUPS, PRIMARY_COPIES, ADDITIONAL_COPIES, RESTORES, MIGRATIONS, QUEUE, WAITING,
    RUNNING, TIMELINE, ACTIVITY, USAGE,
)  # fmt: skip

# One run a night for each database, back from today. 3% failed, and one in seven was drilled.
EXPIRED_RUNS = """
INSERT INTO backup_jobs (id, user_id, created_at, status, flags, log, warnings, error, started_at,
    completed_at, database_id, database_name, schedule_id, slot, storage_key, size, sha256, late, pinned,
    trash_reason, expired_at, was_offsite, proof, proof_at, restore_seconds)
SELECT gen_random_uuid(), user_id, at, CASE WHEN good THEN 'completed' ELSE 'failed' END,
    '{"format": "custom", "compress": "zstd:3"}', '', '[]',
    CASE WHEN NOT good THEN repeat('The connection to the server was lost. ', 7) END,
    at + interval '1 second', at + interval '1 minute', id, name, schedule_id,
    CASE WHEN schedule_id IS NOT NULL THEN at END,
    CASE WHEN good THEN format('%%s/20260101T023000Z_%%s_0123abcd-4567.dump', name, name) END,
    CASE WHEN good THEN 1000000 + night END, CASE WHEN good THEN repeat('0123456789abcdef', 4) END,
    false, false, '', now(), good, CASE WHEN drilled THEN 'proven' END,
    CASE WHEN drilled THEN at + interval '1 hour' END, CASE WHEN drilled THEN 40 END
FROM (
    SELECT known.*, night, now() - make_interval(days => night, secs => number) AS at,
        mod(night + number, 33) <> 0 AS good, mod(night + number, 33) <> 0 AND mod(night, 7) = 0 AS drilled
    FROM (
        SELECT database.id, database.user_id, database.name, schedule.id AS schedule_id,
            row_number() OVER (ORDER BY database.name) AS number
        FROM databases AS database
        LEFT JOIN backup_schedules AS schedule ON schedule.database_id = database.id
    ) AS known CROSS JOIN generate_series(1, %(nights)s) AS night
) AS made
ORDER BY at
"""
