"""Servers with point-in-time recovery (PITR), and the base backups and WAL that are stored for them.

LSNs are stored as byte positions (see `pgbr.postgres.wal.lsn`). A range includes its start but not its end.
Commit times come from the source's clock.
"""

from __future__ import annotations

from django.db import models
from django.db.models.functions import Now

from jobs.models.base import Configurable, Owned, one_of
from jobs.models.history import BackupJob, DrillOutcome, database_link
from jobs.models.storage import Storage
from pgbr.postgres.versions import format_version, reported_version

DEFAULT_KEEP_DAYS = 7
DEFAULT_BASE_BACKUP_CRON = "0 2 * * 0"
DEFAULT_INCREMENTAL_CRON = "0 2 * * 1-6"  # for newly enabled servers
DEFAULT_UPLOAD_SECONDS = 3
DEFAULT_DRILL_CRON = "0 4 * * 0"
DEFAULT_MAX_RETAINED_BYTES = 10 * 1024**3


class PitrServer(Owned, Configurable):
    """A PostgreSQL server whose WAL is or was streamed. The owner is the superuser who enabled it.

    The row outlives `enabled` and `database`, because what was stored can still be recovered.
    """

    name = models.CharField(max_length=100, unique=True)
    database = database_link()  # The registered database whose connection settings reach the server.
    storage = models.ForeignKey(Storage, on_delete=models.PROTECT)
    folder = models.TextField(help_text="The start of all its keys in the storage, ending in a slash.")
    second_storage = models.ForeignKey(Storage, on_delete=models.PROTECT, null=True, related_name="+")

    enabled = models.BooleanField(default=True)
    enabled_at = models.DateTimeField(null=True, help_text="NULL if it was last enabled before 1.4.0.")
    keep_days = models.PositiveIntegerField(default=DEFAULT_KEEP_DAYS)
    # After `keep_days` is lowered, the former value applies until `grace_until`.
    grace_keep_days = models.PositiveIntegerField(null=True)
    grace_until = models.DateTimeField(null=True)
    base_backup_cron = models.CharField(max_length=200, default=DEFAULT_BASE_BACKUP_CRON)
    incremental_cron = models.CharField(max_length=200, default="", db_default="", blank=True)
    drill_cron = models.CharField(max_length=200, default=DEFAULT_DRILL_CRON, blank=True)
    timezone = models.CharField(max_length=100, default="UTC")
    allow_unlimited_wal = models.BooleanField(default=False)
    max_retained_bytes = models.BigIntegerField(
        default=DEFAULT_MAX_RETAINED_BYTES, help_text="The slot is dropped if it retains more WAL than this."
    )
    upload_seconds = models.PositiveIntegerField(
        default=DEFAULT_UPLOAD_SECONDS,
        db_default=DEFAULT_UPLOAD_SECONDS,
        help_text="The time between two uploads of an incomplete WAL segment.",
    )
    recovery_settings = models.JSONField(
        default=dict, db_default={}, help_text="A superuser's settings for the temporary server."
    )
    next_base_backup_at = models.DateTimeField(null=True)
    next_incremental_at = models.DateTimeField(null=True)
    next_drill_at = models.DateTimeField(null=True)

    # Facts about the server. They are empty until the pre-flight check has passed.
    system_identifier = models.CharField(max_length=20, default="")
    address = models.TextField(default="", help_text="The server's host and port.")
    major = models.IntegerField(null=True)
    segment_bytes = models.IntegerField(null=True)
    slot_name = models.CharField(max_length=63)
    slot_exists = models.BooleanField(default=False, help_text="The slot may exist on the server.")
    slot_losses = models.JSONField(default=list, db_default=[], help_text="When the slot last disappeared.")
    source_host = models.TextField(
        default="", db_default="", help_text="The host that is streamed, if the URL has several."
    )
    other_hosts = models.JSONField(
        default=dict, db_default={}, help_text='Why each other host may still have the slot, or "".'
    )
    hosts_checked_at = models.DateTimeField(null=True)
    source_settings = models.JSONField(
        default=dict, db_default={}, help_text="The settings that affect replay, as they were last seen."
    )
    recovery_needs = models.JSONField(
        default=dict, db_default={}, help_text="What recoveries need of a worker, and until when."
    )
    session_database = models.TextField(
        default="", db_default="", help_text="The database that last admitted pgbr's own sessions."
    )
    refused_databases = models.JSONField(
        default=dict, db_default={}, help_text="The databases that refused a login, which is not repeated."
    )
    is_standby = models.BooleanField(
        default=False, db_default=False, help_text="The server was a standby at the last check."
    )
    moved_databases = models.JSONField(
        default=list,
        db_default=[],
        help_text="The ids of the databases whose URL led here until it was changed.",
    )

    # The lease and state of the WAL receiver.
    claim_id = models.UUIDField(null=True)
    leased_until = models.DateTimeField(null=True)
    worker = models.CharField(max_length=200, default="")
    error = models.TextField(default="", help_text="Why WAL is not being stored, and what to do.")
    error_since = models.DateTimeField(null=True)
    caught_up_at = models.DateTimeField(
        null=True, help_text="By the metadata server's clock, the latest time up to which all WAL is stored."
    )
    upload_requested_at = models.DateTimeField(null=True, help_text="When a request last waited for WAL.")
    lag_bytes = models.BigIntegerField(null=True, help_text="WAL that is written but not yet stored.")
    retained_bytes = models.BigIntegerField(null=True, help_text="WAL that the slot keeps on the server.")
    open_transactions = models.JSONField(
        default=dict,
        db_default={},
        help_text="The row counts of the open transactions at the stored WAL's end.",
    )

    pruned_at = models.DateTimeField(null=True)

    # The last drill that ended.
    drill_id = models.UUIDField(null=True)
    drill_result = models.CharField(max_length=20, choices=DrillOutcome.choices, null=True)
    drill_at = models.DateTimeField(null=True)
    drill_seconds = models.FloatField(null=True)
    tested = models.JSONField(  # see jobs.pitr.drill_state
        default=dict, db_default={}, help_text="The state of the server that the last passed drill recovered."
    )
    rows_error = models.TextField(null=True, help_text="Why the last passed drill could not decode rows.")
    compared_at = models.DateTimeField(null=True, help_text="When a drill last found an incremental correct.")
    incrementals_stopped_by = models.UUIDField(null=True, help_text="The drill that found one to be wrong.")

    class Meta:
        db_table = "pitr_servers"
        ordering = ["name"]
        verbose_name = "point-in-time recovery"

    def __str__(self) -> str:
        return self.name

    @property
    def storages(self) -> list[Storage]:
        return [self.storage, self.second_storage] if self.second_storage else [self.storage]

    @property
    def server_version(self) -> str:
        """The source's version as last seen, such as "17.10", or "" if no database has admitted the role."""
        number = self.source_settings.get("server_version_num", "")
        if not number.isdecimal():
            return ""
        return format_version(reported_version(int(number), self.source_settings.get("server_version")))

    @property
    def is_being_deleted(self) -> bool:
        """Whether its stored data is being deleted, which is recorded as keeping nothing."""
        return self.keep_days == 0


