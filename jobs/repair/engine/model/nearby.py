"""The part of a preview that lists the unselected transactions around the selected ones."""

from __future__ import annotations

from collections.abc import Iterable, Set
from dataclasses import dataclass, field, replace
from datetime import datetime
from enum import StrEnum
from itertools import chain
from typing import Any

from pgbr.util.text import join_names, pluralize

MARGIN_SECONDS = 5
MAX_TITLES = 3
INCOMPLETE = "There were too many transactions or rows to compare them all, so related ones may be missing."


class Relation(StrEnum):
    """How a transaction's rows are related to the selected ones, the closest first."""

    DELETED_PARENTS = "deleted_parents"
    SAME_DELETED_ROWS = "same_deleted_rows"
    REFERS_TO_DELETED = "refers_to_deleted"
    IN_STEP = "in_step"
    SAME_ROWS = "same_rows"
    REFERS_TO_CHANGED = "refers_to_changed"


EXPLANATIONS = {
    Relation.DELETED_PARENTS: "The selected deleted rows refer to at least one of these rows.",
    Relation.SAME_DELETED_ROWS: "At least one of these rows was then deleted.",
    Relation.REFERS_TO_DELETED: "At least one of these rows refers to a deleted row.",
    Relation.IN_STEP: "Each changed a parent or a child of the rows with this change.",
    Relation.SAME_ROWS: "The selected transactions also changed at least one of these rows.",
    Relation.REFERS_TO_CHANGED: "At least one of these rows refers to a changed row.",
}
# Normal use also changes a row such as a project's counter, or that project's other rows.
LOOSE = (Relation.SAME_ROWS, Relation.REFERS_TO_CHANGED)


@dataclass(frozen=True)
class NearbyValues:
    """The row values of the line that starts with `transaction`. They are as confidential as samples.

    `values` are those that all of its transactions wrote. The columns `as_selected` got the mistake's value,
    which pgbr cannot print here.
    """

    transaction: str
    values: dict[str, str | None] = field(default_factory=dict, repr=False)
    as_selected: list[str] = field(default_factory=list)
    titles: list[str] = field(default_factory=list, repr=False)

    def in_words(self) -> dict[str, str]:
        words = dict.fromkeys(self.as_selected, "the same value")
        for name, value in self.values.items():
            words[name] = "NULL" if value is None else value or "an empty text"
        return words


@dataclass(frozen=True)
class NearbyLine:
    """A transaction, or several that did the same. `time` is the first one's, in ISO format.

    `columns` are those that they updated, apart from bookkeeping. The line `is_alike` if a selected
    transaction did the same too.
    """

    transactions: list[str]
    time: str
    summary: str
    tables: list[dict[str, Any]]
    relation: Relation | None
    columns: list[str] = field(default_factory=list)
    is_alike: bool = False

    def describe(self, stored: Iterable[NearbyValues] = ()) -> str:
        """Return a phrase such as "11 more set state to 5". Without `stored`, it has no row values."""
        found = self._own_values(stored)
        count = len(self.transactions)
        who = f"{count:,} more" if self.is_alike else pluralize(count, "transaction")
        if not self.columns or any(table["deleted"] for table in self.tables):
            return f"{who} {self.summary}"
        values = found.in_words()
        phrases = []
        if values:
            phrases.append("set " + join_names([f"{name} to {text}" for name, text in values.items()]))
        if others := [name for name in self.columns if name not in values]:
            phrases.append(f"changed {join_names(others)}")
        return f"{who} {', and '.join(phrases)}"

    @property
    def explanation(self) -> str:
        return EXPLANATIONS[self.relation] if self.relation else ""

    def titles(self, stored: Iterable[NearbyValues]) -> list[str]:
        """Return its rows' titles. Of a line that is alike, the user needs more to tell if all are wrong."""
        titles = self._own_values(stored).titles
        return titles if self.is_alike else titles[:MAX_TITLES]

    def _own_values(self, stored: Iterable[NearbyValues]) -> NearbyValues:
        first = self.transactions[0]
        return next((one for one in stored if one.transaction == first), NearbyValues(first))

    @property
    def moment(self) -> datetime:
        return datetime.fromisoformat(self.time)


@dataclass(frozen=True)
class Nearby:
    """`others` are the nearest unrelated transactions, and `unlisted` counts the rest. It has no values."""

    related: list[NearbyLine] = field(default_factory=list)
    others: list[NearbyLine] = field(default_factory=list)
    unlisted: int = 0
    complete: bool = True

    @classmethod
    def from_dict(cls, values: dict[str, Any]) -> Nearby:
        parsed: dict[str, Any] = {
            "related": [NearbyLine(**line) for line in values.get("related", [])],
            "others": [NearbyLine(**line) for line in values.get("others", [])],
        }
        return cls(**values | parsed)

    def for_columns(self, reverted: Set[str]) -> Nearby:
        """Return it for a selection of columns. What others did to the remaining ones is not alike."""

        def narrowed(line: NearbyLine) -> NearbyLine:
            return (
                replace(line, is_alike=False) if line.columns and reverted.isdisjoint(line.columns) else line
            )

        return replace(
            self, related=list(map(narrowed, self.related)), others=list(map(narrowed, self.others))
        )

    @property
    def closest(self) -> list[NearbyLine]:
        """The lines that the user should consider adding, which are those about deleted rows."""
        return [line for line in self.related if line.relation not in (*LOOSE, Relation.IN_STEP)]

    @property
    def closest_ids(self) -> list[str]:
        ids = []
        for line in self.closest:
            ids += line.transactions
        return ids

    @property
    def alike(self) -> list[NearbyLine]:
        """The lines that repeat a selected change, and then those that are in step with it."""
        in_step = [line for line in self.related if line.relation == Relation.IN_STEP]
        return [line for line in self._loose_or_unrelated if line.is_alike] + in_step

    @property
    def alike_ids(self) -> list[str]:
        return list(chain.from_iterable(line.transactions for line in self.alike))

    @property
    def further(self) -> list[NearbyLine]:
        return [line for line in self._loose_or_unrelated if not line.is_alike]

    @property
    def further_count(self) -> int:
        return sum(len(line.transactions) for line in self.further) + self.unlisted

    @property
    def _loose_or_unrelated(self) -> list[NearbyLine]:
        return [*(line for line in self.related if line.relation in LOOSE), *self.others]

    @property
    def notice(self) -> str:
        return "" if self.complete else INCOMPLETE
