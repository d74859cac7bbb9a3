"""Backup schedule models. A `Schedule` row holds all scheduler state: it runs at `next_run_at`."""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.core.validators import MinValueValidator
from django.db import models
from django.db.models import Q
from django.db.models.functions import Now

from jobs.models import BackupJob, Database, Storage
from jobs.models.base import Configurable, Owned, UuidModel, one_of
from jobs.models.queue import Readable
from pgbr.postgres.dump.scope import Scope, scope_of
from pgbr.postgres.options import NEEDS_NEW_WORKER


class Keeping(models.Model):
    """An abstract model with the retention rule columns. If all are empty, every backup is kept.

    `schedules.retention.Policy` holds the same rules as a value.
    """

    keep_last = models.PositiveIntegerField(null=True, blank=True, validators=[MinValueValidator(1)])
    keep_days = models.PositiveIntegerField(null=True, blank=True, validators=[MinValueValidator(1)])
    keep_hourly = models.PositiveIntegerField(null=True, blank=True)
    keep_daily = models.PositiveIntegerField(null=True, blank=True)
    keep_weekly = models.PositiveIntegerField(null=True, blank=True)
    keep_monthly = models.PositiveIntegerField(null=True, blank=True)
    keep_yearly = models.PositiveIntegerField(null=True, blank=True)
    keep_bytes = models.BigIntegerField(null=True, blank=True, validators=[MinValueValidator(1)])

    class Meta:
        abstract = True


class RefreshAddressField(models.TextField):
    """A refresh target's address, which is stored with a prefix.

    A worker of 1.5.0 checks no risks. To it, the target seems to have moved, so it fails the refresh.
    """

    PREFIX = f"({NEEDS_NEW_WORKER}) "

    def from_db_value(self, value: str | None, *_: object) -> str | None:
        return value and value.removeprefix(self.PREFIX)

    def get_prep_value(self, value: Any) -> Any:
        return value and self.PREFIX + value


class Schedule(Owned, Keeping, Configurable):
    """A recurring backup of one database, with its retention, drill and ping settings."""

    # Migration 0002 adds ON DELETE CASCADE in PostgreSQL, so a plain DELETE also removes the schedules.
    database = models.ForeignKey(Database, on_delete=models.DO_NOTHING, related_name="schedules")
    name = models.CharField(max_length=100)
    cron_expression = models.CharField(max_length=200)
    timezone = models.CharField(max_length=100, default="UTC")
    enabled = models.BooleanField(default=True)
    flags = models.JSONField(default=dict, decoder=Readable, blank=True)
    next_run_at = models.DateTimeField(null=True, editable=False, help_text="NULL if not scheduled yet.")
    last_slot = models.DateTimeField(null=True, editable=False)
    skip_missed = models.BooleanField(default=False, help_text="Skip the catch-up run after downtime.")
    overlap = models.CharField(
        max_length=20,
        choices=[("allow", "allowed"), ("skip", "skipped")],
        default="allow",
    )
    rerun_failed = models.PositiveIntegerField(
        default=0,
        db_default=0,
        blank=True,
        help_text="How often to re-run a backup after a transient failure.",
    )
    give_way = models.BooleanField(
        default=False, db_default=False, help_text="Fail and re-run a backup that blocks other sessions."
    )
    broken = models.TextField(null=True, editable=False, help_text="Why the schedule cannot run.")

    keep_failed = models.PositiveIntegerField(
        null=True, blank=True, help_text="Failed and cancelled runs whose logs are kept. Default: all."
    )
    pruned_at = models.DateTimeField(null=True, editable=False, help_text="When retention was last applied.")
    retention_error = models.TextField(null=True, editable=False)

    drill_every = models.PositiveIntegerField(
        null=True,
        blank=True,
        validators=[MinValueValidator(1)],
        help_text="Run a drill every N backups.",
    )
    drill_days = models.PositiveIntegerField(
        null=True, blank=True, validators=[MinValueValidator(1)], help_text="Run a drill every N days."
    )
    keep_proven = models.BooleanField(default=False, db_default=False)
    drilled_at = models.DateTimeField(
        null=True, editable=False, help_text="Completion time of the most recently drilled backup."
    )
    drill_id = models.UUIDField(null=True, editable=False, help_text="Job ID of the last drill.")
    previous_drill_id = models.UUIDField(
        null=True, editable=False, help_text="Job ID of the previous drill that completed or failed."
    )

    # Migration 0013 adds ON DELETE SET NULL.
    refresh_target = models.ForeignKey(
        Database, null=True, blank=True, on_delete=models.DO_NOTHING, related_name="refreshed_by"
    )
    refresh_sql = models.TextField(default="", db_default="", blank=True)
    refresh_strict = models.BooleanField(default=False, db_default=False)  # New columns fail the refresh.
    accept = models.JSONField(default=list, db_default=[], blank=True)  # the risks that its refreshes accept
    # See `schedules.refresh.new_columns`.
    refresh_columns = models.JSONField(null=True, editable=False)
    # The target's "host:port/name" as it was confirmed. It outlives a deleted target, which is then reported.
    refresh_address = RefreshAddressField(default="", db_default="", editable=False)
    refresh_after = models.DateTimeField(null=True, editable=False)  # Backups that end later are due.
    refresh_id = models.UUIDField(null=True, editable=False)  # the job of the last refresh

    seal_to = models.TextField(
        default="",
        db_default="",
        blank=True,
        help_text="Public age keys, one per line, used in addition to the storages' keys.",
    )
    storages = models.ManyToManyField(Storage, through="ScheduleStorage")
    ping_start_url = models.TextField(default="", blank=True)
    ping_success_url = models.TextField(default="", blank=True)
    ping_failure_url = models.TextField(default="", blank=True)

    class Meta:
        db_table = "backup_schedules"
        ordering = ["name"]
        constraints = [models.UniqueConstraint(fields=["user", "name"], name="schedules_name_per_user")]
        indexes = [
            models.Index(fields=["next_run_at"], condition=Q(enabled=True), name="backup_schedules_due"),
            models.Index(fields=["pruned_at"], name="backup_schedules_pruned"),
        ]

    def __str__(self) -> str:
        return self.name

    @property
    def scope(self) -> Scope:
        return scope_of(self.flags)

    @property
    def cron_description(self) -> str:
        """Return the cron expression in English, or unchanged if it is invalid."""
        # Imported here so that loading the models does not load the cron libraries.
        from schedules.cron.describe import describe_cron
        from schedules.cron.fields import CronError

        try:
            return describe_cron(self.cron_expression)
        except CronError:
            return self.cron_expression


