"""Verification of one copy by reading it in full."""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import timedelta
from typing import Any

from django.db.models.functions import Now

from jobs.age import CannotOpen
from jobs.copying.lease import briefly
from jobs.crypto import CannotDecrypt
from jobs.models import BackupCopy, BackupJob
from jobs.models.storage import CopyState
from jobs.pgtools.archive import inputs
from jobs.pgtools.errors import PgToolsError
from jobs.processors.copies import kept_keys_of, mark_damaged
from jobs.processors.stored import Changed, Checked, Stored, of_copy
from jobs.storage.base import ObjectMissing, Stop, Stopped, StoreError, never
from jobs.sweeping import want_sweep

AGAIN = timedelta(hours=1)  # The delay before retrying an unreachable storage.
PATIENCE_SECONDS = 60.0

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Verdict:
    """The result of verifying a copy.

    `problem` is "" if the copy is intact. `tables` is the number of tables with data, or None if the format
    does not list them or pgbr has no key to decrypt the file.
    """

    problem: str
    tables: int | None = None


def verify(copy: BackupCopy, *, stop: Stop = never, read: Callable[[int], None] = lambda _: None) -> Verdict:
    """Read a copy in full, record the result and return it.

    `read` is called with the number of bytes read so far. No connection to the metadata database is held
    during the read. Raise `Stopped` if `stop` interrupts it.
    """
    try:
        verdict = _read(copy, stop, read)
    except Changed as error:
        with briefly():
            mark_damaged(copy.id, str(error))
        log.warning("a copy is damaged: %s", error, extra={"job": copy.backup_id})
        return Verdict(str(error))
    except ObjectMissing as error:
        return _not_verified(copy, str(error), is_lost=True)
    except Stopped:
        raise
    except (StoreError, CannotDecrypt) as error:
        return _not_verified(copy, str(error))
    except PgToolsError as error:  # Reading it again would give the same error.
        verdict = Verdict(f"It is as it was stored, but what it holds cannot be listed: {error}")
    _write(copy, verified_at=Now(), verify_error=verdict.problem, verify_wanted=False, verify_after=None)
    return verdict


def _read(copy: BackupCopy, stop: Stop, read: Callable[[int], None]) -> Verdict:
    with briefly():
        stored = of_copy(copy, keys=kept_keys_of(copy.backup), retry_seconds=PATIENCE_SECONDS)
    stored.require_size()
    head = Checked(stored, stop).read_all(read).sha256
    if stored.sealed and head != stored.head_sha256:
        stored = replace(stored, head_sha256=head)
        with briefly():
            BackupJob.objects.filter(id=copy.backup_id).update(head_sha256=head)
    try:
        if stored.has_globals:
            stored.globals_as_stored()
    except Changed:  # The copy stays valid: its data must remain available, and roles can be recreated.
        return Verdict("The dump is whole, but the roles beside it are not what was stored. Back up again.")
    return Verdict("", _tables(stored, stop))


def _tables(stored: Stored, stop: Stop) -> int | None:
    try:
        toc = stored.contents(stop=stop).toc
    except CannotOpen:
        return None
    except inputs.Stopped as error:
        raise Stopped(str(error), transient=True) from error
    return None if toc is None else sum(entry.has_data for entry in toc.entries)


def _not_verified(copy: BackupCopy, problem: str, *, is_lost: bool = False) -> Verdict:
    if not _write(copy, verify_error=problem, verify_wanted=False, verify_after=Now() + AGAIN):
        return Verdict("It was deleted meanwhile.")
    log.warning("%s could not be verified: %s", copy.storage_key, problem, extra={"job": copy.backup_id})
    if is_lost:
        with briefly():
            want_sweep(copy.storage)  # The sweep marks this copy as missing and checks the others.
    return Verdict(problem)


def _write(copy: BackupCopy, **columns: Any) -> int:
    """Update the copy's row, unless it is no longer valid, for example because it is being deleted."""
    with briefly():
        return BackupCopy.objects.filter(id=copy.id, state=CopyState.GOOD).update(**columns)
