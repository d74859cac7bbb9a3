"""Notification channels, outgoing notifications and ongoing problems."""

from __future__ import annotations

from collections.abc import Set
from datetime import timedelta
from uuid import UUID

from django.conf import settings
from django.contrib.auth.models import User
from django.contrib.postgres.fields import ArrayField
from django.db import models
from django.db.models import Q
from django.db.models.functions import Now

from jobs.models.base import Configurable, UuidModel, one_of


class Channel(models.TextChoices):
    EMAIL = "email", "Email"
    WEBHOOK = "webhook", "Signed webhook"
    APPRISE = "apprise", "Apprise (chat, push and other services)"


class EventKind(models.TextChoices):
    FAILED = "failed", "a backup, restore, migration or drill fails"
    SHRUNK = "shrunk", "a backup contains much less data than earlier ones"
    OVERDUE = "overdue", "a schedule is overdue or cannot run"
    RECOVERED = "recovered", "a problem is resolved"
    NO_WORKER = "no_worker", "no worker is online to run jobs or schedules"
    STORAGE = "storage", "a storage is unhealthy or copies to it are delayed"
    DESTRUCTIVE = "destructive", "a user permanently deletes backups or reduces their protection"
    SUCCESS = "success", "a backup, restore or migration succeeds"
    MASS_CHANGE = "mass_change", "a table is dropped, or mostly deleted or rewritten (superusers only)"


def usual_kinds() -> list[str]:
    """Return the event kinds that every new channel subscribes to."""
    return [kind.value for kind in EventKind if kind not in (EventKind.SUCCESS, EventKind.MASS_CHANGE)]


def default_kinds(owner: User) -> list[str]:
    """Return the event kinds of a new channel: all that its owner may receive, except successes."""
    return [*usual_kinds(), EventKind.MASS_CHANGE.value] if owner.is_superuser else usual_kinds()


class NotificationTarget(UuidModel, Configurable):
    """A user's notification channel, which is deleted together with the user.

    It receives events that occur after `since`. If `chosen` is not empty, events about databases and
    schedules are limited to those ids.
    """

    user = models.ForeignKey(settings.AUTH_USER_MODEL, on_delete=models.CASCADE)
    name = models.CharField(max_length=100)
    channel = models.CharField(max_length=20, choices=Channel.choices, default=Channel.EMAIL)
    sealed_address = models.TextField()
    sealed_secret = models.TextField(default="", blank=True)
    kinds = ArrayField(models.CharField(max_length=20), default=usual_kinds)
    chosen = ArrayField(models.UUIDField(), default=list, blank=True)
    enabled = models.BooleanField(default=True)
    since = models.DateTimeField(db_default=Now(), editable=False)
    created_at = models.DateTimeField(db_default=Now(), editable=False)
    proven_at = models.DateTimeField(
        null=True, editable=False, help_text="When the first notification was delivered."
    )

    class Meta:
        db_table = "notification_targets"
        verbose_name = "notification channel"
        ordering = ["name"]
        constraints = [
            one_of("channel", Channel, "notification_targets_channel"),
            models.UniqueConstraint(fields=["user", "name"], name="notification_targets_name_per_user"),
        ]

    def __str__(self) -> str:
        return self.name

    def selects(self, about: Set[UUID]) -> bool:
        """Return whether `chosen` admits an event about these databases and schedules, or about none."""
        return not (self.chosen and about) or not about.isdisjoint(self.chosen)


class Notification(UuidModel):
    """A pending or delivered notification. There is one per notification channel and event.

    Messages with the same `thread` are about one problem: its start, its reminders and its resolution.
    """

    target = models.ForeignKey(NotificationTarget, on_delete=models.CASCADE, related_name="notifications")
    event = models.UUIDField()
    thread = models.UUIDField()
    kind = models.CharField(max_length=20, choices=EventKind.choices)
    at = models.DateTimeField(help_text="When the event occurred.")
    # `jobs.notifications.message.Message` as JSON. This snapshot stays valid if the objects it describes are
    # changed or deleted.
    facts = models.JSONField()
    created_at = models.DateTimeField(db_default=Now())
    attempts = models.IntegerField(default=0)
    next_attempt_at = models.DateTimeField(
        null=True, db_default=Now(), help_text="NULL once delivered or abandoned."
    )
    sent_at = models.DateTimeField(null=True)
    error = models.TextField(null=True)

    class Meta:
        db_table = "notifications"
        constraints = [
            one_of("kind", EventKind, "notifications_kind"),
            models.UniqueConstraint(fields=["target", "event"], name="notification_once"),
        ]
        indexes = [
            models.Index(
                fields=["next_attempt_at"],
                condition=Q(next_attempt_at__isnull=False),
                name="notifications_due",
            ),
            models.Index(fields=["thread"], name="notifications_thread"),
            models.Index(fields=["target", "-created_at"], name="notifications_latest"),
        ]

    def __str__(self) -> str:
        return f"{self.kind} {self.event}"


class DestructiveNotice(UuidModel):
    """A pending or delivered `destructive` notification, for one channel and one action or bulk action.

    It has no foreign keys, so it outlives its channel and every user. The channel's address and secret are
    copied, and erased after the last attempt.
    """

    target_id = models.UUIDField(db_index=True)
    target_name = models.CharField(max_length=100)
    channel = models.CharField(max_length=20, choices=Channel.choices)
    sealed_address = models.TextField()
    sealed_secret = models.TextField()
    username = models.TextField()
    token_name = models.TextField()
    team_name = models.TextField()
    effects = ArrayField(models.TextField())
    created_at = models.DateTimeField(db_default=Now())
    attempts = models.IntegerField(default=0)
    next_attempt_at = models.DateTimeField(
        null=True, db_index=True, help_text="NULL once delivered or abandoned."
    )
    sent_at = models.DateTimeField(null=True)
    error = models.TextField(null=True)

    class Meta:
        db_table = "destructive_notices"

    def __str__(self) -> str:
        return f"to {self.target_name}"


class LastingTrouble(UuidModel):
    """An ongoing problem found by the last health check. The row is deleted when it is resolved.

    Its id is the `thread` of the notifications about it. `steady_since` is the start of the unbroken series
    of checks that found it.
    """

    subject = models.CharField(max_length=200, unique=True)
    # `jobs.notifications.problems.Alert` as JSON, kept for the notification that the problem is resolved.
    said = models.JSONField()
    began_at = models.DateTimeField()
    steady_since = models.DateTimeField()
    seen_at = models.DateTimeField()

    class Meta:
        db_table = "notification_troubles"

    def __str__(self) -> str:
        return self.subject


def notification_delay() -> timedelta:
    """Return how long a problem must last before it is reported (3 minutes by default).

    A longer gap than this between two checks restarts the wait.
    """
    return timedelta(seconds=2 * settings.STALE_SECONDS)


def longest_delay() -> timedelta:
    """Return how long a problem waits at most for a check that confirms it (9 minutes by default)."""
    return 3 * notification_delay()
