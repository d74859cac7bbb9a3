"""Worker and storage queries shared by the Overview and /api/status."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from django.conf import settings
from django.contrib.auth.models import User
from django.db.models import BooleanField, ExpressionWrapper, QuerySet

from jobs.catalog.storages import usable_storages
from jobs.host.identity import home_name
from jobs.models import Storage, WorkerProcess
from jobs.models.storage import Origin
from jobs.worker.registry import has_recent_heartbeat


@dataclass(frozen=True)
class WorkerState:
    """The state of a worker process.

    `works` is true if it has a recent heartbeat and accepts jobs. `newest_tools` is the major version of its
    newest client tools, or 0 if it has none.
    """

    role: str
    concurrency: int
    works: bool
    heard_of: datetime
    newest_tools: int


def worker_states() -> list[WorkerState]:
    found = WorkerProcess.objects.annotate(
        fresh=ExpressionWrapper(has_recent_heartbeat(), output_field=BooleanField())
    )
    columns = found.values_list("role", "concurrency", "stopping", "fresh", "heartbeat_at", "client_majors")
    return [
        WorkerState(role, concurrency, alive and not stopping, heard_of, _newest_major(majors))
        for role, concurrency, stopping, alive, heard_of, majors in columns
    ]


def _newest_major(majors: Any) -> int:
    return max((one for one in majors if isinstance(one, int)), default=0) if isinstance(majors, list) else 0


def workers_per_queue(found: Iterable[WorkerState]) -> dict[str, dict[str, int]]:
    """Return {"workers": live processes, "concurrency": total job slots} for each configured queue."""
    counted = {queue: {"workers": 0, "concurrency": 0} for queue in settings.PROCESSORS}
    for one in found:
        if one.works and one.role in counted:
            counted[one.role]["workers"] += 1
            counted[one.role]["concurrency"] += one.concurrency
    return counted


def queues_without_workers(workers: dict[str, dict[str, int]]) -> list[str]:
    return [queue for queue, found in workers.items() if not found["workers"]]


def pick_default_storage(storages: Iterable[Storage]) -> Storage | None:
    """Return the default storage among loaded rows, by the rules of `storages.default_storage`."""
    ours = (storage for storage in storages if storage.home in ("", home_name()))
    origins = {storage.origin: storage for storage in ours}
    return origins.get(Origin.ENVIRONMENT) or origins.get(Origin.BUILT_IN)


def visible_storages(user: User | None) -> QuerySet[Storage]:
    """Return the storages the user may use, or all for a superuser or a monitoring token (None)."""
    return Storage.objects.all() if user is None or user.is_superuser else usable_storages(user)


def storage_state(storage: Storage, default: Storage) -> dict[str, Any]:
    """Return the storage's last test result. `usable` is None if it has never been tested."""
    result = storage.test_result if isinstance(storage.test_result, dict) else None
    return {
        "name": storage.name,
        "kind": storage.kind,
        "default": storage.pk == default.pk,
        "usable": None if result is None else not (result.get("put") or result.get("get")),
        "tested_at": None if result is None else storage.tested_at,
    }
