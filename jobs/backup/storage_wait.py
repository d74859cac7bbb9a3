"""Waiting for an unreachable storage before a backup connects to its source."""

from __future__ import annotations

from functools import partial

from django.conf import settings

from jobs.catalog.usable_copies import lost_message
from jobs.models import Storage
from jobs.queue import finish
from jobs.queue.job import Job
from jobs.runtime.control import JobControl
from pgbr.storage.base import Store, StoreError
from pgbr.storage.retry import Retrier, single_attempt


def wait_for_storage(job: Job, control: JobControl, storage: Storage, store: Store) -> bool:
    """Prepare `store`, retrying for STORAGE_RETRY_SECONDS, and return whether the job had to wait.

    Meanwhile the job's progress names the storage, and its log gives the cause. Raise `Stopped`, or
    `StoreError` if the storage refuses, stays unreachable or is declared lost.
    """
    waited = False

    def attempt() -> None:
        nonlocal waited
        if waited:
            require_not_lost(control.retry_on_outage(Storage.objects.filter(pk=storage.pk).first) or storage)
        try:
            prepare_once(control, storage, store)
        except StoreError as error:
            if error.transient:
                waited = True
                control.progress.update({"phase": f"waiting for the storage {storage.name!r}"})
                log = f"{error} The backup waits for up to {settings.STORAGE_RETRY_SECONDS:.0f} s."
                control.retry_on_outage(partial(finish.save_progress, job, log=log))
            raise

    try:
        Retrier(settings.STORAGE_RETRY_SECONDS, control.stopped).run(attempt)
    except StoreError:
        control.check()
        raise
    finally:
        control.progress.update({})
    if waited:
        control.retry_on_outage(partial(finish.save_progress, job, progress=None, log=""))
    return waited


def prepare_once(control: JobControl, storage: Storage, store: Store) -> None:
    """Prepare `store` without retries. A stop request does not wait for a server that hangs."""
    prepare = single_attempt()(store.prepare)
    if storage.is_local:
        control.retry_on_outage(prepare)  # The first write records the directory's marker.
    else:
        control.run_interruptibly(prepare)


def require_not_lost(storage: Storage) -> None:
    """Raise `StoreError` if the storage was declared lost."""
    if storage.lost_at is not None:
        raise StoreError(lost_message([storage]))
