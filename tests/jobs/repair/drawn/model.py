"""The tables and changes of the model, which computes the result of a revert from snapshots.

The model consists of this module, `sources`, `selection` and `prediction`. It shares no code with pgbr.

A row maps its columns to their text. The column "uid" identifies it across snapshots, and is otherwise an
ordinary column. Duplicates in a table without a key share a uid.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from decimal import Decimal
from itertools import zip_longest

Row = dict[str, str | None]
Snapshot = dict[str, list[Row]]
RowId = tuple[str, str]  # the table and the uid
KINDS = ("deleted", "updated", "inserted")
# The old row either replaces the one with its key as a whole, or nobody can tell whether it should.
REPLACED, DOUBTFUL = "replaced", "doubtful"
COUNTS = ("inserted", "updated", "deleted", "unchanged", "conflicts")


@dataclass(frozen=True)
class Exclusion:
    """A unique or exclusion constraint, which two rows violate if they `clash`."""

    clash: Callable[[Row, Row], bool]
    deferrable: bool = False


@dataclass(frozen=True)
class ForeignKey:
    columns: tuple[str, ...]
    parent: str
    referenced: tuple[str, ...]


@dataclass(frozen=True)
class Number:
    """A numeric type, with its range and its output function."""

    lowest: Decimal
    highest: Decimal
    write: Callable[[Decimal], str] = str

    def adjust(self, current: str | None, old: str | None, new: str | None) -> str | None:
        """Return current + (old - new), or None if that is not a number in the type's range."""
        if None in (current, old, new):
            return None
        value = _number(current) + (_number(old) - _number(new))
        if value.is_nan() or not self.lowest <= value <= self.highest:
            return None
        return self.write(value)


def _number(text: str) -> Decimal:
    return Decimal(text.replace("$", "").replace(",", ""))


@dataclass(frozen=True)
class Table:
    """`folded` columns ignore case, and `identity` is a GENERATED ALWAYS identity column.

    `numbers` are the numeric columns that are neither in the key nor in a foreign key. `adjusted` are those
    that the repair treats as counters.
    """

    key: tuple[str, ...] = ()
    exclusions: tuple[Exclusion, ...] = ()
    foreign_keys: tuple[ForeignKey, ...] = ()
    check: Callable[[Row], bool] = lambda _: True
    folded: tuple[str, ...] = ()
    identity: str = ""
    has_trigger: bool = False
    partitioned_by: tuple[str, ...] = ()
    numbers: tuple[str, ...] = ("uid",)
    adjusted: dict[str, Number] = field(default_factory=dict)

    def value(self, row: Row | None, columns: tuple[str, ...]) -> tuple[str, ...] | None:
        """Return the columns as an index compares them, or None for a NULL or a missing row."""
        if row is None or any(row[name] is None for name in columns):
            return None
        return tuple(row[name].lower() if name in self.folded else row[name] for name in columns)

    def key_of(self, row: Row | None) -> tuple[str, ...] | None:
        return self.value(row, self.key)


Schema = dict[str, Table]


@dataclass(frozen=True)
class Change:
    """`is_mixed` means that a transaction which is not reverted has a share in the change.

    An update that `is_joined` was a delete and an insert. `reuse` is set if there is evidence that its new
    row is another one, which took the old row's key. `contested` are the columns in which a revert would lose
    the other transaction's edit, or None if more than columns are at stake. `unedited` is the old row without
    any such edit.
    """

    table: str
    old: Row | None
    new: Row | None
    is_mixed: bool = False
    is_joined: bool = False
    reuse: str = ""
    contested: frozenset[str] | None = None
    unedited: Row | None = None

    @property
    def loses_write(self) -> bool:
        return self.is_mixed and self.contested != frozenset()

    @property
    def kind(self) -> str:
        if self.old and self.new:
            return "updated"
        return "deleted" if self.old else "inserted"

    @property
    def columns(self) -> list[str]:
        """The columns that an update changed."""
        if self.kind != "updated":
            return []
        return [name for name in self.old if self.old[name] != self.new[name]]


@dataclass(frozen=True)
class Task:
    """The changes to take back. An Undo or a Redo `reverses` a repair.

    `displaced` are the changes, selected or not, of old rows whose key another row may have taken.
    `restarted` are the tables whose sequence a reverted transaction restarted. `known` are the changes
    that the source has stored, before a selection narrowed them.
    """

    changes: list[Change]
    displaced: Collection[Change] = ()
    restarted: Collection[str] = ()
    known: Collection[Change] = ()
    reverses: bool = False


