"""Recognize the other transactions of a script that commits row by row.

A script repeats the selected change. It may also follow each with a transaction for a related row, as when it
saves an order after its lines.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Hashable, Iterable, Sequence
from datetime import timedelta
from itertools import pairwise

from jobs.repair.engine.model.nearby import LOOSE, Relation
from jobs.repair.sources.from_transaction.nearby.effects import MIN_REPEATS
from jobs.repair.sources.from_transaction.nearby.lines import Findings
from jobs.repair.sources.from_transaction.nearby.related_rows import Identity, Write
from pgbr.postgres.wal.row_counts import RowChanges

MIN_IN_ORDER = 10  # transactions. Fewer can be in order by chance.
SHARE_IN_ORDER = 0.8  # The application's own transactions can be among them.


class Script:
    """`alike` and `in_step` have the LSNs of its unselected commits. No pause exceeds `max_gap`."""

    def __init__(
        self, commits: Sequence[RowChanges], own: Collection[int], findings: Findings, max_gap: timedelta
    ) -> None:
        self._own = own
        self._computed: set[int] = set()
        self._writes: dict[int, list[Write]] = defaultdict(list)
        for write in findings.writes:
            self._writes[write.commit].append(write)
        alike, other_shapes = self._by_likeness(findings)
        repeated = _chained(commits, own, alike, max_gap)
        self._by_row: dict[Identity, set[int]] = defaultdict(set)
        self._by_parent: dict[Identity, set[int]] = defaultdict(set)
        if other_shapes:
            self._index_rows(repeated)
        in_step: set[int] = set()
        for lsns in other_shapes:
            in_step |= self._in_step(lsns, repeated)
        members = _chained(commits, own, repeated | in_step, max_gap)
        self.alike = repeated.difference(own)
        self.in_step = in_step & members

    @property
    def members(self) -> set[int]:
        return self.alike | self.in_step

    @property
    def is_in_order(self) -> bool:
        """Whether it goes through its rows by their keys, as an application's users do not."""
        return self._are_in_order(self.alike) or self._are_in_order(self.in_step)

    def mark(self, findings: Findings) -> None:
        """Give each of the script's steps one key, so that it is one line whatever values it wrote."""
        by_shape = {
            findings.effects[lsn].shape: findings.keys[lsn] for lsn in findings.keys.keys() & self._own
        }
        for lsn in self.alike & self._computed:
            findings.keys[lsn] = by_shape[findings.effects[lsn].shape]
        for lsn in self.in_step:
            if findings.relations.get(lsn) in (None, *LOOSE):
                findings.relations[lsn] = Relation.IN_STEP
                findings.keys[lsn] = findings.effects[lsn].shape

    def _by_likeness(self, findings: Findings) -> tuple[set[int], list[set[int]]]:
        """Return the commits that are like a selected one, and the others by their changed columns."""
        own_keys = {key for lsn, key in findings.keys.items() if lsn in self._own}
        alike = {lsn for lsn, key in findings.keys.items() if key in own_keys}
        by_shape: dict[Hashable, set[int]] = defaultdict(set)
        for lsn, effect in findings.effects.items():
            if effect.shape:
                by_shape[effect.shape].add(lsn)
        others = []
        for lsns in by_shape.values():
            if lsns.isdisjoint(self._own):
                others.append(lsns)
            elif 2 * len(lsns & alike) < len(lsns) and self._are_in_order(lsns):
                self._computed |= lsns  # Its values follow from the old ones, as with a discount.
        return alike | self._computed, others

    def _index_rows(self, lsns: set[int]) -> None:
        """Note which of these commits changed each row, and which changed a child of it."""
        for lsn in lsns:
            for write in self._writes[lsn]:
                for identity in write.identities:
                    self._by_row[identity].add(lsn)
                for identity in write.parents:
                    self._by_parent[identity].add(lsn)

    def _in_step(self, candidates: set[int], repeated: set[int]) -> set[int]:
        """Return the candidates that changed the parents or the children of the `repeated` commits' rows.

        Normal use does that too, so it must concern several rows, and most commits or rows in their order.
        """
        linked = set()
        shared = set()
        partners: set[int] = set()
        for lsn in candidates:
            for write in self._writes[lsn]:
                for index, identities in ((self._by_parent, write.identities), (self._by_row, write.parents)):
                    for identity in filter(index.__contains__, identities):
                        linked.add(lsn)
                        if identity not in shared:
                            shared.add(identity)
                            partners |= index[identity]
        if min(len(linked), len(shared), len(partners)) < MIN_REPEATS:
            return set()
        return linked if 2 * len(partners) >= len(repeated) or self._are_in_order(linked) else set()

    def _are_in_order(self, lsns: Iterable[int]) -> bool:
        numbers: list[int] = []
        for lsn in sorted(lsns):
            for write in self._writes[lsn][:1]:
                firsts = [values[0] for _, values in write.identities]
                numbers += [value for value in firsts if isinstance(value, int)][:1]
        if len(numbers) < MIN_IN_ORDER:
            return False
        rising = sum(earlier < later for earlier, later in pairwise(numbers))
        return rising >= SHARE_IN_ORDER * (len(numbers) - 1)


def _chained(
    commits: Sequence[RowChanges], own: Collection[int], lsns: set[int], max_gap: timedelta
) -> set[int]:
    """Return the selected commits, and those among `lsns` that no long pause separates from one."""
    ordered = sorted((one for one in commits if one.lsn in lsns or one.lsn in own), key=lambda one: one.time)
    pieces = [{commit.lsn} for commit in ordered[:1]]
    for earlier, later in pairwise(ordered):
        if later.time - earlier.time > max_gap:
            pieces.append(set())
        pieces[-1].add(later.lsn)
    return set().union(*(piece for piece in pieces if not piece.isdisjoint(own)))
