"""Load into the target only those rows of two states that differ."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import IO

from psycopg import DataError, sql

from jobs.repair.engine.staging.staged import COPY_BYTES
from jobs.repair.engine.tables import live_table
from jobs.repair.engine.tables.catalog import column_list, quoted
from jobs.repair.selections.compared_table import ComparedTable
from jobs.repair.selections.staged_rows import StagedRows
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables, copied_columns
from jobs.repair.sources.lines import cancel_equal_lines, write_lines
from jobs.restore.tables.in_place_restore import ScriptSource
from jobs.runtime.control import JobControl
from jobs.target.tables.transaction import Transaction
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.script.buffer import needs_masking
from pgbr.postgres.dumpfiles.script.items import CopyData
from pgbr.postgres.dumpfiles.script.scanner import Scanner
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value


@dataclass(frozen=True)
class DumpedState:
    """A dump on the worker's disk. `monetary` is its lc_monetary, or "". A recovered one has times in UTC."""

    dump: DumpedTables
    scripts: ScriptSource
    monetary: str
    is_recovered: bool


class StateLoader:
    """Fills `old` and `new` with the rows of `earlier` and `later`, which is None for the live database.

    The tables have their columns' types. `folder` is for the files in between.
    """

    def __init__(
        self,
        transaction: Transaction,
        tables: list[ComparedTable],
        earlier: DumpedState,
        later: DumpedState | None,
        folder: Path,
        control: JobControl,
    ) -> None:
        self._transaction, self._session, self._control = transaction, transaction.session, control
        self._earlier, self._later, self._folder = earlier, later, folder
        self._encoding = earlier.dump.toc.encoding
        self.old, self.new = StagedRows(self._session, tables), StagedRows(self._session, tables)
        self.warnings: list[str] = []

    def load(self, table: ComparedTable, later_parts: list[RelationKey], *, whole: bool) -> int:
        """Load one table, and return how many equal rows were left out. With `whole`, none is."""
        old_text, new_text = StagedRows(self._session, [table]), StagedRows(self._session, [table])
        later_data = self._later.dump.data(later_parts) if self._later else []
        old_path, new_path, equal = self._folder / "old", self._folder / "new", 0
        if self._later is None:
            self._spool_live(table, later_parts, new_path)
        if whole or not self._has_comparable_lines([*table.data, *later_data]):
            self._use_formats(self._earlier)
            old_text.load(self._transaction, self._earlier.dump.toc, table, table.data, self._earlier.scripts)
            if self._later is None:
                self._copy_in(table, new_path, new_text)
            else:
                toc, scripts = self._later.dump.toc, self._later.scripts
                new_text.load(self._transaction, toc, table, later_data, scripts, table.later_renamed)
        else:
            total = _spool_dump(self._earlier, table, table.data, table.renamed, old_path)
            if self._later is not None:
                _spool_dump(self._later, table, later_data, table.later_renamed, new_path)
            cancel_equal_lines(old_path, new_path, self._control)
            equal = total - self._copy_in(table, old_path, old_text)
            self._copy_in(table, new_path, new_text)
        self._convert(table, old_text, self._earlier, self.old)
        self._convert(table, new_text, self._later or self._earlier, self.new)
        return equal

    def _has_comparable_lines(self, data: list[tuple[Entry, Entry]]) -> bool:
        """Return whether equal lines are equal rows. A dump with INSERT statements has no lines."""
        later = self._later or self._earlier
        same_formats = (later.dump.toc.encoding, later.monetary) == (self._encoding, self._earlier.monetary)
        is_splittable = bool(self._encoding) and not needs_masking(self._encoding)
        return same_formats and is_splittable and all(rows.copy for _, rows in data)

    def _spool_live(self, table: ComparedTable, parts: list[RelationKey], path: Path) -> None:
        """Write the live rows as the earlier state's dump would have written them."""
        columns = column_list(table.types)
        with self._session.transaction(force_rollback=True), path.open("wb") as file:
            self._use_formats(self._earlier)
            if self._earlier.is_recovered:
                self._session.execute("SET LOCAL TimeZone = UTC")
            self.warnings += live_table.lift_row_security(self._session, table.live)
            for key in parts:
                query = f"SELECT {columns} FROM ONLY {quoted(key)}"
                file.writelines(live_table.copy_out(self._session, query, self._encoding or "UTF8"))

    def _copy_in(self, table: ComparedTable, path: Path, rows: StagedRows) -> int:
        """Move a file's lines into a new table of text, and return their number."""
        texts = ", ".join(f"{quote_identifier(name)} text" for name in table.types)
        self._session.execute(f"CREATE TEMPORARY TABLE {rows.name(table)} ({texts})".encode())
        statement = f"COPY {rows.name(table)} FROM STDIN (ENCODING {sql.quote(self._encoding or 'UTF8')})"
        with path.open("rb") as file, self._session.cursor() as cursor:
            with cursor.copy(statement) as copy:
                while piece := file.read(COPY_BYTES):
                    copy.write(piece)
            path.unlink()
            return cursor.rowcount

    def _convert(self, table: ComparedTable, text: StagedRows, state: DumpedState, typed: StagedRows) -> None:
        self._use_formats(state)
        create = f"CREATE TEMPORARY TABLE {typed.name(table)} AS SELECT * FROM"
        try:
            with self._session.transaction():
                self._session.execute(f"{create} {text.typed(table)} AS text".encode())
        except DataError:
            text.set_unreadable_aside(table)
            self._session.execute(f"{create} {text.typed(table)} AS text".encode())
        self._session.execute(f"DROP TABLE {text.name(table)}; ANALYZE {typed.name(table)}")

    def _use_formats(self, state: DumpedState) -> None:
        self._session.execute("RESET lc_monetary")
        self._transaction.use_monetary(state.monetary)


def _spool_dump(
    state: DumpedState,
    table: ComparedTable,
    data: list[tuple[Entry, Entry]],
    renamed: dict[str, str],
    path: Path,
) -> int:
    """Write the compared columns of a dump's rows to a file, and return their number."""
    by_order = defaultdict(list)  # Partitions can order their columns differently.
    for _, rows in data:
        order = tuple(renamed.get(name, name) for name in copied_columns(rows))
        by_order[order].append(rows)
    with path.open("wb") as file:
        return sum(_spool_entries(state, entries, order, table, file) for order, entries in by_order.items())


def _spool_entries(
    state: DumpedState, entries: list[Entry], order: tuple[str, ...], table: ComparedTable, file: IO[bytes]
) -> int:
    with closing(state.scripts(entries)) as script:
        return write_lines(_copy_data(script), order, list(table.types), file)


def _copy_data(script: Iterator[bytes]) -> Iterator[bytes]:
    for item in Scanner(script):
        if isinstance(item, CopyData):
            yield item.data
