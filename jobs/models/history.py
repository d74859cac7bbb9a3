"""The history of backups, restores and migrations: one row per job, with its queue row's id.

The worker writes the row before the work starts, and it is kept until its owner deletes it. Rows store their
own copy of names and flags, so they outlive the database they refer to (the foreign key becomes NULL).
"""

from __future__ import annotations

from datetime import timedelta
from typing import Any, ClassVar

from django.contrib.postgres.fields import ArrayField
from django.db import models
from django.db.models import F, Q
from django.utils import timezone

from jobs.kinds import BASE_BACKUP, DRILLS, MIGRATION, REPAIRS, JobKind
from jobs.models.base import KindField, Owned, Queue, one_of
from jobs.models.database import Database
from jobs.models.records import RecoveryRecord, RepairRecord
from jobs.models.unfinished import is_unfinished, needs_attention
from jobs.risks.found import FoundRisk
from pgbr.postgres.dump.scope import Scope, scope_of


class Status(models.TextChoices):
    PENDING = "pending", "Queued"
    RUNNING = "running"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"


HOLD_HOURS = 24  # how long a stopped job holds its loaded database
BASE_BACKUPS = Q(kind=BASE_BACKUP)
UNEXPIRED = Q(expired_at=None)


class DrillOutcome(models.TextChoices):
    """The result of a drill, which restores a backup into a temporary server to test it."""

    PASSED = "proven", "Drill passed"
    WITH_GAPS = "partly", "Passed with gaps"  # The backup restores, but not all of it could be compared.
    FAILED = "failed", "Drill failed"


class BaseSafety(models.TextChoices):
    """Whether a recovery or repair started from a safe base backup.

    See `jobs.pitr.base_backup.suspect_jobs`.
    """

    SAFE = "safe"
    UNSAFE = "unsafe"
    UNKNOWN = "unknown"
    DISMISSED = "dismissed"


def database_link() -> models.ForeignKey[Database | None]:
    """Return a foreign key to `Database` that PostgreSQL itself sets to NULL on delete.

    Migration 0003 adds the ON DELETE action, so it also applies to deletes in raw SQL.
    """
    return models.ForeignKey(Database, null=True, on_delete=models.DO_NOTHING, related_name="+")


def list_indexes(table: str) -> list[models.Index]:
    """Return the indexes for sorting and filtering job lists that are not filtered by owner."""
    return [
        models.Index(fields=["-created_at"], name=f"{table}_created"),
        models.Index(fields=["status", "-created_at"], name=f"{table}_status_created"),
    ]


def cleanup_indexes(table: str) -> list[models.Index]:
    """Return partial indexes on the few restores or migrations that still need cleanup.

    These jobs keep the database they replaced, may have left a temporary database, or have an undo or drop
    whose outcome is unrecorded.
    """
    return [
        models.Index(fields=["kept_until"], condition=Q(kept_name__isnull=False), name=f"{table}_kept"),
        models.Index(
            fields=["completed_at"], condition=Q(temporary_name__isnull=False), name=f"{table}_unsettled"
        ),
        models.Index(fields=["id"], condition=Q(changing=True), name=f"{table}_changing"),
    ]


class HistoryRow(Owned):
    """The abstract base model for the history of backup, restore and migration jobs."""

    queue: Queue

    kind: JobKind = KindField(null=True)  # type: ignore[assignment]
    status = models.CharField(max_length=20, choices=Status.choices, default=Status.PENDING)
    flags = models.JSONField(default=dict, help_text="The options as given, without defaults.")
    progress = models.JSONField(
        null=True, help_text="Phase, share (0 to 1), bytes, rate (bytes/s), ETA (s), table and any lock wait."
    )
    log = models.TextField(default="", help_text="The start and end of the client tools' stderr.")
    warnings = models.JSONField(default=list)
    error = models.TextField(null=True)
    sealed_details = models.TextField(
        default="", db_default="", help_text="The row values that the error, warnings and log leave out."
    )
    started_at = models.DateTimeField(null=True)
    completed_at = models.DateTimeField(null=True)

    class Meta:
        abstract = True

    def __str__(self) -> str:
        return str(self.id)

    @property
    def found_risks(self) -> list[FoundRisk]:
        return [FoundRisk.from_dict(risk) for risk in getattr(self, "risks", None) or ()]

    @property
    def unfinished(self) -> bool:
        return isinstance(self, WritingRow) and is_unfinished(self)

    @property
    def needs_attention(self) -> bool:
        return isinstance(self, WritingRow) and needs_attention(self)


