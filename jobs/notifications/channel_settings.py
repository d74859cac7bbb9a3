"""Creating, updating and testing notification channels."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import asdict
from typing import Any
from uuid import uuid4

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import OuterRef, QuerySet, Subquery
from django.db.models.functions import Now
from django.utils import timezone

from jobs.audit import record_action
from jobs.models import Notification, NotificationTarget
from jobs.notifications.channel_senders import deliver
from jobs.notifications.message import Message
from jobs.notifications.outbox import catch_up
from jobs.roles import Role, require_role

# These fields select events. A change applies only to later events.
SUBSCRIPTION_FIELDS = {"kinds", "chosen", "enabled"}
TEST_MESSAGE = Message("Test message", "This notification channel is working.")


def with_last_error(rows: QuerySet[NotificationTarget]) -> QuerySet[Any]:
    """Annotate channels with `trouble`, the delivery error of their newest message, or None."""
    newest = Notification.objects.filter(target=OuterRef("pk")).order_by("-created_at")
    return rows.annotate(trouble=Subquery(newest.values("error")[:1]))


@transaction.atomic
def save(target: NotificationTarget, changed: Collection[str], *, by: User) -> None:
    """Save a new or edited notification channel. Raise `Forbidden` unless `by` is an admin.

    `changed` names the edited fields.
    """
    require_role(by, Role.ADMIN)
    if target._state.adding or SUBSCRIPTION_FIELDS & set(changed):
        catch_up()
        target.since = Now()
    if "sealed_address" in changed:
        target.proven_at = None
    target.save()


def send_test(target: NotificationTarget, *, by: User) -> None:
    """Send a test message to a channel immediately.

    Raise `Forbidden` if the user may not do so, and `RequestFailed` with the recipient's error.
    """
    require_role(by, Role.OPERATOR)
    facts, now = asdict(TEST_MESSAGE), timezone.now()
    deliver(Notification(target=target, event=uuid4(), thread=uuid4(), kind="test", at=now, facts=facts))
    NotificationTarget.objects.filter(pk=target.pk).update(proven_at=Now())
    record_action(by, "test", target)
