"""Keeping the names of a server's databases and tables, so that they are known after they were dropped."""

from __future__ import annotations

import logging
import time
from collections import defaultdict
from collections.abc import Collection
from datetime import datetime
from pathlib import Path
from typing import Any

from django.utils import timezone

from jobs.models.pitr import CatalogNames, PitrServer
from jobs.pitr.points.lost_rows import RowCounts
from jobs.pitr.source.logins import Logins
from jobs.target.names import is_temporary_name
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import ConnectionFailed, LoginRefused, PgToolsError
from pgbr.postgres.wal.catalog import Catalog, CatalogColumn, DatabaseRow, read_catalog
from pgbr.postgres.wal.tables import KnownTables, Table

logger = logging.getLogger(__name__)

# Changes to tables are noticed in the WAL. The regular reads catch renamed schemas and new privileges.
REFRESH_SECONDS = 900.0
RETRY_SECONDS = 30.0


class DatabaseNames:
    """A `CatalogNames` row as `KnownTables`."""

    def __init__(self, server: PitrServer, database_oid: int) -> None:
        lookup = {"server": server, "database_oid": database_oid}
        self._row = CatalogNames.objects.filter(**lookup).first() or CatalogNames(**lookup)
        self.name = self._row.database_name
        stored = self._row.relations
        self.known = KnownTables(
            {int(oid): Table(*values) for oid, values in stored.get("tables", {}).items()},
            _by_number(stored.get("schemas", {})),
            is_complete=self._row.read_at is not None,
            columns={
                int(oid): [CatalogColumn(*each) for each in columns]
                for oid, columns in stored.get("columns", {}).items()
            },
            swaps=_by_number(stored.get("swaps", {})),
            periods={int(oid): tuple(period) for oid, period in stored.get("periods", {}).items()},
        )

    def save(self) -> bool:
        """Save the row if it has changed, and return whether it had."""
        row = self._row
        relations: dict[str, Any] = {
            "tables": {str(oid): list(vars(table).values()) for oid, table in self.known.tables.items()},
            "schemas": _by_text(self.known.schemas),
            "columns": {str(oid): list(map(list, columns)) for oid, columns in self.known.columns.items()},
            "swaps": _by_text(self.known.swaps),
            "periods": {str(oid): list(period) for oid, period in self.known.periods.items()},
        }
        if self.known.is_all_logged:
            # The name is the key, because another database may have had it before a rename.
            since = row.relations.get("logged_since", {}).get(self.name, timezone.now().isoformat())
            relations["logged_since"] = {self.name: since}
        stored = (row.relations, row.database_name, bool(row.read_at))
        if has_changed := (relations, self.name, self.known.is_complete) != stored:
            read_at = timezone.now() if self.known.is_complete else None
            CatalogNames.objects.update_or_create(
                server_id=row.server_id,
                database_oid=row.database_oid,
                defaults={"database_name": self.name, "relations": relations, "read_at": read_at},
            )
        return has_changed


def _by_number(stored: dict[str, Any]) -> dict[int, Any]:
    return {int(key): value for key, value in stored.items()}


def _by_text(known: dict[int, Any]) -> dict[str, Any]:
    return {str(key): value for key, value in known.items()}


def fully_logged_databases(server: PitrServer, at: datetime) -> set[str]:
    """Return the names of the databases that are known to have had no unlogged table from `at` until now."""
    logged, doubtful = set(), set()
    rows = CatalogNames.objects.filter(server=server).values_list("database_name", "relations__logged_since")
    for name, logged_since in rows:
        since = (logged_since or {}).get(name)
        if since and datetime.fromisoformat(since) <= at:
            logged.add(name)
        else:
            doubtful.add(name)
    return logged - doubtful


