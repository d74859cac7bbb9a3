"""The servers and targets that a job must have free before it is claimed (`jobs.queue.admission`).

Keys include the job's owner, so that a job's wait reveals nothing about another account's jobs.
"""

from __future__ import annotations

import hashlib
import json

from django.db import transaction
from django.db.models import Q

from jobs.connections.conninfo import usable_conninfo
from jobs.metadata.sql import sanitize_text
from jobs.models import Database, QueuedJob
from jobs.models.base import Queue
from jobs.models.queue import QueueStatus
from jobs.queue.admission import Need, need_columns
from pgbr.postgres.client.connection.conninfo import Conninfo

SERVER, TARGET = "server", "target"


def dump_needs(database: Database) -> list[Need]:
    """Return what a dump of `database` needs: a slot on its server if it has a concurrency limit."""
    limit = database.max_parallel
    if limit is None:
        return []
    conninfo = usable_conninfo(database)
    if conninfo is None:
        return []  # The job reports the error when it runs.
    reason = f"Waiting for a dump on {conninfo.host_label} to end, and the concurrency limit is {limit}."
    return [Need(key=_key(SERVER, database.user_id, conninfo), limit=limit, reason=sanitize_text(reason))]


def target_need(owner_id: int, conninfo: Conninfo, name: str) -> Need:
    """Return the need for exclusive use of the database `name` on the server of `conninfo`."""
    reason = f'Waiting for another job, which is using "{name}" on {conninfo.host_label}.'
    return Need(key=_key(TARGET, owner_id, conninfo, name), limit=1, reason=sanitize_text(reason))


@transaction.atomic
def update_queued_dumps(database: Database) -> None:
    """Apply a database's changed concurrency limit or URL to its queued backups and migrations."""
    backups = Q(queue=Queue.BACKUP, payload__database_id=str(database.id))
    migrations = Q(queue=Queue.MIGRATION, payload__source_database_id=str(database.id))
    queued = QueuedJob.objects.filter(backups | migrations, status=QueueStatus.PENDING)
    slot = dump_needs(database)
    for job in queued.select_for_update(skip_locked=True):
        others = [need for need in job.needs or [] if not need["key"].startswith(SERVER)]
        reason = None if job.is_blocked else job.last_error
        QueuedJob.objects.filter(id=job.id).update(**need_columns([*slot, *others]), last_error=reason)


def _key(kind: str, owner_id: int, conninfo: Conninfo, name: str = "") -> str:
    identity = json.dumps([owner_id, sorted(conninfo.server), name])
    return f"{kind}:{hashlib.sha256(identity.encode()).hexdigest()[:32]}"