class WritingRow(HistoryRow):
    """Fields shared by restores and migrations, which both write to a target database."""

    mode = models.CharField(max_length=20, default="", help_text="new, empty, replace, existing or drill.")
    target_name = models.TextField(default="", help_text="The name of the target database in PostgreSQL.")
    temporary_name = models.TextField(
        null=True, help_text="The name of the temporary database, until it is known to be gone."
    )
    # A swap changes database names but never OIDs, so the OIDs identify the databases afterwards.
    landed_oid = models.BigIntegerField(
        null=True, help_text="The OID of the restored database, recorded before it is renamed."
    )
    landed_server = models.TextField(
        null=True, help_text="The address and system identifier of a new database's server."
    )
    dropped_at = models.DateTimeField(null=True, help_text="When the new database was dropped as a copy.")
    kept_name = models.TextField(null=True, help_text="The current name of the previous database.")
    kept_oid = models.BigIntegerField(null=True)
    kept_until = models.DateTimeField(null=True)
    kept_hazards = models.JSONField(null=True, help_text="The harm that the kept data does on its server.")
    kept_check_at = models.DateTimeField(null=True, help_text="When to look for such harm again.")
    undone_at = models.DateTimeField(null=True)
    changing = models.BooleanField(
        default=False,
        db_default=False,
        help_text="Set from the start of an undo or drop until its outcome is known.",
    )
    touched_at = models.DateTimeField(
        null=True, help_text="When the job began making changes to the target that cannot be rolled back."
    )
    failed_statements = models.IntegerField(
        default=0, db_default=0, help_text="Statements that the target rejected."
    )
    risks = models.JSONField(null=True, help_text="The risks that the job found, accepted or not.")

    class Meta:
        abstract = True

    @property
    def is_stopped_by_risk(self) -> bool:
        return self.status == Status.FAILED and any(risk.stops for risk in self.found_risks)

    @property
    def rerun_mode(self) -> str:
        """The mode of a re-run. That of an unfinished migration replaces the copy that it has left."""
        has_copy = self.mode in ("new", "empty") and not (self.dropped_at or self.undone_at)
        return "replace" if self.kind is MIGRATION and self.unfinished and has_copy else self.mode

    @property
    def held_name(self) -> str | None:
        """The name of the loaded database that a stopped job still holds (see `jobs.restore.held`)."""
        if not getattr(self, "held", None) or self.completed_at is None:
            return None
        is_expired = timezone.now() > self.completed_at + timedelta(hours=HOLD_HOURS)
        return None if is_expired else self.temporary_name

    @property
    def droppable_name(self) -> str | None:
        """The name of the data that the job keeps for Undo, or of the database that it holds."""
        return self.kept_name or self.held_name

    @property
    def uses_undo_tables(self) -> bool:
        """Whether the restore's undo data is kept in tables in the target, not as a whole database.

        If so, `kept_name` and `kept_oid` refer to those undo tables.
        """
        return self.mode == "existing" or self.kind in REPAIRS


class UnexpiredManager(models.Manager["BackupJob"]):
    """Hides the expired runs (see `jobs.catalog.expired_runs`). Joins and raw SQL still see them."""

    def get_queryset(self) -> models.QuerySet[BackupJob]:
        return super().get_queryset().filter(UNEXPIRED)


