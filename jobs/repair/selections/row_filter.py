"""Apply the conditions of `--where` or `--where-new` to rows in the target."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager

import psycopg

from jobs.repair.engine.staging.fit import value_refusal
from jobs.repair.engine.tables.errors import without_values
from jobs.repair.selections.compared_table import ComparedTable
from jobs.repair.selections.narrowing import Narrowing
from jobs.repair.selections.selection import IS_NOT_NULL, IS_NULL, Condition
from jobs.repair.selections.staged_rows import StagedRows, temporary_name
from jobs.repair.selections.typed_values import EQUALITIES, ValueCheck
from jobs.runtime.interface import JobFailed
from jobs.target.text_formats import MONETARY, set_for_session
from pgbr.postgres.client.connection.session import Session, fetch_value
from pgbr.util.groups import group_by
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and values are sent with COPY

INVALID_VALUE = (psycopg.DataError, psycopg.IntegrityError, UnicodeEncodeError)
ALTERNATIVES = ("=", IS_NULL)  # A column must meet one of these, and all its other conditions.
ZONED_TIME = re.compile(r"timestamp.* with time zone")
READ_TIME = "SELECT (%s::text::timestamptz AT TIME ZONE 'UTC')::text, current_setting('TimeZone')"
MAX_TIMES_SHOWN = 10


class RowFilter:
    """The `narrowings` of the option `flag`. Raises `JobFailed` if a value does not fit its column."""

    def __init__(
        self, session: Session, tables: Sequence[ComparedTable], narrowings: Sequence[Narrowing], flag: str
    ) -> None:
        self._session, self._narrowings, self._flag = session, narrowings, flag
        self._tables = {table.live.table.oid: table for table in tables}
        self._first_types = {oid: dict(table.types) for oid, table in self._tables.items()}
        self.check = ValueCheck(session, tables, narrowings, flag)
        self._values = self._store_all()

    def check_values(self, *states: StagedRows) -> list[str]:
        """Refuse mistyped values and return warnings, given these rows and those that `check` has noted.

        If the check `may_trim` a value, call this before filtering.
        """
        for state in states:
            for table in self._tables.values():
                self.check.note(table, state)
        self._narrowings, warnings = self.check.run()
        self._values = self._store_all()
        return warnings

    def explain_times(self, notes: list[str], warnings: list[str]) -> None:
        explain_times(self._session, self._time_conditions(), self._flag, notes, warnings)

    def _time_conditions(self) -> list[Condition]:
        found: list[Condition] = []
        for narrowing in self._narrowings:
            for column in self._tables[narrowing.table.oid].live.columns:
                if ZONED_TIME.fullmatch(column.base_type):
                    found += narrowing.conditions.get(column.name, ())
        return [condition for condition in dict.fromkeys(found) if condition.value]

    def condition(self, table: ComparedTable, alias: str) -> str:
        """Return the table's own conditions on the row with this alias."""
        required = [
            column_condition(f"{alias}.{quote_identifier(column)}", by_operator)
            for column, by_operator in self._values[table.live.table.oid].items()
        ]
        return " AND ".join(required) or "true"

    def required_texts(self, table: ComparedTable, column: str) -> set[bytes]:
        """Return the values of which a selected row has one in this column, or none if it need not."""
        by_operator = self._values[table.live.table.oid].get(column, {})
        if "=" not in by_operator or IS_NULL in by_operator:
            return set()
        rows = self._session.execute(f"SELECT value::text FROM {by_operator['=']}")
        return {text.encode() for (text,) in rows}

    def apply(self, rows: StagedRows) -> StagedRows:
        """Return the rows that meet their table's conditions, and refer to such rows among `rows`."""
        if not self._narrowings:
            return rows
        kept = StagedRows(self._session, rows.tables)
        parents = {table.live.table.oid: kept.typed(table) for table in rows.tables}
        for narrowing in self._narrowings:
            if narrowing.table.oid not in parents:
                continue
            table = self._tables[narrowing.table.oid]
            self._compare_unreadable_as_text(narrowing)
            selections = self.selections(narrowing, rows, parents)
            is_kept = " AND ".join(f"ctid IN ({selection})" for selection in selections)
            query = f"SELECT * FROM {rows.name(table)} WHERE {is_kept}"
            with without_values(f"Applying `{self._flag}` to {table.live.name}"):
                self._session.execute(f"CREATE TEMPORARY TABLE {kept.name(table)} AS {query}".encode())
        return kept

    def selections(self, narrowing: Narrowing, rows: StagedRows, parents: Mapping[int, str]) -> list[str]:
        """Return queries that all return a selected row's ctid. `parents` has the selected parents by OID."""
        table = self._tables[narrowing.table.oid]
        select = f"SELECT one.ctid FROM {rows.typed(table, located=True)} AS one"
        selections = [f"{select} WHERE {self.condition(table, 'one')}"] if narrowing.conditions else []
        for links in narrowing.references:
            joins = []
            for link in links:
                kept = parents[link.parent.root]
                joins.append(f"{select} JOIN {kept} AS parent ON {link.matches('parent', 'one')}")
            # A union of joins is much faster than conditions joined by OR.
            selections.append(" UNION ALL ".join(joins))
        return selections

    def _compare_unreadable_as_text(self, narrowing: Narrowing) -> None:
        """Store the values again for columns that became text because their type refused an old value."""
        oid = narrowing.table.oid
        table = self._tables[oid]
        for column, conditions in narrowing.conditions.items():
            first = self._first_types[oid][column]
            if table.types[column] == first:
                continue
            for operator, given in group_by(conditions, lambda one: one.operator).items():
                if operator not in (*EQUALITIES, IS_NULL, IS_NOT_NULL):  # Text has another order.
                    raise JobFailed(value_refusal(table.live, first))
                trimmed = [one.trimmed() for one in given]
                self._values[oid][column][operator] = self._store(table, column, operator, trimmed)

    def _store_all(self) -> dict[int, dict[str, dict[str, str]]]:
        """Return the temporary table with the values for each OID, column and operator."""
        stored: dict[int, dict[str, dict[str, str]]] = defaultdict(dict)
        # Columns of one type share their values, because each table takes slots in the server's lock table.
        names: dict[tuple[str, tuple[Condition, ...]], str] = {}
        for narrowing in self._narrowings:
            table = self._tables[narrowing.table.oid]
            for column, conditions in narrowing.conditions.items():
                own = stored[narrowing.table.oid][column] = {}
                for operator, given in group_by(conditions, lambda one: one.operator).items():
                    key = (table.types[column].type, tuple(given))
                    if key not in names:
                        names[key] = self._store(table, column, operator, given)
                    own[operator] = names[key]
        return stored

    def _store(self, table: ComparedTable, column: str, operator: str, conditions: list[Condition]) -> str:
        """Copy the values into a temporary table, and return its name."""
        if operator in (IS_NULL, IS_NOT_NULL):
            return ""
        session, name, declared = self._session, temporary_name(), table.types[column].type
        is_text, unlimited = self.check.describe_type(declared)
        session.execute(f"CREATE TEMPORARY TABLE {name} (value {unlimited})".encode())
        subject = f'the column "{column}" of {table.live.name}, whose type is {declared}'
        try:
            with (
                _own_money_format(session),
                session.cursor() as cursor,
                cursor.copy(f"COPY {name} FROM STDIN") as copy,
            ):
                for condition in conditions:
                    copy.write_row([condition.value if is_text else condition.trimmed().value])
            session.execute(f"SELECT ARRAY[value] {operator} ARRAY[value] FROM {name}")
        except INVALID_VALUE:
            raise JobFailed(f"A value of `{self._flag}` is not valid for {subject}.") from None
        except psycopg.errors.UndefinedFunction:
            raise JobFailed(f"`{self._flag}` cannot compare {subject}. Use another column.") from None
        return name


