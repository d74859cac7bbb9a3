"""Recovery points: finding DROP TABLE, TRUNCATE and DROP DATABASE in indexed WAL, and looking them up."""

from __future__ import annotations

import re
import time
from datetime import datetime, timedelta
from pathlib import Path
from typing import Any

from django.db.models import Q
from django.db.models.functions import Now
from django.utils import timezone

from jobs.errors import NotFound
from jobs.models import MigrationJob, RestoreJob
from jobs.models.pitr import CatalogNames, PitrServer, PointKind, RecoveryPoint
from jobs.pitr.points.catalog_names import CatalogReader, DatabaseNames, save_databases
from jobs.pitr.points.own_points import is_own, user_points
from jobs.pitr.source.logins import Logins
from jobs.target.names import is_temporary_name
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.undo_names import TABLE_NAME
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.postgres.wal.indexer import RangeIndex
from pgbr.postgres.wal.lsn import format_lsn
from pgbr.postgres.wal.tables import touched
from pgbr.postgres.wal.transactions import DatabaseDrop, SchemaChange

DEFAULT_LIMIT = 200
# No further catalog is read after this time, because the upload of the WAL is waiting.
READ_SECONDS = 1.5
PUBLIC_ID = re.compile(r"(\d{1,9})-([0-9A-F]{1,15})-(\d{1,10})", re.ASCII | re.IGNORECASE)
LONGEST_DROP = timedelta(hours=1)  # DROP DATABASE waits for a checkpoint before it commits.


class PointFinder:
    """Turns a receiver's indexed ranges into recovery points. `folder` is private, for connection files.

    It reads the source's catalogs in separate, short sessions, and does without them if that fails.
    """

    def __init__(self, server: PitrServer, conninfo: Conninfo, folder: Path) -> None:
        self.server = server
        self.reader = CatalogReader(conninfo, folder, Logins(server))
        self.changed_databases: set[int] = set()  # Their stored names changed since this was last emptied.
        self._indexed_lsn = 0
        self._changed_lsn = 0

    def refresh_names(self) -> None:
        """Read the catalogs that are due. Call this at the start and then regularly. It is usually free."""
        deadline = time.monotonic() + READ_SECONDS
        self.list_databases(now=False)
        for database_oid in self.reader.due():
            if catalog := self.reader.read(database_oid, None):
                names = DatabaseNames(self.server, database_oid)
                names.known.forget_gone(self._indexed_lsn)
                names.known.learn_from_catalog(catalog, None, self._changed_lsn)
                if names.save():
                    self.changed_databases.add(database_oid)
            if time.monotonic() > deadline:
                break

    def points_in(self, index: RangeIndex) -> list[RecoveryPoint]:
        """Return the unsaved recovery points of a range, for `store_range`. A range may be repeated."""
        self._indexed_lsn = index.start_lsn
        if not index.events:
            return []
        self._changed_lsn = max(event.lsn for event in index.events)
        deadline = time.monotonic() + READ_SECONDS
        changes: dict[int, list[SchemaChange]] = {}
        for event in index.events:
            if isinstance(event, SchemaChange):
                changes.setdefault(event.database_oid, []).append(event)
        # Work with temporary tables alone opens no session.
        changes_files = any(
            not isinstance(e, SchemaChange) or e.created_files or e.removed_files for e in index.events
        )
        is_reachable = (
            self.list_databases(now=changes_files or not self.reader.databases) or not changes_files
        )
        drops = [each for each in index.events if isinstance(each, DatabaseDrop)]
        points = [self._database_point(drop) for drop in drops]
        for database_oid, each in changes.items():
            points += self._table_points(database_oid, each, is_reachable and time.monotonic() < deadline)
        xids = {each.lsn: each.xids[0] for each in index.transactions}
        for point in points:
            point.server, point.timeline = self.server, index.timeline
            point.xid, point.streamed_at = xids.get(point.stop_lsn), Now()
        return self._without_inherited([point for point in points if not is_own(point)], index.timeline)

    def list_databases(self, *, now: bool) -> bool:
        if listed := self.reader.list_databases(now=now):
            self.changed_databases |= save_databases(self.server, self.reader, self._indexed_lsn)
        return listed

    def _database_point(self, drop: DatabaseDrop) -> RecoveryPoint:
        rows = CatalogNames.objects.filter(server=self.server, database_oid=drop.database_oid)
        return RecoveryPoint(
            kind=PointKind.DROP_DATABASE,
            time=drop.time,
            stop_lsn=drop.lsn,
            database_oid=drop.database_oid,
            database_name=drop.name or rows.values_list("database_name", flat=True).first() or "",
        )

    def _table_points(
        self, database_oid: int, changes: list[SchemaChange], read: bool
    ) -> list[RecoveryPoint]:
        names = DatabaseNames(self.server, database_oid)
        known = names.known
        known.forget_gone(self._indexed_lsn)
        for change in changes:
            known.learn_from_wal(change)
        files_now = self._read_touched_tables(names, database_oid, changes, read=read)
        is_temporary = read and is_temporary_name(names.name)
        restores: list[tuple[datetime, datetime]] = []
        if any(change.removed_files for change in changes):
            restores = restore_periods(database_oid, names.name)
        points: list[RecoveryPoint] = []
        for change in changes:
            losses = known.apply(change, files_now)
            parents = known.drop_periods(losses)
            for oid, kind in losses.items():
                if kind == PointKind.TRUNCATE and _is_loading(change, oid, restores):
                    continue
                if kind == PointKind.DROP_TABLE and _is_undo(change):
                    continue
                table = known.tables[oid]
                point = RecoveryPoint(
                    kind=kind,
                    time=change.time,
                    stop_lsn=change.lsn,
                    database_oid=database_oid,
                    relation_oid=oid,
                    database_name=names.name,
                    schema_name=known.schemas.get(table.schema_oid, ""),
                    table_name=table.name,
                    rows=self.reader.row_counts[database_oid].lost_by(
                        oid, change.removed_files, is_dropped=kind == PointKind.DROP_TABLE
                    ),
                )
                if oid in parents:
                    parent = known.tables[parents[oid]]
                    schema = known.schemas.get(parent.schema_oid, "")
                    point.oldest_partition_of = name_pattern(schema, parent.name)
                points.append(point)
        partitions = {each.relation_oid for each in points if known.tables[each.relation_oid].parent_oid}
        points.sort(key=lambda each: (each.stop_lsn, each.relation_oid in partitions, each.object_name))
        if names.save():
            self.changed_databases.add(database_oid)
        return [] if is_temporary else points

    def _read_touched_tables(
        self, names: DatabaseNames, database_oid: int, changes: list[SchemaChange], *, read: bool
    ) -> dict[int, int]:
        """Update `names` with the tables that the changes touched, or mark the catalog as due.

        Return the tables' current files by OID, if the catalog was read after all the changes.
        """
        oids: set[int] = set()
        for change in changes:
            if names.known.may_concern(change):
                oids.update(touched(change))
        if not oids:
            return {}
        catalog = self.reader.read(database_oid, oids) if read else None
        if catalog is None:
            self.reader.mark_due(database_oid)
            return {}
        names.known.learn_from_catalog(catalog, oids, self._changed_lsn)
        if catalog.lsn <= self._changed_lsn:
            return {}
        return {oid: row.file for oid, row in catalog.tables.items()}

    def _without_inherited(self, points: list[RecoveryPoint], timeline: int) -> list[RecoveryPoint]:
        """Leave out the points of earlier timelines, which a timeline's first segment repeats."""
        if timeline == 1 or not points:
            return points
        earlier = RecoveryPoint.objects.filter(
            server=self.server, timeline__lt=timeline, time__in={point.time for point in points}
        )
        seen = set(earlier.values_list("stop_lsn", "time"))
        return [point for point in points if (point.stop_lsn, point.time) not in seen]


