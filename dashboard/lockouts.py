"""Recording of login lockouts in the activity log."""

from __future__ import annotations

from datetime import timedelta
from typing import Any

from django.conf import settings
from django.contrib.auth.models import User
from django.db.models.functions import Now

from jobs.models import ActivityEvent
from jobs.recording import note

ACTION, KIND = "lock out", "user"
NOBODY = "an unknown account"  # The typed name is not logged: it may be a password in the wrong field.


def remember(username: str = "", **_: Any) -> None:
    """Record one activity event per lockout, however many further attempts follow."""
    user = User.objects.filter(username=username).first()
    object_id = str(user.pk) if user else ""
    since = Now() - timedelta(hours=settings.AXES_COOLOFF_TIME)
    known = ActivityEvent.objects.filter(object_type=KIND, object_id=object_id, action=ACTION, at__gte=since)
    if not known.exists():
        owner_id = user.pk if user else None
        note(ACTION, KIND, username if user else NOBODY, by=None, object_id=object_id, owner_id=owner_id)
