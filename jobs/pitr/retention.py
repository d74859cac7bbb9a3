"""Retention of base backups and WAL, and the deletion of expired and superseded WAL files.

Retention keeps the newest base backup that is older than `keep_days`, all later ones, and the WAL from there
on. The days count back from the end of the newest window, so nothing more expires while streaming is broken.
Nothing of a disabled server is deleted, and nothing while a recovery of the server is queued or running.
Older backups that a kept incremental builds on stay too, but without their WAL.
An unsafe incremental expires like any other, but the WAL since the last safe base backup is kept too.
A recovery that is not a job uses `hold_retention` instead.
"""

from __future__ import annotations

import logging
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import datetime, timedelta
from functools import partial

from django.db import Error, transaction
from django.db.models import F, Q, QuerySet
from django.db.models.functions import Coalesce, Greatest, Now
from django.utils import timezone

from jobs.catalog import deletion
from jobs.catalog.lost_wal import MISSING
from jobs.catalog.storages import store_for, unreachable_storage_ids
from jobs.catalog.usable_copies import uncounted_storages
from jobs.metadata.connections import describe_outage, release_connection
from jobs.metadata.lease import Lease, take_until_round_ends
from jobs.models import BackupJob
from jobs.models.base import Queue
from jobs.models.pitr import BaseBackup, LargeTransaction, PitrServer, RecoveryPoint, WalFile, WalGap
from jobs.models.queue import QueueStatus
from jobs.pitr.base_backup.enqueue import request_base_backup
from jobs.pitr.base_backup.lineage import is_newest_broken
from jobs.pitr.base_backup.suspect_jobs import save_assessments
from jobs.pitr.servers import unfinished_jobs
from jobs.pitr.unsafe_incrementals import flaws_of
from jobs.pitr.wal.wal_files import DELETE_DELAY, delete_objects, segment_bytes_of
from jobs.pitr.windows import Chain, Window, chains_of, lacks_base_backup, merged_windows
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.wal.lsn import segment_start
from pgbr.storage.base import FOREVER, StoreError
from pgbr.util import shutdown

INTERVAL = timedelta(minutes=5)
LEASE = Lease("pruned_at", timedelta(minutes=10), interval=INTERVAL)
# A hold is a longer lease on the same column, so workers of the previous version respect it too.
HOLD = Lease("pruned_at", timedelta(minutes=45), interval=INTERVAL)
HOLD_RENEWAL_SECONDS = 60.0
ROUND_SECONDS = 30.0  # After this, other upkeep tasks get to run.
BATCH_SIZE = 64
CONCURRENT_DELETES = 8
REFUSED_DELAY = timedelta(days=1)  # before a refused deletion or a legal hold is tried again
EXPIRED = "Expired under the retention of point-in-time recovery."
NO_BASE_BACKUP = "No usable base backup leads to the newest WAL."
BROKEN_CHAIN = "The newest incremental, or a base backup that it builds on, is missing or corrupt."

log = logging.getLogger(__name__)


def prune_due() -> int:
    """Apply retention to the servers that are due; return how many WAL files were deleted (upkeep task)."""
    due = PitrServer.objects.filter(Q(pruned_at=None) | Q(pruned_at__lte=Now() - INTERVAL), enabled=True)
    if not due.exists():
        return 0
    due = due.exclude(storage__in=uncounted_storages())  # Their base backups would seem to be missing.
    due = due.exclude(storage_id__in=unreachable_storage_ids()).order_by(F("pruned_at").asc(nulls_first=True))
    deleted, until = 0, time.monotonic() + ROUND_SECONDS
    for server in take_until_round_ends(partial(LEASE.take_next, due, no_key=True), ROUND_SECONDS):
        deleted += prune(server, until)
        delay = INTERVAL if time.monotonic() < until else timedelta(0)
        LEASE.retry_later(_unless_held(server), delay)
    return deleted


@contextmanager
def hold_retention(server: PitrServer) -> Iterator[None]:
    """Keep retention from deleting anything of a server during the block.

    The hold expires instead of being released, because another process may hold it too.
    """
    row, done = PitrServer.objects.filter(pk=server.pk), threading.Event()

    def keep_renewing() -> None:
        while not done.wait(HOLD_RENEWAL_SECONDS):
            try:
                with release_connection():
                    HOLD.renew(row)
            except Error as error:
                log.warning("could not postpone the retention of %s: %s", server.name, describe_outage(error))

    HOLD.renew(row)
    thread = threading.Thread(target=keep_renewing, name="hold-retention", daemon=True)
    thread.start()
    try:
        yield
    finally:
        done.set()
        thread.join(HOLD_RENEWAL_SECONDS)


