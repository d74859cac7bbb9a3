"""Abstract models, choices and constraints shared by several tables."""

from __future__ import annotations

import uuid

from django.conf import settings
from django.db import models
from django.db.models.functions import Now

from jobs.kinds import JobKind, stored_kind


class Queue(models.TextChoices):
    BACKUP = "backup"
    RESTORE = "restore"
    MIGRATION = "migration"


class KindField(models.Field):
    """The column that stores a job's `JobKind`.

    A trigger fills it in for a row that is written without one, as by a worker of 1.5.0 (see migration 0063).
    """

    db_returning = True

    def db_type(self, connection: object) -> str:  # noqa: ARG002
        return "text"

    def from_db_value(self, value: str | None, *_: object) -> JobKind | None:
        return None if value is None else stored_kind(value)

    def get_prep_value(self, value: object) -> str | None:
        return None if value is None else str(value)


class UuidModel(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid.uuid4, editable=False)

    class Meta:
        abstract = True


class Owned(UuidModel):
    """An abstract model for rows that belong to a user.

    A user cannot be deleted while they own such a row.
    """

    user = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.PROTECT)
    created_at = models.DateTimeField(db_default=Now(), editable=False)

    class Meta:
        abstract = True


class Configurable(models.Model):
    """An abstract model for objects that a configuration file can define."""

    managed_by = models.TextField(
        default="",
        db_default="",
        editable=False,
        help_text="The name of the configuration file that defines this object, if any.",
    )

    class Meta:
        abstract = True


def one_of(field: str, choices: type[models.TextChoices], name: str) -> models.CheckConstraint:
    """Return a CHECK constraint that limits `field` to `choices`, even for writes in raw SQL."""
    return models.CheckConstraint(condition=models.Q(**{f"{field}__in": choices.values}), name=name)
