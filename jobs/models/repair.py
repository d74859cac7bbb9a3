"""The row values of repairs, which are encrypted and deleted within a day, and deleted repairs."""

from __future__ import annotations

from django.db import models
from django.db.models import QuerySet

from jobs.kinds import REPAIR, REPAIRS, WAL_REPAIR
from jobs.models.database import Database
from jobs.models.history import RestoreJob, Status

KEPT = ("id", "database_id", "target_name", "repair", "recovery", "completed_at", "undone_at")


class RepairChunk(models.Model):
    """A compressed, encrypted piece of a job's filter, samples or rows. See `jobs.repair.previews.stored`."""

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


class DeletedRepair(models.Model):
    """The record of a deleted repair, which prevents a repeat. See `jobs.repair.engine.repeats`."""

    id = models.UUIDField(primary_key=True)  # the job's
    # PostgreSQL itself cascades the delete, so that it also applies to raw SQL.
    database = models.ForeignKey(Database, on_delete=models.DO_NOTHING, related_name="+")
    target_name = models.TextField()
    repair = models.JSONField()
    recovery = models.JSONField(null=True)
    completed_at = models.DateTimeField(null=True)
    undone_at = models.DateTimeField(null=True)

    class Meta:
        db_table = "deleted_repairs"

    def __str__(self) -> str:
        return f"deleted repair {self.id}"

    @staticmethod
    def remember(jobs: QuerySet[RestoreJob]) -> None:
        """Record the repairs among `jobs`, which are about to be deleted."""
        repairs = jobs.filter(kind__in=REPAIRS, status=Status.COMPLETED).exclude(database=None)
        records = [DeletedRepair(**each) for each in repairs.values(*KEPT)]
        DeletedRepair.objects.bulk_create(records, ignore_conflicts=True)

    def as_job(self) -> RestoreJob:
        kind = REPAIR if self.recovery is None else WAL_REPAIR
        return RestoreJob(kind=kind, **{name: getattr(self, name) for name in KEPT})