def _is_loading(change: SchemaChange, oid: int, restores: list[tuple[datetime, datetime]]) -> bool:
    """Return whether a truncation is part of a restore.

    A parallel pg_restore truncates each table that it has created, which has its first file.
    """
    return oid in change.removed_files and any(start <= change.time <= end for start, end in restores)


def _is_undo(change: SchemaChange) -> bool:
    """Return whether a transaction saved rows in undo tables, as an Undo does before it drops a table."""
    return any(re.fullmatch(TABLE_NAME, one.name, re.DOTALL) for one in change.new_relations.values())


def restore_periods(database_oid: int, name: str) -> list[tuple[datetime, datetime]]:
    """Return when the jobs ran that created this database. It may have been swapped in before indexing."""
    lookup = {"landed_oid": database_oid, "target_name": name}
    return [
        (start, end or timezone.now())
        for model in (RestoreJob, MigrationJob)
        for start, end in model.objects.filter(**lookup).values_list("created_at", "completed_at")
    ]


def list_points(
    server: PitrServer, since: datetime | None = None, limit: int = DEFAULT_LIMIT
) -> list[RecoveryPoint]:
    """Return a server's latest recovery points, newest first. The caller checks the user's role."""
    points = user_points(server)
    if since is not None:
        points = points.filter(time__gte=since)
    return list(points[:limit])


def find_point(server: PitrServer, public_id: str) -> RecoveryPoint:
    """Return the recovery point with this `public_id`, or raise `NotFound`."""
    if found := PUBLIC_ID.fullmatch(public_id.strip()):
        oid = int(found[3])
        point = RecoveryPoint.objects.filter(
            Q(relation_oid=oid) | Q(relation_oid=0, database_oid=oid),
            server=server,
            timeline=int(found[1]),
            stop_lsn=int(found[2], 16),
        ).first()
        if point:
            return point
    raise NotFound(
        f"{server.name!r} has no recovery point with this ID. It may have expired. "
        f"`{command('pitr points')}` lists the IDs."
    )


def tables_at(point: RecoveryPoint) -> list[tuple[str, str]]:
    """Return the schema and name of each table that the point's transaction hit, its own first."""
    if not point.table_name:
        return []
    same = user_points(point.server).filter(
        timeline=point.timeline, stop_lsn=point.stop_lsn, database_oid=point.database_oid
    )
    others = same.exclude(table_name="").exclude(pk=point.pk)
    return [(each.schema_name, each.table_name) for each in (point, *others)]


def unfinished_drop_lsn(
    server: PitrServer, database_name: str, at: datetime, timeline: int = 1
) -> int | None:
    """Return the `before_lsn` that keeps a database intact if a DROP DATABASE committed soon after `at`.

    The drop may have taken effect by `at`. Stopping before it loses nothing in that database, because nobody
    could connect to it any more.
    """
    drops = RecoveryPoint.objects.filter(
        server=server,
        kind=PointKind.DROP_DATABASE,
        database_name=database_name,
        timeline=timeline,
        time__gt=at,
        time__lt=at + LONGEST_DROP,
    )
    return drops.order_by("time").values_list("stop_lsn", flat=True).first()


def point_as_dict(point: RecoveryPoint) -> dict[str, Any]:
    """Return a point as JSON. Names that are unknown or do not apply are null."""
    return {
        "id": point.public_id,
        "time": point.time.isoformat(),
        "kind": point.kind,
        "object": point.object_name,
        "database": point.database_name or None,
        "schema": point.schema_name or None,
        "table": point.table_name or None,
        "timeline": point.timeline,
        "lsn": format_lsn(point.stop_lsn),
    }
