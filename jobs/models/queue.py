"""The table that holds all three queues. Only `jobs.queue` and `jobs.services` write to it."""

from __future__ import annotations

import json
from typing import Any

from django.db import models
from django.db.models import F, Q
from django.db.models.functions import Now

from jobs.kinds import JobKind
from jobs.models.base import KindField, Owned, Queue, one_of


class Readable(json.JSONDecoder):
    """A JSON decoder that returns None for a payload that Python cannot parse.

    Examples are a 5000-digit number or a thousand nested lists. Such a payload must not break claiming, the
    reaper, cancellation or a page.
    """

    def decode(self, text: str, *rest: Any) -> Any:
        try:
            return super().decode(text, *rest)
        except ValueError, RecursionError:
            return None


class QueueStatus(models.TextChoices):
    PENDING = "pending", "Queued"
    ACTIVE = "active", "Running"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"


IN_QUEUE = (QueueStatus.PENDING, QueueStatus.ACTIVE)  # queued or running
UNCHECKED = "admission"  # `waits_for` of a job whose needs no worker has checked yet


class QueuedJob(Owned):
    queue = models.CharField(max_length=20, choices=Queue.choices)
    kind: JobKind = KindField(null=True)  # type: ignore[assignment]
    payload = models.JSONField(default=dict, decoder=Readable, help_text="IDs and options, never secrets.")
    status = models.CharField(max_length=20, choices=QueueStatus.choices, default=QueueStatus.PENDING)
    run_at = models.DateTimeField(db_default=Now())
    attempts = models.IntegerField(default=0)
    max_attempts = models.IntegerField(default=1)
    stalls = models.IntegerField("heartbeat timeouts", default=0)
    claim_id = models.UUIDField(null=True, help_text="The ID of the current claim, which is never reused.")
    locked_by = models.CharField(max_length=200, null=True)
    locked_at = models.DateTimeField(null=True)
    heartbeat_at = models.DateTimeField(null=True)
    cancel_requested_at = models.DateTimeField(null=True)
    schedule_id = models.UUIDField(null=True)
    slot = models.DateTimeField(null=True)
    last_error = models.TextField(null=True)
    sealed_key = models.TextField(
        default="", db_default="", help_text="Private age keys for this job, deleted when it ends."
    )
    completed_at = models.DateTimeField(null=True)
    # See `jobs.queue.admission`.
    needs = models.JSONField(null=True, help_text="The servers and targets that must be free for this job.")
    waits_for = models.TextField(default="", db_default="", help_text="Empty if the job can be claimed.")

    class Meta:
        db_table = "job_queue"
        verbose_name = "job"
        constraints = [
            one_of("queue", Queue, "job_queue_queue"),
            one_of("status", QueueStatus, "job_queue_status"),
            models.CheckConstraint(
                condition=~Q(status="active")
                | Q(claim_id__isnull=False, locked_by__isnull=False, heartbeat_at__isnull=False),
                name="job_queue_active_is_claimed",
            ),
            models.UniqueConstraint(fields=["schedule_id", "slot"], name="job_queue_schedule_slot"),
        ]
        indexes = [
            models.Index(
                F("queue"),
                F("waits_for"),
                F("run_at"),
                F("created_at"),
                condition=Q(status="pending"),
                name="job_queue_claim",
            ),
            # heartbeat_at is deliberately not indexed, so that heartbeats are HOT updates, which touch no
            # index. The reaper reads all active rows instead, and there are few.
            models.Index(F("claim_id"), condition=Q(status="active"), name="job_queue_held"),
            models.Index(
                F("id"),
                condition=Q(needs__isnull=False) & (Q(status="active") | Q(status="pending", waits_for="")),
                name="job_queue_in_use",
            ),
            # This finds a schedule's unfinished jobs without reading a week of finished ones.
            models.Index(F("schedule_id"), condition=Q(status__in=IN_QUEUE), name="job_queue_unfinished"),
            models.Index(F("completed_at"), condition=Q(completed_at__isnull=False), name="job_queue_purge"),
            models.Index(fields=["user", "created_at"], name="job_queue_user"),
            models.Index(fields=["-created_at"], name="job_queue_created"),
        ]

    def __str__(self) -> str:
        return f"{self.queue} {self.id}"

    @property
    def is_blocked(self) -> bool:
        """Return whether the job is queued behind others that use its server or target."""
        return self.status == QueueStatus.PENDING and self.waits_for not in ("", UNCHECKED)
