"""Getting the rows of many small tables from one run of pg_restore.

Each run reads the whole table of contents, so one for each table would cost the square of their number.
"""

from __future__ import annotations

from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import closing

from jobs.repair.sources.from_backup.batches import END_OF_COPY
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables
from jobs.restore.tables.in_place_restore import ScriptSource
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.script.items import CopyData, CopyEnd, Statement
from pgbr.postgres.dumpfiles.script.scanner import Scanner

MAX_BYTES = 8 * 2**20  # of rows in memory
MIN_TABLES = 3  # Fewer are not worth starting a run that may have to be cut short.


class ReadAhead:
    """A `ScriptSource` that also reads the next small tables of the selection, and keeps their rows.

    A table is read ahead at most once. If its rows are not in memory after that, pg_restore reads it again.
    """

    def __init__(self, scripts: ScriptSource, dump: DumpedTables) -> None:
        self._scripts = scripts
        self._encoding = dump.toc.encoding or "UTF8"
        small = [key for key in dump.selected if dump.size([key]) < MAX_BYTES]
        copied = {rows.dump_id for _, rows in dump.data(small) if rows.copy and rows.has_data}
        self._unread = [entry for entry in dump.toc.entries if entry.dump_id in copied]
        self._settings = b""
        self._copies: dict[int, bytes] = {}  # each entry's COPY statement with its rows, by dump ID

    def __call__(self, entries: Iterable[Entry]) -> Generator[bytes]:
        entries = list(entries)
        wanted = {entry.dump_id for entry in entries}
        if not wanted <= self._copies.keys():
            self._read_from(wanted)
        if wanted and wanted <= self._copies.keys():
            yield self._settings
            yield from [self._copies[entry.dump_id] for entry in entries]
        else:
            yield from self._scripts(entries)

    def _read_from(self, wanted: set[int]) -> None:
        """Replace the kept rows with those of the unread entries, from the first wanted one on."""
        places = [place for place, entry in enumerate(self._unread) if entry.dump_id in wanted]
        if not places or len(places) < len(wanted):
            return
        first = places[0]
        entries = self._unread[first:]
        if len(entries) < MIN_TABLES:
            return
        self._settings = b""
        self._copies = {}
        with closing(self._scripts(entries)) as script:
            self._keep(script, entries)
        del self._unread[first : first + len(self._copies) + 1]  # The last of these did not fit.

    def _keep(self, script: Iterator[bytes], entries: Sequence[Entry]) -> None:
        """Split a script, which has one COPY for each of the entries in their order, until it is too long."""
        scanner = Scanner(script)
        scanner.encoding = self._encoding
        parts: list[bytes] = []
        size = 0
        for item in scanner:
            if isinstance(item, Statement) and not item.takes_data:
                self._settings += item.text + b";\n"
            elif isinstance(item, Statement):
                parts = [item.text + b";\n"]
                if parts[0] != entries[len(self._copies)].copy.encode():  # Its names may not be in UTF-8.
                    return
            elif isinstance(item, CopyData):
                parts.append(item.data)
                size += len(item.data)
                if size > MAX_BYTES:
                    return
            elif isinstance(item, CopyEnd):
                entry = entries[len(self._copies)]
                self._copies[entry.dump_id] = b"".join([*parts, END_OF_COPY])
