"""Two states are compared by key, so a repair of updates misses the rows that have got another key."""

from __future__ import annotations

from collections.abc import Iterator

from jobs.repair.engine.planning.likeness import MAX_ROWS, Likeness, Row, hash_of
from jobs.repair.engine.tables.catalog import Description
from jobs.repair.selections.compared_table import ComparedTable
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import pluralize, quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value


def has_editable_key(live: Description) -> bool:
    """Return whether the table has a key that is more than an ID."""
    for column in live.columns:
        if [column.name] == live.key:
            return not (column.has_default or column.base_type == "uuid" or column.name.lower() == "id")
    return bool(live.key)


class RekeyedRows:
    """Looks for a table's missing rows among its added ones, by the columns that are not to be restored."""

    def __init__(self, session: Session, table: ComparedTable, *, restores_columns: bool) -> None:
        self._live = table.live
        self._dropped = [column.name for column in table.changes.dropped]
        restored = [column.name for column in table.changes.columns if column.name not in table.live.key]
        self._label = hash_of(restored)
        left_out = restored if restores_columns else ()
        names = [name for name, column in table.types.items() if column.number and name not in left_out]
        self._likeness = Likeness(session, table.live, names)
        self._missing: list[Row] = []

    def add_missing(self, rows: str) -> None:
        if len(self._missing) < MAX_ROWS:
            self._missing += self._likeness.read(rows, self._label)

    def risks(self, added: str) -> Iterator[FoundRisk]:
        """Yield a risk for the rows of the subquery `added` that lack the values of a similar missing row."""
        if not self._missing:
            return
        columns = ["*", *(f"NULL AS {quote_identifier(name)}" for name in self._dropped)]
        later = self._likeness.read(f"(SELECT {', '.join(columns)} FROM {added} AS added)", self._label)
        matches = self._likeness.matches(self._missing, later)
        if any(set(match.gone) != set(match.later) for match in matches):
            message = (
                f"Some of the {pluralize(len(self._missing), 'row')} that {self._live.name} lacks seem to "
                f"have another key ({', '.join(self._live.key)}) now. Their old values are not restored."
            )
            remedy = "Restore the table under another name (`--as-table`), and copy these values from there."
            yield FoundRisk("edited-keys", message, [self._live.name], remedy=remedy)