def _unless_held(server: PitrServer) -> QuerySet[PitrServer]:
    """Match the server unless its lease ends later than one that retention itself could have taken."""
    return PitrServer.objects.filter(pk=server.pk).exclude(pruned_at__gt=Now() - INTERVAL + LEASE.duration)


def prune(server: PitrServer, until: float = float("inf")) -> int:
    """Apply one server's retention, and return how many WAL files were deleted.

    Also request a full base backup if the newest WAL has lost its own, or the newest chain has lost a link.
    `until` is a `time.monotonic` deadline.
    """
    chains = chains_of(server)
    if chains:
        unanchored = lacks_base_backup(server, chains)
        if unanchored and not server.error:
            request_base_backup(server, NO_BASE_BACKUP)
        elif not server.error and is_newest_broken(server):
            request_base_backup(server, BROKEN_CHAIN)
        if _may_delete(server):
            _expire(server, chains, unanchored=unanchored)
    try:
        return _delete_due(server, until)
    except (StoreError, CannotDecrypt) as error:
        log.warning("could not delete the expired WAL of %s: %s", server.name, error)
        return 0


def _may_delete(server: PitrServer) -> bool:
    is_free = _unless_held(server).filter(enabled=True).exists()
    return is_free and not unfinished_jobs(server).filter(queue=Queue.RESTORE).exists()


def effective_keep_days(server: PitrServer) -> int:
    """Return the days that retention keeps now, which are more than `keep_days` during a grace period."""
    if server.grace_keep_days and server.grace_until and server.grace_until > timezone.now():
        return max(server.keep_days, server.grace_keep_days)
    return server.keep_days


def periods_lost(server: PitrServer, keep_days: int) -> list[Window]:
    """Return the recoverable periods that retention keeps now, but would not keep with `keep_days`."""
    current_days = effective_keep_days(server)
    if keep_days >= current_days:
        return []
    chains, bases = [chain.with_all_bases() for chain in chains_of(server)], _stored_bases(server)
    old_horizon = _kept_since(server, chains, bases, _cutoff(chains, current_days))
    new_horizon = _kept_since(server, chains, bases, _cutoff(chains, keep_days))
    lost = []
    for window in merged_windows(chains):
        start, end = max(window.start, old_horizon), min(window.end, new_horizon)
        if start < end:
            lost.append(Window(start, end))
    return lost


def _stored_bases(server: PitrServer) -> list[BaseBackup]:
    return list(BaseBackup.objects.filter(server=server, backup__trashed_at=None).order_by("consistent_at"))


def _kept_since(
    server: PitrServer, chains: list[Chain], bases: list[BaseBackup], cutoff: datetime
) -> datetime:
    return min(_horizon(chains, bases, cutoff), _safe_horizon(server, chains, bases, cutoff))


def _expire(server: PitrServer, chains: list[Chain], *, unanchored: bool) -> None:
    # The override is ignored, so that setting or removing it never deletes anything.
    chains = [chain.with_all_bases() for chain in chains]
    cutoff = _cutoff(chains, effective_keep_days(server))
    bases = _stored_bases(server)
    horizon = _kept_since(server, chains, bases, cutoff)
    save_assessments(server)
    _expire_bases(bases, horizon)
    # A running base backup's start is not known yet. It is only certain to be after that of a usable one.
    running = unfinished_jobs(server).filter(queue=Queue.BACKUP, status=QueueStatus.ACTIVE)
    if not (unanchored and running.exists()):
        kept = [base for base in bases if base.consistent_at >= horizon]
        _expire_wal(server, chains[-1], kept, cutoff)
    RecoveryPoint.objects.filter(server=server, time__lt=horizon).delete()
    LargeTransaction.objects.filter(server=server, time__lt=horizon).delete()
    WalGap.objects.filter(server=server, detected_at__lt=horizon).delete()


def _cutoff(chains: list[Chain], keep_days: int) -> datetime:
    """Return the time `keep_days` before the end of the newest window, or before now if there is none."""
    now = timezone.now()
    windows = [chain.window for chain in chains]
    newest = max((window.end for window in windows if window), default=now)
    return min(now, newest) - timedelta(days=keep_days)


