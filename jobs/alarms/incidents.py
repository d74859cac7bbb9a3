"""The drops and large changes in the stored WAL that may have been accidents. Callers check the role."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from functools import cached_property

from django.db.models import F, Q

from jobs.alarms.incident_sample import sample_points, sample_transactions
from jobs.alarms.routine import Footprint, add_up_partitions, find_routine
from jobs.kinds import DRILLS, PREVIEWS, REPAIRS
from jobs.models import RestoreJob
from jobs.models.history import Status
from jobs.models.pitr import LargeTransaction, PitrServer, PointKind, RecoveryPoint
from jobs.models.routine import RoutineRule
from jobs.pitr.points.own_points import user_points
from jobs.pitr.points.scrubs import is_scrub
from jobs.pitr.servers import server_covering
from jobs.pitr.transactions.naming import Namer
from jobs.pitr.transactions.summary import Transaction, TransactionId
from jobs.pitr.wal.large_transactions import LARGE_ROWS
from jobs.repair.engine.model.conventions import MIGRATION_TABLES
from jobs.repair.engine.repeats import period_of
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.patterns import NamePattern
from pgbr.util.text import join_first

MAX_JOBS = 200
POINT_COLUMNS = (
    "server_id",
    "time",
    "timeline",
    "database_oid",
    "database_name",
    "streamed_at",
    "dismissed_at",
)
NAMED_TABLES = 3  # for each kind of statement
STOP_WRITERS_FIRST = (
    "If a table was emptied or created again by mistake, first stop the applications that write to it. "
    "New rows can take the keys of the lost ones."
)


@dataclass
class Incident:
    """One transaction that destroyed data. `point` is its position, and is unsaved for a `transaction`.

    `restored_at` is when a job brought back data from before it. `points` are its drops, then its
    truncations. If it has those and also changed many rows, `row_changes` is that part of the incident.
    `drops_table` says that the `transaction` also dropped a table, even if that was since brought back.
    `is_repeat` says that a newer incident is like it, so short lists prefer others. It `is_dismissed` by a
    superuser, or because it preceded the enabling of point-in-time recovery.
    """

    point: RecoveryPoint
    tables: list[RelationKey]
    transaction: Transaction | None = None
    restored_at: datetime | None = None
    is_routine: bool = False
    points: list[RecoveryPoint] = field(default_factory=list)
    row_changes: Incident | None = None
    drops_table: bool = False
    is_repeat: bool = False
    is_dismissed: bool = False

    def __str__(self) -> str:
        if self.transaction:
            return f"A transaction {self.transaction.summary}"
        if self.row_changes and self.row_changes.transaction:
            return f"{self.statements}; {self.row_changes.transaction.summary}"
        return self.statements

    @property
    def statements(self) -> str:
        """Its drops and truncations, such as "DROP TABLE public.a, public.b; TRUNCATE public.c"."""
        names = defaultdict(list)
        for point in self.points:
            names[point.get_kind_display()].append(point.object_name)
        return "; ".join(f"{kind} {join_first(each, NAMED_TABLES)}" for kind, each in names.items())

    @property
    def position(self) -> tuple[object, int, int]:
        return _position(self.point)

    @property
    def id(self) -> str:
        return str(self.transaction.id) if self.transaction else self.point.public_id

    @property
    def time(self) -> datetime:
        return self.point.time

    @property
    def just_before(self) -> datetime:
        return self.time - timedelta(microseconds=1)

    @property
    def may_reuse_keys(self) -> bool:
        """Whether it dropped or truncated a table, whose sequence may then start again."""
        return any(point.relation_oid for point in self.points)

    @property
    def changes_tables(self) -> bool:
        """Whether it dropped, truncated or altered a table."""
        return self.may_reuse_keys or bool(self.transaction and self.transaction.altered_tables)

    @property
    def members(self) -> list[Incident]:
        """One incident for each of its transactions, oldest first."""
        return [self]

    @property
    def parts(self) -> list[Incident]:
        found = []
        for member in self.members:
            found += [member, member.row_changes] if member.row_changes else [member]
        return found

    def has_id(self, text: str) -> bool:
        """Return whether one of its transactions or recovery points has this ID."""
        return any(part.id == text for part in self.parts) or any(
            one.public_id == text for one in self.points
        )

    @cached_property
    def footprint(self) -> Footprint:
        """Its changes without its `row_changes`."""
        if self.transaction:
            return Footprint.of_transaction(self.point.server_id, self.transaction)
        return Footprint.of_points(self.points)

    @property
    def can_be_routine(self) -> bool:
        return all(part.footprint.sizes for part in self.parts)

    @property
    def is_settled(self) -> bool:
        return bool(self.restored_at or self.is_routine)

    @property
    def is_open(self) -> bool:
        return not (self.is_settled or self.is_dismissed)


def find_incidents(servers: Sequence[PitrServer], name: str | None = None) -> list[Incident]:
    """Return the latest incidents of some servers, or of their database `name`, newest first."""
    if not servers:
        return []
    wanted = Q() if name is None else Q(database_name=name)
    drops = _drops(servers, wanted)
    found = [*drops, *_beside_drops(_transactions(servers, wanted), drops)]
    if found:
        _add_reloads(drops, servers)
        _mark_restored(found, servers)
        _mark_routine(found, servers)
        _mark_dismissed(found, servers)
    found = sorted(_merged(found), key=lambda each: each.time, reverse=True)
    _mark_repeats(found)
    return found


def has_columns_again(server: PitrServer, transaction: Transaction) -> bool:
    """Return whether a transaction dropped columns, and their tables have columns of these names again."""
    if not transaction.dropped_columns:
        return False
    namer = Namer(server, transaction.database_oid)
    live: set[tuple[str, str, str]] = set()
    for oid, columns in namer.known.columns.items():
        if oid in namer.known.tables:
            live.update((*namer.name_of(oid), each.name) for each in columns if not each.dropped_by)
    return all((each.schema, each.table, each.column) in live for each in transaction.dropped_columns)


def refilling_transaction(incident: Incident) -> Transaction | None:
    """Return the transaction of a truncation, if it also wrote enough rows to be stored."""
    point = incident.point
    if point.kind != PointKind.TRUNCATE:
        return None
    row = LargeTransaction.objects.filter(
        server=point.server_id, timeline=point.timeline, commit_lsn=point.stop_lsn
    ).first()
    return Transaction.from_row(row) if row and not row.dropped_columns else None


def without_migrations(tables: list[RelationKey]) -> list[RelationKey]:
    """Leave out the records of migrations, which a reset writes again, unless there is no other table."""
    return [table for table in tables if table[1] not in MIGRATION_TABLES] or tables


def _position(point: RecoveryPoint) -> tuple[object, int, int]:
    return point.server_id, point.timeline, point.stop_lsn


def _beside_drops(transactions: Iterable[Incident], drops: list[Incident]) -> Iterator[Incident]:
    """Leave out the changes to tables that come back whole with the recovery of their transaction's drop."""
    lost = {each.position: each.tables for each in drops if each.point.kind == PointKind.DROP_TABLE}
    for each in transactions:
        if each.position not in lost:
            yield each
            continue
        remaining = [table for table in each.tables if table not in lost[each.position]]
        if remaining:
            yield replace(each, tables=remaining, drops_table=True)


