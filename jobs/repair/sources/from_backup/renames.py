"""Give a dump's columns their live names. A dump has no column numbers, so only the user knows a rename."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import replace

from jobs.repair.engine.tables.catalog import Description, LiveColumn
from jobs.repair.engine.tables.column_mapping import (
    displaced_name,
    mapped_names,
    mapping_option,
    mappings_by_table,
)
from jobs.repair.engine.tables.column_names import names_in_table
from jobs.repair.engine.tables.column_types import may_hold
from jobs.repair.sources.from_backup.dumped_tables import DumpedTables
from jobs.runtime.interface import JobFailed
from jobs.target.tables.queries import Table
from pgbr.postgres.dumpfiles.archive.columns import DeclaredColumn, columns_of
from pgbr.postgres.dumpfiles.archive.relations import RelationKey


class OldColumns:
    """The dump's columns for each live table of `roots`, given the values of `--map-column`."""

    def __init__(
        self, dump: DumpedTables, roots: Mapping[Table, list[RelationKey]], map_columns: Sequence[str]
    ) -> None:
        self._declared: dict[RelationKey, list[DeclaredColumn]] = {}
        names: dict[RelationKey, list[str]] = {}
        for table, keys in roots.items():
            # A partition may have its columns in another order than the table.
            has_root = table.key in dump.definitions and table.key in dump.lineage(keys[0])
            columns = columns_of(dump.toc, dump.definitions[table.key if has_root else keys[0]])
            self._declared[table.key] = columns
            names[table.key] = [column.name for column in columns if not column.generated]
        self._typed = mappings_by_table(map_columns, names)

    def of(self, live: Description) -> list[DeclaredColumn]:
        """Return the table's old columns under their live names."""
        return with_names(self._declared[live.table.key], self.renamed(live))

    def renamed(self, live: Description) -> dict[str, str]:
        """Return the names that differ from the dump's, by the dump's name."""
        mapped = mapped_names(live, self._typed[live.table.key])
        present = {column.name for column in live.columns}
        names = {old: new for old, new in mapped.items() if new}
        for place, column in enumerate(self._declared[live.table.key]):
            name = column.name
            is_displaced = name in present and (name in mapped or name in mapped.values())
            if is_displaced and name not in names:
                names[name] = displaced_name(name, place)
        return names

    def renamed_in(self, later: list[DeclaredColumn], live: Description) -> dict[str, str]:
        """Return `renamed` for a period's later state, which may be from before or after each rename."""
        names, renamed = [column.name for column in later], self.renamed(live)
        if names == [column.name for column in self._declared[live.table.key]]:
            return renamed
        present, pending = {column.name for column in live.columns}, {}
        for old, new in renamed.items():
            if new not in present or old == new:
                continue
            has_both = old in names and new in names
            is_done = new in names and (not has_both or names == [one.name for one in live.columns])
            if old in names and not has_both:
                pending[old] = new
            elif not is_done:
                raise JobFailed(
                    f'The later state of {live.name} has both or neither of "{old}" and "{new}", so the '
                    "column to compare is unknown. End the period before the migration, or after it."
                )
        return pending

    def refuse_likely_renames(self, live: Description, selected: Collection[str]) -> None:
        """Refuse a column that seems renamed, unless the values of `--column`, if any, leave it out."""
        key = live.table.key
        for old, new in _likely_renames(self.of(live), live):
            is_needed = not selected or new in live.key or names_in_table(selected, key, [old, new])
            if is_needed and old not in self._typed[key]:
                raise JobFailed(
                    f'The column "{old}" of {live.name} seems to have been renamed to "{new}". If so, add '
                    f"{mapping_option(key, old, new)}. If it was dropped, add {mapping_option(key, old, '')}."
                )


def with_names(columns: list[DeclaredColumn], renamed: Mapping[str, str]) -> list[DeclaredColumn]:
    return [replace(column, name=renamed.get(column.name, column.name)) for column in columns]


def _likely_renames(old: list[DeclaredColumn], live: Description) -> Iterator[tuple[str, str]]:
    """Yield each vanished column with the new one that has its position and type.

    Positions count from the last column that kept its name. A dropped column keeps its number, so no live
    one is in its position.
    """
    numbers = {column.name: column.number for column in live.columns}
    old_names = {column.name for column in old}
    new = [column for column in live.columns if column.name not in old_names and not column.generated]
    number = 0
    for place, column in enumerate(old):
        number = numbers.get(column.name, number + 1)
        if column.name in numbers or column.generated:
            continue
        last = max(number, _last_possible_number(old[place:], numbers))
        if found := _first_fitting(new, column, range(number, last + 1)):
            yield column.name, found.name


def _last_possible_number(columns: list[DeclaredColumn], numbers: Mapping[str, int]) -> int:
    """Count back from the next column that kept its name, because drops before the dump also left gaps."""
    for distance, column in enumerate(columns):
        if column.name in numbers:
            return numbers[column.name] - distance
    return 0


def _first_fitting(columns: list[LiveColumn], old: DeclaredColumn, numbers: range) -> LiveColumn | None:
    return next((one for one in columns if one.number in numbers and may_hold(one.type, old.type)), None)
