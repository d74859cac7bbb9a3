"""Reading whole row versions from the WAL, in the form in which a table stores them.

A large (TOAST) value is only a pointer in its row. If the value was deleted before the end of the WAL that is
read, the records that deleted its chunks show them, and it is put back into the row. Any other pointer is
still valid on a server that was recovered to that end. Without such a server, the value must come from the
records that inserted it, or from the live TOAST table.
"""

from __future__ import annotations

import marshal
import os
import tempfile
from bisect import bisect_right
from collections import defaultdict
from collections.abc import Callable, Container, Generator, Iterable, Iterator, Mapping, Sequence
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path
from typing import IO, NamedTuple

from jobs.pitr.recovery.route_records import read_route
from jobs.pitr.recovery.target import Route
from jobs.runtime.control import JobControl
from pgbr.postgres.wal import rows
from pgbr.postgres.wal.heap import LoggedChange, changes_in
from pgbr.postgres.wal.rows import Pointer, Shape, WrongLayout
from pgbr.postgres.wal.walker import Batch

MAX_CHUNKS = 500_000  # without a replay. They hold up to 1 GB, and the place of each is kept in memory.
CHUNK_BYTES = 1996
MIN_SKIPPED_BYTES = 4 * 2**20  # Skipping less is not worth downloading a segment twice.

ValueKey = tuple[int, int]  # a TOAST table's file, and a value's ID
Chunk = tuple[int, int, bytes]  # a value's ID, the chunk's number, and its content
ReadLive = Callable[[int, Sequence[int]], Iterable[Chunk]]  # given a TOAST table's file and some IDs


class TooManyChunks(Exception):
    """The large values exceed `MAX_CHUNKS`."""


class Layout(NamedTuple):
    """The columns of a relation's file, the OID of a type with those, and the file of its TOAST table.

    Nothing reads the columns at the places in `unused`, so their large values are not needed.
    """

    relation: int
    row_type: int
    shapes: list[Shape]
    toast_file: int
    unused: Container[int] = ()


class Version(NamedTuple):
    """The row that the step at `lsn` created (`is_new`) or ended."""

    lsn: int
    is_new: bool
    file: int
    row: bytes


@dataclass(frozen=True)
class LoggedRows:
    """Reads the WAL of `route` up to `end_lsn`. `folder` is for temporary files.

    `checkpoints` are pairs of a record's LSN and its redo point, in order. They allow skipping the WAL
    between wanted rows. `watch` sees each batch once, and all before the first of those checkpoints.
    With `read_live`, a row has all its large values or is left out.
    """

    route: Route
    end_lsn: int
    folder: Path
    control: JobControl
    checkpoints: Sequence[tuple[int, int]]
    watch: Callable[[Batch], None] | None = None
    read_live: ReadLive | None = None

    def read(
        self, start_lsn: int, wanted: Callable[[], Iterable[tuple[int, bool]]], layouts: Mapping[int, Layout]
    ) -> Iterator[Version]:
        """Yield those of the `wanted` versions that the WAL shows. They must be sorted by their LSN."""
        with (
            tempfile.TemporaryFile(dir=self.folder) as waiting,
            tempfile.TemporaryFile(dir=self.folder) as chunks,
        ):
            large_values = _LargeValues(chunks, self.read_live)
            waiting_count = 0
            spans = self._spans(start_lsn, (lsn for lsn, _ in wanted()))
            with closing(self._changes(spans, layouts, self.watch)) as changes:
                for version in _find(wanted(), changes):
                    try:
                        has_pointers = large_values.request(version.row, layouts[version.file])
                    except WrongLayout:
                        continue
                    if has_pointers:
                        marshal.dump(tuple(version), waiting)
                        waiting_count += 1
                    else:
                        yield version
            if waiting_count:
                large_values.collect(self._changes([range(start_lsn, self.end_lsn)], large_values.files))
            waiting.seek(0)
            for _ in range(waiting_count):
                version = Version._make(marshal.load(waiting))  # noqa: S302  # nosec B302  # written above
                row = large_values.put_back(version.row, layouts[version.file])
                if row is not None:
                    yield version._replace(row=row)

    def _spans(self, start_lsn: int, lsns: Iterable[int]) -> list[range]:
        """Return the WAL that leads from a redo point to each of the ascending LSNs.

        Earlier WAL would add nothing, because `HeapReader` forgets its pages at a checkpoint.
        """
        starts = [start_lsn, *(redo for _, redo in self.checkpoints)]
        ends = [*(lsn for lsn, _ in self.checkpoints), self.end_lsn]
        spans = [range(start_lsn, max(start_lsn, ends[0]))]
        for lsn in lsns:
            if lsn < spans[-1].stop:
                continue
            place = bisect_right(ends, lsn)
            start = starts[place]
            if start < spans[-1].stop + MIN_SKIPPED_BYTES:
                start = spans.pop().start
            spans.append(range(start, ends[place]))
        return spans

    def _changes(
        self, spans: list[range], files: Container[int], watch: Callable[[Batch], None] | None = None
    ) -> Generator[LoggedChange]:
        major = self.route.target.server.major or 0
        for span in spans:
            with closing(read_route(self.route, span.start, span.stop, self.folder, self.control)) as batches:
                yield from changes_in(
                    _watched(batches, watch) if watch else batches, files, self.folder, major
                )