def _horizon(chains: list[Chain], bases: list[BaseBackup], cutoff: datetime) -> datetime:
    """Return the time of the oldest base backup to keep, or `cutoff` if none is that old.

    The newest old one is kept from each of these groups: every window that reaches past the cutoff (branches
    need different ones), all windows together, and all base backups, because a missing file may come back.
    """
    groups: list[list[BaseBackup]] = []
    in_any_window: list[BaseBackup] = []
    for chain in chains:
        window = chain.window
        if window is None:
            continue
        in_any_window += chain.bases
        if window.end >= cutoff:
            groups.append(chain.bases)
    groups += [in_any_window, bases]
    horizon = cutoff
    for group in groups:
        old_times = [base.consistent_at for base in group if base.consistent_at <= cutoff]
        if old_times:
            horizon = min(horizon, max(old_times))
    return horizon


def _safe_horizon(
    server: PitrServer, chains: list[Chain], bases: list[BaseBackup], cutoff: datetime
) -> datetime:
    """Return the horizon that there would be without the unsafe incrementals."""
    flaws = flaws_of(server)
    safe_chains = [chain.with_safe_bases() for chain in chains]
    safe_bases = [base for base in bases if base.backup_id not in flaws]
    return _horizon(safe_chains, safe_bases, cutoff)


@transaction.atomic
def _expire_bases(bases: list[BaseBackup], horizon: datetime) -> None:
    """Mark the base backups before `horizon` for deletion, except those that a remaining one builds on.

    One under an object lock stays in the trash until the lock ends.
    """
    old = [base.backup_id for base in bases if base.consistent_at < horizon]
    rows = BackupJob.objects.filter(id__in=old, pinned=False)
    expired = {backup.id for backup in deletion.lock_backups(rows, wait=False)}
    while True:  # Each round keeps one more generation of parents.
        parents = {base.parent_id for base in bases if base.backup_id not in expired}
        if expired.isdisjoint(parents):
            break
        expired.difference_update(parents)
    if expired:
        ids = list(expired)
        BackupJob.objects.filter(id__in=ids).update(trashed_at=Now(), trash_reason=EXPIRED)
        deletion.mark_backups(ids)


def _expire_wal(server: PitrServer, newest: Chain, kept: list[BaseBackup], cutoff: datetime) -> None:
    """Expire the WAL before `cutoff` that none of the `kept` base backups can replay."""
    # The receiver resumes from the newest segment.
    starts = {newest.run.timeline: newest.run.end_lsn - 1}
    for base in kept:
        starts[base.timeline] = min(base.start_lsn, starts.get(base.timeline, base.start_lsn))
    rows = WalFile.objects.filter(Q(delete_after=None) | Q(delete_after=MISSING), server=server)
    for timeline, start in starts.items():
        rows = rows.exclude(
            timeline__gte=timeline, end_lsn__gt=segment_start(start, segment_bytes_of(server))
        )
    old = rows.alias(until=Coalesce(Greatest("complete_until", "last_commit_at"), "created_at"))
    old.filter(until__lt=cutoff).update(delete_after=Now() + DELETE_DELAY)


def _delete_due(server: PitrServer, until: float) -> int:
    """Delete the WAL files whose `delete_after` has passed, and return how many.

    Raise `CannotDecrypt`, or `StoreError` if the storage is unreachable.
    """
    due = WalFile.objects.filter(server=server, delete_after__lte=Now()).order_by("delete_after")
    if not due.exists():
        return 0
    deleted, store = 0, store_for(server.storage, retry_seconds=deletion.RETRY_SECONDS)
    with ThreadPoolExecutor(CONCURRENT_DELETES, thread_name_prefix="prune") as pool:
        while time.monotonic() < until and not shutdown.is_requested():
            with release_connection():
                batch = dict(due.values_list("pk", "storage_key")[:BATCH_SIZE]) if _may_delete(server) else {}
            if not batch:
                break
            results = dict(zip(batch, pool.map(partial(delete_objects, store), batch.values()), strict=True))
            removed = [pk for pk in batch if not results[pk]]
            count, _ = WalFile.objects.filter(pk__in=removed).delete()
            deleted += count
            for pk, result in results.items():
                if result:
                    again = Now() + REFUSED_DELAY
                    if isinstance(result, datetime) and result < FOREVER:
                        again = Now() + max(result - timezone.now(), INTERVAL)
                    WalFile.objects.filter(pk=pk).update(delete_after=again)
            if refusal := next((each for each in results.values() if isinstance(each, StoreError)), None):
                log.warning("could not delete an expired WAL file of %s: %s", server.name, refusal)
    return deleted
