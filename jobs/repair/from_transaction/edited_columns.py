"""Finding the columns that the selected transactions and the others changed in the rows that both wrote.

This compares the stored bytes of each update's old and new row in the WAL, and passes on no value. Equal
bytes are equal values. An equal value can have other bytes, as when it is toasted again. Its column then
counts as changed, which can only cause a conflict.
"""

from __future__ import annotations

import shutil
from collections import defaultdict
from collections.abc import Iterator, Mapping
from contextlib import closing, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import NamedTuple

from psycopg import sql

from jobs.pitr.recovery.route_records import find_start, read_route
from jobs.pitr.recovery.target import Route
from jobs.runtime.control import JobControl
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.wal.heap import updates_in
from pgbr.postgres.wal.rows import LONG_HEADER, Shape, WrongLayout, split_row
from pgbr.postgres.wal.waldump import UnreadableWal
from pgbr.postgres.wal.walker import file_key

# A row that was inserted, that moved to another partition or that another transaction deleted is left out.
COPY_UPDATES = """
COPY (
    SELECT lsn - '0/0', head - '0/0', is_selected::int FROM (
        SELECT lsn, head, is_selected, new,
            bool_or(old IS NULL OR moves IS TRUE OR new IS NULL AND NOT is_selected)
                OVER (PARTITION BY head) AS is_left_out
        FROM chains JOIN members USING (head) JOIN steps USING (lsn) JOIN commits USING (xid)
        WHERE is_mixed AND file = ANY ({files})
    ) AS mixed WHERE new IS NOT NULL AND NOT is_left_out ORDER BY lsn
) TO {path}
"""
RAW_BYTES = "CREATE FUNCTION raw_bytes(anyarray) RETURNS bytea STRICT LANGUAGE internal AS 'byteasend'"
# A partition has its root's column names, but may number them differently.
COLUMNS = """
SELECT a.attlen, CASE a.attalign WHEN 'c' THEN 1 WHEN 's' THEN 2 WHEN 'i' THEN 4 ELSE 8 END,
    coalesce(r.attnum, 0), raw_bytes(a.attmissingval)
FROM files JOIN pg_attribute a ON a.attrelid = relation AND a.attnum > 0
LEFT JOIN pg_attribute r ON r.attrelid = root AND r.attname = a.attname AND NOT r.attisdropped
WHERE file = %s ORDER BY a.attnum
"""
ARRAY_HEADER_BYTES = 20  # of one dimension without NULLs, after the length
MAX_SHORT_BYTES = 127  # of a datum with a header of one byte

Update = tuple[int, int, bytes | None, bytes | None]


class _Layout(NamedTuple):
    """The columns of a file. `numbers` are those in the table `root`, or 0 for a dropped column.

    `defaults` are the datums of a row that was written before the column was added.
    """

    root: int
    shapes: list[Shape]
    numbers: list[int]
    defaults: list[bytes | None]

    def changed(self, old: bytes | None, new: bytes | None) -> int | None:
        """Return a mask with a bit for the number of each changed column, or None if that is unknown."""
        if old is None or new is None:
            return None
        try:
            before, after = self._datums(old), self._datums(new)
        except WrongLayout:
            return None
        mask = 0
        for number, one, other in zip(self.numbers, before, after, strict=True):
            if number and one != other:
                mask |= 1 << number
        return mask

    def _datums(self, row: bytes) -> list[bytes | None]:
        datums = split_row(row, self.shapes)
        return datums + self.defaults[len(datums) :]


@dataclass(slots=True)
class _Row:
    """The masks of the columns that each party changed, and the number of updates that are not read yet."""

    root: int = 0
    selected: int = 0
    others: int = 0
    unread: int = 0


class EditedColumns:
    """Keeps the list of the updates to look up in the file `path`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._layouts: dict[int, _Layout] = {}

    def prepare(self, session: Session, roots: Mapping[str, int], spool: Path) -> None:
        """Note the mixed chains of the files in `roots`. The new side has every column that a row had."""
        statement = sql.SQL(COPY_UPDATES).format(files=list(roots), path=str(spool))
        if not session.execute(statement).rowcount:
            return
        shutil.copyfile(spool, self._path)
        session.execute(RAW_BYTES)
        for file, root in roots.items():
            layout = _Layout(root, [], [], [])
            for length, alignment, number, default in session.execute(COLUMNS, [file]):
                layout.shapes.append((length, alignment))
                layout.numbers.append(number)
                layout.defaults.append(default and _only_element(default, length))
            self._layouts[file_key(*map(int, file.split("/")))] = layout

    def read(self, route: Route, end_lsn: int, control: JobControl) -> dict[int, list[str]]:
        """Return each table's lines for its file "edits", with the rows whose updates could all be read."""
        if not self._layouts:
            return {}
        rows: dict[int, _Row] = defaultdict(_Row)
        first_lsn, folder = end_lsn, self._path.parent
        for lsn, number, _ in self._steps():
            first_lsn = min(first_lsn, lsn)
            rows[number].unread += 1
        with suppress(UnreadableWal):  # The replay has succeeded, so the other rows can still be reverted.
            start_lsn = find_start(route, first_lsn, folder, control)
            with closing(read_route(route, start_lsn, end_lsn, folder, control)) as batches:
                self._compare(
                    updates_in(batches, self._layouts, folder, route.target.server.major or 0), rows
                )
        lines = defaultdict(list)
        for number, row in rows.items():
            if not row.unread:
                lines[row.root].append(f"{number}\t{_as_array(row.selected)}\t{_as_array(row.others)}\n")
        return lines

    def _compare(self, updates: Iterator[Update], rows: Mapping[int, _Row]) -> None:
        """Find each step among the WAL's updates. Both are in the order of their LSNs."""
        update = next(updates, None)
        for lsn, number, is_selected in self._steps():
            while update and update[0] < lsn:
                update = next(updates, None)
            if update is None or update[0] != lsn:
                continue
            _, file, old, new = update
            layout, row = self._layouts[file], rows[number]
            changed = layout.changed(old, new)
            if changed is None:
                continue
            row.root = layout.root
            row.unread -= 1
            if is_selected:
                row.selected |= changed
            else:
                row.others |= changed

    def _steps(self) -> Iterator[tuple[int, ...]]:
        with self._path.open("rb") as lines:
            for line in lines:
                yield tuple(map(int, line.split()))


def _only_element(array: bytes, length: int) -> bytes:
    """Return an array's element as a row would store it. `length` is -1 if it is variable."""
    data = array[ARRAY_HEADER_BYTES:]
    if length > 0:
        return data[:length]
    datum = data[: LONG_HEADER.unpack_from(data)[0] >> 2]
    content = datum[LONG_HEADER.size :]
    if len(content) >= MAX_SHORT_BYTES:
        return datum
    return bytes([(len(content) + 1) << 1 | 1]) + content


def _as_array(mask: int) -> str:
    numbers = [str(number) for number in range(mask.bit_length()) if mask >> number & 1]
    return "{" + ",".join(numbers) + "}"
