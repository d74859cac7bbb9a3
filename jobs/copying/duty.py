"""The upkeep task that claims due copies, transfers them and records the results."""

from __future__ import annotations

import logging
import time
from datetime import timedelta

from django.db import transaction
from django.db.models import F
from django.db.models.functions import Greatest, Now
from django.db.utils import Error

from jobs import deleting, ending
from jobs.backoff import pause_after
from jobs.copying.lease import UNFINISHED, Lease, Lost, briefly, take
from jobs.copying.places import Foreign, Place, one_place, others
from jobs.copying.sources import PATIENCE_SECONDS, Record, sources
from jobs.copying.transfer import NoSource, Transfer, Unencrypted
from jobs.crypto import CannotDecrypt
from jobs.models import BackupCopy
from jobs.models.storage import CopyState
from jobs.overtaken import own_up
from jobs.storage.base import Stopped, StoreError
from jobs.stores import store_for

ROUND_SECONDS = 15.0  # After this, the other tasks with the same interval get to run.
FIRST_PAUSE, LONGEST_PAUSE = 60.0, 3600.0
# The retry delay for a corrupt copy that has no source. It is long because each attempt may read all the
# stored data.
DAMAGED_PAUSE = timedelta(days=1)

log = logging.getLogger(__name__)


def copy_due() -> int:
    """Make the copies that are due, one at a time, and return how many were made (upkeep task)."""
    until, made = time.monotonic() + ROUND_SECONDS, 0
    while not ending.has_begun() and time.monotonic() < until:
        lease = take()
        if lease is None:
            break
        made += _copy(lease)
    return made


def _copy(lease: Lease) -> bool:
    transfer: Transfer | None = None
    try:
        with briefly():
            transfer = _ordered(lease)
        with lease.kept():
            transfer.run()
            lease.write(**_good(transfer))
    except (Lost, Stopped) as why:
        _stopped(lease, transfer, why)
    except Unencrypted:
        _drop(lease)
    except (StoreError, CannotDecrypt) as error:
        _failed(lease, error)
    except Error:
        raise
    except Exception as error:
        log.exception("copy %s failed by a defect", lease.copy_id)
        _failed(lease, RuntimeError(f"A defect in pgbr ({type(error).__name__}: {error}). Please report it."))
    else:
        log.info("%s is copied to %s", transfer.key, transfer.store.name)
        return True
    if transfer is not None:
        with briefly():
            own_up(transfer.store, transfer.storage_id, transfer.key)
    return False


def _ordered(lease: Lease) -> Transfer:
    """Build the `Transfer` for a claimed copy. Raise `Lost` if the claim is no longer valid."""
    copy = lease.row.select_related("backup", "storage").defer("backup__log").first()
    if copy is None:
        raise Lost
    backup = copy.backup
    found = sources(backup)
    store = store_for(copy.storage, retry_seconds=PATIENCE_SECONDS, to_write=True)
    place = Place(copy.storage, copy.storage_key)
    for source in found:
        if place.is_surely(held := Place(source.storage, source.key)):
            raise one_place(store.name, held)
    is_repair = copy.is_first or copy.completed_at is not None
    return Transfer(
        lease,
        copy.storage_id,
        store,
        copy.storage_key,
        copy.upload_token,
        Record(backup.size or 0, backup.sha256 or ""),
        backup.manifest,
        found,
        copy.has_globals,
        [] if is_repair else others(copy),
        is_repair,
    )


def _good(transfer: Transfer) -> dict[str, object]:
    return {
        "state": CopyState.GOOD,
        "claim_id": None,
        "upload_token": "",
        "size": transfer.record.size,
        "sha256": transfer.record.sha256,
        "has_globals": transfer.has_globals,
        "error": None,
        "attempts": 0,
        "next_attempt_at": None,
        "verified_at": Now(),
        "completed_at": Now(),
    }


def _drop(lease: Lease) -> None:
    """Remove a copy that can never be written, so that it is neither retried nor reported as failing."""
    log.info("copy %s is dropped: the backup is not encrypted and its storage is", lease.copy_id)
    with briefly():
        lease.row.filter(is_first=False, completed_at=None, begun_at=None).delete()
        deleting.mark(lease.row)


def _failed(lease: Lease, error: Exception) -> None:
    log.warning("a copy failed: %s", error, extra={"copy": lease.copy_id})
    with briefly(), transaction.atomic():
        copy = lease.row.select_for_update(of=("self",)).first()
        if copy is None:
            return
        pause = _pause(copy, error)
        lease.row.update(
            state=CopyState.FAILED,
            claim_id=None,
            attempts=F("attempts") + 1,
            error=str(error),
            next_attempt_at=Now() + pause,
        )
        if not isinstance(error, NoSource | Foreign):
            _postpone(copy, pause, str(error))


def _pause(copy: BackupCopy, error: Exception) -> timedelta:
    if isinstance(error, NoSource) and (copy.is_first or copy.completed_at):
        return DAMAGED_PAUSE
    return timedelta(seconds=pause_after(copy.attempts + 1, first=FIRST_PAUSE, longest=LONGEST_PAUSE))


def _postpone(failed: BackupCopy, pause: timedelta, error: str) -> None:
    """Postpone the other copies waiting for a failing storage, so they do not all fail in turn."""
    waiting = BackupCopy.objects.filter(
        storage_id=failed.storage_id, state__in=UNFINISHED, claim_id=None, next_attempt_at__isnull=False
    )
    ids = list(
        waiting.select_for_update(skip_locked=True)
        .order_by("id")
        .exclude(id=failed.id)
        .values_list("id", flat=True)
    )
    BackupCopy.objects.filter(id__in=ids).update(
        next_attempt_at=Greatest("next_attempt_at", Now() + pause), error=error
    )


def _stopped(lease: Lease, transfer: Transfer | None, why: Exception) -> None:
    """Release or clean up a copy whose transfer was interrupted.

    On shutdown, the copy becomes due again. A copy that is no longer wanted is removed completely. It is kept
    if another worker has taken it over, or if it is in the trash and was valid before, because it may be the
    only copy left to restore from the trash.
    """
    if isinstance(why, Stopped) and not lease.lost:
        with briefly():
            lease.row.update(claim_id=None, next_attempt_at=Now())
        return
    log.info("copy %s is not wanted any more, or is another worker's", lease.copy_id)
    if transfer is None:
        return
    with briefly():
        # Update the row first, so that no other worker claims a copy that is being removed.
        left = lease.claimed.filter(state__in=UNFINISHED)
        never_good = left.filter(is_first=False, completed_at=None)
        never_good.filter(begun_at=None).delete()
        deleting.mark(never_good)
        left.update(claim_id=None, next_attempt_at=Now())
        # Look it up by location, not by id: the copy may have been abandoned and planned again.
        there = BackupCopy.objects.filter(storage_id=transfer.storage_id, storage_key=transfer.key)
        if there.exclude(state=CopyState.DELETING).exists():
            return
    try:
        transfer.unmake()
    except StoreError as error:
        log.warning("could not clear away a copy: %s", error)
