"""Models of the jobs app. Workers claim jobs with the raw SQL in `jobs.queue.sql` instead.

A queue row and its history row have the same id, which is generated when the job is enqueued. The tables,
including those of `schedules.models`, are:

- `job_queue`: queued and running jobs, and finished ones for `PURGE_DAYS`.
- `backup_jobs`, `restore_jobs`, `migration_jobs`: the history, with one row per job until it is deleted.
- `job_timeline`: each claim, heartbeat timeout, requeue and final status.
- `databases`, `storages`: connection settings. URLs and keys are encrypted with `ENCRYPTION_KEY`.
- `backup_copies`: one row per backup and storage.
- `stored_versions`: the version ID and object lock of each file in a versioned bucket.
- `backup_schedules`: schedules with all scheduler state. `next_run_at` decides when one runs.
- `notification_targets`, `notification_troubles`: notification channels; ongoing problems.
- `notifications`, `destructive_notices`, `backup_schedule_pings`: the outboxes.
- `uploads`, `worker_processes`, `activity_events`: uploaded dumps; live worker processes; the audit log.
- `api_tokens`, `api_idempotency_keys`: hashed API tokens; the jobs that recent API requests created.
- `teams`, `team_memberships`: teams, whose objects belong to an account that cannot log in; their members.
- `second_factors`: users' encrypted TOTP secrets and recovery codes.
- `repair_chunks`: the encrypted row values of repairs and their previews, for less than a day.
- `clone_repairs`: requests to repair from a provider's clones, until the clones' entries are removed.
- `pitr_*`: servers with point-in-time recovery, their base backups, WAL, recovery points and transactions.
"""

from jobs.models.activity import ActivityEvent, TimelineLine
from jobs.models.api import ApiToken, IdempotencyKey
from jobs.models.clone_repair import CloneRepair
from jobs.models.database import Database
from jobs.models.history import BackupJob, HistoryRow, MigrationJob, RestoreJob, WritingRow
from jobs.models.instance import Instance, Origin
from jobs.models.notification import DestructiveNotice, LastingTrouble, Notification, NotificationTarget
from jobs.models.pitr import (
    BaseBackup,
    CatalogNames,
    IncrementalBasis,
    LargeTransaction,
    PitrServer,
    RecoveryPoint,
    WalFile,
    WalGap,
    WalTimeline,
)
from jobs.models.queue import QueuedJob
from jobs.models.repair import DeletedRepair, RepairChunk
from jobs.models.routine import RoutineRule
from jobs.models.second_factor import SecondFactor
from jobs.models.storage import BackupCopy, Storage, StoredVersion, Upload, UsageSample
from jobs.models.team import Membership, Team
from jobs.models.worker import WorkerProcess

__all__ = [
    "ActivityEvent",
    "ApiToken",
    "BackupCopy",
    "BackupJob",
    "BaseBackup",
    "CatalogNames",
    "CloneRepair",
    "Database",
    "DeletedRepair",
    "DestructiveNotice",
    "HistoryRow",
    "IdempotencyKey",
    "IncrementalBasis",
    "Instance",
    "LargeTransaction",
    "LastingTrouble",
    "Membership",
    "MigrationJob",
    "Notification",
    "NotificationTarget",
    "Origin",
    "PitrServer",
    "QueuedJob",
    "RecoveryPoint",
    "RepairChunk",
    "RestoreJob",
    "RoutineRule",
    "SecondFactor",
    "Storage",
    "StoredVersion",
    "Team",
    "TimelineLine",
    "Upload",
    "UsageSample",
    "WalFile",
    "WalGap",
    "WalTimeline",
    "WorkerProcess",
    "WritingRow",
]
