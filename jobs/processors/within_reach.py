"""Routing of jobs to a worker on the host that has their local storage."""

from __future__ import annotations

from collections.abc import Collection
from datetime import timedelta

from django.conf import settings
from django.db.models.functions import Now

from jobs.homes import host_of
from jobs.models import Storage, WorkerProcess
from jobs.models.worker import UPKEEP
from jobs.processors.base import HandBack, JobFailed
from jobs.stores import is_here

DELAY = 2.0  # seconds before any worker may claim the job again


def require_one(storages: Collection[Storage]) -> None:
    """Check that this host can reach at least one of `storages`.

    Otherwise raise `HandBack` if a worker on another host can, and `JobFailed` if none can.
    """
    if not storages or any(is_here(storage) for storage in storages):
        return
    homes = {storage.home for storage in storages}
    hosts = " or ".join(sorted(map(host_of, homes)))
    names = " and ".join(sorted({repr(storage.name) for storage in storages}))
    heard = Now() - timedelta(seconds=settings.STALE_SECONDS)
    if WorkerProcess.objects.filter(role=UPKEEP, facts__home__in=homes, heartbeat_at__gt=heard).exists():
        raise HandBack(f"{names} is a folder of the machine {hosts}: left to its worker.", DELAY)
    raise JobFailed(
        f"{names} is a folder of the machine {hosts}, where no worker runs. Start one there, or let backups "
        "go to a bucket, which is within reach of every machine."
    )
