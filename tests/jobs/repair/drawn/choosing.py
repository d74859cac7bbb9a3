"""Draws valid selections that mostly keep some of a mistake's changes, and writes them as options.

A selection that `is_wide` is that of a preview, and leaves the columns and the conditions to `--apply`.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from random import Random

from tests.jobs.repair.drawn.model import KINDS, Change
from tests.jobs.repair.drawn.selection import COMPARISONS, Condition, Selection, parts_of
from tests.jobs.repair.drawn.sources import States
from tests.jobs.repair.drawn.tables import LINES, MEMBER_TABLES, SCHEMA, quote

Namer = Callable[[str], str]  # returns a column's present name

# A parent, its integer columns, and the tables that a condition on it reaches.
FAMILIES = [
    ("accounts", ("uid", "favorite"), ("orders", "visits", LINES)),
    ("orders", ("id", "low", "high"), (LINES, "events", "tickets")),
    ("nodes", ("id", "rank"), ("bookings",)),
    ("members", ("id", "points"), ("wallets", "cards")),
]
FLAGS = {
    "tables": "--table",
    "columns": "--column",
    "where": "--where",
    "where_new": "--where-new",
    "only": "--only",
    "parts": "part IDs",
}


def for_changes(random: Random, changes: list[Change], *, is_wide: bool = False) -> Selection:
    """Draw a selection of the changes of transactions, or of those in a preview."""
    changes = [change for change in changes if parts_of([change])]
    if not changes:
        return Selection()
    selection = Selection()
    if random.random() < 0.5:
        selection = Selection(_some(random, sorted({change.table for change in changes})))
    if not is_wide:
        selection = _with_where(random, selection, changes)
        changed = {change.table for change in changes}
        selection = replace(selection, tables=[name for name in selection.tables if name in changed])
        selection = _with_columns(random, selection, changes, qualifies=random.random() < 0.5)
        selection = _with_where_new(random, selection, changes)
    if random.random() < 0.3 or selection == Selection():
        selection = _with_kinds(selection, _some(random, sorted({change.kind for change in changes})))
    return selection


def for_apply(random: Random, changes: list[Change], previewed: Selection) -> Selection:
    parts = parts_of(changes)
    # A preview of some columns has no others to test.
    if parts and (previewed.columns or random.random() < 0.4):
        return Selection(parts=_some(random, parts))
    return for_changes(random, changes)


def for_states(random: Random, states: States, *, is_wide: bool, trust_keys: bool) -> Selection:
    while True:
        selection = _for_states(random, states, is_wide=is_wide)
        if _is_supported(states, selection, trust_keys=trust_keys):
            return selection


def _is_supported(states: States, selection: Selection, *, trust_keys: bool) -> bool:
    """Return whether a selection stays clear of the limits of comparing tables with reused keys."""
    kinds = states.kinds(selection)
    if trust_keys:  # The comparison splits such rows before that option counts.
        return "updated" in kinds and "inserted" not in kinds
    # Without the old parents, it cannot keep their children from the new ones.
    if "members" in states.reset and "members" not in selection.tables:
        return set(MEMBER_TABLES).isdisjoint(selection.tables)
    if "deleted" in kinds:
        return True
    for table, _, column in parts_of(states.all_changes(SCHEMA)):
        for parent in (key.parent for key in SCHEMA[table].foreign_keys if column in key.columns):
            if states.may_reuse_keys(parent, states.differences(parent, SCHEMA[parent]), selection):
                return False
    return True


def _for_states(random: Random, states: States, *, is_wide: bool) -> Selection:
    usable = [name for name, table in SCHEMA.items() if table.key or states.is_period]
    changes = [change for name in usable for change in states.differences(name, SCHEMA[name])]
    selection = Selection(usable if random.random() < 0.5 else _some(random, usable))
    if not is_wide:
        selection = _with_where(random, selection, changes)
        selection = replace(selection, tables=[name for name in selection.tables if name in usable])
    if not states.is_period:
        return _for_one_state(random, selection, changes)
    if not is_wide:
        selection = _with_where_new(random, _with_columns(random, selection, changes), changes)
    return _with_kinds(
        selection, random.choice([(), KINDS, KINDS, random.sample(KINDS, random.randint(1, 2))])
    )


def _for_one_state(random: Random, selection: Selection, changes: list[Change]) -> Selection:
    """Select kinds of change, missing rows, or columns of which each table must have one."""
    if random.random() < 0.25:
        return replace(selection, only=_some(random, ["deleted", "updated"]))
    columns = _changed_columns(selection, changes)
    if not columns or (selection.where and selection.where.table) or random.random() < 0.4:
        return selection
    columns = _some(random, columns)
    names = sorted({table for table, _ in columns})
    selection = replace(selection, tables=names, columns=[("", column) for _, column in columns])
    return _with_where_new(random, selection, changes)


def _with_where(random: Random, selection: Selection, changes: list[Change]) -> Selection:
    if not changes or random.random() < 0.55:
        return selection
    changed = {change.table for change in changes}
    families = [family for family in FAMILIES if family[0] in changed and changed.intersection(family[2])]
    if not families or random.random() < 0.25:
        return replace(
            selection, where=_condition(random, "", "uid", [one.old or one.new for one in changes])
        )
    parent, columns, children = random.choice(families)
    names = [parent]
    for child in children:
        if child in changed and any(key.parent in names for key in SCHEMA[child].foreign_keys):
            names.append(child)
    rows = [change.old or change.new for change in changes if change.table == parent]
    return Selection(names, where=_condition(random, parent, random.choice(columns), rows))


def _with_where_new(random: Random, selection: Selection, changes: list[Change]) -> Selection:
    written = [change for change in changes if change.new and selection.kinds(change.table)]
    if not written or random.random() < 0.7:
        return selection
    # Only a column that an update changed tells the new values from the old ones.
    integers = {(parent, column) for parent, columns, _ in FAMILIES for column in columns} | {
        ("totals", "hits")
    }
    changed = [one for one in _changed_columns(selection, written) if one in integers]
    if changed and not selection.where:
        table, column = random.choice(changed)
        rows = [change.new for change in written if change.table == table]
        columns = [("", column)] if selection.columns else []
        return Selection([table], columns, where_new=_condition(random, table, column, rows))
    return replace(selection, where_new=_condition(random, "", "uid", [change.new for change in written]))


def _condition(random: Random, table: str, column: str, rows: list) -> Condition:
    return Condition(table, column, random.choice(list(COMPARISONS)), int(random.choice(rows)[column] or 3))


def _with_columns(
    random: Random, selection: Selection, changes: list[Change], *, qualifies: bool = False
) -> Selection:
    columns = _changed_columns(selection, changes)
    if not columns or random.random() < 0.6:
        return selection
    return replace(
        selection, columns=[(table if qualifies else "", name) for table, name in _some(random, columns)]
    )


def _changed_columns(selection: Selection, changes: list[Change]) -> list[tuple[str, str]]:
    """Return the updated columns of the selected tables, without any name that is in one of their keys."""
    names = selection.tables or SCHEMA
    keys = {column for name in names for column in SCHEMA[name].key}
    return [
        (table, column)
        for table, _, column in parts_of(changes)
        if table in names and column and column not in keys
    ]


def _with_kinds(selection: Selection, kinds) -> Selection:
    only = set(kinds)
    if only and selection.columns:
        only.add("updated")
    if selection.where_new:
        only.discard("deleted")
    return replace(selection, only=sorted(only))


def _some(random: Random, items: list) -> list:
    return [item for item in items if random.random() < 0.6] or [random.choice(items)]


def features(selection: Selection) -> list[str]:
    found = [flag for name, flag in FLAGS.items() if getattr(selection, name)]
    if selection.where and selection.where.table and len(selection.tables) > 1:
        found.append("--where on a parent")
    return found


def options(selection: Selection, name_of: Namer) -> dict[str, list[str]]:
    """Return the arguments of `read_repair_choices`, apart from the IDs of the parts."""
    found = {
        "tables": [quote(name) for name in selection.tables],
        "columns": [qualified(*column, name_of) for column in selection.columns],
        "only": list(selection.only),
    }
    for name, one in (("where", selection.where), ("where_new", selection.where_new)):
        if one:
            found[name] = [f"{qualified(one.table, one.column, name_of)}{one.operator}{one.value}"]
    return found


def qualified(table: str, column: str, name_of: Namer) -> str:
    name = quote(name_of(column))
    return f"{quote(table)}.{name}" if table else name