class ScheduleStorage(Keeping):
    """A storage that receives a schedule's backups.

    The dump is written to the first one that works, by position, and copied to the others later. A storage
    without its own retention rules uses the schedule's.
    """

    schedule = models.ForeignKey(Schedule, on_delete=models.DO_NOTHING)
    storage = models.ForeignKey(Storage, on_delete=models.PROTECT)
    position = models.PositiveIntegerField(default=0)

    class Meta:
        db_table = "backup_schedule_storages"
        ordering = ["position"]
        constraints = [
            models.UniqueConstraint(fields=["schedule", "storage"], name="schedule_storage_once"),
            models.UniqueConstraint(fields=["schedule", "position"], name="schedule_storage_position"),
        ]

    def __str__(self) -> str:
        return f"{self.schedule_id} {self.position}"


class SkippedSlot(models.Model):
    """A scheduled run that was skipped, or a series of runs missed during downtime, with the reason.

    It is permanent history. A trigger copies the owner, database and timing from the schedule, so that the
    row outlives both the schedule and the database.
    """

    schedule = models.ForeignKey(Schedule, null=True, on_delete=models.DO_NOTHING)
    # These have no constraints, whose locks would make the tick wait for a database that is being edited.
    user = models.ForeignKey(
        settings.AUTH_USER_MODEL, null=True, on_delete=models.CASCADE, db_constraint=False, related_name="+"
    )
    database = models.ForeignKey(
        Database, null=True, on_delete=models.DO_NOTHING, db_constraint=False, related_name="skips"
    )
    database_name = models.CharField(max_length=100, default="", db_default="")
    cron_expression = models.CharField(max_length=200, default="", db_default="")
    timezone = models.CharField(max_length=100, default="", db_default="")
    first_slot = models.DateTimeField(null=True, help_text="All runs from this one to `slot` were missed.")
    slot = models.DateTimeField()
    reason = models.TextField()
    backup = models.ForeignKey(BackupJob, null=True, on_delete=models.SET_NULL, related_name="+")

    class Meta:
        db_table = "backup_schedule_skips"
        constraints = [models.UniqueConstraint(fields=["schedule", "slot"], name="schedule_skip_once")]

    def __str__(self) -> str:
        return f"{self.schedule_id} {self.slot:%Y-%m-%d %H:%M}"


class PingKind(models.TextChoices):
    START = "start"
    SUCCESS = "success"
    FAILURE = "failure"


class SchedulePing(UuidModel):
    """A pending or past request to a health check URL. There is one per backup and kind."""

    schedule = models.ForeignKey(Schedule, on_delete=models.DO_NOTHING)
    backup_id = models.UUIDField()
    kind = models.CharField(max_length=20, choices=PingKind.choices)
    created_at = models.DateTimeField(db_default=Now())
    attempts = models.IntegerField(default=0)
    next_attempt_at = models.DateTimeField(
        null=True, db_default=Now(), help_text="NULL if sent or abandoned."
    )
    sent_at = models.DateTimeField(null=True)
    error = models.TextField(null=True)

    class Meta:
        db_table = "backup_schedule_pings"
        constraints = [
            one_of("kind", PingKind, "backup_schedule_pings_kind"),
            models.UniqueConstraint(fields=["backup_id", "kind"], name="schedule_ping_once"),
        ]
        indexes = [
            models.Index(
                fields=["next_attempt_at"],
                condition=Q(next_attempt_at__isnull=False),
                name="schedule_pings_due",
            ),
            models.Index(fields=["schedule", "-created_at"], name="schedule_pings_latest"),
        ]

    def __str__(self) -> str:
        return f"{self.kind} of {self.backup_id}"
