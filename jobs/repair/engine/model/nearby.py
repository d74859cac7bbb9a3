"""The part of a preview that lists the unselected transactions around the selected ones, without values."""

from __future__ import annotations

from dataclasses import dataclass, field
from datetime import datetime
from enum import StrEnum
from typing import Any

from pgbr.util.text import pluralize

MARGIN_SECONDS = 5
INCOMPLETE = "There were too many transactions or rows to compare them all, so related ones may be missing."
NORMAL_USE = "Normal use can also explain them, and reverting that would lose good writes."


class Relation(StrEnum):
    """How a transaction's rows are related to the selected ones, the closest first."""

    DELETED_PARENTS = "deleted_parents"
    SAME_DELETED_ROWS = "same_deleted_rows"
    REFERS_TO_DELETED = "refers_to_deleted"
    SAME_ROWS = "same_rows"
    REFERS_TO_CHANGED = "refers_to_changed"


EXPLANATIONS = {
    Relation.DELETED_PARENTS: "The selected deleted rows refer to at least one of these rows.",
    Relation.SAME_DELETED_ROWS: "At least one of these rows was then deleted.",
    Relation.REFERS_TO_DELETED: "At least one of these rows refers to a deleted row.",
    Relation.SAME_ROWS: "The selected transactions also changed at least one of these rows.",
    Relation.REFERS_TO_CHANGED: "At least one of these rows refers to a changed row.",
}
# Normal use also changes a row such as a project's counter, or that project's other rows.
LOOSE = (Relation.SAME_ROWS, Relation.REFERS_TO_CHANGED)


@dataclass(frozen=True)
class NearbyLine:
    """A transaction, or several that did the same. `time` is the first one's, in ISO format."""

    transactions: list[str]
    time: str
    summary: str
    tables: list[dict[str, Any]]
    relation: Relation | None

    def __str__(self) -> str:
        return f"{pluralize(len(self.transactions), 'transaction')} {self.summary}"

    @property
    def explanation(self) -> str:
        return EXPLANATIONS[self.relation] if self.relation else ""

    @property
    def moment(self) -> datetime:
        return datetime.fromisoformat(self.time)


@dataclass(frozen=True)
class Nearby:
    """`others` are the nearest unrelated transactions, and `unlisted` counts the rest of those."""

    related: list[NearbyLine] = field(default_factory=list)
    others: list[NearbyLine] = field(default_factory=list)
    unlisted: int = 0
    complete: bool = True

    @classmethod
    def from_dict(cls, values: dict[str, Any]) -> Nearby:
        related = [NearbyLine(**line) for line in values.get("related", [])]
        others = [NearbyLine(**line) for line in values.get("others", [])]
        return cls(**values | {"related": related, "others": others})

    @property
    def closest(self) -> list[NearbyLine]:
        """The lines that are offered together: those about deleted rows, or else about the same rows."""
        around_deletes = [line for line in self.related if line.relation not in LOOSE]
        return around_deletes or [line for line in self.related if line.relation == Relation.SAME_ROWS]

    @property
    def closest_ids(self) -> list[str]:
        ids = []
        for line in self.closest:
            ids += line.transactions
        return ids

    @property
    def caution(self) -> str:
        return NORMAL_USE if any(line.relation in LOOSE for line in self.closest) else ""

    @property
    def looser(self) -> list[NearbyLine]:
        return self.related[len(self.closest) :]

    @property
    def other_count(self) -> int:
        return len(self.others) + self.unlisted

    @property
    def notice(self) -> str:
        return "" if self.complete else INCOMPLETE