class ServerRow(models.Model):
    """The abstract base model for rows that belong to a `PitrServer`."""

    server = models.ForeignKey(PitrServer, on_delete=models.CASCADE, related_name="+", db_index=False)

    class Meta:
        abstract = True


class BaseBackup(ServerRow):
    """The WAL position of a completed base backup. Its file is described by `backup` and its copy."""

    backup = models.OneToOneField(BackupJob, on_delete=models.CASCADE, related_name="base")
    timeline = models.IntegerField()
    start_lsn = models.BigIntegerField()
    end_lsn = models.BigIntegerField()
    consistent_at = models.DateTimeField(help_text="The earliest time that it can be recovered to.")
    data_bytes = models.BigIntegerField(help_text="The size of the unpacked data directory.")
    # This is no foreign key, so that an incremental whose parent was deleted is not taken for a full backup.
    parent_id = models.UUIDField(null=True, help_text="The job of the backup that an incremental builds on.")

    class Meta:
        db_table = "pitr_base_backups"
        indexes = [models.Index(fields=["server", "consistent_at"], name="pitr_base_backups_server")]

    def __str__(self) -> str:
        return str(self.backup_id)


class IncrementalBasis(models.Model):
    """PostgreSQL's manifest of a server's newest base backup, which the next incremental sends to the server.

    The backup's file has it too, but may be encrypted to a key that pgbr does not store.
    """

    server = models.OneToOneField(PitrServer, on_delete=models.CASCADE, related_name="+")
    backup_id = models.UUIDField()
    manifest = models.BinaryField(help_text="Compressed with zstd.")

    class Meta:
        db_table = "pitr_incremental_bases"

    def __str__(self) -> str:
        return str(self.backup_id)


