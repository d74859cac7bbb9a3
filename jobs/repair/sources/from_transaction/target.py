"""Checking that a repair's target is the database in which a transaction was committed.

A clone, a recovered copy and a server that was reset to a snapshot all have the streamed server's system
identifier. They are recognized by their timeline, their WAL position and pgbr's replication slot.
"""

from __future__ import annotations

from dataclasses import dataclass
from datetime import timedelta
from functools import partial

from django.db.models import Max, Q
from django.db.models.functions import Now

from jobs.connections.metadata_database import QueryRunner, run_directly
from jobs.errors import ServiceError
from jobs.models.pitr import PitrServer, WalTimeline
from jobs.pitr.servers import older_servers
from jobs.pitr.source import slot
from jobs.pitr.source.source_facts import read_facts
from jobs.pitr.transactions.summary import TransactionId
from jobs.pitr.wal.wal_files import live_files
from pgbr.invocation import command
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.wal.lsn import parse_history
from pgbr.postgres.wal.transactions import XIDS

SLOT_DELAY = timedelta(minutes=1)  # far longer than the receiver takes to advance its slot past stored WAL
DATABASE = "SELECT oid::bigint FROM pg_database WHERE datname = current_database()"
# The status is NULL for a transaction that is too old to be known. A 32-bit ID is completed with the epoch
# that makes it precede the next ID to be assigned.
IS_UNCOMMITTED = f"""
SELECT CASE WHEN age NOT BETWEEN 1 AND least(next - 3, {XIDS // 2}) THEN true
    ELSE coalesce(pg_xact_status((next - age)::text::xid8) <> 'committed', false) END
FROM (SELECT pg_snapshot_xmax(pg_current_snapshot())::text::bigint AS next) n,
    LATERAL (SELECT (next - %s) & {XIDS - 1} AS age) a
"""  # noqa: S608


@dataclass(frozen=True)
class _Streamed:
    """The last known state of the streamed server.

    It has written WAL up to `lsn` on `timeline`, and `switches` has the end of each earlier timeline. Its
    slot is at `slot_lsn` or later, unless that is None. `is_retired` once a later history has taken its name.
    """

    timeline: int
    lsn: int
    switches: dict[int, int]
    slot_lsn: int | None
    is_retired: bool


def require_streamed_target(
    session: Session,
    server: PitrServer,
    transaction_id: TransactionId,
    database_oid: int,
    read: QueryRunner = run_directly,
) -> None:
    """Raise `ServiceError` unless `session` is in the transaction's database, on the streamed primary.

    The session needs no privileges. `read` runs the queries on the metadata database.
    """
    # This comes first, so that the streamed server cannot seem to be behind its stored WAL.
    streamed = read(partial(_look_up, server))
    try:
        problem = _problem(session, server, streamed, transaction_id, database_oid)
    except QueryFailed as error:
        raise ServiceError(str(error)) from error
    if problem:
        raise ServiceError(
            f'The transaction {transaction_id} cannot be reverted in "{session.info.dbname}": {problem}. '
            f"A transaction is reverted only where it was committed. `{command('repair')} --at` can "
            "bring rows back into any database."
        )


def _look_up(server: PitrServer) -> _Streamed:
    files = live_files(server)
    timeline = files.aggregate(newest=Max("timeline", default=0))["newest"]
    ends = files.filter(timeline=timeline).aggregate(
        stored=Max("records_end_lsn", default=0),
        passed=Max("records_end_lsn", filter=Q(created_at__lt=Now() - SLOT_DELAY), default=0),
    )
    history = WalTimeline.objects.filter(server=server, timeline=timeline).first()
    has_slot = server.enabled and server.slot_exists and not server.is_standby and not server.error
    return _Streamed(
        timeline,
        ends["stored"],
        dict(parse_history(history.history)) if history else {},
        ends["passed"] if has_slot else None,
        not server.enabled and any(server in older_servers(each) for each in PitrServer.objects.all()),
    )


def _problem(
    session: Session, server: PitrServer, streamed: _Streamed, transaction: TransactionId, database_oid: int
) -> str:
    facts = read_facts(session)
    if facts.system_identifier != server.system_identifier:
        return f"the target is not on the streamed server {server.name!r}"
    if facts.in_recovery:
        return "the target is a standby, not the primary"
    with read_only_transaction(session):
        ((oid,),) = session.execute(DATABASE)
        ((is_uncommitted,),) = session.execute(IS_UNCOMMITTED, [transaction.xid])
        state = slot.state(session, server.slot_name)
    if oid != database_oid:
        return "it was committed in another database, or in one that a restore has replaced since"
    if facts.timeline != streamed.timeline:
        return (
            f"the target is on timeline {facts.timeline}, but the latest WAL of {server.name!r} is from "
            f"timeline {streamed.timeline}"
        )
    if transaction.timeline != streamed.timeline:
        if transaction.timeline not in streamed.switches:
            return f"the target's timeline history does not include its timeline {transaction.timeline}"
        if transaction.commit_lsn >= streamed.switches[transaction.timeline]:
            return f"it is in a part of timeline {transaction.timeline} that a failover abandoned"
    # A base backup has no slots, and those in a snapshot stay where they were.
    lacks_slot = streamed.slot_lsn is not None and (
        state is None or 0 < (state.restart_lsn or 0) < min(streamed.slot_lsn, transaction.commit_lsn)
    )
    if streamed.is_retired or is_uncommitted or facts.lsn < streamed.lsn or lacks_slot:
        return f"the target is a copy of {server.name!r} or was reset, and may not have that transaction"
    return ""