def difference(before: Snapshot, after: Snapshot) -> list[Change]:
    """Return the rows that differ, paired by their uid."""
    changes = []
    for table in before:
        old, new = without(before[table], after[table]), without(after[table], before[table])
        for uid in dict.fromkeys(row["uid"] for row in old + new):
            sides = ([row for row in rows if row["uid"] == uid] for rows in (old, new))
            changes += [Change(table, *pair) for pair in zip_longest(*sides)]
    return changes


def set_changes(before: Snapshot, after: Snapshot, writers: dict[RowId, list[bool]]) -> list[Change]:
    """Return the changes of a set of transactions, from the states before its first and after its last.

    `writers` has, for each commit that wrote a row between those states, whether it is in the set.
    """
    changes, differing = [], set()
    for change in difference(before, after):
        row_id = change.table, (change.old or change.new)["uid"]
        differing.add(row_id)
        if any(writers[row_id]):
            changes.append(replace(change, is_mixed=not all(writers[row_id])))
    # Equal states can hide a mistake: a deposit has cancelled a fee, or the set has deleted another's insert.
    for (table, uid), in_set in writers.items():
        if (table, uid) in differing or all(in_set) or not any(in_set):
            continue
        row = next((row for row in before[table] if row["uid"] == uid), None)
        if row or not in_set[0]:
            changes.append(Change(table, row, row, is_mixed=True))
    return changes


@dataclass
class Edits:
    """The columns of one row that any update of the set changed, and those of the other transactions."""

    selected: set[str] = field(default_factory=set)
    others: set[str] = field(default_factory=set)


def separate_edits(
    schema: Schema, changes: list[Change], writers: dict[RowId, list[bool]], edits: dict[RowId, Edits]
) -> list[Change]:
    """Another's update is a conflict only if it touched the key or a reverted column, and is not reverted."""
    separated = []
    for change in changes:
        if change.is_mixed and change.old:
            row_id = change.table, change.old["uid"]
            if change.new or writers[row_id][-1]:  # Otherwise, another transaction deleted it.
                separated.append(_separate(schema[change.table], change, edits[row_id]))
                continue
        separated.append(change)
    return separated


def _separate(table: Table, change: Change, edits: Edits) -> Change:
    if edits.others.intersection(table.key) or edits.selected.intersection(table.partitioned_by):
        return change
    if change.new is None:
        return replace(change, contested=frozenset(edits.others))
    staying = {name: change.new[name] for name in edits.others - edits.selected}
    contested = frozenset(edits.others & edits.selected)
    return replace(change, old=change.old | staying, contested=contested, unedited=change.old)


def without(rows: list[Row], others: list[Row]) -> list[Row]:
    """Return `rows` less one equal row for each of `others`."""
    rest = list(rows)
    for row in others:
        if row in rest:
            rest.remove(row)
    return rest


def join_replaced_rows(table: Table, changes: list[Change]) -> list[Change]:
    """Turn a deleted and an inserted row with the same key and identity into an updated row.

    If the deleted row is a conflict, so is the inserted one, because otherwise neither would remain.
    """
    columns = (*table.key, table.identity) if table.identity else table.key
    skipped = {table.value(one.old, table.key) for one in changes if one.is_mixed and one.old and not one.new}
    taken = {table.value(one.new, table.key) for one in changes if one.new}

    def with_conflict(one: Change) -> Change:
        if one.new and not one.old and table.value(one.new, table.key) in skipped:
            return replace(one, is_mixed=True)
        if one.old and not one.new and table.value(one.old, table.key) in taken:
            return replace(one, contested=None)
        return one

    changes = list(map(with_conflict, changes))
    joined = [change for change in changes if change.is_mixed]
    changes = [change for change in changes if not change.is_mixed]
    deleted = {table.value(change.old, columns): change for change in changes if change.new is None}
    for change in changes:
        if change.old is None and (other := deleted.pop(table.value(change.new, columns), None)):
            joined.append(Change(change.table, other.old, change.new, is_joined=True))
        elif change.new:
            joined.append(change)
    return [*joined, *deleted.values()]


def differ(one: Row | None, other: Row | None, columns) -> bool:
    return one is None or other is None or any(one[name] != other[name] for name in columns)
