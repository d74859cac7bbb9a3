"""Report the tables that a restore removed or emptied, by comparing the database before and after.

Unlike the pre-flight check, this does not depend on understanding the source.
"""

from __future__ import annotations

from dataclasses import dataclass, replace

import psycopg

from jobs.models.history import WritingRow
from jobs.restore.loader import ArchiveLoader
from jobs.restore.preflight.losses import Losses, loss_warnings
from jobs.runtime.errors import first_line
from jobs.runtime.interface import Outcome
from jobs.target.destination import Destination, LoadFunction
from jobs.target.lock import TargetLock
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.introspect.live_tables import has_rows, list_tables

# Whether each table has rows. The value is None if the table is partitioned or was not read.
TableSnapshot = dict[RelationKey, bool | None]


@dataclass
class LossReport:
    """A before-and-after comparison that warns about the tables a restore removed or emptied.

    A failed comparison never fails the job. It becomes a warning.
    """

    lock: TargetLock
    _before: TableSnapshot | None = None
    _after: TableSnapshot | None = None
    _error: str = ""

    def with_snapshots(self, load_into: LoadFunction, loader: ArchiveLoader) -> LoadFunction:
        """Wrap a load function so that it records the database's tables before and after the restore.

        Return `load_into` unchanged if the restore cannot lose tables.
        """
        may_drop = loader.flags.clean or loader.contents.toc is None
        if not (loader.mode == "replace" or (loader.mode == "existing" and may_drop)):
            return load_into

        def observed(destination: Destination) -> None:
            if not destination.via_swap:
                self._before = self._snapshot(self.lock.name)
            load_into(destination)
            if destination.via_swap:  # as late as possible: the target stays in use until the swap
                self._before = self._snapshot(self.lock.name)
            self._after = self._snapshot(destination.conninfo.dbname)

        return observed

    def add_after_swap(self, outcome: Outcome, row: WritingRow) -> Outcome:
        """Add warnings about removed and emptied tables to the outcome of a resumed restore.

        This is for the mode "replace", if the first worker ended between the swap and the final status.
        """
        if (
            row.mode == "replace"
            and row.kept_name
            and self.lock.database_oid(self.lock.name) == row.landed_oid
        ):
            self._before, self._after = self._snapshot(row.kept_name), self._snapshot(self.lock.name)
        return self.add_warnings(outcome)

    def add_warnings(self, outcome: Outcome) -> Outcome:
        """Return the job's outcome with warnings about removed and emptied tables put first."""
        if self._error:
            warnings = [f"The tables before and after the restore could not be compared: {self._error}"]
        elif self._before is not None and self._after is not None:
            warnings = loss_warnings(_difference(self._before, self._after), self.lock.name)
        else:
            return outcome
        columns = {**outcome.columns, "warnings": [*warnings, *outcome.columns.get("warnings", [])]}
        return replace(outcome, columns=columns)

    def _snapshot(self, database: str) -> TableSnapshot | None:
        try:
            with self.lock.open_session(database) as session:
                tables = list_tables(session)
                return dict.fromkeys(tables) | has_rows(session, tables.values())
        except (PgToolsError, psycopg.Error) as error:
            self._error = first_line(error)
            return None


def _difference(before: TableSnapshot, after: TableSnapshot) -> Losses:
    removed = before.keys() - after.keys()
    emptied = [key for key, rows in before.items() if rows is not False and after.get(key) is False]
    return Losses(tuple(sorted(map(qualified_name, removed))), tuple(sorted(map(qualified_name, emptied))))
