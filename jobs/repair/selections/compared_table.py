"""A selected table, with the columns and types in which its old rows are read."""

from __future__ import annotations

from dataclasses import dataclass, field

from jobs.repair.engine.model.changes import ChangedColumn, TableChanges
from jobs.repair.engine.tables.catalog import Description
from pgbr.postgres.dumpfiles.archive.columns import DeclaredColumn
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey

AS_TABLE_ADVICE = "Restore the table under another name (`--as-table NAME`), and copy the rows that you need."


@dataclass(frozen=True)
class ComparedTable:
    """A live table that is no partition, with the TABLE and TABLE DATA entries of its old rows.

    `old` has the dump's columns. `types` has those with values in the dump, with the type as which they
    are read. That is text if their own type was dropped, or if the live column has an unrelated or shorter
    one. Both use the live names, which `renamed` has by the dump's, and `later_renamed` by those at the end
    of a period.
    """

    live: Description
    data: list[tuple[Entry, Entry]]
    old: list[DeclaredColumn]
    types: dict[str, ChangedColumn]
    changes: TableChanges
    renamed: dict[str, str] = field(default_factory=dict)
    later_renamed: dict[str, str] = field(default_factory=dict)

    @property
    def parts(self) -> list[RelationKey]:
        """The table and the partitions that have its old rows."""
        return [self.changes.key, *((entry.schema, entry.name) for entry, _ in self.data)]