class WalFile(ServerRow):
    """A stored range of WAL: a whole segment, or a part of one. Ranges may overlap.

    The commit columns describe the records that end inside the range.
    """

    timeline = models.IntegerField()
    start_lsn = models.BigIntegerField()
    end_lsn = models.BigIntegerField()
    records_end_lsn = models.BigIntegerField(help_text="The end of the last whole record up to `end_lsn`.")
    storage_key = models.TextField()
    size = models.BigIntegerField(help_text="The stored size in bytes.")
    sha256 = models.CharField(max_length=64)
    digests = models.JSONField(
        null=True,
        help_text="Digests of its first plain bytes and of all of them, by length, if they are known.",
    )
    recipients = models.JSONField(default=list, help_text="The public keys that it is encrypted to.")
    commits = models.IntegerField(default=0)
    first_commit_at = models.DateTimeField(null=True)
    last_commit_at = models.DateTimeField(null=True)
    commit_minutes = models.JSONField(null=True, help_text="The commits in each minute, if they are known.")
    complete_until = models.DateTimeField(
        null=True, help_text="Every commit up to this time is before `records_end_lsn`."
    )
    created_at = models.DateTimeField(db_default=Now())
    delete_after = models.DateTimeField(
        null=True, help_text="Set once it is superseded, expired, missing or corrupt. No window uses it then."
    )

    class Meta:
        db_table = "pitr_wal_files"
        constraints = [models.UniqueConstraint(fields=["server", "storage_key"], name="pitr_wal_files_key")]
        indexes = [
            models.Index(fields=["server", "timeline", "start_lsn"], name="pitr_wal_files_position"),
            models.Index(
                fields=["delete_after"],
                condition=models.Q(delete_after__isnull=False),
                name="pitr_wal_files_delete",
            ),
        ]

    def __str__(self) -> str:
        return self.storage_key


class SecondCopy(ServerRow):
    """A server's directory in its second storage, or in a former one until it has been emptied."""

    storage = models.ForeignKey(Storage, on_delete=models.PROTECT, related_name="+")
    folder = models.TextField(help_text="The start of all its keys in the storage, ending in a slash.")
    described = models.TextField(default="", help_text="A digest of its server.json and history files.")
    grace_until = models.DateTimeField(null=True)  # A former second storage is emptied after this.
    leased_until = models.DateTimeField(null=True)
    error = models.TextField(default="")
    error_since = models.DateTimeField(null=True)

    class Meta:
        db_table = "pitr_second_copies"
        constraints = [models.UniqueConstraint(fields=["server", "storage"], name="pitr_second_copies_once")]

    def __str__(self) -> str:
        return self.folder

    def key_for(self, key: str) -> str:
        """Return the key here of the base backup or WAL file that has `key` in another storage."""
        return self.folder + "/".join(key.split("/")[-2:])


class WalCopy(models.Model):
    """A WAL file in a `SecondCopy`. The row is saved before the object is written, and outlives `file`.

    It repeats the file's position and times as they are in the copy's manifest.
    """

    second = models.ForeignKey(SecondCopy, on_delete=models.CASCADE, related_name="files")
    file = models.ForeignKey(WalFile, on_delete=models.DO_NOTHING, db_constraint=False, related_name="copies")
    storage_key = models.TextField()
    is_stored = models.BooleanField(default=False, help_text="It is complete and was verified.")
    original_fault = models.TextField(default="", help_text='"missing" or "corrupt" in the first storage.')
    timeline = models.IntegerField()
    start_lsn = models.BigIntegerField()
    end_lsn = models.BigIntegerField()
    records_end_lsn = models.BigIntegerField()
    last_commit_at = models.DateTimeField(null=True)
    complete_until = models.DateTimeField(null=True)
    kept_until = models.DateTimeField(null=True, help_text="When a postponed deletion is tried again.")

    class Meta:
        db_table = "pitr_wal_copies"
        constraints = [models.UniqueConstraint(fields=["second", "storage_key"], name="pitr_wal_copies_key")]

    def __str__(self) -> str:
        return self.storage_key


class WalTimeline(ServerRow):
    """A timeline's history file. Timeline 1 has none."""

    timeline = models.IntegerField()
    history = models.TextField()

    class Meta:
        db_table = "pitr_timelines"
        constraints = [models.UniqueConstraint(fields=["server", "timeline"], name="pitr_timelines_number")]

    def __str__(self) -> str:
        return str(self.timeline)


class WalGap(ServerRow):
    """A loss of WAL, kept for the alert. Windows are computed from the stored files, not from these rows."""

    detected_at = models.DateTimeField(db_default=Now())
    reason = models.TextField()

    class Meta:
        db_table = "pitr_gaps"
        indexes = [models.Index(fields=["server", "detected_at"], name="pitr_gaps_server")]

    def __str__(self) -> str:
        return self.reason


class PointKind(models.TextChoices):
    DROP_TABLE = "drop_table", "DROP TABLE"
    TRUNCATE = "truncate", "TRUNCATE"
    DROP_DATABASE = "drop_database", "DROP DATABASE"


