"""Find truncations, drops and restores of a repair's tables, among the recovery points and the jobs."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import datetime, timedelta
from enum import Enum, auto

from django.db.models import QuerySet

from jobs.errors import ServiceError
from jobs.kinds import RECOVERY
from jobs.models import RecoveryPoint, RestoreJob
from jobs.models.history import Status
from jobs.models.pitr import PointKind
from jobs.pitr.points.own_points import user_points
from jobs.pitr.recovery.record import recorded_target
from jobs.pitr.servers import server_covering
from jobs.repair.orders.order import RepairOrder
from jobs.repair.orders.source import OldState, Transactions
from jobs.times import format_time
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.patterns import NamePattern

GOING_BACK = ("replace", "existing")
RECENT = timedelta(days=1)
MAX_POINTS_READ = 1000


class Restored(Enum):
    """The state with which a target was last replaced, if at all, in relation to the source."""

    EARLIER = auto()  # Its keys mean the same as the source's, but it may lack some.
    LATER = auto()  # It has issued all of the source's keys.
    DIVERGED = auto()  # It may be from after another replacement, so that any of its keys can be reused.


def truncated_tables(order: RepairOrder, source: OldState) -> set[RelationKey]:
    """Return the tables that were truncated, or dropped and created again, in the order's period."""
    start, end = source.span(order.database)
    if source.start.backup is not None:  # A clone's period starts much earlier, but that would be a guess.
        start = source.start.backup.started_at or start
    earliest = min([start, *_restored_times(order, start)])
    points = _points(order).filter(time__gte=earliest)
    if source.start.point is None and earliest == start:
        points = points.exclude(time=start)
    if end is not None:
        points = points.filter(time__lte=end)
    return set(points.order_by().values_list("schema_name", "table_name").distinct())


def _restored_times(order: RepairOrder, since: datetime) -> Iterator[datetime]:
    """Yield the times to which the target has gone back. It then lacks any truncation that the source had."""
    jobs = RestoreJob.objects.filter(
        target_name=order.target_name, mode__in=GOING_BACK, status=Status.COMPLETED, undone_at=None
    )
    for job in jobs.filter(completed_at__gt=since).select_related("backup").defer("log"):
        if job.backup and job.database_id == order.database.pk:
            yield job.backup.started_at or job.backup.created_at
        elif point := first_undone_point(job):
            yield point.time


def first_undone_point(job: RestoreJob) -> RecoveryPoint | None:
    """Return the first drop or truncation of a table that a completed recovery has taken back, if any."""
    is_in_effect = job.status == Status.COMPLETED and not job.undone_at
    if not (job.kind is RECOVERY and is_in_effect and job.mode in GOING_BACK) or job.flags.get("as_table"):
        return None
    try:
        server, source, at, point = recorded_target(job)
    except ServiceError:  # Its server or its recovery point is gone.
        return None
    start = point.time if point else at
    if start is None or source != job.target_name:
        return None
    points = user_points(server).filter(database_name=source, time__range=(start, job.created_at))
    return points.exclude(relation_oid=0).last()


def restored_state(order: RepairOrder, source: OldState, target_oid: int) -> Restored:
    database = order.database
    backup = source.start.backup
    since = (backup.started_at or backup.created_at) if backup else source.span(database)[0]
    restores = RestoreJob.objects.filter(
        database=database, target_name=order.target_name, landed_oid__isnull=False, created_at__gt=since
    )
    drops = _points(order).filter(kind=PointKind.DROP_DATABASE, time__gte=since).count()
    count = max(restores.count(), drops + restores.filter(mode="replace").count())
    own = restores.filter(backup__database=database)
    present = own.filter(landed_oid=target_oid)
    if present.filter(backup__completed_at__lt=since).exists():
        return Restored.EARLIER
    # The WAL shows exactly where the sequences were restored to, and a clone's time is unknown.
    is_own_backup = backup is not None and backup.database_id == database.id
    if is_own_backup and present.exists() and own.filter(backup__started_at__gte=since).count() == count:
        return Restored.LATER
    return Restored.DIVERGED if count > 1 else Restored.EARLIER


def truncated_by(source: Transactions) -> list[RelationKey]:
    """Return the tables that a transaction truncated. Such a one is never reverted together with others."""
    first = source.ids[0]
    points = RecoveryPoint.objects.filter(
        server=source.server, kind=PointKind.TRUNCATE, timeline=first.timeline, stop_lsn=first.commit_lsn
    )
    return list(points.values_list("schema_name", "table_name"))


def too_late_warnings(order: RepairOrder) -> list[str]:
    """For a repair that found nothing, say if one of its tables was emptied at or shortly before its time."""
    start = order.source.start if isinstance(order.source, OldState) else None
    if start is None or start.at is None or start.point:
        return []
    patterns = [NamePattern(text, 1) for text in order.selection.tables]
    for point in _points(order).filter(time__range=(start.at - RECENT, start.at))[:MAX_POINTS_READ]:
        if any(pattern.matches(point.schema_name, point.table_name) for pattern in patterns):
            return [
                f"{point.object_name} lost its rows at {format_time(point.time)}, which the source already "
                f"includes. To take them from just before that, use `--before {point.public_id}`."
            ]
    return []


def _points(order: RepairOrder) -> QuerySet[RecoveryPoint]:
    server = order.source.server or server_covering(order.database)
    if server is None:
        return RecoveryPoint.objects.none()
    return user_points(server).filter(database_name=order.source.database_name or order.target_name)
