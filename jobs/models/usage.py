"""Daily storage usage. It is the only record of the size of copies that have been deleted."""

from __future__ import annotations

from django.conf import settings
from django.db import models


class UsageSample(models.Model):
    """The size of one user's backups of one database in one storage, as last measured on a UTC day."""

    day = models.DateField()
    user = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.CASCADE, related_name="+")
    storage = models.ForeignKey("jobs.Storage", on_delete=models.CASCADE, related_name="+")
    database_name = models.CharField(max_length=100)
    bytes = models.BigIntegerField(help_text="Of all copies that are stored, those in the trash included.")
    copies = models.IntegerField()

    class Meta:
        db_table = "usage_samples"
        constraints = [
            models.UniqueConstraint(
                fields=["user", "day", "storage", "database_name"], name="usage_samples_one_a_day"
            )
        ]
        indexes = [models.Index(fields=["day"], name="usage_samples_day")]

    def __str__(self) -> str:
        return f"{self.day} {self.database_name}"
