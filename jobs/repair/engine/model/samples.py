"""The rows that a preview shows."""

from __future__ import annotations

from dataclasses import asdict, dataclass, field, replace
from typing import Any, NamedTuple

from jobs.repair.engine.model.conventions import title_columns
from jobs.repair.engine.model.value_parts import ValuePart
from pgbr.util.text import join_names


@dataclass(frozen=True)
class Sample:
    """One row as text, in the order of `columns`. `old` or `current` is None if the row is absent then.

    `action` is "insert", "update", "delete", or "none" for a row that is only shown. `conflict` is the reason
    why the action is not taken, or "". `key` names the identifying columns, and `changed` those that an
    update sets. `written` has the values that the mistake gave an updated row. `title` is the text by which
    people know the row or its parent, or "". `title_column` has it, unless it is the parent's. `parts` are
    the keys or lines that an update sets. If a value is merged, `old` has the result.
    """

    table: str
    action: str
    columns: list[str]
    old: list[str | None] | None
    current: list[str | None] | None
    key: list[str] = field(default_factory=list)
    changed: list[str] = field(default_factory=list)
    conflict: str = ""
    written: list[str | None] | None = field(default=None, compare=False)
    title: str = field(default="", compare=False)
    title_column: str = field(default="", compare=False)
    parts: list[ValuePart] = field(default_factory=list, compare=False)

    @classmethod
    def from_dict(cls, values: dict[str, Any]) -> Sample:
        parsed: dict[str, Any] = {"parts": [ValuePart(**part) for part in values.get("parts", ())]}
        return cls(**values | parsed)

    def parts_of(self, column: str) -> list[ValuePart]:
        return [part for part in self.parts if part.column == column]

    @property
    def title_columns(self) -> list[str]:
        """The columns by which people may know the row, the likeliest first."""
        return [self.title_column] if self.title_column else title_columns(tuple(self.columns))

    def value(self, name: str) -> str | None:
        """Return a column's old value, or its current one if the row did not exist."""
        values = self.old or self.current
        return values[self.columns.index(name)] if values and name in self.columns else None

    @property
    def has_parents_title(self) -> bool:
        own_titles = [self.value(name) for name in self.title_columns]
        return bool(self.title) and not any(own_titles)

    @property
    def parents_title(self) -> str:
        return self.title if self.has_parents_title else ""

    @property
    def label(self) -> str:
        """The row's title, or its key if it has no title."""
        if self.title:
            return self.title
        key_values = [self.value(name) for name in self.key]
        return " ".join(value for value in key_values if value)

    @property
    def named_key(self) -> str:
        """The key with its columns, such as "id 9, region eu"."""
        return ", ".join(f"{name} {self.value(name)}" for name in self.key)

    @property
    def stays(self) -> bool:
        """Whether it is an inserted row that stays beside those which come back."""
        return self.action == "none" and self.old is None


class RowVersion(NamedTuple):
    """The place of a live row, and the transaction that wrote it."""

    filenode: int
    ctid: str
    xmin: int


@dataclass(frozen=True)
class Blocker:
    """The live rows that cause the conflict of `table` with this `reason`.

    `samples` have the keys and titles of the first of the `rows`. `transactions` have written them since the
    mistake, and are empty unless all are known. They are found through the `versions`, which are not stored.
    """

    table: str
    reason: str
    rows: int
    samples: list[Sample] = field(repr=False)
    transactions: list[str] = field(default_factory=list)
    versions: list[RowVersion] = field(default_factory=list)

    @classmethod
    def from_dict(cls, values: dict[str, Any]) -> Blocker:
        parsed: dict[str, Any] = {"samples": list(map(Sample.from_dict, values["samples"]))}
        return cls(**values | parsed)

    def as_dict(self) -> dict[str, Any]:
        values = asdict(replace(self, versions=[]))
        del values["versions"]
        return values

    def __str__(self) -> str:
        """Return a phrase such as '"Ann" (id 9) of public.users'."""
        names = []
        for sample in self.samples:
            key = sample.named_key
            names.append(f'"{sample.title}" ({key})'.removesuffix(" ()") if sample.title else key or "a row")
        if more := self.rows - len(names):
            names.append(f"{more:,} more")
        return f"{join_names(names)} of {self.samples[0].table}"
