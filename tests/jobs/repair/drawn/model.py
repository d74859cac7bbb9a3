"""The tables and changes of the model, which computes the result of a revert from snapshots.

The model consists of this module, `sources`, `selection` and `prediction`. It shares no code with pgbr.

A row maps its columns to their text. The column "uid" identifies it across snapshots, and is otherwise an
ordinary column. Duplicates in a table without a key share a uid.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from dataclasses import dataclass, field, replace
from decimal import MAX_PREC, Decimal, localcontext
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
        with localcontext(prec=MAX_PREC):  # The default of 28 digits would lose the 1.25 in 3e38 + 1.25.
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
    """`commit` orders the transactions of a set. A change that `is_refused` makes its row a conflict.

    An update that `is_joined` was a delete and an insert. `reuse` is set if there is evidence that its new
    row is another one, which took the old row's key.
    """

    table: str
    old: Row | None
    new: Row | None
    commit: int = 0
    is_refused: bool = False
    is_joined: bool = False
    reuse: str = ""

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
    that the source has stored, before a selection narrowed them. `reissued` are the old members whose keys
    a sequence has issued again after the mistake. `in_later_backup` are the members at the end of a period
    between two backups.
    """

    changes: list[Change]
    displaced: Collection[Change] = ()
    restarted: Collection[str] = ()
    known: Collection[Change] = ()
    reissued: Collection[Row] = ()
    in_later_backup: Collection[Row] = ()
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


def histories(table: Table, changes: list[Change]) -> list[list[Change]]:
    """Return the changes of each row, oldest first. A revert finds a row by its key, or by all its values."""
    found: list[list[Change]] = []
    for change in sorted(changes, key=lambda change: change.commit):
        earlier = [
            one for one in found if one[-1].commit < change.commit and _continues(table, one[-1], change)
        ]
        if earlier:
            max(earlier, key=lambda one: (one[-1].commit, bool(one[-1].new))).append(change)
        else:
            found.append([change])
    return found


def _continues(table: Table, earlier: Change, later: Change) -> bool:
    if table.key:
        return table.key_of(earlier.new or earlier.old) == table.key_of(later.old or later.new)
    return bool(earlier.new) and earlier.new == later.old


def without(rows: list[Row], others: list[Row]) -> list[Row]:
    """Return `rows` less one equal row for each of `others`."""
    rest = list(rows)
    for row in others:
        if row in rest:
            rest.remove(row)
    return rest


def join_replaced_rows(table: Table, changes: list[Change]) -> list[Change]:
    """Turn a deleted and an inserted row with the same key and identity, in one commit, into an update."""
    columns = (*table.key, table.identity) if table.identity else table.key
    joined = []
    deleted = {(one.commit, table.value(one.old, columns)): one for one in changes if one.new is None}
    for change in changes:
        if change.old is None and (
            other := deleted.pop((change.commit, table.value(change.new, columns)), None)
        ):
            joined.append(replace(change, old=other.old, is_joined=True))
        elif change.new:
            joined.append(change)
    return [*joined, *deleted.values()]


def differ(one: Row | None, other: Row | None, columns) -> bool:
    return one is None or other is None or any(one[name] != other[name] for name in columns)