class CatalogReader:
    """Reads a source's catalogs and decides when each is due. Failures only cost names, and are logged."""

    def __init__(self, conninfo: Conninfo, folder: Path, logins: Logins) -> None:
        self.databases: dict[int, DatabaseRow] = {}
        self.lsn = 0  # A database that is missing from `databases` was dropped before this position.
        self.row_counts: dict[int, RowCounts] = defaultdict(RowCounts)
        self._conninfo = conninfo
        self._folder = folder
        self._logins = logins
        self._list_due = 0.0
        self._due: dict[int, float] = {}
        self._failed_until: dict[int, float] = {}

    def list_databases(self, *, now: bool) -> bool:
        """Update `databases` if it is due or `now` is set, and return whether that succeeded."""
        if not now and time.monotonic() < self._list_due:
            return False
        self._list_due = time.monotonic() + RETRY_SECONDS
        self._logins.load()
        try:
            catalog = self._logins.enter(self._conninfo, lambda each: read_catalog(each, self._folder, ()))
        except PgToolsError:
            return False
        finally:
            self._logins.save()
        self.databases, self.lsn = catalog.databases, catalog.lsn
        self._due = {oid: self._due.get(oid, 0.0) for oid, row in self.databases.items() if row.is_readable}
        self._failed_until = {oid: at for oid, at in self._failed_until.items() if oid in self._due}
        for oid in self.row_counts.keys() - self._due.keys():
            del self.row_counts[oid]
        # A restore renames its temporary database, whose changes then are the user's.
        is_restoring = any(is_temporary_name(row.name) for row in self.databases.values())
        self._list_due = time.monotonic() + (0 if is_restoring else REFRESH_SECONDS)
        return True

    def due(self) -> list[int]:
        """Return the databases whose whole catalog should be read, the registered one first."""
        now = time.monotonic()
        oids = [oid for oid, at in self._due.items() if max(at, self._failed_until.get(oid, 0.0)) <= now]
        return sorted(oids, key=lambda oid: self.databases[oid].name != self._conninfo.dbname)

    def mark_due(self, database_oid: int) -> None:
        if database_oid in self._due:
            self._due[database_oid] = 0.0

    def read(self, database_oid: int, oids: Collection[int] | None) -> Catalog | None:
        """Read these tables of a database, or all of them. Return None if that is not possible now."""
        if database_oid not in self._due or time.monotonic() < self._failed_until.get(database_oid, 0.0):
            return None
        name = self.databases[database_oid].name
        if self._logins.is_closed(name):
            return None
        try:
            catalog = read_catalog(self._conninfo.replace_database(name), self._folder, oids)
        except PgToolsError as error:
            logger.info("Recovery points may lack table names: %s", error)
            if isinstance(error, LoginRefused) and error.rule:
                self._logins.refused(name, error)
                self._logins.save()
            # Each failed login is logged on the source.
            again = isinstance(error, ConnectionFailed) and database_oid in self._failed_until
            self._failed_until[database_oid] = time.monotonic() + (
                REFRESH_SECONDS if again else RETRY_SECONDS
            )
            self.mark_due(database_oid)
            return None
        self._logins.admitted(name)
        self._logins.save()
        if database_oid not in catalog.databases or catalog.databases[database_oid].name != name:
            self._list_due = 0.0  # Another database has taken its name.
            self._failed_until[database_oid] = time.monotonic() + RETRY_SECONDS
            return None
        self._failed_until.pop(database_oid, None)
        self.row_counts[database_oid].learn(catalog, is_whole=oids is None)
        if oids is None:
            self._due[database_oid] = time.monotonic() + REFRESH_SECONDS
        return catalog


def save_databases(server: PitrServer, reader: CatalogReader, indexed_lsn: int) -> set[int]:
    """Save the databases' names, forget those whose drop is indexed, and return the OIDs of new names."""
    rows = CatalogNames.objects.filter(server=server)
    stored = dict(rows.values_list("database_oid", "database_name"))
    changed = [
        CatalogNames(server=server, database_oid=oid, database_name=row.name)
        for oid, row in reader.databases.items()
        if stored.get(oid) != row.name
    ]
    CatalogNames.objects.bulk_create(
        changed,
        update_conflicts=True,
        unique_fields=["server", "database_oid"],
        update_fields=["database_name"],
    )
    if gone := stored.keys() - reader.databases.keys():
        rows.filter(database_oid__in=gone, relations__gone_lsn__lt=indexed_lsn).delete()
        for row in rows.filter(database_oid__in=gone).exclude(relations__has_key="gone_lsn"):
            rows.filter(pk=row.pk).update(relations=row.relations | {"gone_lsn": reader.lsn})
    return {row.database_oid for row in changed}
