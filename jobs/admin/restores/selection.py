"""Presentation of the tables and schemas to which a restore is limited."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

MAX_NAMES_SHOWN = 5
# A pattern like those from the contents page, whose names mean the same without their quotes.
NEEDLESS_QUOTES = re.compile(r'"[a-z_][a-z0-9_]*"(?:\.(?:"[a-z_][a-z0-9_]*"|\*))?')


@dataclass(frozen=True)
class SelectedObjects:
    """The table and schema patterns of a restore. It is false if the restore has none that include."""

    tables: Sequence[str] = ()
    schemas: Sequence[str] = ()
    excluded: Sequence[str] = ()
    row_counts: Mapping[str, int] = field(default_factory=dict)

    @classmethod
    def from_flags(cls, flags: object, row_counts: Mapping[str, int] | None = None) -> SelectedObjects:
        """Read the selection from a restore's options, which may be JSON of any shape."""
        excluded = _patterns(flags, "exclude_tables")
        excluded += [f"schema {name}" for name in _patterns(flags, "exclude_schemas")]
        return cls(_patterns(flags, "tables"), _patterns(flags, "schemas"), excluded, row_counts or {})

    def __bool__(self) -> bool:
        return bool(self.tables or self.schemas)

    def __str__(self) -> str:
        """Return a phrase such as "public.orders, public.items" or "schema sales (except sales.log)"."""
        parts = [_join([self._with_row_count(name) for name in self.tables])] if self.tables else []
        if self.schemas:
            parts.append(f"{'schema' if len(self.schemas) == 1 else 'schemas'} {_join(self.schemas)}")
        return " in ".join(parts) + (f" (except {_join(self.excluded)})" if self.excluded else "")

    @property
    def short(self) -> str:
        """Return a phrase for a title: the name of the only table or schema, or a general term."""
        if self.tables:
            return self.tables[0] if len(self.tables) == 1 else "selected tables"
        return f"schema {self.schemas[0]}" if len(self.schemas) == 1 else "selected schemas"

    def _with_row_count(self, name: str) -> str:
        count = self.row_counts.get(name)
        return name if count is None else f"{name} ({format_count(count, 'row')} in the backup)"


def restore_title(flags: object, target: str, *, is_recovery: bool = False) -> str:
    """Return a title such as "Restore into shop" or "Restore of public.orders into shop"."""
    selected = SelectedObjects.from_flags(flags)
    kind = "Recovery" if is_recovery else "Restore"
    return f"{kind} of {selected.short} into {target}" if selected else f"{kind} into {target}"


def format_count(count: int, noun: str) -> str:
    return f"1 {noun}" if count == 1 else f"{count:,} {noun}s"


def _patterns(flags: object, name: str) -> list[str]:
    found = flags.get(name) if isinstance(flags, Mapping) else None
    patterns = [one for one in found if isinstance(one, str)] if isinstance(found, list | tuple) else []
    return [one.replace('"', "") if NEEDLESS_QUOTES.fullmatch(one) else one for one in patterns]


def _join(names: Sequence[str]) -> str:
    more = len(names) - MAX_NAMES_SHOWN
    return ", ".join(names[:MAX_NAMES_SHOWN]) + (f" and {more} more" if more > 0 else "")