class BackupJob(HistoryRow):
    queue = Queue.BACKUP

    database = database_link()
    database_name = models.CharField(max_length=100)
    schedule_id = models.UUIDField(null=True)
    slot = models.DateTimeField(null=True)
    # These describe the primary copy. Additional copies are described by their rows in backup_copies.
    storage_key = models.TextField(null=True)
    size = models.BigIntegerField(null=True, help_text="The stored size in bytes.")
    sha256 = models.CharField(max_length=64, null=True)
    manifest = models.JSONField(null=True)
    head_sha256 = models.CharField(
        max_length=64,
        null=True,
        help_text="The checksum of the start of an intact encrypted copy. Overrides the manifest's.",
    )
    hearsay = models.BooleanField(
        default=False,
        db_default=False,
        help_text="The manifest was imported from a user's storage and is not trusted.",
    )
    late = models.BooleanField(default=False, help_text="A catch-up run for a missed scheduled time.")
    pinned = models.BooleanField(default=False)
    label = models.CharField(max_length=100, default="", db_default="", blank=True)
    expires_at = models.DateTimeField(null=True, help_text="When it moves to the trash, unless pinned.")
    trashed_at = models.DateTimeField(null=True, help_text="When the backup was moved to the trash.")
    trash_reason = models.TextField(default="", blank=True)
    expired_at = models.DateTimeField(
        null=True, help_text="When the run was reduced to its record, because nothing of it is stored."
    )
    was_offsite = models.BooleanField(
        default=False, db_default=False, help_text="A copy that has since been deleted was off-site."
    )
    transient = models.BooleanField(
        default=False, db_default=False, help_text="It failed for a reason that is likely to pass."
    )
    rerun_at = models.DateTimeField(null=True, help_text="When its schedule runs the failed backup again.")
    alarm = ArrayField(
        models.TextField(), null=True, help_text="Anomalies compared with earlier backups, one sentence each."
    )
    alarm_holds = models.UUIDField(
        null=True, help_text="The backup that is pinned until the alert is acknowledged."
    )
    alarm_seen_at = models.DateTimeField(null=True)
    # The result of the last conclusive drill.
    proof = models.CharField("drill result", max_length=20, choices=DrillOutcome.choices, null=True)
    proof_at = models.DateTimeField(null=True)
    restore_seconds = models.FloatField(null=True, help_text="The restore time in the last drill.")

    objects = UnexpiredManager()
    with_expired: ClassVar[models.Manager[BackupJob]] = models.Manager()

    class Meta:
        db_table = "backup_jobs"
        verbose_name = "backup"
        constraints = [
            one_of("status", Status, "backup_jobs_status"),
            models.UniqueConstraint(fields=["schedule_id", "slot"], name="backup_jobs_schedule_slot"),
            models.CheckConstraint(
                condition=~Q(status="completed")
                | Q(storage_key__isnull=False, size__gt=0, sha256__isnull=False),
                name="backup_jobs_completed_is_stored",
            ),
        ]
        indexes = [
            *list_indexes("backup_jobs"),
            models.Index(fields=["user", "-created_at"], name="backup_jobs_user"),
            models.Index(fields=["database_name", "-created_at"], name="backup_jobs_name"),
            models.Index(fields=["-created_at"], condition=Q(pinned=True), name="backup_jobs_pinned"),
            models.Index(
                fields=["expires_at"],
                condition=Q(expires_at__isnull=False, trashed_at=None),
                name="backup_jobs_expiring",
            ),
            # After some years nearly all rows are expired runs, which most queries must not have to skip.
            models.Index(fields=["-created_at"], condition=UNEXPIRED, name="backup_jobs_live"),
            models.Index(fields=["user", "-created_at"], condition=UNEXPIRED, name="backup_jobs_live_user"),
            models.Index(
                fields=["database", "-completed_at"], condition=UNEXPIRED, name="backup_jobs_live_database"
            ),
            # Include the columns that the Overview counts, because it reads thousands of rows scattered
            # across the table.
            models.Index(
                F("database"),
                F("completed_at").desc(),
                include=["created_at", "status"],
                name="backup_jobs_database",
            ),
            models.Index(
                F("schedule_id"),
                F("created_at").desc(),
                condition=Q(schedule_id__isnull=False),
                name="backup_jobs_schedule",
            ),
            # This finds a schedule's most recently finished backups. No list is sorted this way, so the
            # planner cannot choose a list's index for that query instead.
            models.Index(
                F("schedule_id"),
                F("completed_at").desc(),
                condition=UNEXPIRED & Q(schedule_id__isnull=False, completed_at__isnull=False),
                name="backup_jobs_live_ended",
            ),
            models.Index(
                fields=["schedule_id", "-created_at"],
                condition=UNEXPIRED & Q(schedule_id__isnull=False),
                name="backup_jobs_live_schedule",
            ),
            models.Index(
                fields=["trashed_at"], condition=Q(trashed_at__isnull=False), name="backup_jobs_trash"
            ),
            models.Index(
                fields=["completed_at"],
                condition=Q(alarm__isnull=False, alarm_seen_at=None),
                name="backup_jobs_alarm",
            ),
            # The Overview and the metrics look up each database's newest tested backup, and few backups are
            # ever tested.
            models.Index(
                F("database"),
                F("completed_at").desc(),
                condition=Q(proof__isnull=False),
                name="backup_jobs_proof",
            ),
        ]

    @property
    def manifest_dict(self) -> dict[str, Any]:
        """The backup's manifest, or {} if it is missing or is not a JSON object."""
        return self.manifest if isinstance(self.manifest, dict) else {}

    @property
    def is_base_backup(self) -> bool:
        return self.kind is BASE_BACKUP

    @property
    def is_overdue(self) -> bool:
        """Whether the backup's expiry date has passed."""
        return self.expires_at is not None and self.expires_at <= timezone.now()

    @property
    def scope(self) -> Scope:
        return scope_of(self.flags)


