"""A judge for sets that knows one rule, and learns what happened from an audit trigger's log.

Each row ends as if the selected transactions were reverted one at a time, newest first, with the same
options, or it is a conflict. It must be one if a condition matches its combined update, but only some of its
updates. The judge shares no code with pgbr or with the model in `drawn`.

The tables have the key "id". When an update changes it, it adds `MOVE`, so `id % MOVE` identifies a row.
"""

import operator
from collections import Counter
from dataclasses import dataclass

MOVE = 100
OPERATORS = {"=": operator.eq, "<>": operator.ne, "<": operator.lt, ">=": operator.ge}


@dataclass
class Options:
    """A condition is a column, an operator and a value."""

    where: tuple = ()
    where_new: tuple = ()
    only: tuple = ()
    column: tuple = ()
    keep_column: tuple = ()
    adjust_column: tuple = ()

    def arguments(self):
        for name, values in vars(self).items():
            for value in values:
                yield f"--{name.replace('_', '-')}={''.join(map(str, value))}"

    def matches(self, old, new):
        return _meets(old or new, self.where) and _meets(new, self.where_new)

    def includes(self, old, new):
        kinds = self.only or (["updated"] if self.column else ["deleted", "updated", "inserted"])
        if old and new:
            return "updated" in kinds and bool(self.reverted_columns(old, new))
        return ("deleted" if old else "inserted") in kinds

    def reverted_columns(self, old, new):
        return [name for name in self.column or old if old[name] != new[name]]


def _meets(row, conditions):
    return all(row and OPERATORS[sign](row[name], value) for name, sign, value in conditions)


def changes_of(log, selected, identity):
    """Return the old and new form of a row for each selected transaction that changed it, oldest first."""
    changes = []
    for xid in selected:
        own = [(old, new) for by, old, new in log if by == xid and (old or new)["id"] % MOVE == identity]
        if own and own[0][0] != own[-1][1]:
            changes.append((own[0][0], own[-1][1]))
    return changes


def revert_one(rows, old, new, options):
    """Take one change back in `rows`, which are by their key. Return False for a conflict."""
    if new is None:
        return rows.setdefault(old["id"], old) == old
    current = rows.get(new["id"])
    if old is None:
        if current == new:
            del rows[new["id"]]
        return current in (new, None)
    if current is None:
        return False
    result = dict(current)
    for name in options.reverted_columns(old, new):
        if current[name] == new[name]:
            result[name] = old[name]
        elif name in options.adjust_column:
            result[name] += old[name] - new[name]
        elif name not in options.keep_column and (current[name] != old[name] or isinstance(old[name], int)):
            return False
    del rows[new["id"]]
    rows[result["id"]] = result
    return True


def is_ambiguous(changes, options):
    first, last = changes[0][0], changes[-1][1]
    if not (first and last and options.matches(first, last)):
        return False
    updates = [(old, new) for old, new in changes if old and new and options.includes(old, new)]
    return {options.matches(old, new) for old, new in updates} == {True, False}


def judge(log, selected, options, before, after, conflicts):
    """Return the faults and some counts. `before` and `after` are the table, and `conflicts` are keys."""
    faults = []
    counts = Counter()
    for identity in range(MOVE):
        start, end = (_rows_of(table, identity) for table in (before, after))
        changes = changes_of(log, selected, identity)
        chosen = [change for change in changes if options.includes(*change) and options.matches(*change)]
        expected = dict(start)
        results = [revert_one(expected, old, new, options) for old, new in reversed(chosen)]
        ambiguous = bool(changes) and is_ambiguous(changes, options)
        is_conflict = any(key % MOVE == identity for key in conflicts)
        counts["rows"] += bool(chosen) or is_conflict
        if is_conflict:
            counts["conflicts"] += 1
            counts["conflicts that the rule does not require"] += all(results) and not ambiguous
            is_right = end == start or (end == expected and not ambiguous)
        else:
            # A conflict must be reported, unless it only keeps a row absent that was inserted by mistake.
            is_harmless = all(results) or (not expected and any(old is None for old, _ in chosen))
            is_right = end == expected and is_harmless and not ambiguous
        if not is_right:
            counts["wrong rows" if end != expected else "unreported conflicts"] += 1
            faults.append(f"{options}: {changes} led from {start} to {end}, and one at a time to {expected}")
    return faults, counts


def _rows_of(table, identity):
    return {row["id"]: row for row in table if row["id"] % MOVE == identity}
