"""Pass a dump's rows through the target in batches, so that its disk never holds a whole table."""

from __future__ import annotations

import re
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import chain

from jobs.repair.engine.tables.column_mapping import rename_columns
from jobs.repair.engine.tables.errors import without_values
from jobs.repair.selections.compared_table import ComparedTable
from jobs.repair.selections.staged_rows import StagedRows
from jobs.repair.sources.from_backup.dumped_tables import copied_columns
from jobs.repair.sources.from_backup.line_filter import LineFilter
from jobs.repair.sources.from_backup.progress import ComparisonProgress
from jobs.restore.tables.in_place_restore import (
    SETTING,
    ScriptSource,
    by_column_order,
    run_load_script,
)
from jobs.target.tables.transaction import Transaction
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.script.items import CopyData, CopyEnd, Item, Statement
from pgbr.postgres.dumpfiles.script.scanner import Scanner

BATCH_BYTES = 32 * 2**20
ROW_BYTES = 28  # a row's header and its line pointer
END_OF_COPY = b"\\.\n"
OLD_STRINGS = re.compile(rb"SET standard_conforming_strings = '?off")


class BatchReader:
    """Reads the tables of one dump, each as often as needed."""

    def __init__(
        self, transaction: Transaction, toc: Toc, scripts: ScriptSource, progress: ComparisonProgress
    ) -> None:
        self._transaction = transaction
        self._session = transaction.session
        self._toc = toc
        self._scripts = scripts
        self._progress = progress

    def read(
        self, table: ComparedTable, line_filter: LineFilter | None = None
    ) -> closing[Generator[StagedRows]]:
        """Return a context with at least one batch, which may be empty. Each replaces the one before it.

        Do not iterate inside a savepoint, where TRUNCATE would keep the old file. The filter may be changed
        between batches.
        """
        return closing(self._batches(table, line_filter or LineFilter()))

    def _batches(self, table: ComparedTable, line_filter: LineFilter) -> Generator[StagedRows]:
        session = self._session
        batch = StagedRows(session, [table])
        name = batch.name(table)
        live_names = table.renamed if table.data else {}
        dumped_names = {new: old for old, new in live_names.items()}
        self._progress.start(table)
        with without_values(f"Loading the old rows of {table.live.name}"):
            batch.create(self._toc, table, table.data)
            with closing(self._fill(table, name, line_filter)) as sizes:
                for size in sizes:
                    rename_columns(session, name, live_names)
                    yield batch
                    self._progress.advance(size)
                    session.execute(f"TRUNCATE {name}")
                    rename_columns(session, name, dumped_names)
            session.execute(f"DROP TABLE {name}")

    def _fill(self, table: ComparedTable, name: str, line_filter: LineFilter) -> Generator[int]:
        """Load rows into the table `name`. Yield their size whenever it is full, and at the end."""
        size = 0
        for order, entries in by_column_order(self._toc, table.data).items():
            with closing(self._scripts(entries)) as script:
                passing_lines = partial(line_filter.passing_lines, _common_columns(table, entries))
                splitter = _ScriptSplitter(script, self._toc.encoding, passing_lines)
                while not splitter.has_ended:
                    part = splitter.next_part(BATCH_BYTES - size)
                    run_load_script(self._transaction, part, ("pg_temp", name), order)
                    size += splitter.size
                    if size >= BATCH_BYTES:
                        yield size
                        size = 0
        yield size


def _common_columns(table: ComparedTable, entries: list[Entry]) -> list[str]:
    """Return the live names of the columns in the entries' lines, or [] unless all have the same."""
    first, *others = set(map(copied_columns, entries))
    return [] if others else [table.renamed.get(name, name) for name in first]


class _ScriptSplitter:
    """Cuts pg_restore's output between rows into complete scripts. `size` is that of the last one's rows."""

    def __init__(
        self, script: Iterable[bytes], encoding: str, passing_lines: Callable[[bytes], bytes]
    ) -> None:
        self._sift = passing_lines
        self._scanner = Scanner(script)
        self._scanner.encoding = encoding or "UTF8"
        self._items = iter(self._scanner)
        self._settings = b""
        self._open_copy = b""
        self._left_over: list[Item] = []
        self.size = 0
        self.has_ended = False

    def next_part(self, limit: int) -> Iterator[bytes]:
        """Yield a script that ends soon after `limit` bytes of rows. An INSERT statement is never cut."""
        self.size = 0
        if head := self._settings + self._open_copy:
            yield head
        items = chain(self._left_over, self._items)
        self._left_over = []
        for item in items:
            if isinstance(item, Statement):
                yield self._read_statement(item)
            elif isinstance(item, CopyEnd):
                self._open_copy = b""
                yield END_OF_COPY
            elif isinstance(item, CopyData):
                # A line break always ends a row, because COPY escapes those in values.
                cut = item.data.find(b"\n", max(0, limit - self.size)) + 1
                if cut:
                    self._left_over = [CopyData(item.line, item.data[cut:])]
                    yield self._sift(self._counted(item.data[:cut])) + END_OF_COPY
                    return
                yield self._sift(self._counted(item.data))
            if self.size >= limit and not self._open_copy:
                return
        self.has_ended = True

    def _read_statement(self, statement: Statement) -> bytes:
        text = statement.text + b";\n"
        if statement.takes_data:
            self._open_copy = text
        elif SETTING.match(text):
            self._settings += text
            if OLD_STRINGS.match(text):
                self._scanner.standard_strings = False
        else:
            return self._counted(text)
        return text

    def _counted(self, rows: bytes) -> bytes:
        self.size += len(rows) + ROW_BYTES * rows.count(b"\n")
        return rows
