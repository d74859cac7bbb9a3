"""Detection of objects deleted by a worker whose lease had already expired.

A worker checks its lease before it deletes an object, but it can be paused between the check and the
deletion, and no storage can make a deletion conditional on a database row. The worker therefore checks again
afterwards and records any damage.
"""

from __future__ import annotations

import logging
from uuid import UUID

from jobs.models import BackupCopy
from jobs.models.storage import CopyState
from jobs.processors.copies import mark_damaged, suspect
from jobs.storage.base import ObjectMissing, Store, StoreError

log = logging.getLogger(__name__)


def own_up(store: Store, storage_id: UUID, key: str) -> None:
    """Mark a valid copy at `key` as corrupt if its backup file no longer exists.

    Such a copy became valid while this worker was paused. It is recreated if another copy exists. Normally
    there is no such row, and the storage is not contacted.
    """
    for copy in BackupCopy.objects.filter(storage_id=storage_id, storage_key=key, state=CopyState.GOOD):
        try:
            store.stat(key)
        except ObjectMissing as error:
            said = f"{error} A worker that had stood still for long has deleted it."
            log.warning("%s", said, extra={"job": copy.backup_id})
            mark_damaged(copy.id, said)
        except StoreError:
            suspect([copy.id])
