"""Whether the file in PGBR_CONFIG could be applied, according to the activity log."""

from __future__ import annotations

from pathlib import Path

from django.conf import settings

from jobs.models import ActivityEvent

OBJECT_TYPE, APPLIED, FAILED = "configuration file", "apply", "fail to apply"


def startup_name() -> str:
    """Return the name of the file in PGBR_CONFIG, or "" if it is not set."""
    return Path(settings.PGBR_CONFIG).name


def startup_errors(name: str) -> list[str]:
    """Return why the file called `name` was rejected at start-up, unless it has been applied since."""
    if not name:
        return []
    events = ActivityEvent.objects.filter(object_type=OBJECT_TYPE, object_name=name)
    last = events.order_by("-id").first()
    return list(last.detail.get("errors", [])) if last and last.action == FAILED else []
