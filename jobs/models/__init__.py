"""Models of the jobs app. Workers claim jobs with the raw SQL in `jobs.queue.sql` instead."""

from jobs.models.activity import ActivityEvent, TimelineLine
from jobs.models.database import Database
from jobs.models.history import BackupJob, HistoryRow, MigrationJob, RestoreJob, WritingRow
from jobs.models.instance import Instance, Origin
from jobs.models.notification import LastingTrouble, Notification, NotificationTarget
from jobs.models.queue import QueuedJob
from jobs.models.storage import BackupCopy, Storage, Upload, UsageSample
from jobs.models.worker import WorkerProcess

__all__ = [
    "ActivityEvent",
    "BackupCopy",
    "BackupJob",
    "Database",
    "HistoryRow",
    "Instance",
    "LastingTrouble",
    "MigrationJob",
    "Notification",
    "NotificationTarget",
    "Origin",
    "QueuedJob",
    "RestoreJob",
    "Storage",
    "TimelineLine",
    "Upload",
    "UsageSample",
    "WorkerProcess",
    "WritingRow",
]
