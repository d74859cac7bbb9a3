"""The SQL of `bench.kinds`, and the scripts that it runs in the shell of each checkout."""

# Three in five restores are drills. One in seven uses PITR, and so does every row history.
RESTORES = """
INSERT INTO restore_jobs (id, user_id, created_at, status, flags, log, warnings, started_at, completed_at,
    mode, target_name, database_id, database_name, source_name, recovery)
SELECT gen_random_uuid(), user_id, completed_at, 'completed', '{}', log, '[]', completed_at, completed_at,
    mode, database_name, database_id, database_name, database_name,
    CASE WHEN mod(number, 7) = 0 OR mode = 'history' THEN '{}'::jsonb END
FROM (SELECT *, row_number() OVER (ORDER BY id) AS number FROM backup_jobs WHERE status = 'completed') AS job,
    coalesce((ARRAY['new', 'replace', 'refresh', 'history', 'preview', 'repair'])[mod(number, 15)], 'drill')
        AS mode
WHERE number <= 20000
ORDER BY completed_at
"""
ADD_JOBS = f"""
from django.db import connection
from bench import crowd
crowd.make(crowd.Size(history=77_500, acts=1))
connection.cursor().execute({RESTORES!r})
crowd.vacuum_analyze()
"""

# Like a worker of the release, a writer names no kind. It updates a random job, and inserts an old copy.
WRITE = """
WITH job AS (
    UPDATE {table} SET status = status
    WHERE id = (SELECT id FROM {table} WHERE id >= (SELECT gen_random_uuid()) ORDER BY id LIMIT 1)
    RETURNING *
)
INSERT INTO {table} (id, user_id, created_at, status, {columns})
SELECT gen_random_uuid(), user_id, now() - interval '1 year', 'cancelled', {columns} FROM job
"""
COLUMNS = {
    "job_queue": "queue, payload, attempts, max_attempts, stalls",
    "backup_jobs": "flags, log, warnings, database_name, pinned",
    "restore_jobs": "flags, log, warnings, mode, target_name, database_name, source_name, recovery",
    "migration_jobs": "flags, log, warnings, mode, target_name, source_database_name, source_sealed_url, "
    "target_database_name, target_sealed_url",
}
WRITES = [WRITE.format(table=table, columns=columns) for table, columns in COLUMNS.items()]

TIME_LISTS = """
import json, timeit
from functools import partial
from django.test import Client
from jobs.history.listing import newest_jobs
pages = ["all/", "all/?type=drill", "all/?type=repair", "all/?type=restore", "backupjob/", "restorejob/"]
times = {}
for account, username in (("superuser", "crowd-root"), ("ordinary", "crowd-user")):
    user, client = User.objects.get(username=username), Client(HTTP_HOST="127.0.0.1")
    client.force_login(user, backend="django.contrib.auth.backends.ModelBackend")
    lists = {page: partial(client.get, "/admin/jobs/" + page) for page in pages}
    for page, request in lists.items():
        assert request().status_code == 200, page
    lists["newest_jobs"] = partial(newest_jobs, user, None, None, 50)
    for name, request in lists.items():
        times[f"{name}, {account}"] = sorted(timeit.repeat(request, number=1, repeat=5))[2] * 1000
print(json.dumps(times))
"""
