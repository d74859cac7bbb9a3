"""Decide whether a key may name another row than it did in a repair's source.

Two states cannot tell such a row from an edited one, so this needs evidence. It has two degrees:

- A repaired table `was_reset` or `lost_most_rows`. Then every row with other values is in doubt, and
  `jobs.repair.engine.keys.reused_keys` applies.
- A sequence has `reissued` the numbers after some position, because it was set back or its database was
  replaced. Then only those keys are in doubt, and `jobs.repair.engine.keys.strangers` applies. This also
  covers the parents of the repaired tables. It rests on the past, so it holds after the sequence has caught
  up.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from datetime import datetime
from enum import Enum, auto

from psycopg import errors

from jobs.repair.engine.keys.key_sequences import is_advanced_by
from jobs.repair.engine.model.changes import Identifiers, ReissuedKeys
from jobs.repair.engine.tables.catalog import Description
from jobs.repair.engine.tables.column_types import INTEGER_BITS
from jobs.repair.engine.tables.key_columns import (
    SequenceColumn,
    identifies_rows,
    numbered_key,
    sequence_columns,
)
from jobs.restore.tables import sequences
from jobs.restore.tables.journal import SequencePosition
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.wal.sequences import Start

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_WAL_BYTES = 4 * 2**30  # This much WAL is searched for sequences that went back.
EARLIER_WAL_BYTES = 32 * 2**20  # It starts before the source's time, as setval() acts before its commit.
ALL_KEYS = -(2**63)
# A restore creates a table's indexes after it has loaded the rows. Unlike pg_class, pg_depend keeps its xmin.
AGE_OF_INDEXES = """
SELECT max(age(d.xmin)) FROM pg_index
JOIN pg_depend d ON (classid, objid) = ('pg_class'::regclass, indexrelid) WHERE indrelid = %s::oid
"""
SEQUENCE_FILES = "SELECT unnest(ARRAY[oid, relfilenode])::bigint FROM pg_class WHERE relkind = 'S'"


class Restored(Enum):
    """The state with which a target was last replaced, if at all, in relation to the source."""

    EARLIER = auto()  # Its keys mean the same as the source's, but it may lack some.
    LATER = auto()  # It has issued all of the source's keys.
    DIVERGED = auto()  # It may be from after another replacement, so that any of its rows can be a stranger.


@dataclass
class KeyHistory:
    """The evidence about the target since the source's time.

    - `truncated` are the tables that were emptied.
    - `starts` has what the WAL shows of the sequences, by filenode. It is None if the source is a backup.
    - `advised` are the statements with which previews have since asked the user to advance sequences.
    - `period_end` is set for a period with a fixed end, if `starts` is complete.
    - `old_keys` is set for transactions, and has the highest key of their old rows, by sequence.
    """

    target: Identifiers
    truncated: Collection[RelationKey] = ()
    starts: Mapping[int, list[Start]] | None = None
    advised: Collection[str] = ()
    period_end: datetime | None = None
    old_keys: Mapping[RelationKey, int] | None = None
    restored: Restored = Restored.EARLIER
    source: Identifiers = field(default_factory=Identifiers)
    _decided: dict[int, ReissuedKeys] = field(default_factory=dict)
    _merely_behind: dict[int, int] = field(default_factory=dict)  # the sequence's position, by table

    def _is_replaced(self, live: Description) -> bool:
        pairs = [
            (self.source.server, self.target.server),
            (self.source.database, self.target.database),
            (self.source.tables.get(live.name), live.table.oid),
        ]
        differs = any(then and now and then != now for then, now in pairs)
        return differs and self.restored is not Restored.LATER

    def was_reset(
        self,
        session: Session,
        live: Description,
        parts: Collection[RelationKey],
        old_rows: str,
        went_back: Mapping[RelationKey, int],
        *,
        only_ids: bool = False,
    ) -> bool:
        """Return whether one of a table's `parts` was truncated, or its sequence went back behind an old key.

        With `only_ids`, a sequence in a key such as (year, number) does not count.
        """
        if any(key in self.truncated for key in parts):
            return True
        numbers = {one.name for one in live.columns if one.name in live.key and one.base_type in INTEGER_BITS}
        for column in sequence_columns(session, live.table.oid):
            if column.name not in numbers or column.sequence not in went_back:
                continue
            if only_ids and not identifies_rows(session, live, column.name):
                continue
            # A restore sets sequences back too, but the rows that it brought are still the same ones.
            if self._is_replaced(live) and (self._lowest_position(session, live, column, None) or 0) > 0:
                continue
            # A recovered sequence is up to 32 ahead, so the later one may only seem to have gone back.
            if _has_key_beyond(session, old_rows, column, went_back[column.sequence]):
                return True
        return False

    def reissued(
        self, session: Session, live: Description, positions: Iterable[SequencePosition], old_rows: str = ""
    ) -> ReissuedKeys | None:
        """Return the table's keys that may have been issued again, given the source's `positions`.

        `old_rows` is a subquery with the source's rows, if they are at hand. They can clear a suspicion.
        """
        oid = live.table.oid
        key = numbered_key(session, live)
        if key is None:
            return None
        if oid not in self._decided:
            highest = _highest_position(positions, key)
            was_truncated = live.table.key in self.truncated
            after = ALL_KEYS if was_truncated else self._lowest_position(session, live, key, highest)
            if after is None or (highest is not None and after >= highest):
                return None
            if not (was_truncated or self._is_replaced(live)) and _restarts_on_purpose(session, live, key):
                return None
            self._decided[oid] = ReissuedKeys(oid, after, was_truncated)
        # setval(max(id)) may only have closed a gap.
        position = self._merely_behind.get(oid)
        if old_rows and position is not None and not _has_key_beyond(session, old_rows, key, position):
            return None
        return self._decided[oid]

    def doubt(
        self, session: Session, live: Description, key: SequenceColumn, after: int
    ) -> ReissuedKeys | None:
        """Record that the keys `after` a position are in doubt, unless their numbers are meant to repeat."""
        if _restarts_on_purpose(session, live, key):
            return None
        return self._decided.setdefault(
            live.table.oid, ReissuedKeys(live.table.oid, after, was_truncated=False)
        )

    def may_have_gone_back(
        self, session: Session, live: Description, key: SequenceColumn, position: int
    ) -> bool:
        lowest = self._lowest_position(session, live, key, position)
        return self._is_replaced(live) or lowest is not None

    def is_position_reliable(self, key: SequenceColumn, positions: Iterable[SequencePosition]) -> bool:
        """Return whether the source has a position under this name that no open transaction set."""
        starts = (self.starts or {}).get(key.filenode, [])
        return _highest_position(positions, key) is not None and not any(one.was_open for one in starts)

    def went_back_after_period(
        self, session: Session, live: Description, positions: Iterable[SequencePosition]
    ) -> bool:
        """Return whether the WAL shows that the `reissued` keys were not issued again within the period."""
        key = numbered_key(session, live)
        end = self.period_end
        if end is None or key is None or self._is_replaced(live) or live.table.key in self.truncated:
            return False
        highest = _highest_position(positions, key)
        starts = self._starts_of(session, live, key)
        in_period = [one for one in starts if one.next_commit_at and one.next_commit_at <= end]
        lowest = _lowest_used(in_period, key)
        return highest is not None and (lowest is None or lowest >= highest)

    def _starts_of(self, session: Session, live: Description, key: SequenceColumn) -> list[Start]:
        """Return the positions from which the WAL shows that a sequence may have gone on."""
        # The first nextval() after a start is logged, so a file's last start was not used before it was left.
        found = [one for one in self._earlier_starts(session, live, key) if one.following is not None]
        found += (self.starts or {}).get(key.filenode, [])
        if self.old_keys is None:
            return found
        # A transaction's own inserts move the sequence on from there. Only setval() goes behind an old key.
        old_key = self.old_keys.get(key.sequence, ALL_KEYS)
        return [one for one in found if not one.may_be_nextval or one.value < old_key]

    def _earlier_starts(self, session: Session, live: Description, key: SequenceColumn) -> list[Start]:
        """Return the starts in the files that a sequence may have left. The first has its OID as its number.

        Most forms of ALTER SEQUENCE give it a file with a higher number, and nothing records which one it
        left. So each file in between counts as its own, unless it belongs to another sequence. If it is new,
        as after a change from serial to identity, each older file may be that of its predecessor.
        """
        starts = self.starts or {}
        found = list(starts.get(key.oid, []))
        oldest = key.oid
        if _was_created_since(found) and not self._is_replaced(live):
            oldest = 0
        if between := {file for file in starts if oldest < file < key.filenode}:
            for file in between - {file for (file,) in session.execute(SEQUENCE_FILES)}:
                found += [one for one in starts[file] if one.next_commit_at]
        return found

    def _lowest_position(
        self, session: Session, live: Description, key: SequenceColumn, highest: int | None
    ) -> int | None:
        """Return the lowest position that the sequence may have had since, or None without any evidence."""
        first_file = (self.starts or {}).get(key.oid, [])
        logged = _lowest_used(self._starts_of(session, live, key), key)
        if self._is_replaced(live):
            if self.restored is Restored.DIVERGED:
                return ALL_KEYS
            shows_creation = bool(first_file) and not first_file[0].is_called
            return logged if shows_creation else _last_restored_key(session, live, key)
        if highest is None:
            return None
        if logged is not None and logged < highest:
            return logged
        if any(is_advanced_by(statement, key.sequence) for statement in self.advised):
            return ALL_KEYS
        # A recovered sequence has the position that was last logged, which is ahead.
        margin = 0 if self.starts is None else key.margin
        for now in sequences.current_positions(session, [SequencePosition(key.sequence, highest, True)]):
            if now.value < highest - margin:
                self._merely_behind[live.table.oid] = now.value
                return ALL_KEYS
        return None


def went_back(
    earlier: Iterable[SequencePosition], later: Iterable[SequencePosition]
) -> dict[RelationKey, int]:
    """Return the later position of each sequence that is behind its earlier one."""
    before = {position.key: position.value for position in earlier}
    return {one.key: one.value for one in later if one.value < before.get(one.key, one.value)}


def lost_most_rows(missing: int, same: int, different: int) -> bool:
    """Return whether most old rows are gone, and most of those that seem to remain have other values."""
    return missing > same + different and different > same


def _highest_position(positions: Iterable[SequencePosition], key: SequenceColumn) -> int | None:
    return max((one.value for one in positions if one.key == key.sequence), default=None)


def _was_created_since(first_file: Iterable[Start]) -> bool:
    return any(one.next_commit_at and not one.is_called for one in first_file)


def _has_key_beyond(session: Session, rows: str, key: SequenceColumn, position: int) -> bool:
    query = f"SELECT FROM {rows} AS old WHERE {key.number('old')} > {position} LIMIT 1"
    return bool(session.execute(query.encode()).rowcount)


def _restarts_on_purpose(session: Session, live: Description, key: SequenceColumn) -> bool:
    try:
        with session.transaction():
            return not identifies_rows(session, live, key.name)
    except (errors.InsufficientPrivilege, errors.ReadOnlySqlTransaction):  # Row security hides the rows.
        return False


def _lowest_used(starts: Sequence[Start], key: SequenceColumn) -> int | None:
    """A restore creates a sequence and then sets it, so a start that issued no number does not count."""
    positions = []
    for start in starts:
        after_nextval = start.value + key.margin - key.increment
        if start.is_called:
            positions.append(start.value)
        elif start.following in (None, after_nextval):
            positions.append(start.value - 1)
    return min(positions, default=None)


def _last_restored_key(session: Session, live: Description, key: SequenceColumn) -> int:
    """Return the highest key among the rows that a restore loaded, and that nobody has written since."""
    ((age,),) = session.execute(AGE_OF_INDEXES, [live.table.oid])
    query = f"SELECT max({key.number('l')}) FROM {live.source} l WHERE age(l.xmin) >= {age}"
    try:
        with session.transaction():
            ((highest,),) = session.execute(query.encode())
    except errors.InsufficientPrivilege:  # Row security causes this too.
        return ALL_KEYS
    return ALL_KEYS if highest is None else int(highest)
