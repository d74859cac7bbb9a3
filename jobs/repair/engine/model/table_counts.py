"""The counts of one table in the result of a repair."""

from __future__ import annotations

from dataclasses import dataclass, field

from pgbr.util.text import pluralize


@dataclass(frozen=True)
class TableReport:
    """The rows that are changed in one table. `unchanged` counts those that already have their old state.

    `merged` counts the `updated` rows in which a value keeps a later edit of another key or line.
    """

    name: str
    inserted: int = 0
    updated: int = 0
    deleted: int = 0
    unchanged: int = 0
    conflicts: int = 0
    added_columns: list[str] = field(default_factory=list)
    merged: int = 0
    is_created: bool = False

    def __str__(self) -> str:
        return self.describe(is_preview=False)

    def describe(self, *, is_preview: bool) -> str:
        would = "would be " if is_preview else ""
        counts = {"inserted": self.inserted, "updated": self.updated, "deleted": self.deleted}
        parts = [f"{pluralize(count, 'row')} {would}{verb}" for verb, count in counts.items() if count]
        parts += [f"the column {name} {would}added" for name in self.added_columns]
        if self.merged:
            parts.append(f"{self.merged:,} merged with later edits")
        if self.is_created:
            parts.append(f"the table {would}created")
        already = f" ({pluralize(self.unchanged, 'row')} already back)" if self.unchanged else ""
        return f"{self.name}: {', '.join(parts) or 'no changes'}{already}"

    @property
    def has_changes(self) -> bool:
        return bool(self.inserted or self.updated or self.deleted or self.added_columns or self.is_created)