def _merged(incidents: list[Incident]) -> list[Incident]:
    """Return one incident for each transaction. If only one of its two parts was restored, it is the other.

    The incidents with `points` must come first.
    """
    found: dict[object, Incident] = {}
    for each in incidents:
        drops = found.setdefault(each.position, each)
        if drops is each:
            continue
        if bool(drops.restored_at) == bool(each.restored_at):
            drops.row_changes = each
            drops.is_routine = drops.is_routine and each.is_routine
        elif drops.restored_at:
            found[each.position] = each
    return list(found.values())


def _drops(servers: Sequence[PitrServer], wanted: Q) -> list[Incident]:
    found: dict[object, Incident] = {}
    latest = sample_points(user_points(*servers).filter(wanted)).order_by("pk")
    for point in sorted(latest, key=lambda each: each.kind == PointKind.TRUNCATE):
        incident = found.setdefault(_position(point), Incident(point, []))
        incident.points.append(point)
        if point.table_name:
            incident.tables.append((point.schema_name, point.table_name))
    return list(found.values())


def _add_reloads(drops: list[Incident], servers: Sequence[PitrServer]) -> None:
    """Add to each truncation the rows that its transaction inserted, if it wrote enough to be stored."""
    truncations = {each.position: each for each in drops if each.points[-1].kind == PointKind.TRUNCATE}
    commits = [each.point.stop_lsn for each in truncations.values()]
    for row in LargeTransaction.objects.filter(server__in=servers, commit_lsn__in=commits):
        if incident := truncations.get((row.server_id, row.timeline, row.commit_lsn)):
            incident.footprint.add_inserts(Transaction.from_row(row))


def _transactions(servers: Sequence[PitrServer], wanted: Q) -> Iterator[Incident]:
    rows = LargeTransaction.objects.filter(wanted, server__in=servers, by_pgbr=False)
    rows = rows.filter(~is_scrub(), Q(is_drastic=True) | Q(lost_rows__gte=LARGE_ROWS))
    for row in sample_transactions(rows):
        found = Transaction.from_row(row)
        tables = [(each.schema, each.table) for each in found.dropped_columns]
        tables += [(each.schema, each.table) for each in found.tables if each.updated or each.deleted]
        shared = {name: getattr(row, name) for name in POINT_COLUMNS}
        yield Incident(RecoveryPoint(stop_lsn=row.commit_lsn, **shared), list(dict.fromkeys(tables)), found)


