"""Live worker processes: one row per queue or upkeep process."""

from __future__ import annotations

from django.db import models
from django.db.models.functions import Now

from jobs.models.base import UuidModel

UPKEEP = "upkeep"


class WorkerProcess(UuidModel):
    name = models.CharField(max_length=200, unique=True, help_text="The value of locked_by in its jobs.")
    host = models.CharField(max_length=200)
    pid = models.IntegerField()
    # A queue's name, or UPKEEP.
    role = models.CharField(max_length=20)
    concurrency = models.IntegerField(default=0)
    client_majors = models.JSONField(
        default=list, help_text="The major versions of its PostgreSQL client tools."
    )
    # The upkeep process stores facts about its host here (`jobs.worker.registry`). A queue process stores
    # `locked_claims` (`jobs.worker.registry.record_heartbeat`).
    facts = models.JSONField(default=dict, db_default={})
    started_at = models.DateTimeField(db_default=Now())
    heartbeat_at = models.DateTimeField(db_default=Now())
    stopping = models.BooleanField(default=False)

    class Meta:
        db_table = "worker_processes"
        verbose_name_plural = "worker processes"
        indexes = [models.Index(fields=["role", "heartbeat_at"], name="worker_processes_alive")]

    def __str__(self) -> str:
        return self.name
