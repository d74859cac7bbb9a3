"""The model's rules for conflicts, and the tables after a revert."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass, replace

from tests.jobs.repair.drawn.model import (
    DOUBTFUL,
    REPLACED,
    Change,
    Exclusion,
    ForeignKey,
    Row,
    Schema,
    Snapshot,
    Table,
    Task,
    differ,
    histories,
    join_replaced_rows,
)


@dataclass(eq=False)
class Step:
    """Takes `change` back by replacing the row `live` with `final`. If both are None, nothing is to do."""

    change: Change
    live: Row | None = None
    final: Row | None = None
    conflict: str = ""
    adjusts: bool = False
    is_half: bool = False  # It deletes a row whose place the old row with its key cannot take.

    @property
    def outcome(self) -> str:
        if self.conflict:
            return "conflicts"
        if self.live and self.final:
            return "updated"
        return "inserted" if self.final else "deleted" if self.live else "unchanged"


@dataclass(frozen=True)
class Prediction:
    """`rows` are the tables after a revert that skips the conflicts, and `changes` is what it did to them."""

    rows: Snapshot
    changes: list[Change]
    conflicts: list[Step]
    counts: Counter[tuple[str, str]]
    adjusts: bool

    @property
    def is_ambiguous(self) -> bool:
        """Whether too few duplicates are left for changes with different old rows. Any choice is right."""
        return any(
            (step.change.table, step.change.new) == (made.table, made.old) and step.change.old != made.new
            for step in self.conflicts
            for made in self.changes
            if step.conflict == "no duplicate"
        )


def predict(schema: Schema, task: Task, live: Snapshot) -> Prediction:
    steps = []
    for name, table in schema.items():
        own = [change for change in task.changes if change.table == name]
        if any(change.commit for change in own):
            own = list(_one_at_a_time(table, own, live[name]))
        steps += _steps_by_key(table, own, live[name]) if table.key else _steps_by_row(own, live[name])
    for step in steps:
        if step.change.is_refused:
            step.conflict = "one of the row's changes"
    strangers = _strangers(task, live)
    for step in steps:
        if step.outcome == "updated" and step.live in strangers and step.live != step.change.new:
            step.conflict = "stranger"
    _mark_changed_between_backups(steps, [row for row in strangers if row in task.in_later_backup])
    _mark_partly_back(schema, steps, live, _unselected_and_back(schema, task, live))
    for step in steps:
        if step.final and not step.conflict and not schema[step.change.table].check(step.final):
            step.conflict = "check"
    while True:
        plan = _Plan(schema, steps, live, task.displaced, strangers)
        found = [(step, reason) for step in plan.steps for reason in plan.violations(step)]
        if not found:
            break
        for step, reason in found:
            step.conflict = reason
        for step in filter(plan.is_not_replaced, plan.steps):
            steps.append(Step(Change(step.change.table, None, step.live), step.live, is_half=True))
    return Prediction(
        plan.rows,
        [Change(step.change.table, step.live, step.final) for step in plan.steps],
        [step for step in steps if step.conflict],
        Counter((step.change.table, step.outcome) for step in steps),
        any(step.adjusts for step in plan.steps),
    )


def _strangers(task: Task, live: Snapshot) -> list[Row]:
    """Return the members with a reissued key and other values. They have no column that identifies them."""
    if any(change.table == "members" for change in task.displaced):
        return []
    old = {row["id"]: row for row in task.reissued}
    return [row for row in live["members"] if differ(row, old.get(row["id"], row), row)]


def _mark_changed_between_backups(steps: list[Step], members: list[Row]) -> None:
    """Mark the updates of `members`, which differ between two backups and whose keys were issued again.

    The backups would be the same if such a member had been deleted, and another had got its key. A wallet has
    its member's key, so it is in doubt too.
    """
    keys = {row["id"] for row in members}
    for step in steps:
        column = {"members": "id", "wallets": "member"}.get(step.change.table)
        if column and step.outcome == "updated" and step.live[column] in keys:
            step.conflict = "key may have been reused between the backups"


def _one_at_a_time(table: Table, changes: list[Change], live: list[Row]) -> Iterator[Change]:
    """Yield for each row of a set the one change whose revert equals reverting its changes, newest first."""
    rows = histories(table, changes)
    for history in rows:
        first, last = history[0], history[-1]
        key = table.key_of(last.new or last.old)
        later = [one for one in changes if one.commit >= last.commit and one is not last]
        lost_key = bool(table.key) and any(table.key_of(one.new) == key for one in later)
        is_refused = any(one.is_refused for one in history) or (lost_key and bool(last.new))
        if len(history) == 1:
            yield replace(last, is_refused=is_refused)
            continue
        start = next((row for row in live if table.key_of(row) == key and not lost_key), None)
        row = start = start if table.key else last.new
        conflicts = []
        for change in reversed(history):
            if change.new is None:
                conflicts += ["taken"] * (row not in (None, change.old))
                row = change.old
            elif change.old is None:
                conflicts = [one for one in conflicts if one != "missing"] + ["changed"] * (
                    row not in (None, change.new)
                )
                row = None
            elif row is None:
                conflicts.append("missing")
            else:
                step = _update(table, change, change.columns, row)
                conflicts += filter(None, [step.conflict])
                row = step.final or row
        deletes_later_row = start and not last.new and not row
        if conflicts or is_refused or deletes_later_row:
            yield replace(last, old=last.old if first.old == last.new else first.old, is_refused=True)
        elif row != start:
            yield replace(last, old=row, new=start)
        elif row is None and last.new:
            yield replace(last, old=None)


def _steps_by_row(changes: list[Change], live: list[Row]) -> Iterator[Step]:
    unmatched = list(live)
    for change in changes:
        if change.new is None:
            yield Step(change, final=change.old)
        elif change.new in unmatched:
            yield Step(change, unmatched.pop(unmatched.index(change.new)), change.old)
        else:
            yield Step(change, conflict="no duplicate")


def _steps_by_key(table: Table, changes: list[Change], live: list[Row]) -> Iterator[Step]:
    by_key = {table.key_of(row): row for row in live}
    new_keys = {table.key_of(change.new) for change in changes}
    unmatched = [row for key, row in by_key.items() if key not in new_keys]
    is_set = any(change.commit for change in changes)  # Its changes are joined already.
    for change in changes if is_set else join_replaced_rows(table, changes):
        old, new = change.old, change.new
        row = by_key.get(table.key_of(new))
        earlier = None if table.key_of(old) in new_keys else by_key.get(table.key_of(old))
        if new is None:
            yield Step(change, final=None if earlier == old else old)
        elif old is None and row is None and _has_moved(table, new, unmatched):
            yield Step(change, conflict="moved")
        elif old is None:
            yield Step(change, row) if row in (new, None) else Step(change, conflict="changed")
        elif changed := change.columns:
            if row:
                yield _update(table, change, changed, row)
            elif earlier and not differ(earlier, old, changed):
                yield Step(change)
            else:
                yield Step(change, conflict="missing")


def _has_moved(table: Table, inserted: Row, unmatched: list[Row]) -> bool:
    """Return whether a row that seems to be gone may be in another partition."""
    rest = [name for name in table.key if name not in table.partitioned_by]
    return any(not differ(inserted, row, rest) for row in unmatched)


def _update(table: Table, change: Change, changed: list[str], row: Row) -> Step:
    pending, adjusts = {}, False
    for name in changed:
        current, old, new = row[name], change.old[name], change.new[name]
        if current == new:
            pending[name] = old
        elif name in table.adjusted:
            adjusts = True
            pending[name] = table.adjusted[name].adjust(current, old, new)
            if pending[name] is None:
                return Step(change, conflict="cannot adjust")
        elif current != old:
            return Step(change, conflict="changed")
        elif name in table.numbers:
            return Step(change, conflict="number is back")
    if pending and change.reuse == DOUBTFUL:
        return Step(change, conflict="reused key")
    if pending and change.reuse == REPLACED and row != change.new:
        return Step(change, conflict="replacement changed")
    if table.identity in pending:
        return Step(change, conflict="identity")
    return Step(change, row, row | pending, adjusts=adjusts) if pending else Step(change)


def _unselected_and_back(schema: Schema, task: Task, live: Snapshot) -> Iterator[Change]:
    """Yield the deletes and inserts that are left out of a repair with counters, but already taken back."""
    if task.reverses or not any(table.adjusted for table in schema.values()):
        return
    for name, table in schema.items():
        keys = set(map(table.key_of, live[name]))
        known = [change for change in task.known if change.table == name and table.key]
        for change in join_replaced_rows(table, known):
            row = change.old or change.new
            is_left_out = row and change.kind != "updated" and change not in task.changes
            if is_left_out and (table.key_of(row) in keys) == (change.kind == "deleted"):
                yield change


def _mark_partly_back(schema: Schema, steps: list[Step], live: Snapshot, unselected) -> None:
    """Whoever took a change back may also have corrected the totals above it, which must not happen twice."""
    back = [step.change for step in steps if step.outcome == "unchanged"]
    causes = [(change, schema[change.table].has_trigger) for change in (*back, *unselected)]
    while causes:
        change, has_trigger = causes.pop()
        table = schema[change.table]
        forms = [change.old, change.new]
        forms += [row for row in live[change.table] if table.key_of(row) == table.key_of(change.new)]
        for key in table.foreign_keys:
            values = {table.value(row, key.columns) for row in forms} - {None}
            for step in steps:
                other = schema[step.change.table]
                # Only a trigger or the user's word shows that a number is a total.
                totals = other.numbers if has_trigger else other.adjusted
                changes_total = step.outcome == "updated" and differ(step.live, step.final, totals)
                if changes_total and _is_above(other, step, key, values):
                    step.conflict = "partly back"
                    causes.append((step.change, has_trigger))


def _is_above(table: Table, step: Step, key: ForeignKey, values: Collection[tuple[str, ...]]) -> bool:
    """Return whether a step updates a parent with these values, or a row that extends it."""
    links = [key.referenced] if step.change.table == key.parent else []
    for own in table.foreign_keys:
        if (own.parent, own.referenced, own.columns) == (key.parent, key.referenced, table.key):
            links.append(own.columns)
    return any(table.value(step.live, columns) in values for columns in links)


class _Plan:
    """The steps that have no conflict so far, and the tables after them."""

    def __init__(
        self,
        schema: Schema,
        steps: list[Step],
        live: Snapshot,
        displaced: Collection[Change],
        strangers: list[Row],
    ) -> None:
        self.strangers = strangers
        self.schema, self.live, self.displaced = schema, live, displaced
        self.steps = [step for step in steps if step.outcome not in ("unchanged", "conflicts")]
        self.refused = [step.change for step in steps if step.conflict]
        self.by_row = {id(step.live): step for step in self.steps if step.live}
        self.rows = {name: [row for row in live[name] if id(row) not in self.by_row] for name in live}
        for step in self.steps:
            if step.final:
                self.rows[step.change.table].append(step.final)

    def violations(self, step: Step) -> Iterator[str]:
        table = self.schema[step.change.table]
        if step.final:
            key = Exclusion(lambda one, other: bool(table.key) and table.key_of(one) == table.key_of(other))
            if any(self._is_taken(step, exclusion) for exclusion in (key, *table.exclusions)):
                yield "taken"
            if any(self._lacks_parent(step, foreign_key) for foreign_key in table.foreign_keys):
                yield "parent"
            if any(self._joins_stranger(step, foreign_key) for foreign_key in table.foreign_keys):
                yield "parent's key reused"
        if step.change.reuse == REPLACED and self._keeps_children(step):
            yield "replacement has children"
        if step.live and self._is_referenced(step):
            yield "referenced"

    def is_not_replaced(self, step: Step) -> bool:
        """Return whether the old row has lost its parent, and the mistake's row with its key has another."""
        return step.change.reuse == REPLACED and any(
            self._joins_stranger(step, key) and differ(step.change.old, step.change.new, key.columns)
            for key in self.schema[step.change.table].foreign_keys
        )

    def _is_taken(self, step: Step, exclusion: Exclusion) -> bool:
        name = step.change.table
        others = [row for row in self.rows[name] if row is not step.final]
        if step.live and not exclusion.deferrable:  # PostgreSQL checks each updated row immediately.
            others += [
                one.live
                for one in self.steps
                if one is not step and one.change.table == name and one.outcome == "updated"
            ]
        return any(exclusion.clash(step.final, row) for row in others)

    def _lacks_parent(self, step: Step, key: ForeignKey) -> bool:
        value = self.schema[step.change.table].value(step.final, key.columns)
        if value is None or not differ(step.live, step.final, key.columns):
            return False
        parent = self.schema[key.parent]
        lost = [
            change.old
            for change in self.refused
            if change.table == key.parent and differ(change.old, change.new, key.referenced)
        ]
        if key.parent == "members":
            lost += [row for row in self.strangers if id(row) not in self.by_row]
        values, lost_values = (
            {parent.value(row, key.referenced) for row in rows} for rows in (self.rows[key.parent], lost)
        )
        return value not in values or value in lost_values

    def _joins_stranger(self, step: Step, key: ForeignKey) -> bool:
        """Return whether an old child would refer to a row that has taken its parent's key."""
        value = self.schema[step.change.table].value(step.final, key.columns)
        if value is None or not (
            step.change.is_joined or differ(step.change.old, step.change.new, key.columns)
        ):
            return False
        for change in self.displaced:
            if (
                change.table == key.parent
                and self.schema[key.parent].value(change.old, key.referenced) == value
            ):
                returns = any(
                    one.change.table == key.parent and one.change.old == change.old for one in self.steps
                )
                return not returns and change.old not in self.live[key.parent]
        return False

    def _keeps_children(self, step: Step) -> bool:
        """Return whether rows that were written for the new row would stay, and belong to the old one."""
        name = step.change.table
        for child, table in self.schema.items():
            staying = [row for row in self.live[child] if id(row) not in self.by_row]
            for key in table.foreign_keys:
                value = key.parent == name and self.schema[name].value(step.live, key.referenced)
                if value and any(table.value(row, key.columns) == value for row in staying):
                    return True
        return False

    def _is_referenced(self, step: Step) -> bool:
        name = step.change.table
        return any(
            table.value(row, key.columns) == value
            for child, table in self.schema.items()
            for key in table.foreign_keys
            if key.parent == name and differ(step.live, step.final, key.referenced)
            if (value := self.schema[name].value(step.live, key.referenced))
            for row in self.rows[child]
            if not step.is_half or any(row is one for one in self.live[child])
        )
