"""SQL that creates a job's history row, for each of the three queues.

The statement needs only the queue row. Payload values that are missing or have the wrong type are left empty,
so that a job with an invalid payload still gets a history row to report its failure. When a job is claimed
again, its row is reset to running and the previous attempt's error, progress, log and warnings are cleared.
"""

from __future__ import annotations

from collections.abc import Mapping

HISTORY_TABLES = {"backup": "backup_jobs", "restore": "restore_jobs", "migration": "migration_jobs"}
UUID_PATTERN = "^[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}$"


def start_history_sql(queue: str, jobs: str) -> str:
    """Return SQL that creates or resets a running history row for every job in `jobs`.

    `jobs` is an SQL relation with the columns of job_queue.
    """
    values, joined = _COLUMNS_AND_JOINS[queue]
    return f"""
    INSERT INTO {HISTORY_TABLES[queue]} ({", ".join(values)})
    SELECT {", ".join(values.values())}
    FROM {jobs} AS job {" ".join(joined)}
    ON CONFLICT (id) DO UPDATE
    SET status = 'running', started_at = statement_timestamp(), completed_at = NULL,
        error = NULL, progress = NULL, log = '', warnings = '[]'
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
    "pinned": "false",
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