@contextmanager
def _own_money_format(session: Session) -> Iterator[None]:
    """Read money as users write it, in their server's format. A dump can have another one."""
    previous = fetch_value(session, f"SHOW {MONETARY}")
    session.execute(f"RESET {MONETARY}")
    yield
    set_for_session(session, {MONETARY: previous})


def explain_times(
    session: Session, times: list[Condition], flag: str, notes: list[str], warnings: list[str]
) -> None:
    """Add a note with the instant that each time stands for, and a warning if its zone was a guess."""
    for condition in times[:MAX_TIMES_SHOWN]:
        with session.transaction(force_rollback=True):
            session.execute("SET LOCAL DateStyle = ISO")
            ((instant, zone),) = session.execute(READ_TIME, [condition.value])
            session.execute("SET LOCAL TimeZone = UTC")
            ((in_utc, _),) = session.execute(READ_TIME, [condition.value])
        notes.append(f"The time in {condition.text} stands for {instant} UTC.")
        warning = (
            f"`{flag}` reads the time for {condition.column} in the server's time zone, {zone}, "
            "and not in UTC. To use another zone, add it to the time, as in 14:00+00."
        )
        if instant != in_utc and warning not in warnings:
            warnings.append(warning)


def column_condition(column: str, by_operator: dict[str, str]) -> str:
    """Return all conditions on a column, given the table with the values for each operator."""
    required, alternatives = [], []
    for operator, values in by_operator.items():
        if operator in ALTERNATIVES:
            alternatives.append(_test(column, operator, values))
        else:
            required.append(_test(column, operator, values))
    if alternatives:
        required.append(f"({' OR '.join(alternatives)})")
    return " AND ".join(required)


def _test(column: str, operator: str, values: str) -> str:
    """Return a condition. Arrays use the operators of their element type, wherever those are defined."""
    if operator in (IS_NULL, IS_NOT_NULL):
        return f"num_nulls({column}) = {int(operator == IS_NULL)}"
    if operator == "=":
        # ARRAY[] makes the same of a NULL array as of an empty one.
        return f"(num_nulls({column}) = 0 AND ARRAY[{column}] IN (SELECT ARRAY[value] FROM {values}))"
    failing = f"SELECT FROM {values} WHERE NOT ARRAY[{column}] {operator} ARRAY[{values}.value]"
    return f"num_nulls({column}) = 0 AND NOT EXISTS ({failing})"
