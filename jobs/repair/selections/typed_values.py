"""Check the values that a user typed in conditions against the values that occur.

A value that occurs nowhere makes `=` select no row, and `<>` every row.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property

from jobs.repair.engine.tables import live_table
from jobs.repair.engine.tables.errors import without_values
from jobs.repair.selections.compared_table import ComparedTable
from jobs.repair.selections.narrowing import Narrowing
from jobs.repair.selections.selection import IS_NOT_NULL, IS_NULL, Condition
from jobs.repair.selections.staged_rows import StagedRows, temporary_name
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and values are sent with COPY

EQUALITIES = ("=", "<>", "!=")
IS_TEXT = "SELECT typcategory = 'S', format_type(oid, -1) FROM pg_type WHERE oid = %s::regtype"
QUOTES = "\"'`\u2018\u2019\u201c\u201d"
SQL_TAIL = re.compile(r"\s+(?:and|or)\s+.*(?:[=<>]|\bis\s)|;\s*$", re.IGNORECASE | re.DOTALL)
LIST_SEPARATOR = re.compile(r"[,|]")
WITHOUT_QUOTES = "Write the value without quotes, as in status=paid."
NEAR_MISS = (
    "No row has the value that `{flag}` gives for {column}, but some have a similar one. {advice} To use the "
    "value exactly as typed, add `--exact-values`."
)


@dataclass
class ValueCheck:
    """Looks for the values of the option `flag` in the rows that it has noted, and in the live tables."""

    session: Session
    tables: Sequence[ComparedTable]
    narrowings: Sequence[Narrowing]
    flag: str
    # The texts that occurred, by the table's OID, the column and whether the search was exact.
    noted: dict[tuple[int, str, bool], set[str]] = field(default_factory=dict)
    described: dict[str, tuple[bool, str]] = field(default_factory=dict)

    def describe_type(self, declared: str) -> tuple[bool, str]:
        """Return whether a type is text, and its name without a length or a scale, which would round."""
        if declared not in self.described:
            ((is_text, unlimited),) = self.session.execute(IS_TEXT, [declared])
            self.described[declared] = is_text, unlimited
        return self.described[declared]

    def reads(self, table: ComparedTable) -> bool:
        return any(True for _ in self._text_columns_of(table))

    def may_trim(self) -> bool:
        """Return whether `run` can change what the conditions select."""
        return any(one.trimmed() != one for one in self._text_conditions())

    def note(self, table: ComparedTable, rows: StagedRows) -> None:
        """Record which values occur in some of a table's rows, and what was perhaps meant by the others."""
        for column, given in self._text_columns_of(table):
            conditions = [*given, *(one.trimmed() for one in given)]
            exact = self._note(table, column, rows, {one.value for one in conditions}, is_exact=True)
            readings: set[str] = set()
            for condition in conditions:
                if condition.value not in exact:
                    readings.update(readings_of(condition))
            self._note(table, column, rows, readings, is_exact=False)

    def _note(
        self, table: ComparedTable, column: str, rows: StagedRows, texts: set[str], *, is_exact: bool
    ) -> set[str]:
        noted = self.noted.setdefault((table.live.table.oid, column, is_exact), set())
        noted |= self._search(table, column, rows.typed(table), list(texts - noted), is_exact=is_exact)
        return noted

    def _text_conditions(self) -> list[Condition]:
        conditions: list[Condition] = []
        for _, _, given in self._text_columns():
            conditions += given
        return conditions

    def run(self) -> tuple[list[Narrowing], list[str]]:
        """Return the narrowings without the spaces in "COLUMN = VALUE", and warnings. Raises `JobFailed`."""
        spaced = {one for one in self._absent() if one.trimmed() != one}
        narrowings = [_trimmed(narrowing, spaced) for narrowing in self.narrowings]
        check = replace(self, narrowings=narrowings)
        absent, warnings = check._absent(), []
        check._refuse_near_misses(absent)
        for condition in absent:
            if condition.operator in EQUALITIES:
                effect = "selects no row" if condition.operator == "=" else "excludes no row"
                warnings.append(
                    f"A value of `{self.flag}` for {condition.column} does not occur, so it {effect}."
                )
        return narrowings, list(dict.fromkeys(warnings))

    def _absent(self) -> list[Condition]:
        """Return the conditions on text whose value occurs in none of their tables."""
        conditions = self._text_conditions()
        found = self._find(conditions, lambda one: [one.value], is_exact=True)
        return [one for one in conditions if one not in found]

    def _refuse_near_misses(self, absent: list[Condition]) -> None:
        found = self._find(absent, readings_of, is_exact=False)
        for condition, reading in found.items():
            advice = readings_of(condition)[reading].replace("{flag}", self.flag)
            raise JobFailed(NEAR_MISS.format(flag=self.flag, column=condition.column, advice=advice))

    def _text_columns(self) -> Iterator[tuple[ComparedTable, str, list[Condition]]]:
        """Yield each column of a text type with the conditions that give it a value."""
        tables = {table.live.table.oid: table for table in self.tables}
        for narrowing in self.narrowings:
            table = tables[narrowing.table.oid]
            for column, given in self._text_columns_of(table):
                yield table, column, given

    def _text_columns_of(self, table: ComparedTable) -> Iterator[tuple[str, list[Condition]]]:
        for column, conditions in self._conditions.get(table.live.table.oid, {}).items():
            if self.describe_type(table.types[column].type)[0]:
                yield column, [one for one in conditions if one.operator not in (IS_NULL, IS_NOT_NULL)]

    @cached_property
    def _conditions(self) -> dict[int, dict[str, list[Condition]]]:
        return {narrowing.table.oid: narrowing.conditions for narrowing in self.narrowings}

    def _find(
        self, conditions: list[Condition], texts_of: Callable[[Condition], Iterable[str]], *, is_exact: bool
    ) -> dict[Condition, str]:
        """Return the conditions for which one of the texts occurs in their column, each with that text."""
        found: dict[Condition, str] = {}
        for table, column, given in self._text_columns():
            wanted: list[tuple[Condition, str]] = []
            for condition in set(given).intersection(conditions):
                wanted += [(condition, text) for text in texts_of(condition)]
            noted = self.noted.get((table.live.table.oid, column, is_exact), set())
            _add_occurring(found, wanted, noted)
            if table.types[column].number:
                texts = [text for condition, text in wanted if condition not in found]
                live = self._search(table, column, table.live.source, texts, is_exact=is_exact)
                _add_occurring(found, wanted, live)
        return found

    def _search(
        self, table: ComparedTable, column: str, rows: str, texts: list[str], *, is_exact: bool
    ) -> set[str]:
        """Return the texts that occur in `rows`. Case counts only if `is_exact`."""
        if not texts:
            return set()
        session, name, stored = self.session, temporary_name(), f"one.{quote_identifier(column)}"
        _, value_type = self.describe_type(table.types[column].type)
        matches = f"ARRAY[{stored}] = ARRAY[wanted.value]"
        if not is_exact:
            value_type = "text"
            matches = f"""coalesce(lower({stored}::text COLLATE "default"), 'null') = lower(wanted.value)"""
        with without_values(f"Checking `{self.flag}`"), session.transaction(force_rollback=True):
            if rows == table.live.source:
                list(live_table.lift_row_security(session, table.live))
            session.execute(f"CREATE TEMPORARY TABLE {name} (place int, value {value_type})".encode())
            with session.cursor() as cursor, cursor.copy(f"COPY {name} FROM STDIN") as copy:
                for row in enumerate(texts):
                    copy.write_row(row)
            # EXISTS or a merge join could copy the whole column into the server's temporary files.
            session.execute(f"ANALYZE {name}; SET LOCAL enable_mergejoin = off; SET LOCAL enable_sort = off")
            ending = "LIMIT 1" if len(texts) == 1 else "GROUP BY wanted.place"
            query = f"SELECT wanted.place FROM {name} AS wanted JOIN {rows} AS one ON {matches} {ending}"
            return {texts[place] for (place,) in session.execute(query.encode())}


