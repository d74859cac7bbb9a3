"""Ruling out the changes that cannot have a searched text, which are nearly all, before they cost anything.

A change that passes is tested like any other, so the filter may pass too much. But it must never rule out a
match, or a row that would cause a gap.
"""

from __future__ import annotations

import re

from jobs.row_history.layouts import Layout, Row, Unread
from jobs.row_history.text_search import TextTest
from pgbr.postgres.wal.heap import Change
from pgbr.postgres.wal.rows import (
    FLAGS_AT,
    HAS_NULLS,
    HAS_POINTERS,
    HEADER_SIZE_AT,
    NULLS_AT,
    OMITTED_BYTES,
    POINTER_TAG,
    is_compressed,
)

# No flag of a row says that it has a compressed value. This matches the two headers of one: its stored size,
# which is below 8 kB and ends with the bits 10, and its plain size, which is not 0 and is below 4 MB. Some
# pairs of integers match too. The zeros come first, because a pattern that starts with them is fast.
FIRST_BYTE = b"[" + re.escape(bytes(range(2, 256, 4))) + b"]"
COMPRESSED_VALUE = re.compile(
    rb"\0\0(?<=%s[\0-\x7f]\0\0)(?!\0\0\0)..[\0-\x3f][\0\x40]" % FIRST_BYTE, re.DOTALL
)
COMPRESSED_HEADER_BYTES = 8
SIZE_BYTES = 2  # of a header, before the zeros
MAX_REMEMBERED = 500_000  # hashes in one set, which take about 50 MB
COUNT_AT = 0  # A row's first byte is its number of columns, if that is at most `MAX_COUNT`.
MAX_COUNT = 255
MAX_HEADERS = 256  # of one layout. The rows with other headers are tested whole.


class _SearchedParts(dict[bytes, slice | None]):
    """By the header of a layout's row, the part of it that can match, or None if its bytes prove nothing.

    The part leaves out the leading and trailing columns of fixed length, such as IDs, counters and times.
    Many updates change only those, and then need no new test.
    """

    def __init__(self, layout: Layout, text: TextTest) -> None:
        self.plain_counts = _find_plain_counts(layout, text)
        self._shapes = layout.shapes
        self._identifier_bytes = len(text.identifier.stored) if text.identifier else 0

    def __missing__(self, header: bytes) -> slice | None:
        if header[COUNT_AT] not in self.plain_counts or header[FLAGS_AT] & HAS_POINTERS:
            return None
        if len(self) >= MAX_HEADERS:
            return slice(len(header), None)
        start = trailing_bytes = 0
        has_begun = False
        for place, (length, alignment) in enumerate(self._shapes[: header[COUNT_AT]]):
            if header[FLAGS_AT] & HAS_NULLS and not header[NULLS_AT + place // 8] >> place % 8 & 1:
                continue
            if length < 0 or length == self._identifier_bytes:
                has_begun = True
                trailing_bytes = 0
            elif has_begun:  # The padding depends on the values before it, so it stays in the part.
                trailing_bytes += length
            else:
                start += -start % alignment + length
        part = self[header] = slice(len(header) + start, -trailing_bytes or None)
        return part


class RowFilter:
    """`wants_inserts` says whether an inserted row can be a match."""

    def __init__(self, text: TextTest, *, wants_inserts: bool) -> None:
        self._text = text
        self._wants_inserts = wants_inserts
        self._parts: dict[Layout, _SearchedParts] = {}
        # The hashes of parts and of compressed values that lack the text. Most old rows were new ones before.
        self._cleared: set[int] = set()
        self._cleared_values: set[int] = set()

    def rules_out_bytes(self, change: Change, layout: Layout) -> bool:
        """Test the rows of a change without splitting them."""
        old, new, moves = change
        if old is None or new is None or moves:
            return False
        parts = self._parts.get(layout)
        if parts is None:
            parts = self._parts[layout] = _SearchedParts(layout, self._text)
        if not (old or self._wants_inserts):
            return new[COUNT_AT] in parts.plain_counts
        old_data = new_data = b""
        if old:
            part = parts[old[: old[HEADER_SIZE_AT] - OMITTED_BYTES]]
            if part is None:
                return False
            old_data = old[part]
        if new:
            part = parts[new[: new[HEADER_SIZE_AT] - OMITTED_BYTES]]
            if part is None:
                return False
            new_data = new[part]
        cleared = self._cleared
        if old_data == new_data:
            if hash(new_data) in cleared:
                return True
        elif hash(old_data) in cleared:
            cleared.remove(hash(old_data))  # This version is gone, and a small set is faster.
        elif old_data and self._may_have_text(old_data):
            return False
        if not new_data:
            return True
        if self._may_have_text(new_data):
            return False
        if len(cleared) >= MAX_REMEMBERED:
            cleared.clear()
        cleared.add(hash(new_data))
        return True

    def rules_out_values(self, old: Row | None, new: Row | None, layout: Layout) -> bool:
        """Test the rows after all, once they are split. A value that an update kept is tested once."""
        counts = self._parts[layout].plain_counts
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
            if not start + COMPRESSED_HEADER_BYTES < end <= len(data):  # Other values look like a header.
                start += 1
            elif hash(data[start:end]) in self._cleared_values:
                data = data[:start] + data[end:]
            else:
                return True
        return self._text.may_be_in_row(data)


def _find_plain_counts(layout: Layout, text: TextTest) -> set[int]:
    """Return the numbers of columns with which a row stores all that can match, and fits the layout.

    A row with fewer has the defaults of later columns. One with more is a gap.
    """
    if len(layout.shapes) >= MAX_COUNT:
        return set()
    fewest = 0
    for name, codec in layout.variable_fields:
        place, _, default = layout.fields[name]
        if default is Unread.VALUE or (isinstance(default, bytes) and text.may_be_in(codec, default)):
            fewest = max(fewest, place + 1)
    if identifier := text.identifier:
        for place, _, default in layout.fields.values():
            if default == identifier.stored:
                fewest = max(fewest, place + 1)
    return set(range(fewest, len(layout.shapes) + 1))
