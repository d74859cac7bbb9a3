"""Ruling out the changes that cannot have a searched text, which are nearly all, before they cost anything.

A change that passes is tested like any other, so the filter may pass too much. But it must never rule out a
match, or a row that would cause a gap.
"""

from __future__ import annotations

import re

from jobs.row_history.layouts import Layout, Row, Unread
from jobs.row_history.text_search import TextTest
from pgbr.postgres.wal.heap import Change
from pgbr.postgres.wal.rows import FLAGS_AT, HAS_POINTERS, NULLS_AT, POINTER_TAG, is_compressed

# No flag of a row says that it has a compressed value. This matches the two headers of one: its stored size,
# which is below 8 kB and ends with the bits 10, and its plain size, which is not 0 and is below 4 MB. Some
# pairs of integers match too. The zeros come first, because a pattern that starts with them is fast.
FIRST_BYTE = b"[" + re.escape(bytes(range(2, 256, 4))) + b"]"
COMPRESSED_VALUE = re.compile(
    rb"\0\0(?<=%s[\0-\x7f]\0\0)(?!\0\0\0)..[\0-\x3f][\0\x40]" % FIRST_BYTE, re.DOTALL
)
SIZE_BYTES = 2  # of a header, before the zeros
MAX_REMEMBERED = 500_000  # hashes in one set, which take about 50 MB
COUNT_AT = 0  # A row's first byte is its number of columns, if that is at most `MAX_COUNT`.
MAX_COUNT = 255


class RowFilter:
    """`wants_inserts` says whether an inserted row can be a match."""

    def __init__(self, text: TextTest, *, wants_inserts: bool) -> None:
        self._text = text
        self._wants_inserts = wants_inserts
        self._plain_counts: dict[Layout, set[int]] = {}
        # The hashes of rows and of compressed values that lack the text. Most old rows were new ones before.
        self._cleared: set[int] = set()
        self._cleared_values: set[int] = set()

    def rules_out_bytes(self, change: Change, layout: Layout) -> bool:
        """Test the rows of a change without splitting them."""
        old, new, moves = change
        if old is None or new is None or moves:
            return False
        counts = self._plain_counts.get(layout)
        if counts is None:
            counts = self._plain_counts[layout] = self._find_plain_counts(layout)
        if old:
            if old[COUNT_AT] not in counts or old[FLAGS_AT] & HAS_POINTERS:
                return False
            data = old[NULLS_AT:]  # The header changes while the row stays the same.
            if hash(data) in self._cleared:
                self._cleared.remove(hash(data))  # This version is gone, and a small set is faster.
            elif self._may_have_text(data):
                return False
        if not new:
            return True
        if new[COUNT_AT] not in counts:
            return False
        if not (old or self._wants_inserts):
            return True
        data = new[NULLS_AT:]
        if new[FLAGS_AT] & HAS_POINTERS or self._may_have_text(data):
            return False
        if len(self._cleared) >= MAX_REMEMBERED:
            self._cleared.clear()
        self._cleared.add(hash(data))
        return True

    def rules_out_values(self, old: Row | None, new: Row | None, layout: Layout) -> bool:
        """Test the rows after all, once they are split. A value that an update kept is tested once."""
        counts = self._plain_counts[layout]
        rows = [row for row in (old, new) if row]
        identifier = self._text.identifier
        for row in rows:
            if len(row.datums) not in counts:
                return False
            if identifier and identifier.stored in row.datums:
                return False
        for name, codec in layout.variable_fields:
            place = layout.fields[name].place
            datums = [row.datums[place] if place < len(row.datums) else None for row in rows]
            is_kept = len(datums) == 2 and datums[0] == datums[1]
            for datum in filter(None, datums[:1] if is_kept else datums):
                if datum[0] == POINTER_TAG:
                    if not is_kept:  # The WAL does not have one that was kept.
                        return False
                elif self._text.may_be_in(codec, datum):
                    return False
                elif is_compressed(datum) and codec and codec.type_name != "bytea":  # That is printed in hex.
                    if len(self._cleared_values) >= MAX_REMEMBERED:
                        self._cleared_values.clear()
                    self._cleared_values.add(hash(datum))
        return True

    def _may_have_text(self, data: bytes) -> bool:
        """Test a row's bytes, without the compressed values that are known to lack the text."""
        start = 0
        # The search resumes after each value, because the bytes around it could pass for a header together.
        while found := COMPRESSED_VALUE.search(data, start + SIZE_BYTES):
            start = found.start() - SIZE_BYTES
            end = start + (data[start] >> 2 | data[start + 1] << 6)
            if end <= start or hash(data[start:end]) not in self._cleared_values:
                return True
            data = data[:start] + data[end:]
        return self._text.may_be_in_row(data)

    def _find_plain_counts(self, layout: Layout) -> set[int]:
        """Return the numbers of columns with which a row stores all that can match, and fits the layout.

        A row with fewer has the defaults of later columns. One with more is a gap.
        """
        if len(layout.shapes) >= MAX_COUNT:
            return set()
        fewest = 0
        for name, codec in layout.variable_fields:
            place, _, default = layout.fields[name]
            if default is Unread.VALUE or (
                isinstance(default, bytes) and self._text.may_be_in(codec, default)
            ):
                fewest = max(fewest, place + 1)
        if identifier := self._text.identifier:
            for place, _, default in layout.fields.values():
                if default == identifier.stored:
                    fewest = max(fewest, place + 1)
        return set(range(fewest, len(layout.shapes) + 1))
