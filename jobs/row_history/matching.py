"""Deciding which changes a query selects. An answer is None if it depends on a value that cannot be read."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace

import psycopg

from jobs.errors import InvalidValue
from jobs.repair.decoding.catalog import Table
from jobs.repair.decoding.decoder import Codec, Decoder
from jobs.repair.engine.tables.column_names import find_in_table
from jobs.repair.selections.row_filter import INVALID_VALUE
from jobs.repair.selections.selection import IS_NOT_NULL, IS_NULL, Condition
from jobs.repair.selections.typed_values import EQUALITIES, readings_of, sql_spelling
from jobs.row_history.layouts import Row, Value
from jobs.row_history.query import HistoryQuery
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.wal.rows import Pointer, plain_size
from pgbr.util.text import join_names

MAX_COLUMNS_SHOWN = 30
MAX_CHARACTER_BYTES = 4
UNPADDED_TEXTS = ("text", "character varying")
# Equal numbers such as 1 and 1.000 store the same digits, but their headers and padding can differ.
MAX_NUMBER_DIFFERENCE_BYTES = 8


def with_column_names(query: HistoryQuery, table: Table) -> HistoryQuery:
    """Return the query with the columns' own names in place of those typed. Raise `InvalidValue`."""

    def find(text: str, field: str) -> str:
        with suppress(InvalidFlags):
            if name := find_in_table(text, table.name, table.columns):
                return name
        names = join_names(table.columns, MAX_COLUMNS_SHOWN)
        raise InvalidValue(field, f"The table has no stored column {text!r}. Its columns are {names}.")

    return replace(
        query,
        where=tuple(replace(one, column=find(one.column, "where")) for one in query.where),
        where_new=tuple(replace(one, column=find(one.column, "where_new")) for one in query.where_new),
        columns=tuple(find(text, "columns") for text in query.columns),
    )


class Spelling:
    """The conditions whose value occurred in a changed row, and advice for those that a value resembled."""

    def __init__(self) -> None:
        self.seen: set[Condition] = set()
        self.near_misses: dict[Condition, str] = {}

    def check(self) -> list[str]:
        """Return notes about the values that occurred only in another spelling, or raise `JobFailed`."""
        notes = []
        for condition, advice in self.near_misses.items():
            if condition in self.seen:
                continue
            # Any other value may be that of an unchanged row, and selects no wrong ones.
            if condition.operator != "=" or sql_spelling(condition):
                raise JobFailed(advice)
            notes.append(advice)
        return notes


class RowTest:
    """The conditions of the option `flag`. Raises `JobFailed` if one does not fit its column."""

    def __init__(
        self, conditions: Sequence[Condition], table: Table, decoder: Decoder, flag: str, spelling: Spelling
    ) -> None:
        by_column = defaultdict(list)
        for condition in conditions:
            by_column[condition.column].append(condition)
        self._tests = [
            _ColumnTest(name, given, decoder.codec(table.columns[name].type), flag, spelling)
            for name, given in by_column.items()
        ]

    def run(self, rows: Sequence[Row | None]) -> list[bool | None]:
        """Return whether each row meets all conditions. A missing row, as before an insert, meets none."""
        answers: list[bool | None] = [True] * len(rows)
        for test in self._tests:
            answers = list(map(both, answers, test.run(rows), strict=True))
        return answers


def both(one: bool | None, other: bool | None) -> bool | None:
    return False if other is False else one and other


def either(one: bool | None, other: bool | None) -> bool | None:
    return other if one is False else other or one


def _sizes_of_equal_jsonb(codec: Codec, text: str) -> range:
    """Return the sizes that a jsonb value can have without compression if it equals `text`.

    Equal values have the same structure, keys and strings, so only their numbers can differ in size. Digits
    within strings count as numbers here, which only widens the range.
    """
    size = plain_size(codec.datum(text))
    margin = MAX_NUMBER_DIFFERENCE_BYTES * len(re.findall("[0-9]+", text))
    return range(size - margin, size + margin + 1)


