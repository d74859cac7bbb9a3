"""Abstract models, choices and constraints shared by several tables."""

from __future__ import annotations

import uuid

from django.conf import settings
from django.db import models
from django.db.models.functions import Now


class Queue(models.TextChoices):
    BACKUP = "backup"
    RESTORE = "restore"
    MIGRATION = "migration"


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