def _add_occurring(found: dict[Condition, str], wanted: list[tuple[Condition, str]], texts: set[str]) -> None:
    for condition, text in wanted:
        if text in texts:
            found.setdefault(condition, text)


def _trimmed(narrowing: Narrowing, spaced: set[Condition]) -> Narrowing:
    conditions = {
        column: [condition.trimmed() if condition in spaced else condition for condition in given]
        for column, given in narrowing.conditions.items()
    }
    return replace(narrowing, conditions=conditions)


def sql_spelling(condition: Condition) -> str:
    """Return advice if a value is NULL or in quotes, as it would be in SQL, and otherwise ""."""
    value = condition.value.strip()
    if value.lower() == "null" and condition.operator in EQUALITIES:
        test = IS_NULL if condition.operator == "=" else IS_NOT_NULL
        return f"To test for NULL, write '{condition.column} {test}'."
    if len(value) > 1 and value[0] in QUOTES and value[-1] in QUOTES:
        return WITHOUT_QUOTES
    return ""


def readings_of(condition: Condition) -> dict[str, str]:
    """Return the values that the user may have meant, each with the advice on how to write it."""
    value, found = condition.value, {}
    if condition.operator in EQUALITIES:  # A bound such as name>=m need not occur.
        found[value] = sql_spelling(condition) or "Upper and lower case must match."
        found.setdefault(value.strip(), sql_spelling(condition) or "Leave out the spaces around the value.")
    found.setdefault(value.strip().strip(QUOTES), WITHOUT_QUOTES)
    head, *tail = SQL_TAIL.split(value, maxsplit=1)
    if tail:
        advice = "A condition is not SQL. Give each condition its own `{flag}`."
        found.setdefault(head.strip().strip(QUOTES), advice)
    if condition.operator in EQUALITIES:
        for part in LIST_SEPARATOR.split(value.strip().strip("()[]{}")):
            advice = (
                "A condition takes one value. Repeat `{flag}` for each, as in status=paid and status=open."
            )
            found.setdefault(part.strip().strip(QUOTES), advice)
    else:
        found.pop(value, None)
    # Many columns have an empty text, which is meant only by a pair of quotes.
    return {text: advice for text, advice in found.items() if text or not value.strip().strip(QUOTES)}