class RecoveryPoint(ServerRow):
    """A destructive statement found in the WAL, with one row for each object that it affected."""

    kind = models.CharField(max_length=20, choices=PointKind.choices)
    time = models.DateTimeField()
    timeline = models.IntegerField()
    stop_lsn = models.BigIntegerField(help_text="Recovery must stop before the record at this position.")
    database_oid = models.BigIntegerField()
    relation_oid = models.BigIntegerField(default=0)
    # The names are empty if pgbr never saw the object.
    database_name = models.TextField(default="")
    schema_name = models.TextField(default="")
    table_name = models.TextField(default="")
    oldest_partition_of = models.TextField(
        default="", db_default="", help_text="The table whose earliest period a dropped partition had."
    )
    xid = models.BigIntegerField(null=True, help_text="The ID of its transaction, if known.")
    rows = models.BigIntegerField(null=True, help_text="An estimate of the rows that the table lost.")
    streamed_at = models.DateTimeField(null=True, help_text="When streaming found it. NULL if imported.")
    dismissed_at = models.DateTimeField(null=True, help_text="When a superuser dismissed its alarm.")

    class Meta:
        db_table = "pitr_recovery_points"
        constraints = [
            one_of("kind", PointKind, "pitr_recovery_points_kind"),
            models.UniqueConstraint(
                fields=["server", "timeline", "stop_lsn", "database_oid", "relation_oid"],
                name="pitr_recovery_points_once",
            ),
        ]
        indexes = [
            models.Index(fields=["server", "-time"], name="pitr_recovery_points_time"),
            models.Index(fields=["streamed_at"], name="pitr_recovery_points_streamed"),
        ]

    def __str__(self) -> str:
        return f"{self.get_kind_display()} {self.object_name}"

    @property
    def public_id(self) -> str:
        """The ID that users see. It is derived from the WAL, so importing the storage keeps it."""
        return f"{self.timeline}-{self.stop_lsn:X}-{self.relation_oid or self.database_oid}"

    @property
    def object_name(self) -> str:
        if not self.relation_oid:
            return self.database_name or f"database with OID {self.database_oid}"
        if not self.table_name:
            return f"table with OID {self.relation_oid}"
        return f"{self.schema_name}.{self.table_name}" if self.schema_name else self.table_name


class LargeTransaction(ServerRow):
    """A committed transaction that changed many rows or most of a table, or that dropped a column.

    `jobs.pitr.transactions.summary` defines the JSON columns, which hold only names and counts.
    """

    timeline = models.IntegerField()
    commit_lsn = models.BigIntegerField(help_text="The start of its commit record.")
    xid = models.BigIntegerField()
    time = models.DateTimeField()
    database_oid = models.BigIntegerField()
    database_name = models.TextField(default="")
    tables = models.JSONField(default=list)
    dropped_columns = models.JSONField(default=list)
    is_exact = models.BooleanField(default=True, help_text="Otherwise, the counts are lower bounds.")
    by_pgbr = models.BooleanField(default=False, help_text="It was a repair, a table restore or an Undo.")
    rows = models.BigIntegerField(help_text="The rows that it inserted, updated or deleted.")
    lost_rows = models.BigIntegerField(help_text="The rows that it updated or deleted.")
    is_drastic = models.BooleanField(help_text="It dropped a column, or changed most of a table.")
    streamed_at = models.DateTimeField(null=True, help_text="When streaming found it. NULL if imported.")
    dismissed_at = models.DateTimeField(null=True, help_text="When a superuser dismissed its alarm.")

    class Meta:
        db_table = "pitr_transactions"
        constraints = [
            models.UniqueConstraint(
                fields=["server", "timeline", "commit_lsn"], name="pitr_transactions_once"
            )
        ]
        indexes = [
            models.Index(fields=["server", "-time"], name="pitr_transactions_time"),
            models.Index(
                fields=["streamed_at"], condition=models.Q(is_drastic=True), name="pitr_transactions_drastic"
            ),
        ]

    def __str__(self) -> str:
        return self.public_id

    @property
    def public_id(self) -> str:
        return f"{self.timeline}-{self.commit_lsn:X}-{self.xid}"


class CatalogNames(ServerRow):
    """The names in one database, which WAL records identify only by OID."""

    database_oid = models.BigIntegerField()
    database_name = models.TextField()
    relations = models.JSONField(default=dict)
    read_at = models.DateTimeField(null=True, help_text="When the relations were last read.")

    class Meta:
        db_table = "pitr_catalog_names"
        verbose_name_plural = "catalog names"
        constraints = [
            models.UniqueConstraint(fields=["server", "database_oid"], name="pitr_catalog_names_database")
        ]

    def __str__(self) -> str:
        return self.database_name
