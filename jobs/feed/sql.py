"""SQL templates for the activity feed. Each branch follows an index and stops after one page."""

from __future__ import annotations

# `{source}` is a table, or a subquery of its newest rows. Rows with the same time are ordered by id.
BRANCH = """
(SELECT {columns}
FROM {source} AS line
WHERE {conditions}
ORDER BY line.{moment} {order}, {kinds}line.id {order}
LIMIT %(limit)s)
"""

NEWEST = "(SELECT * FROM {table} AS line WHERE {owned} ORDER BY {moment} DESC LIMIT {most})"

FEED = """
SELECT feed.*, account.username AS owner
FROM ({branches}) AS feed LEFT JOIN auth_user AS account ON account.id = feed.user_id
ORDER BY feed.at {order}, feed.kind COLLATE "C" {order}, feed.sorted COLLATE "C" {order}
LIMIT %(limit)s
"""

BACKUP = """
    'backup' AS kind, line.id::text AS id, line.id::text AS sorted, line.created_at AS at, line.status,
    line.user_id, line.database_name::text AS name,
    jsonb_build_object('size', line.size, 'started', line.started_at, 'ended', line.completed_at,
        'flags', line.flags, 'warnings', line.warnings,
        'error', left(line.error, 300), 'share', line.progress -> 'share') AS facts
"""

RESTORE = """
    'restore' AS kind, line.id::text AS id, line.id::text AS sorted, line.created_at AS at, line.status,
    line.user_id, line.database_name::text AS name,
    jsonb_build_object('mode', line.mode, 'target', line.target_name, 'source', line.source_name,
        'failed_statements', line.failed_statements, 'warnings', line.warnings,
        'started', line.started_at, 'ended', line.completed_at, 'undone', line.undone_at,
        'kept', line.kept_name, 'error', left(line.error, 300), 'share', line.progress -> 'share') AS facts
"""

MIGRATION = """
    'migration' AS kind, line.id::text AS id, line.id::text AS sorted, line.created_at AS at, line.status,
    line.user_id, line.source_database_name::text AS name,
    jsonb_build_object('mode', line.mode, 'target', line.target_database_name, 'size', line.size,
        'target_name', line.target_name, 'failed_statements', line.failed_statements,
        'warnings', line.warnings,
        'started', line.started_at, 'ended', line.completed_at, 'undone', line.undone_at,
        'kept', line.kept_name, 'error', left(line.error, 300), 'share', line.progress -> 'share') AS facts
"""

# A job that no worker has claimed yet, and that therefore has no history row.
WAITING = """
    line.queue::text AS kind, line.id::text AS id, line.id::text AS sorted, line.created_at AS at,
    'pending' AS status, line.user_id,
    coalesce(line.payload ->> 'database_name', line.payload ->> 'source_database_name', '') AS name,
    jsonb_build_object('error', left(line.last_error, 300), 'mode', line.payload -> 'mode',
        'flags', line.payload -> 'flags', 'target_name', line.payload -> 'target_name', 'target',
        coalesce(line.payload ->> 'target_database_name', line.payload ->> 'target_name')) AS facts
"""

CHANGE = """
    'change' AS kind, line.id::text AS id, lpad(line.id::text, 20, '0') AS sorted, line.at AS at,
    '' AS status, line.owner_id AS user_id, line.object_name AS name,
    jsonb_build_object('action', line.action, 'type', line.object_type, 'object', line.object_id,
        'by', line.username, 'detail', line.detail) AS facts
"""

# Avoid NOT EXISTS: with 10,000 queued jobs, the planner would scan an entire history table of a million rows.
IS_WAITING = """line.status = 'pending'
    AND (SELECT started.id FROM backup_jobs AS started WHERE started.id = line.id) IS NULL
    AND (SELECT started.id FROM restore_jobs AS started WHERE started.id = line.id) IS NULL
    AND (SELECT started.id FROM migration_jobs AS started WHERE started.id = line.id) IS NULL"""
