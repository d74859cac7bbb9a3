"""The user's choices about the rows that a repair leaves alone, and about counters.

A choice is a switch or a list of names. Its record, flag, form field and API field follow from `CHOICES`.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, NamedTuple

from jobs.repair.engine.model.later_writes import LaterReader, without_wal

if TYPE_CHECKING:
    from jobs.repair.engine.planning.selecting import Selector


class Choice(NamedTuple):
    """The declaration of an option of repairs.

    `flag` is its name in commands, without the dashes, and `label` its name on pages. `metavar` is the form
    of a list's entries, and is empty for a switch. `values` are the only entries allowed, if there are any.
    A switch that `is_on` is on in a new repair, unless the user turns it off.
    """

    flag: str
    label: str
    help: str
    metavar: str = ""
    values: tuple[str, ...] = ()
    is_on: bool = False

    @property
    def is_switch(self) -> bool:
        return not self.metavar


CHOICES = {
    "skip_conflicts": Choice("skip-conflicts", "Skip conflicts", "Change only the rows without a conflict."),
    "trust_keys": Choice(
        "trust-keys", "Same key, same row",
        "Treat rows with the same key as the same row. If a key was in fact reused, its new row gets the old "
        "row's children and values."),
    "keep_bookkeeping": Choice(
        "keep-bookkeeping", "Keep later bookkeeping values",
        "Later writes to columns such as updated_at and lock_version are kept, and are no conflict.",
        is_on=True),
    "merge_values": Choice(
        "merge-values", "Merge inside values",
        "Later edits of a JSON value's other keys or a text's other lines are kept, and are no conflict.",
        is_on=True),
    "keep_audit_rows": Choice(
        "keep-audit-rows", "Keep audit rows",
        "The rows in which the application has logged the mistake are not deleted.", is_on=True),
    "allow_overlaps": Choice(
        "allow-overlaps", "Allow overlaps in trees",
        "The rows come back, and later numbers of a nested set are kept. The application must rebuild the "
        "tree. Until then, a node can seem to have another's children."),
    "allow_duplicates": Choice(
        "allow-duplicates", "Allow duplicates",
        "Deleted rows come back even if rows with the same values exist under other keys, or their IDs "
        "in other partitions."),
    "keep_tables": Choice(
        "keep-table", "Tables to keep", "Tables that are not changed, such as an audit log.", "PATTERN"),
    "keep_columns": Choice(
        "keep-column", "Keep the later values",
        "Only later writes to these columns are kept, and they are no conflict. In rows without a later "
        "write, the column is still changed back.", "[TABLE.]COLUMN"),
    "discard_edits": Choice(
        "discard-edit", "Discard the edits",
        "Deleted rows come back with the value that they had before the first selected transaction.",
        "COLUMN"),
    "adjust_columns": Choice(
        "adjust-column", "Counters to adjust",
        "Adjusting takes only the mistake's difference back from the current number. That is right for a "
        "total that later writes added to. It is wrong for a price that was set on purpose, and if the total "
        "is recounted.", "[TABLE.]COLUMN"),
    "map_columns": Choice(
        "map-column", "Renamed columns", "Columns that were renamed since. Omit NEW for a dropped one.",
        "[TABLE.]OLD=NEW"),
    "groups": Choice("group", "Groups", "Revert only these groups or parts of a preview.", "ID"),
    "leave_out": Choice(
        "leave-out", "Leave out",
        "The rows, tables and transactions to leave as they are, by their IDs in the list of a preview's "
        "rows. The rows that need them are left out too.", "ID"),
}  # fmt: skip


@dataclass(frozen=True)
class Policy:
    """With `skip_conflicts`, the rows without a conflict are changed even if others have one.

    `keep_tables` are patterns of tables that are not changed, such as an audit log. `keep_columns` name
    columns as [TABLE.]COLUMN, in which a later write is kept and is no conflict. `keep_bookkeeping` adds
    those that `column_roles` finds, such as updated_at, and skips the conflicts that are `is_passing`.
    `merge_values` is explained in `jobs.repair.engine.merging`, `keep_audit_rows` in `audit_rows`, and
    `allow_overlaps` in `trees`. `allow_duplicates` turns the search for doubles off.
    `adjust_columns` name counters, from whose current value the mistake's difference is taken back. `groups`
    are the IDs of the only groups and parts to revert, unless it is empty. With `trust_keys`, rows with the
    same key are the same row even in a table that was emptied. `map_columns` are [TABLE.]OLD=NEW,
    without NEW for a column that was dropped. A row that several transactions deleted after another had
    edited it comes back without those edits if `discard_edits` names all edited columns. `leave_out` has
    IDs of transactions, of parts, and of tables and rows as in `jobs.repair.engine.model.row_list`.

    The worker adds the fields that are no choices. `repaired_before` has, by table, a job that may have
    reverted some of the same changes. `named_tables` are the patterns of `--table`. `selector` applies the
    selections that the source has not, and `can_adjust` says that the source shows a counter's difference.
    `first_xid` is the first of the reverted transactions, if the source has any, and `read_later` reads the
    WAL after them. The source `includes_trigger_writes` if it has whole transactions. `transactions` has
    the IDs of those that were read, by the LSN of their commit.
    """

    skip_conflicts: bool = False
    trust_keys: bool = False
    keep_bookkeeping: bool = False
    merge_values: bool = False
    keep_audit_rows: bool = False
    allow_overlaps: bool = False
    allow_duplicates: bool = False
    keep_tables: tuple[str, ...] = ()
    keep_columns: tuple[str, ...] = ()
    discard_edits: tuple[str, ...] = ()
    adjust_columns: tuple[str, ...] = ()
    map_columns: tuple[str, ...] = ()
    groups: tuple[str, ...] = ()
    leave_out: tuple[str, ...] = ()
    repaired_before: Mapping[str, str] = field(default_factory=dict)
    named_tables: tuple[str, ...] = ()
    selector: Selector | None = None
    can_adjust: bool = True
    first_xid: int | None = None
    transactions: Mapping[int, str] = field(default_factory=dict)
    read_later: LaterReader = without_wal
    includes_trigger_writes: bool = True

    @classmethod
    def from_dict(cls, values: Mapping[str, Any]) -> Policy:
        """Return the choices among `values`. A missing one is off, as in the records of earlier releases."""
        given: dict[str, Any] = {}
        for name, choice in CHOICES.items():
            if values.get(name):
                given[name] = True if choice.is_switch else tuple(dict.fromkeys(values[name]))
        return cls(**given)

    @classmethod
    def for_new_repair(cls, given: Mapping[str, Any]) -> Policy:
        """Return the choices that a user has given, with the defaults for all others."""
        defaults = {name: choice.is_on for name, choice in CHOICES.items()}
        return cls.from_dict({**defaults, **given})

    def as_dict(self) -> dict[str, Any]:
        return {
            name: getattr(self, name) if choice.is_switch else list(getattr(self, name))
            for name, choice in CHOICES.items()
        }

    def merged(self, given: Mapping[str, Any]) -> Policy:
        """Return this policy with further choices. Switches and groups replace its own. Other lists grow."""
        values = self.as_dict()
        for name, value in given.items():
            if CHOICES[name].is_switch:
                values[name] = value
            elif name == "groups":
                values[name] = value or self.groups
            else:
                values[name] += value
        return Policy.from_dict(values)
