"""The row values of repairs, which are encrypted and deleted within a day."""

from __future__ import annotations

from django.db import models

from jobs.models.history import RestoreJob


class RepairChunk(models.Model):
    """A compressed and encrypted piece of a job's filter, samples or rows. See `jobs.repair.stored`."""

    id = models.BigAutoField(primary_key=True)
    # PostgreSQL itself cascades the delete, so that it also applies to raw SQL.
    job = models.ForeignKey(RestoreJob, on_delete=models.DO_NOTHING, db_index=False, related_name="+")
    part = models.CharField(max_length=100)
    number = models.IntegerField()
    sealed_data = models.TextField()
    expires_at = models.DateTimeField()

    class Meta:
        db_table = "repair_chunks"
        constraints = [models.UniqueConstraint(fields=["job", "part", "number"], name="repair_chunks_place")]

    def __str__(self) -> str:
        return f"{self.part} of job {self.job_id}"