class RestoreJob(WritingRow):
    queue = Queue.RESTORE

    database = database_link()
    database_name = models.CharField(max_length=100)
    # The source is a backup, an upload, or a file on the host where the command ran.
    backup = models.ForeignKey(BackupJob, null=True, on_delete=models.SET_NULL)
    upload = models.ForeignKey("jobs.Upload", null=True, on_delete=models.SET_NULL)
    source_name = models.TextField(default="")
    recovery = models.JSONField(
        null=True, help_text="For a point-in-time recovery, what was requested and what was recovered."
    )
    repair = models.JSONField(null=True, help_text="For a repair or its preview, the request and the counts.")
    held = models.JSONField(
        null=True, help_text="Set if a risk stopped the job, and its loaded database is held."
    )
    base_safety = models.CharField(max_length=20, choices=BaseSafety.choices, null=True)
    proof = models.CharField(
        "drill result",
        max_length=20,
        choices=DrillOutcome.choices,
        null=True,
        help_text="The drill result, if there is one.",
    )
    restore_seconds = models.FloatField(null=True, help_text="How long a drill took to restore the data.")
    scrubbed_oid = models.BigIntegerField(null=True)  # the database in which a refresh ran its SQL
    scrubbed_at = models.DateTimeField(null=True)  # when that ended, by the clock of the target's server
    switched_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "restore_jobs"
        verbose_name = "restore"
        constraints = [one_of("status", Status, "restore_jobs_status")]
        indexes = [
            *list_indexes("restore_jobs"),
            models.Index(fields=["user", "-created_at"], name="restore_jobs_user"),
            models.Index(fields=["database_name", "-created_at"], name="restore_jobs_name"),
            models.Index(fields=["mode", "-created_at"], name="restore_jobs_mode"),
            models.Index(fields=["kind", "-created_at"], name="restore_jobs_kind"),
            models.Index(
                fields=["base_safety"], condition=Q(recovery__isnull=False), name="restore_jobs_safety"
            ),
            *cleanup_indexes("restore_jobs"),
        ]

    @property
    def is_drill(self) -> bool:
        return self.kind in DRILLS

    @property
    def recovery_record(self) -> RecoveryRecord:
        return RecoveryRecord.read(self.recovery)

    @property
    def repair_record(self) -> RepairRecord:
        return RepairRecord.read(self.repair)

    @property
    def stored_backup(self) -> BackupJob | None:
        """The backup that was restored, unless it has expired or was deleted since."""
        return self.backup if self.backup and self.backup.expired_at is None else None


class MigrationJob(WritingRow):
    queue = Queue.MIGRATION

    source_database = database_link()
    source_database_name = models.CharField(max_length=100)
    source_sealed_url = models.TextField(default="")
    target_database = database_link()
    target_database_name = models.CharField(max_length=100)
    target_sealed_url = models.TextField(default="")
    size = models.BigIntegerField(null=True, help_text="Bytes transferred from source to target.")
    baseline = models.JSONField(null=True)  # See `jobs.migrate.writes.Baseline`.
    source_writes = models.JSONField(null=True)  # See `jobs.migrate.writes.Writes`.
    switched_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "migration_jobs"
        verbose_name = "migration"
        constraints = [one_of("status", Status, "migration_jobs_status")]
        indexes = [
            *list_indexes("migration_jobs"),
            models.Index(fields=["user", "-created_at"], name="migration_jobs_user"),
            models.Index(fields=["source_database_name", "-created_at"], name="migration_jobs_source_name"),
            models.Index(fields=["target_database_name", "-created_at"], name="migration_jobs_target_name"),
            models.Index(fields=["mode", "-created_at"], name="migration_jobs_mode"),
            *cleanup_indexes("migration_jobs"),
        ]

    @property
    def source_changed(self) -> bool:
        """Whether the source is known to have been written to during the copy."""
        return isinstance(self.source_writes, dict) and self.source_writes.get("state") == "written"

    @property
    def source_may_have_changed(self) -> bool:
        """Whether writes during the copy could be neither shown nor ruled out."""
        return isinstance(self.source_writes, dict) and self.source_writes.get("state") == "unknown"


HISTORY: dict[str, type[BackupJob] | type[RestoreJob] | type[MigrationJob]] = {
    Queue.BACKUP.value: BackupJob,
    Queue.RESTORE.value: RestoreJob,
    Queue.MIGRATION.value: MigrationJob,
}
