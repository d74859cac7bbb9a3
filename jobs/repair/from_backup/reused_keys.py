"""Recognize a table in which new rows may have taken the keys of old ones.

Two states cannot tell such a row from an updated one. Its old children must not attach to it.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Iterator, Sequence

from jobs.repair.from_backup.dumped_tables import DumpedTables
from jobs.repair.from_backup.plan import ComparedTable
from jobs.repair.rows.catalog import references
from jobs.repair.rows.column_types import INTEGER_BITS
from jobs.repair.rows.key_sequences import sequence_columns
from jobs.restore.tables import queries, sequences
from jobs.restore.tables.journal import SequencePosition
from jobs.restore.target_server.sessions import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import quote_identifier


class ReusedKeys:
    """Evidence of reuse between two states: the `truncated` tables and the sequences' positions."""

    def __init__(
        self,
        session: Session,
        truncated: Collection[RelationKey],
        earlier: Iterable[SequencePosition],
        later: Iterable[SequencePosition],
    ) -> None:
        self._session, self._truncated = session, truncated
        before = {position.key: position.value for position in earlier}
        self._went_back = {one.key: one.value for one in later if one.value < before.get(one.key, one.value)}

    def was_reset(self, table: ComparedTable, old_rows: str, *, only_ids: bool = False) -> bool:
        """Return whether the table was truncated, or its key's sequence went back behind an old row.

        With `only_ids`, a sequence in a key such as (year, number) does not count.
        """
        parts = [table.changes.key, *((entry.schema, entry.name) for entry, _ in table.data)]
        if any(key in self._truncated for key in parts):
            return True
        if not self._went_back:
            return False
        numbers = {column.name for column in table.live.columns if column.base_type in INTEGER_BITS}
        if only_ids and len(table.live.key) > 1:
            numbers = {name for name in numbers if name.lower() == "id"}
        for key, columns in sequence_columns(self._session, table.live.table.oid).items():
            for name in numbers.intersection(table.live.key, columns) if key in self._went_back else ():
                # A recovered sequence is up to 32 ahead, so the later one may only seem to have gone back.
                is_beyond = f"{quote_identifier(name)} > {self._went_back[key]}"
                query = f"SELECT FROM {old_rows} AS old WHERE {is_beyond} LIMIT 1"
                if self._session.execute(query.encode()).rowcount:
                    return True
        return False

    def parent_warnings(self, tables: Sequence[ComparedTable], dump: DumpedTables) -> Iterator[str]:
        """Name the parents that were reset but are not selected. Only their old rows could show more."""
        session, selected = self._session, [table.live.table for table in tables]
        oids = {key.parent.root for key in references(session, selected)} - {one.oid for one in selected}
        positions = sequences.positions_in(one for one in dump.toc.entries if one.kind == "SEQUENCE SET")
        for parent in queries.tables_by_oid(session, list(oids)):
            own = sequence_columns(session, parent.oid)
            went_back = sequences.behind(session, [one for one in positions if one.key in own])
            if parent.key in self._truncated or any(went_back):
                yield (
                    f"{qualified_name(parent.key)} was emptied or had its sequence set back. Unless it has "
                    "been repaired, add it to `--table`, or its old children may attach to new rows."
                )


def lost_most_rows(missing: int, same: int, different: int) -> bool:
    """Return whether most old rows are gone, and most of those that seem to remain have other values."""
    return missing > same + different and different > same
