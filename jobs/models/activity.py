"""Event logs: the timeline of each job, and the audit log of user actions."""

from __future__ import annotations

from django.conf import settings
from django.db import models
from django.db.models import Q
from django.db.models.functions import Now


class TimelineEvent(models.TextChoices):
    ENQUEUED = "enqueued", "Queued"
    CLAIMED = "claimed", "Started"
    STALLED = "stalled", "Heartbeat timed out"
    HANDED_BACK = "handed_back", "Requeued"
    RETRY = "retry", "Failed, will be retried"
    CANCEL_REQUESTED = "cancel_requested", "Cancellation requested"
    COMPLETED = "completed"
    FAILED = "failed"
    CANCELLED = "cancelled"
    ADOPTED = "adopted", "Imported"


REQUEUE_EVENTS = (TimelineEvent.STALLED, TimelineEvent.HANDED_BACK)


class TimelineLine(models.Model):
    """One event in a job's timeline. It is kept as long as the history, so outlives the queue row."""

    job_id = models.UUIDField()
    at = models.DateTimeField(db_default=Now())
    event = models.CharField(max_length=30, choices=TimelineEvent.choices)
    attempt = models.IntegerField(default=0)
    worker = models.CharField(max_length=200, null=True)
    detail = models.TextField(default="", db_default="")

    class Meta:
        db_table = "job_timeline"
        ordering = ["id"]
        indexes = [
            models.Index(fields=["job_id", "id"], name="job_timeline_job"),
            # Monitoring counts these few rows among millions.
            models.Index(fields=["at"], condition=Q(event__in=REQUEUE_EVENTS), name="job_timeline_put_back"),
        ]

    def __str__(self) -> str:
        return f"{self.at:%Y-%m-%d %H:%M:%S} {self.event}"


class ActivityEvent(models.Model):
    """An audit log entry for a user action.

    Names are copied into the entry, so that it outlives the objects it refers to. `user` performed the
    action. `owner` owned the object and can also see the entry.
    """

    at = models.DateTimeField(db_default=Now())
    user = models.ForeignKey(settings.AUTH_USER_MODEL, null=True, on_delete=models.SET_NULL, related_name="+")
    owner = models.ForeignKey(
        settings.AUTH_USER_MODEL, null=True, on_delete=models.SET_NULL, related_name="+", db_index=False
    )
    username = models.CharField(max_length=150)
    action = models.CharField(max_length=50)
    object_type = models.CharField(max_length=50)
    object_id = models.CharField(max_length=50)
    object_name = models.TextField(default="")
    detail = models.JSONField(default=dict)
    address = models.GenericIPAddressField(null=True)
    token_name = models.TextField(default="", db_default="", help_text="The API token that was used, if any.")

    class Meta:
        db_table = "activity_events"
        ordering = ["-id"]
        indexes = [
            models.Index(fields=["user", "-id"], name="activity_events_user"),
            models.Index(fields=["-at"], name="activity_events_at"),
            models.Index(fields=["user", "-at"], name="activity_events_user_at"),
            models.Index(fields=["owner", "-at"], name="activity_events_owner_at"),
            models.Index(fields=["object_type", "object_id"], name="activity_events_object"),
        ]

    def __str__(self) -> str:
        return f"{self.username} {self.action} {self.object_name}"
