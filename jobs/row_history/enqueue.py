"""Check and enqueue row histories."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.utils import timezone

from jobs.access.audit import record_action
from jobs.access.secrets import encrypt
from jobs.connections.conninfo import conninfo_for
from jobs.kinds import PITR_KEY, ROW_HISTORY
from jobs.models import Database, PitrServer, RestoreJob
from jobs.models.base import Queue
from jobs.models.history import BaseSafety
from jobs.pitr.recovery.record import describe_request
from jobs.pitr.servers import name_on_server
from jobs.queue.enqueue import enqueue
from jobs.row_history import stored
from jobs.row_history.query import ALL_TABLES, HistoryQuery
from jobs.row_history.reader import check_history
from jobs.runtime.request_limits import CONNECT_SECONDS, interactive_call, work_directory


@dataclass(frozen=True)
class HistoryOrder:
    """A request for the history of a table of `database`. `keys` are private keys besides the stored ones."""

    server: PitrServer
    database: Database
    query: HistoryQuery
    keys: Sequence[str] = field(default=(), repr=False)


def check_order(order: HistoryOrder, *, by: User) -> list[str]:
    """Return the sentences that say what the job will read. Raises `ServiceError` or `PgToolsError`."""
    stored.require_rights(order.database, by)
    conninfo = conninfo_for(order.database).with_connect_timeout(CONNECT_SECONDS)
    with interactive_call(by, "The check of the table"), work_directory("history") as folder:
        return check_history(order.server, conninfo, order.query, order.keys, folder)


@transaction.atomic
def enqueue_history(order: HistoryOrder, notices: Sequence[str], *, by: User) -> UUID:
    """Enqueue a row history and return the job's id. Its page shows the `notices` of the check.

    The job belongs to a superuser: the database's owner, or else `by`.
    """
    server, database = order.server, order.database
    stored.require_rights(database, by)
    owner = database.user if database.user.is_superuser else by
    table = order.query.table or ALL_TABLES
    columns = {"mode": ROW_HISTORY.mode, "database_name": database.name, "source_name": table}
    # A worker of 1.2.0 takes this for a recovery. It fails it at once, for its mode and its lack of a target.
    payload = columns | {"database_id": str(database.id), PITR_KEY: str(server.id)}
    job_id = enqueue(
        Queue.RESTORE, owner.pk, payload, kind=ROW_HISTORY, sealed_key=encrypt("\n".join(order.keys))
    )
    RestoreJob.objects.create(
        id=job_id,
        kind=ROW_HISTORY,
        user_id=owner.pk,
        database=database,
        flags={"notices": list(notices)},
        recovery=describe_request(
            server, name_on_server(database), order.query.until or timezone.now(), None
        ),
        base_safety=BaseSafety.SAFE,  # It takes no rows from a base backup, so it is never suspect.
        **columns,
    )
    stored.put_query(job_id, order.query)
    record_action(by, "row history", server, job=str(job_id), table=table)
    return job_id


def rerun_history(row: RestoreJob, *, by: User) -> UUID:
    """Enqueue a row history like an earlier one. Raises `ServiceError` if its source or query is gone."""
    # The worker repeats the check. Here it would wait for the latest WAL inside the caller's transaction.
    return enqueue_history(HistoryOrder(*stored.recorded_source(row), stored.load_query(row)), (), by=by)
