"""Group the nearby commits into the lines of a preview. Transactions with the same changes share a line."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Collection, Hashable, Sequence
from dataclasses import dataclass, field

from jobs.pitr.transactions.runs import TransactionRun
from jobs.pitr.transactions.summary import Transaction
from jobs.repair.engine.model.nearby import LOOSE, Nearby, NearbyLine, NearbyValues, Relation
from jobs.repair.sources.from_transaction.nearby.effects import (
    Effect,
    Printer,
    changed_columns,
    sort_by_values,
)
from jobs.repair.sources.from_transaction.nearby.related_rows import Write
from pgbr.postgres.wal.row_counts import RowChanges

MAX_RELATED = 5000  # transactions, with those that are like the selected ones
MAX_OTHERS = 20  # lines
MAX_IN_OTHER_LINE = 100  # More are the application's normal writes.


@dataclass
class Findings:
    """Each commit's relation to the selected rows and the values that it wrote, by the commit's LSN.

    Commits with equal `keys` did the same.
    """

    relations: dict[int, Relation] = field(default_factory=dict)
    effects: dict[int, Effect] = field(default_factory=lambda: defaultdict(Effect))
    printer: Printer = field(default_factory=lambda: Printer(None, {}))
    writes: list[Write] = field(default_factory=list)
    keys: dict[int, Hashable] = field(default_factory=dict)

    def add_keys(self, commits: Sequence[RowChanges]) -> None:
        """Give each commit a key from its values, or else from its tables and kinds of change."""
        self.keys = sort_by_values(self.effects)
        for commit in commits:
            if commit.lsn not in self.keys:
                self.keys[commit.lsn] = frozenset(
                    (file, frozenset(rows)) for file, rows in commit.files.items()
                )


class Lines:
    """Builds the lines. `own` has the LSNs of the selected commits.

    `describe` returns a commit with the names of its tables, or None if it must not be offered for a revert.
    """

    def __init__(
        self, own: Collection[int], findings: Findings, describe: Callable[[RowChanges], Transaction | None]
    ) -> None:
        self.values: list[NearbyValues] = []
        self._own = own
        self._findings = findings
        self._describe = describe

    def arrange(self, commits: Sequence[RowChanges], unlisted: int, *, is_complete: bool) -> Nearby:
        """Return the lines for `commits`, which include the selected ones and start with the nearest."""
        keys = self._findings.keys
        own_keys = {keys[commit.lsn] for commit in commits if commit.lsn in self._own}
        groups: dict[tuple[Relation | None, Hashable], list[RowChanges]] = defaultdict(list)
        for commit in commits:
            if commit.lsn not in self._own and commit.files:
                relation = self._findings.relations.get(commit.lsn)
                groups[None if relation in LOOSE else relation, keys[commit.lsn]].append(commit)
        related: list[NearbyLine] = []
        others: list[NearbyLine] = []
        room = MAX_RELATED
        for (_, key), members in groups.items():
            is_alike = key in own_keys
            relation = self._closest(members)
            if relation or is_alike:
                listed = members[:room]
                room -= len(listed)
                is_complete = is_complete and len(listed) == len(members)
            else:
                listed = members[:MAX_IN_OTHER_LINE] if len(others) < MAX_OTHERS else []
            unlisted += len(members) - len(listed)
            if line := self._line(listed, relation, is_alike=is_alike):
                (related if relation else others).append(line)
        related.sort(key=lambda line: (list(Relation).index(Relation(line.relation or "")), line.time))
        return Nearby(related, others, unlisted, is_complete)

    def _closest(self, commits: list[RowChanges]) -> Relation | None:
        relations = {self._findings.relations.get(commit.lsn) for commit in commits}
        return next((relation for relation in Relation if relation in relations), None)

    def _line(
        self, commits: list[RowChanges], relation: Relation | None, *, is_alike: bool
    ) -> NearbyLine | None:
        transactions = []
        effects = []
        for commit in sorted(commits, key=lambda one: one.lsn):
            if transaction := self._describe(commit):
                transactions.append(transaction)
                effects.append(self._findings.effects[commit.lsn])
        if not transactions:
            return None
        total = TransactionRun(transactions).total()
        ids = [str(one.id) for one in transactions]
        selected = [self._findings.effects[lsn] for lsn in self._own] if is_alike else []
        self.values.append(self._findings.printer.describe(ids[0], effects, selected))
        tables = total.as_dict()["tables"]
        columns = changed_columns(effects)
        return NearbyLine(ids, total.time.isoformat(), total.summary, tables, relation, columns, is_alike)
