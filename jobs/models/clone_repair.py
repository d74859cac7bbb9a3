"""A request to repair rows from a provider's clones."""

from __future__ import annotations

from django.contrib.postgres.fields import ArrayField
from django.db import models
from django.db.models.functions import Now

from jobs.models.base import UuidModel


class CloneRepair(UuidModel):
    """A request whose id is that of its first dump. See `schedules.clones`.

    It has no foreign keys, because it must outlive whatever else is deleted to remove the clones' URLs.
    """

    database_id = models.UUIDField(null=True)
    requester_id = models.IntegerField(null=True)
    tables = models.JSONField(default=list)
    # The clone from before the mistake comes first in both.
    clone_ids = ArrayField(models.UUIDField(), default=list)
    dump_ids = ArrayField(models.UUIDField(), default=list)
    sealed_key = models.TextField(default="")  # Private keys, until the preview is enqueued.
    # The other arguments of `read_repair_choices` as JSON, also until then. Conditions contain row values.
    sealed_choices = models.TextField(default="", db_default="")
    preview_id = models.UUIDField(null=True)
    error = models.TextField(default="")  # Why there is no preview.
    expires_at = models.DateTimeField(db_default=Now())

    class Meta:
        db_table = "clone_repairs"

    def __str__(self) -> str:
        return f"repair from clones {self.id}"
