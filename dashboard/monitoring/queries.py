"""Worker and storage summaries shared by the Overview, /api/status and the metrics."""

from __future__ import annotations

from collections.abc import Iterable

from django.conf import settings

from dashboard.health.problems import WorkerState
from jobs.catalog.storages import is_disabled
from jobs.models import Storage
from jobs.models.storage import Origin
from jobs.runtime.host_identity import home_name


def workers_per_queue(found: Iterable[WorkerState]) -> dict[str, dict[str, int]]:
    """Return {"workers": live processes, "concurrency": total job slots} for each configured queue."""
    counted = {queue: {"workers": 0, "concurrency": 0} for queue in settings.PROCESSORS}
    for one in found:
        if one.is_live and one.role in counted:
            counted[one.role]["workers"] += 1
            counted[one.role]["concurrency"] += one.concurrency
    return counted


def pick_default_storage(storages: Iterable[Storage]) -> Storage | None:
    """Pick the default storage from a list of storages without a query, or return None.

    The rules are those of `storages.default_storage`.
    """
    local = (
        storage for storage in storages if storage.home in ("", home_name()) and not is_disabled(storage)
    )
    origins = {storage.origin: storage for storage in local}
    return origins.get(Origin.ENVIRONMENT) or origins.get(Origin.BUILT_IN)