def _mark_restored(incidents: list[Incident], servers: Sequence[PitrServer]) -> None:
    times = {each.id: each.just_before for each in incidents}
    jobs = RestoreJob.objects.exclude(kind__in=(*DRILLS, *PREVIEWS)).filter(
        status=Status.COMPLETED,
        undone_at=None,
        created_at__gt=min(times.values()),
        target_name__in={each.point.database_name for each in incidents},
    )
    newest = jobs.select_related("database__user").defer("log").order_by("-created_at")
    for job in newest.annotate(dumped_at=F("backup__started_at"))[:MAX_JOBS]:
        server = server_covering(job.database, servers) if job.database else None
        asked = job.recovery_record
        state = asked.at or times.get(asked.before or "")
        if server is None or (state := state or job.dumped_at) is None:
            continue
        for each in incidents:
            is_there = (each.point.server_id, each.point.database_name) == (server.pk, job.target_name)
            if is_there and state <= each.time < job.created_at and _covers(job, each):
                each.restored_at = job.completed_at


def _covers(job: RestoreJob, incident: Incident) -> bool:
    """Return whether a job wrote the data that an incident destroyed, given that its source is older."""
    repair, changes = job.repair_record, incident.transaction
    if repair.transactions:
        left_out = repair.result.get("left_out", ())
        if any(".".join(table) in left_out for table in without_migrations(incident.tables)):
            return False
        commits = {(each.timeline, each.commit_lsn) for each in map(TransactionId.parse, repair.transactions)}
        return (incident.point.timeline, incident.point.stop_lsn) in commits
    lost_values = changes is not None and not any(each.deleted for each in changes.tables)
    if repair.until:
        return _period_covers(job, incident, "updated" if lost_values else "inserted")
    if job.flags.get("as_table"):
        return False
    # Any other repair brings back either missing rows or the values of columns.
    if job.kind in REPAIRS and bool(repair.columns) != lost_values:
        return False
    return _selects_first_table(job, incident)


def _selects_first_table(job: RestoreJob, incident: Incident) -> bool:
    """Return whether a job wrote the whole database, or the first table of an incident."""
    texts = job.repair_record.tables or job.flags.get("tables", ())
    patterns = [NamePattern(text, 1) for text in texts]
    if not patterns:
        return not job.uses_undo_tables
    if not incident.tables:
        return False
    schema, table = without_migrations(incident.tables)[0]
    return any(pattern.matches(schema, table) for pattern in patterns)


def _period_covers(job: RestoreJob, incident: Incident, verb: str) -> bool:
    """Return whether a period includes the incident, and its job "inserted" or "updated" rows there."""
    _, end = period_of(job)
    if incident.time > end:
        return False
    names = [".".join(table) for table in without_migrations(incident.tables)[:1]]
    result = job.repair_record.result
    return any(table["name"] in names and table[verb] for table in result.get("tables", ()))


def _mark_routine(incidents: list[Incident], servers: Sequence[PitrServer]) -> None:
    add_up_partitions([each.footprint for each in incidents])
    # A change that somebody took back was a mistake, so it makes no other one routine.
    kept = [each.footprint for each in incidents if not each.restored_at]
    routine = find_routine(kept, RoutineRule.objects.filter(server__in=servers))
    for each in incidents:
        each.is_routine = each.footprint in routine


def _mark_dismissed(incidents: list[Incident], servers: Sequence[PitrServer]) -> None:
    """Streaming starts at an earlier checkpoint, so it also sees changes from before it was enabled."""
    enabled_at = {server.pk: server.enabled_at for server in servers}
    for each in incidents:
        start = enabled_at[each.point.server_id]
        streamed_at = each.point.streamed_at
        is_earlier = bool(start and streamed_at and each.time < start <= streamed_at)
        each.is_dismissed = is_earlier or each.point.dismissed_at is not None


def _mark_repeats(newest_first: list[Incident]) -> None:
    distinct: dict[object, list[Footprint]] = defaultdict(list)
    for each in newest_first:
        if each.restored_at or each.is_dismissed:
            continue
        shapes = tuple(part.footprint.shape for part in each.parts)
        newer = distinct[shapes, each.is_routine]
        footprint = each.parts[-1].footprint
        each.is_repeat = any(map(footprint.has_sizes_like, newer))
        if not each.is_repeat:
            newer.append(footprint)