def _watched(batches: Iterable[Batch], watch: Callable[[Batch], None]) -> Iterator[Batch]:
    for batch in batches:
        watch(batch)
        yield batch


def _find(wanted: Iterable[tuple[int, bool]], changes: Iterator[LoggedChange]) -> Iterator[Version]:
    change = next(changes, None)
    for lsn, is_new in wanted:
        while change and change.lsn < lsn:
            change = next(changes, None)
        if change and change.lsn == lsn:
            row = change.new if is_new else change.old
            if row:
                yield Version(lsn, is_new, change.file, row)
    for _ in changes:  # The rest must be watched too.
        pass


class _LargeValues:
    """Keeps the chunks of the requested values in `spool`. `files` are their TOAST tables."""

    def __init__(self, spool: IO[bytes], read_live: ReadLive | None) -> None:
        self.files: set[int] = set()
        self._spool = spool
        self._places: dict[ValueKey, dict[int, tuple[int, int]]] = {}  # each chunk's size and offset
        self._incomplete_files: set[int] = set()
        self._read_live = read_live
        self._reused: set[ValueKey] = set()
        self._chunk_count = 0

    def request(self, row: bytes, layout: Layout) -> bool:
        """Note a row's large values, and return whether it has any. Raises `WrongLayout`."""
        datums = rows.split_row(row, layout.shapes)
        if not row[rows.FLAGS_AT] & rows.HAS_POINTERS:
            return False
        pointers = _pointers(datums, layout)
        for pointer in pointers.values():
            key = layout.toast_file, pointer.value_id
            if key not in self._places:
                self.files.add(layout.toast_file)
                self._places[key] = {}
                self._chunk_count += pointer.stored_bytes // CHUNK_BYTES + 1
        if self._read_live and self._chunk_count > MAX_CHUNKS:
            raise TooManyChunks
        return bool(pointers)

    def collect(self, changes: Iterable[LoggedChange]) -> None:
        for change in changes:
            if change.old is None:
                self._incomplete_files.add(change.file)
            elif change.old:
                self._add(change.file, rows.split_chunk(change.old))
            elif change.new and self._read_live:
                self._add(change.file, rows.split_chunk(change.new))
        if self._read_live:
            self._collect_live(self._read_live)
        self._spool.flush()

    def _collect_live(self, read_live: ReadLive) -> None:
        unseen = defaultdict(list)
        for (file, value_id), places in self._places.items():
            if 0 not in places:  # The WAL that was read can start in the middle of a value.
                unseen[file].append(value_id)
        for file, value_ids in unseen.items():
            for chunk in read_live(file, value_ids):
                self._add(file, chunk)

    def _add(self, file: int, chunk: Chunk) -> None:
        value_id, number, content = chunk
        places = self._places.get((file, value_id))
        if places is None:
            return
        if number not in places:
            places[number] = len(content), self._spool.tell()
            self._spool.write(content)
            return
        self._spool.flush()
        if os.pread(self._spool.fileno(), *places[number]) != content:
            self._reused.add((file, value_id))  # IDs wrap around, so two values had this one.

    def put_back(self, row: bytes, layout: Layout) -> bytes | None:
        """Return a row with the collected values in place of their pointers, or None if one may be lost."""
        datums = rows.split_row(row, layout.shapes)
        for index, pointer in _pointers(datums, layout).items():
            key = layout.toast_file, pointer.value_id
            if key in self._reused:
                return None
            places = self._places[key]
            if not (places or self._read_live or layout.toast_file in self._incomplete_files):
                continue
            chunks = {number: os.pread(self._spool.fileno(), *place) for number, place in places.items()}
            datums[index] = rows.join_chunks(pointer, chunks)
            if datums[index] is None:
                return None
        return rows.join_row(row, datums, layout.shapes)


def _pointers(datums: list[bytes | None], layout: Layout) -> dict[int, Pointer]:
    found = {}
    for index, datum in enumerate(datums):
        if index in layout.unused:
            continue
        if datum and layout.shapes[index][0] < 0 and (pointer := rows.pointer_in(datum)):
            found[index] = pointer
    return found
