"""Presentation of the tables and schemas to which a restore is limited."""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial

from jobs.kinds import JobKind
from pgbr.util.text import join_first, pluralize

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
        join = partial(join_first, limit=MAX_NAMES_SHOWN)
        parts = [join([self._with_row_count(name) for name in self.tables])] if self.tables else []
        if self.schemas:
            parts.append(f"{'schema' if len(self.schemas) == 1 else 'schemas'} {join(self.schemas)}")
        return " in ".join(parts) + (f" (except {join(self.excluded)})" if self.excluded else "")

    @property
    def short(self) -> str:
        """Return a phrase for a title: the name of the only table or schema, or a general term."""
        if self.tables:
            return self.tables[0] if len(self.tables) == 1 else "selected tables"
        return f"schema {self.schemas[0]}" if len(self.schemas) == 1 else "selected schemas"

    def _with_row_count(self, name: str) -> str:
        count = self.row_counts.get(name)
        return name if count is None else f"{name} ({pluralize(count, 'row')} in the backup)"


def job_title(kind: JobKind, flags: object, name: str) -> str:
    """Return a title such as "Drill of shop", "Restore into shop" or "Restore of public.orders into shop"."""
    if kind.preposition == "of":
        return f"{kind.title} of {name}"
    selected = SelectedObjects.from_flags(flags)
    if table := new_table_name(flags):
        return f"{kind.title} of {selected.short} as {table} in {name}"
    return f"{kind.title} of {selected.short} into {name}" if selected else f"{kind.title} into {name}"


def new_table_name(flags: object) -> str:
    """Return the name under which a restore puts a table next to the original, or "". Accepts any JSON."""
    found = flags.get("as_table") if isinstance(flags, Mapping) else None
    return found if isinstance(found, str) else ""


def _patterns(flags: object, name: str) -> list[str]:
    if not isinstance(flags, Mapping):
        return []
    found = flags.get(name)
    if not isinstance(found, list | tuple):
        return []
    patterns: list[str] = []
    for pattern in found:
        if not isinstance(pattern, str):
            continue
        if NEEDLESS_QUOTES.fullmatch(pattern):
            patterns.append(pattern.replace('"', ""))
        else:
            patterns.append(pattern)
    return patterns
