"""Reading whole row versions from the WAL, in the form in which a table stores them.

A large (TOAST) value is only a pointer in its row. If the value was deleted before the end of the WAL that is
read, the records that deleted its chunks show them, and it is put back into the row. Any other pointer is
still valid on a server that was recovered to that end.
"""

from __future__ import annotations

import marshal
import os
import tempfile
from collections.abc import Container, Generator, Iterable, Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO, NamedTuple

from jobs.pitr.recovery.route_records import find_start, read_route
from jobs.pitr.recovery.target import Route
from jobs.runtime.control import JobControl
from pgbr.postgres.wal import rows
from pgbr.postgres.wal.heap import LoggedChange, changes_in
from pgbr.postgres.wal.rows import Pointer, Shape, WrongLayout
from pgbr.postgres.wal.waldump import UnreadableWal

ValueKey = tuple[int, int]  # a TOAST table's file, and a value's ID


class Layout(NamedTuple):
    """The columns of a table's file, and the file of its TOAST table."""

    shapes: list[Shape]
    toast_file: int


class Version(NamedTuple):
    """The row that the step at `lsn` created (`is_new`) or ended."""

    lsn: int
    is_new: bool
    file: int
    row: bytes


@dataclass(frozen=True)
class LoggedRows:
    """Reads the WAL of `route` up to `end_lsn`. `folder` is for temporary files."""

    route: Route
    end_lsn: int
    folder: Path
    control: JobControl

    def read(
        self, first_lsn: int, wanted: Iterable[tuple[int, bool]], layouts: Mapping[int, Layout]
    ) -> Iterator[Version]:
        """Yield those of the `wanted` versions that the WAL shows. They must be sorted by their LSN."""
        with (
            suppress(UnreadableWal),  # The replay has succeeded, so the other rows can still be reverted.
            tempfile.TemporaryFile(dir=self.folder) as waiting,
            tempfile.TemporaryFile(dir=self.folder) as chunks,
        ):
            start_lsn = find_start(self.route, first_lsn, self.folder, self.control)
            large_values = _LargeValues(chunks)
            waiting_count = 0
            with closing(self._changes(start_lsn, layouts)) as changes:
                for version in _find(wanted, changes):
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
                large_values.collect(self._changes(start_lsn, large_values.files))
            waiting.seek(0)
            for _ in range(waiting_count):
                version = Version._make(marshal.load(waiting))  # noqa: S302  # nosec B302  # written above
                row = large_values.put_back(version.row, layouts[version.file])
                if row is not None:
                    yield version._replace(row=row)

    def _changes(self, start_lsn: int, files: Container[int]) -> Generator[LoggedChange, None, None]:
        major = self.route.target.server.major or 0
        with closing(read_route(self.route, start_lsn, self.end_lsn, self.folder, self.control)) as batches:
            yield from changes_in(batches, files, self.folder, major)


def _find(wanted: Iterable[tuple[int, bool]], changes: Iterator[LoggedChange]) -> Iterator[Version]:
    change = next(changes, None)
    for lsn, is_new in wanted:
        while change and change.lsn < lsn:
            change = next(changes, None)
        if change and change.lsn == lsn:
            row = change.new if is_new else change.old
            if row:
                yield Version(lsn, is_new, change.file, row)


class _LargeValues:
    """Keeps the deleted chunks of the requested values in `spool`. `files` are their TOAST tables."""

    def __init__(self, spool: IO[bytes]) -> None:
        self.files: set[int] = set()
        self._spool = spool
        self._places: dict[ValueKey, dict[int, tuple[int, int]]] = {}  # each chunk's size and offset
        self._incomplete_files: set[int] = set()

    def request(self, row: bytes, layout: Layout) -> bool:
        """Note a row's large values, and return whether it has any. Raises `WrongLayout`."""
        pointers = _pointers(rows.split_row(row, layout.shapes), layout)
        for pointer in pointers.values():
            self.files.add(layout.toast_file)
            self._places[layout.toast_file, pointer.value_id] = {}
        return bool(pointers)

    def collect(self, changes: Iterable[LoggedChange]) -> None:
        for change in changes:
            if change.old is None:
                self._incomplete_files.add(change.file)
            elif change.old:
                value_id, number, content = rows.split_chunk(change.old)
                places = self._places.get((change.file, value_id))
                if places is not None:
                    places[number] = len(content), self._spool.tell()
                    self._spool.write(content)
        self._spool.flush()

    def put_back(self, row: bytes, layout: Layout) -> bytes | None:
        """Return a row with its deleted values in place of their pointers, or None if one may be lost."""
        datums = rows.split_row(row, layout.shapes)
        for index, pointer in _pointers(datums, layout).items():
            places = self._places[layout.toast_file, pointer.value_id]
            if not places and layout.toast_file not in self._incomplete_files:
                continue
            chunks = {number: os.pread(self._spool.fileno(), *place) for number, place in places.items()}
            datums[index] = rows.join_chunks(pointer, chunks)
            if datums[index] is None:
                return None
        return rows.join_row(row, datums, layout.shapes)


def _pointers(datums: list[bytes | None], layout: Layout) -> dict[int, Pointer]:
    found = {}
    for index, datum in enumerate(datums):
        if datum and layout.shapes[index][0] < 0 and (pointer := rows.pointer_in(datum)):
            found[index] = pointer
    return found
