"""The tables, columns and rows that a repair covers."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from jobs.errors import ServiceError
from jobs.repair.engine.model.report import KINDS
from jobs.repair.engine.planning.policy import Choice

MAX_CONDITIONS = 1000
MAX_CONDITION_CHARS = 10_000
EQUALITY = re.compile(r'((?:"[^"]*+"|[^"=])*+)=(.*)', re.DOTALL)
COMPARISON = re.compile(r'((?:"[^"]*"|[^"=<>])*?)(<=|>=|<>|!=|<|>|=)(.*)', re.DOTALL)
NULL_TEST = re.compile(r"(.*\S)\s+(is\s+(?:not\s+)?null)\s*", re.DOTALL | re.IGNORECASE)
SQL_STRING = re.compile(r"\s*'.*'\s*", re.DOTALL)
NOT_TEXT = re.compile(r"[\0\ud800-\udfff]")
IS_NULL, IS_NOT_NULL = "is null", "is not null"
DEFAULT_KINDS = ("deleted", "updated")
# The option of each field of `RepairSelection`.
SELECTION = {
    "tables": Choice(
        "table", "Tables",
        "The tables to repair, such as public.orders. They are optional when transactions are reverted.",
        "PATTERN"),
    "columns": Choice(
        "column", "Columns",
        "Restore only these columns' old values. Without a period, a dropped column is created again.",
        "[TABLE.]COLUMN"),
    "where": Choice(
        "where", "Filter", "Only the rows that had these values, such as plan=pro, id>9 or note is null.",
        "COLUMN=VALUE"),
    "where_new": Choice(
        "where-new", "Filter by new values",
        "Only the rows to which the mistake gave these values, such as price=0.", "COLUMN=VALUE"),
    "only": Choice(
        "only", "Kinds of change",
        "The kinds of change to revert. Reverting an insert deletes the row. Default: all for transactions, "
        "and deleted and updated rows for a period.", "KIND", KINDS),
    "exact_values": Choice(
        "exact-values", "Use filter values exactly as typed",
        "Accept a value that no row has, even if a similar one occurs."),
}  # fmt: skip
FLAGS = {name: choice.flag for name, choice in SELECTION.items()}


@dataclass(frozen=True)
class Condition:
    """A condition on COLUMN or TABLE.COLUMN. `text` is what the user typed. It and `value` are row data."""

    column: str
    operator: str
    value: str = field(repr=False)
    text: str = field(repr=False)

    @property
    def is_quoted(self) -> bool:
        """Whether the value is written as a string of SQL."""
        return bool(SQL_STRING.fullmatch(self.value))

    def trimmed(self) -> Condition:
        """Return the condition without the spaces around its value, if it has the form "COLUMN = VALUE"."""
        is_spaced = self.value.startswith(" ") and self.text.removesuffix(self.value).endswith(" =")
        return replace(self, value=self.value.strip()) if is_spaced else self

    def as_equality(self) -> Condition | None:
        """Return the text split at its first equals sign, which is meant if a column has that odd name."""
        match = EQUALITY.fullmatch(self.text)
        return Condition(match[1].strip(), "=", match[2], self.text) if match else None


@dataclass(frozen=True)
class Filter:
    """The parts of a `RepairSelection` that are row data. `added` has those of added selections."""

    where: tuple[Condition, ...] = ()
    where_new: tuple[Condition, ...] = ()
    added: tuple[Filter, ...] = ()


@dataclass(frozen=True)
class RepairSelection:
    """`tables` are patterns. Without a period, `columns` restores old values instead of missing rows.

    `where` selects rows by their old values, and `where_new` by those that the mistake wrote. `only` has the
    kinds of change to revert, or is empty for the default. With `exact_values`, the values of
    conditions are not checked for typing mistakes.
    """

    tables: tuple[str, ...]
    columns: tuple[str, ...] = ()
    where: tuple[Condition, ...] = ()
    where_new: tuple[Condition, ...] = ()
    only: tuple[str, ...] = ()
    exact_values: bool = False

    @property
    def is_empty(self) -> bool:
        return not (self.tables or self.columns or self.where or self.where_new or self.only)

    @property
    def kinds(self) -> tuple[str, ...]:
        """The kinds of change that a period reverts. A deleted row has no single columns or new values."""
        if self.only:
            return self.only
        return ("updated",) if self.columns or self.where_new else DEFAULT_KINDS

    @classmethod
    def from_dict(cls, values: Mapping[str, Any], conditions: Filter) -> RepairSelection:
        """Return the selection in a job's `repair` column. The records of earlier releases lack some keys."""
        tables, columns, only = (tuple(values.get(name, ())) for name in ("tables", "columns", "only"))
        exact_values = values.get("exact_values", False)
        return cls(tables, columns, conditions.where, conditions.where_new, only, exact_values)

    def as_dict(self) -> dict[str, Any]:
        """Return the selection's keys in a job's `repair` column, which has no values of conditions."""
        return {
            "tables": list(self.tables),
            "columns": list(self.columns),
            "only": list(self.only),
            "where_columns": list(dict.fromkeys(one.column for one in self.where)),
            "where_new_columns": list(dict.fromkeys(one.column for one in self.where_new)),
            "exact_values": self.exact_values,
        }


def parse_where(text: str, flag: str = "--where") -> Condition:
    """Split a condition at its first operator outside double quotes. Raises `ServiceError`."""
    if len(text) > MAX_CONDITION_CHARS or NOT_TEXT.search(text):
        raise ServiceError(f"`{flag}` must be valid text of at most {MAX_CONDITION_CHARS:,} characters.")
    if comparison := COMPARISON.fullmatch(text):
        column, operator, value = comparison.groups()
        condition = Condition(column.strip(), operator, value if operator == "=" else value.strip(), text)
        if condition.is_quoted and operator != "=":
            raise ServiceError(f"`{flag}` is not SQL. Write the value without quotes, as in status<>paid.")
        if condition.column:
            return condition
        if (equality := condition.as_equality()) and equality.column:
            return equality
    elif null_test := NULL_TEST.fullmatch(text):
        return Condition(null_test[1].strip(), " ".join(null_test[2].lower().split()), "", text)
    raise ServiceError(
        f"`{flag}` must have the form COLUMN=VALUE, such as customer_id=42. It also accepts <, > and "
        "'COLUMN is null'."
    )
