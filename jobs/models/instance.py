"""The identity of this pgbr installation, which lets several installations share a bucket."""

from __future__ import annotations

import uuid
from datetime import datetime

from django.db import models
from django.db.models.functions import Now


class Instance(models.Model):
    """A single row that identifies this installation. `key` is written to every manifest."""

    only = models.BooleanField(primary_key=True, default=True)
    key = models.UUIDField(default=uuid.uuid4)
    created_at = models.DateTimeField(db_default=Now())
    notified_until = models.DateTimeField(
        null=True, help_text="Jobs that ended before this time have been checked for notifications."
    )
    history_since = models.DateTimeField(
        null=True, help_text="Before this time, retention deleted the records of backups with their files."
    )

    class Meta:
        db_table = "instance"
        constraints = [models.CheckConstraint(condition=models.Q(only=True), name="instance_only_one")]

    def __str__(self) -> str:
        return str(self.key)


class Origin(models.Model):
    """A single row that detects whether the metadata database was restored from a backup.

    Only `jobs.queue.metadata_restore` may write it. Any other update would make the database appear restored.
    """

    only = models.BooleanField(primary_key=True, default=True)
    written_by = models.TextField(
        help_text="The transaction that wrote this row. It equals xmin unless the row was restored."
    )
    restored_at = models.DateTimeField(null=True, help_text="When the restore was detected.")

    class Meta:
        db_table = "origin"
        constraints = [models.CheckConstraint(condition=models.Q(only=True), name="origin_only_one")]

    def __str__(self) -> str:
        return f"restored at {self.restored_at}" if self.restored_at else "the original"


def instance_key() -> uuid.UUID:
    """Return this installation's key, creating it on first use."""
    return Instance.objects.get_or_create(only=True)[0].key


def restored_at() -> datetime | None:
    """Return when a restore of the metadata database was last detected, or None."""
    return Origin.objects.values_list("restored_at", flat=True).first()