class _ColumnTest:
    def __init__(
        self, name: str, conditions: list[Condition], codec: Codec | None, flag: str, spelling: Spelling
    ) -> None:
        self._name, self._conditions, self._flag = name, conditions, flag
        self._operators = {condition.operator for condition in conditions}
        self._spelling = spelling
        if codec is None or codec.lacks_collation:
            raise JobFailed(
                f'`{flag}` cannot test the column "{name}", whose type or collation is newer than the base '
                "backup, names objects as regclass does, or needs a missing library. Use another column."
            )
        subject = f'the column "{name}", whose type is {codec.type_name}'
        try:
            self._statements = {codec: codec.prepare(conditions)}
        except INVALID_VALUE:
            raise JobFailed(f"A value of `{flag}` is not valid for {subject}.") from None
        except psycopg.errors.UndefinedFunction:
            raise JobFailed(f"`{flag}` cannot compare {subject}. Use another column.") from None
        self._unseen = [one for one in conditions if codec.is_text and one.value]
        self._jsonb_sizes: list[range] = []
        if codec.type_name == "jsonb":
            compared = [one.trimmed().value for one in conditions if one.operator in EQUALITIES]
            self._jsonb_sizes = [_sizes_of_equal_jsonb(codec, text) for text in compared]

    def run(self, rows: Sequence[Row | None]) -> list[bool | None]:
        name = self._name
        values = [(row.layout.fields[name].codec, row.value(name)) if row else None for row in rows]
        answers: dict[tuple[Codec | None, Value] | None, bool | None] = {None: False}
        asked: dict[Codec, list[bytes | None]] = defaultdict(list)
        for codec, value in set(filter(None, values)):
            if codec and (value is None or isinstance(value, bytes)):
                asked[codec].append(value)
            elif isinstance(value, Pointer):
                answers[codec, value] = self._test_by_size(codec, value.plain_bytes)
            elif isinstance(value, bytes):
                answers[codec, value] = self._test_by_size(None, 0)
        for codec, datums in asked.items():
            if statement := self._statement(codec):
                passing = codec.passing(statement, datums)
                answers.update({(codec, datum): datum in passing for datum in datums})
                self._check_spelling(codec, datums, passing)
        found = list(map(answers.get, values))
        for place, row in enumerate(rows):
            if found[place] and row and not row.is_certain(name):
                found[place] = None
        return found

    def _test_by_size(self, codec: Codec | None, size: int) -> bool | None:
        """Test an unread value that is not NULL, given its size without compression."""
        decidable = {IS_NULL, IS_NOT_NULL}
        if codec and self._differs_in_size(codec, size):
            decidable.update(EQUALITIES)
        if self._operators <= decidable:
            return self._operators.isdisjoint({IS_NULL, "="})
        return None

    def _differs_in_size(self, codec: Codec, size: int) -> bool:
        """Return whether a value of this size cannot equal any of the given ones."""
        if codec.type_name == "jsonb" and self._jsonb_sizes:
            return not any(size in sizes for sizes in self._jsonb_sizes)
        longest = max(len(condition.value) for condition in self._conditions)
        return codec.type_name in UNPADDED_TEXTS and size > MAX_CHARACTER_BYTES * longest

    def _statement(self, codec: Codec) -> str:
        """Return the test for a type of the column, or "" for a former one that the values do not fit."""
        if codec not in self._statements:
            self._statements[codec] = ""
            with suppress(*INVALID_VALUE, psycopg.errors.UndefinedFunction):
                self._statements[codec] = codec.prepare(self._conditions)
        return self._statements[codec]

    def _check_spelling(self, codec: Codec, datums: list[bytes | None], passing: set[bytes | None]) -> None:
        if not self._unseen:
            return
        readings = [reading for condition in self._unseen for reading in readings_of(condition)]
        texts: list[tuple[bytes | None, str]] = list(codec.texts(codec.resembling(readings, datums)).items())
        if None in datums:
            texts.append((None, "null"))
        for condition in list(self._unseen):
            advice = {reading.lower(): text for reading, text in reversed(readings_of(condition).items())}
            for datum, text in texts:
                if text.lower() not in advice:
                    continue
                is_equal = text == condition.value or (datum in passing) == (condition.operator == "=")
                if datum is not None and is_equal:
                    self._unseen.remove(condition)
                    self._spelling.seen.add(condition)
                    break
                self._spelling.near_misses[condition] = (
                    f"No changed row has the value that `{self._flag}` gives for {self._name}, but some have "
                    f"a similar one. {advice[text.lower()].replace('{flag}', self._flag)}"
                )
