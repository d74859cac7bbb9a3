"""Choosing a unique timeline for a recovered server that may go into service.

PostgreSQL would take the next number, as would every other copy and the source at its next failover. The WAL
of two timelines with one number would be indistinguishable.
"""

from __future__ import annotations

import logging
from contextlib import suppress
from itertools import count

from django.db.models import Max

from jobs.catalog.storages import is_disabled, store_for
from jobs.models import ActivityEvent, Storage
from jobs.models.pitr import BaseBackup, PitrServer, SecondCopy, WalFile, WalTimeline
from jobs.pitr.wal.layout import WAL
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.wal.lsn import history_name
from pgbr.storage.base import AlreadyExists, ObjectMissing, Store, StoreError

ACTION = "recover server"  # Its entries in the activity log have the timeline.
# The numbers between two multiples are left for failovers. PostgreSQL probes each, which takes milliseconds.
STEP = 100
RETRY_SECONDS = 10.0

log = logging.getLogger(__name__)


def reserve_timeline(server: PitrServer) -> int:
    """Return a number that is well above the stored timelines, and that no earlier recovery took.

    The reservation is written to the storages, so that it outlives this pgbr. If they are read-only,
    only the activity log has it. Raise `StoreError` or `CannotDecrypt`.
    """
    # A recovered server that went into service at another address is streamed as a separate server.
    related = list(PitrServer.objects.filter(system_identifier=server.system_identifier))
    highest = max(
        model.objects.filter(server__in=related).aggregate(last=Max("timeline"))["last"] or 1
        for model in (WalTimeline, WalFile, BaseBackup)
    )
    events = ActivityEvent.objects.filter(action=ACTION, object_id__in=[str(each.pk) for each in related])
    logged = set(events.values_list("detail__timeline", flat=True))
    folders = [each.folder for each in related if each.storage_id == server.storage_id]
    seconds = list(SecondCopy.objects.filter(server=server, storage=server.second_storage_id))
    for timeline in count((highest + STEP // 2) // STEP * STEP + STEP, STEP):
        if timeline in logged:
            continue
        try:
            is_free = _reserve(server.storage, server.folder, timeline, folders)
        except StoreError, CannotDecrypt:
            if not seconds:
                raise
            is_free = True
        with suppress(StoreError, CannotDecrypt):
            is_free = is_free and all(_reserve(each.storage, each.folder, timeline, []) for each in seconds)
        if is_free:
            break
    return timeline


def _reserve(storage: Storage, folder: str, timeline: int, related: list[str]) -> bool:
    # The WAL in a disabled storage must stay recoverable, and a recovery needs this marker.
    store = store_for(storage, retry_seconds=RETRY_SECONDS, to_write=not is_disabled(storage))
    is_taken = any(_exists(store, _marker_key(each, timeline)) for each in related)
    return not is_taken and _claim(store, _marker_key(folder, timeline))


def _marker_key(folder: str, timeline: int) -> str:
    """Return a key that imports and storage scans ignore, like that of a manifest without a file."""
    return f"{folder}{WAL}{history_name(timeline).removesuffix('.history')}.reserved.json"


def _exists(store: Store, key: str) -> bool:
    try:
        with suppress(ObjectMissing):
            return bool(store.including_hidden().stat(key))
    except StoreError as error:  # Without the right to list, S3 answers "forbidden" for a missing key.
        if error.transient:
            raise
    return False


def _claim(store: Store, key: str) -> bool:
    try:
        store.put_bytes(key, b"{}\n")
    except AlreadyExists:
        return False
    except StoreError as error:
        log.warning("another pgbr may choose the same timeline, because %s was not written: %s", key, error)
    return True
