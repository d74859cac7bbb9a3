"""Collect the facts about a table's keys, which `verdict` judges."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime

from psycopg import errors

from jobs.repair.engine.keys.key_sequences import is_advanced_by
from jobs.repair.engine.model.changes import Changes, Identifiers, ReissuedKeys
from jobs.repair.engine.tables.catalog import Description, describe_all, quoted
from jobs.repair.engine.tables.column_types import INTEGER_BITS
from jobs.repair.engine.tables.key_columns import (
    SequenceColumn,
    identifies_rows,
    numbered_among,
    numbered_key,
    sequence_columns_by_table,
)
from jobs.repair.engine.tables.partitions import rows_by_table
from jobs.repair.keys.old_keys import OldKeys
from jobs.repair.keys.sequence_log import SequenceLog, SetBack
from jobs.repair.keys.truncations import Restored
from jobs.repair.keys.verdict import ALL_KEYS, Facts, Range, Reason, Verdict, highest_position, passed_numbers
from jobs.target.tables import sequences
from jobs.target.tables.journal import SequencePosition
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.wal.sequences import LOGGED_AHEAD
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and the only values are numbers

# A set-back issues the newest keys again. Only a reference to one of these is worth reading their table.
SET_BACK_KEYS = 100
# A restore creates a table's indexes after it has loaded the rows. Unlike pg_class, pg_depend keeps its xmin.
AGE_OF_INDEXES = """
SELECT max(age(d.xmin)) FROM pg_index
JOIN pg_depend d ON (classid, objid) = ('pg_class'::regclass, indexrelid) WHERE indrelid = %s::oid
"""
FILENODES = "SELECT relfilenode::bigint FROM pg_class WHERE oid = member"


class _Source:
    """The parts of `Changes` that each table's facts need, in a form that is quick to look up."""

    def __init__(self, changes: Changes) -> None:
        self.identifiers = changes.source
        self.positions = by_sequence(changes.sequences)
        self.estimates = by_sequence(changes.estimated)
        self.xids = set(changes.xids)


@dataclass
class KeyHistory:
    """The events in the target since the source's time.

    `truncated` are the tables that were emptied, and `advised` are the statements with which previews have
    asked the user to advance sequences. `period_end` is set for a period with a fixed end.
    """

    target: Identifiers
    log: SequenceLog
    truncated: Collection[RelationKey] = ()
    restored: Restored = Restored.EARLIER
    advised: Collection[str] = ()
    period_end: datetime | None = None
    _collected: dict[int, Facts] = field(default_factory=dict)

    def facts_with_source(
        self,
        session: Session,
        live: Description,
        changes: Changes,
        old_rows: str,
        parts: Collection[RelationKey],
        later: Collection[SequencePosition] | None = None,
    ) -> Facts:
        """Return the facts for a table with these partitions, whose source has the rows `old_rows`.

        For a period, `later` are the positions at its end, and later events are left out.
        """
        facts = Facts()
        if key := numbered_key(session, live):
            now = sequences.last_issued(session, [key.sequence]).get(key.sequence)
            if later is not None:
                now = position_in(later, key)
            facts = self._collected.get(live.table.oid) or self._facts(
                session, live, key, _Source(changes), now, ends_with_period=later is not None
            )
            position = position_in(changes.sequences, key)
            if position is not None and facts.shows_numbers:
                highest = f"SELECT max({key.number('l')}) FROM {old_rows} l WHERE {is_issued(key, position)}"
                facts = replace(facts, source_key=min(_number(session, highest), position))
        return replace(facts, has_truncated_partition=any(part in self.truncated for part in parts))

    def facts_with_changes(
        self, session: Session, tables: Sequence[Table], old: OldKeys
    ) -> Iterator[tuple[Description, Facts]]:
        """Yield the facts for changed tables, or for their parents, with the keys in the old rows."""
        described = describe_all(session, tables)
        columns = sequence_columns_by_table(session, list(described))
        keys = {oid: numbered_among(live, columns[oid]) for oid, live in described.items()}
        positions = sequences.last_issued(session, [key.sequence for key in keys.values() if key])
        filenodes = rows_by_table(session, FILENODES, described)
        source = _Source(old.changes)
        for oid, live in described.items():
            if key := keys[oid]:
                facts = self._facts(session, live, key, source, positions.get(key.sequence))
                files = [filenode for (filenode,) in filenodes[oid]]
                yield live, self._with_old_keys(session, live, key, facts, old, files, source.xids)
            else:
                yield live, Facts()

    def _with_old_keys(
        self,
        session: Session,
        live: Description,
        key: SequenceColumn,
        facts: Facts,
        old: OldKeys,
        files: list[int],
        xids: set[int],
    ) -> Facts:
        if facts.shows_numbers:
            set_backs = self.log.set_backs(session, key, is_restored=facts.restored_to is not None)
            facts = replace(facts, old_keys=_relevant_keys(old, live, key, facts, set_backs))
        passed = passed_numbers(facts)
        if recent := {number for number in facts.old_keys if number in passed}:
            deleted = old.deleted_among(live.table.oid, key, recent)
            has_signs = self.log.was_set_ahead(key) or _has_suspect_row(session, live, key, deleted)
            has_signs = has_signs or self._may_have_lost(session, live, key, recent, files, xids)
            facts = replace(facts, has_signs_of_import=has_signs)
        if self.log.is_backup and (self.log.error or not self.log.reaches_back):
            position = facts.then.highest
            newest = range(position - SET_BACK_KEYS * key.increment + 1, position + 1)
            parents = {number for number in old.parents(live.table.oid, key) if number in newest}
            facts = replace(facts, may_hide_set_back=_has_live_row(session, live, key, parents))
        self._collected[live.table.oid] = facts  # If the table is read for its digests, these facts hold.
        return facts

    def _may_have_lost(
        self,
        session: Session,
        live: Description,
        key: SequenceColumn,
        numbers: set[int],
        files: list[int],
        xids: set[int],
    ) -> bool:
        """Return whether a row with one of these keys may have been deleted by others, and then replaced."""
        if {self.log.deleters[file] for file in files if file in self.log.deleters} <= xids:
            return False
        # The insert may be in WAL that was not read.
        if self.log.is_complete and not self.log.has_insert_after_delete(files):
            return False
        is_later = f"age(l.xmin) < age('{min(xids)}'::xid)" if xids else "true"
        return _has_live_row(session, live, key, numbers, is_later)

    def is_replaced(self, table: Table, source: Identifiers) -> bool:
        pairs = [
            (source.server, self.target.server),
            (source.database, self.target.database),
            (source.tables.get(qualified_name(table.key)), table.oid),
        ]
        differs = any(then and now and then != now for then, now in pairs)
        return differs and self.restored is not Restored.LATER

    def _facts(
        self,
        session: Session,
        live: Description,
        key: SequenceColumn,
        source: _Source,
        now: int | None,
        *,
        ends_with_period: bool = False,
    ) -> Facts:
        """Return the facts that need none of the source's rows. `now` is the sequence's last position."""
        is_replaced = self.is_replaced(live.table, source.identifiers)
        facts = self._positions(session, key, source, now, is_replaced=is_replaced)
        set_backs = self.log.set_backs(session, key, is_restored=is_replaced)
        if is_replaced:
            position = source.positions.get(key.sequence)
            facts = replace(
                facts, restored_to=self._restored_position(session, live, key, set_backs, position)
            )
        if ends_with_period and self.period_end:
            set_backs = {one for one in set_backs if not one.time or one.time <= self.period_end}
        types = {column.name: column.base_type for column in live.columns}
        return replace(
            facts,
            was_truncated=live.table.key in self.truncated,
            set_backs=[one.position for one in set_backs],
            was_advised=any(is_advanced_by(statement, key.sequence) for statement in self.advised),
            numbers_repeat=_numbers_repeat(session, live, key),
            is_integer=types[key.name] in INTEGER_BITS,
        )

    def _positions(
        self, session: Session, key: SequenceColumn, source: _Source, now: int | None, *, is_replaced: bool
    ) -> Facts:
        """Return the facts about a sequence's positions. `now` is None if it is unreadable."""
        facts = Facts(
            now=key.maximum if now is None else now,
            ever_passed=None,
            increment=key.increment,
            has_gap=not (self.log.is_complete and key.is_logged),
            shows_numbers=_shows_its_number(session, key, now or 1),
        )
        then = Range(facts.now, facts.now)
        estimate = source.estimates.get(key.sequence)
        position = source.positions.get(key.sequence) if estimate is None else estimate
        if position is not None:
            facts = replace(facts, ever_passed=self.log.ever_passed(key, position))
        # An estimate shows only that the sequence had not gone back by a preview, which matters in a gap.
        if position is not None and (estimate is None or facts.has_gap):
            then = Range(self.log.lowest_position(key, position), position)
            facts = replace(facts, source_key=then.lowest if facts.shows_numbers else then.highest)
        if now is None:  # Nothing shows which numbers it has passed since.
            then = Range(facts.now, facts.now)
        elif not is_replaced:
            then = self.log.narrow(key, then, now, is_known=position is not None and estimate is None)
        return replace(facts, then=then)

    def _restored_position(
        self,
        session: Session,
        live: Description,
        key: SequenceColumn,
        set_backs: Collection[SetBack],
        position: int | None,
    ) -> int:
        if self.restored is Restored.DIVERGED:
            return ALL_KEYS
        if self.log.shows_creation(key):
            return min((one.position for one in set_backs), default=ALL_KEYS)
        # The sequence had passed the rows that the restore loaded, and that nobody has written since.
        ((age,),) = session.execute(AGE_OF_INDEXES, [live.table.oid])
        is_loaded = f"age(l.xmin) >= {age} AND {is_issued(key, position)}"
        return _number(session, f"SELECT max({key.number('l')}) FROM {live.source} l WHERE {is_loaded}")


def keys_in_doubt(live: Description, verdict: Verdict) -> ReissuedKeys | None:
    """Return a verdict's doubt in the form that `Changes` stores."""
    if verdict.doubt is None:
        return None
    reason, after = verdict.doubt
    was_truncated = reason is Reason.TRUNCATED
    text = reason.value.format(live.name)
    return ReissuedKeys(
        live.table.oid,
        after,
        was_truncated,
        text,
        reached=verdict.reached,
        needs_difference=reason is Reason.UNSEEN,
    )


def by_sequence(positions: Sequence[SequencePosition]) -> dict[RelationKey, int]:
    """Return `position_in` for all sequences."""
    return {one.key: one.last_issued for one in reversed(positions)}


def position_in(positions: Collection[SequencePosition], key: SequenceColumn) -> int | None:
    return next((one.last_issued for one in positions if one.key == key.sequence), None)


def is_issued(key: SequenceColumn, position: int | None) -> str:
    """Return the condition that the row l has no manual key beyond the sequence's `position`."""
    if position is None or not key.is_plain:
        return "true"
    return f"{key.number('l')} <= {position}"


def _relevant_keys(
    old: OldKeys, live: Description, key: SequenceColumn, facts: Facts, set_backs: Collection[SetBack]
) -> set[int]:
    """Return the old keys that can decide the verdict. There may be millions of others."""
    oid = live.table.oid
    passed = passed_numbers(facts)
    limit = highest_position(facts)
    found = set()
    highest = highest_passed = ALL_KEYS
    for _, number in old.numbers(oid, key, "old"):
        highest = max(highest, number)
        if number <= limit:
            highest_passed = max(highest_passed, number)
        if number in passed:
            found.add(number)
    # If a set's commit sees a key only after the sequence has gone on from a setval(), that key is just new.
    for lsn, number in old.numbers(oid, key, "own_old"):
        if not highest_passed < number <= limit:
            continue
        if facts.restored_to is not None or any(one.endangers(number, lsn) for one in set_backs):
            highest_passed = number
    if old.lacks_column(oid, key):
        found.add(facts.then.highest)
    return found | {highest, highest_passed}


def _number(session: Session, query: str) -> int:
    """Return a query's one number, or `ALL_KEYS` if there is none."""
    try:
        with session.transaction():
            ((number,),) = session.execute(query.encode())
    except errors.InsufficientPrivilege:  # Row security causes this too.
        return ALL_KEYS
    return ALL_KEYS if number is None else int(number)


def _numbers_repeat(session: Session, live: Description, key: SequenceColumn) -> bool:
    if live.key == [key.name]:
        return False
    try:
        with session.transaction(force_rollback=True):  # This releases the lock for lifting row security.
            return not identifies_rows(session, live, key.name)
    except errors.InsufficientPrivilege, errors.ReadOnlySqlTransaction:  # Row security hides the rows.
        return False


def _shows_its_number(session: Session, key: SequenceColumn, number: int) -> bool:
    """Return whether a key has its sequence's number, as INV-42 does, unlike a hash. In doubt, it has."""
    if not key.is_formula:
        return True
    value = f"SELECT {key.formula(str(number))} AS {quote_identifier(key.name)}"
    query = f"SELECT FROM ({value}) v WHERE {key.number('v')} = {number}"
    try:
        with session.transaction():
            return bool(session.execute(query.encode()).rowcount)
    except errors.DataError, errors.ProgrammingError, errors.InternalError:
        return True


def _has_live_row(
    session: Session, live: Description, key: SequenceColumn, numbers: set[int], condition: str = "true"
) -> bool:
    has_key = f"{key.number('l')} = ANY (ARRAY{sorted(numbers)}::bigint[])"
    query = f"SELECT count(*) FROM {live.source} l WHERE {has_key} AND {condition}"
    return bool(numbers) and _number(session, query) > 0


def _has_suspect_row(session: Session, live: Description, key: SequenceColumn, deleted: set[int]) -> bool:
    """Return whether a `deleted` key is in use again, or the sequence is about to run into other rows."""
    if not key.is_plain or key.name != live.key[0]:  # No index would find them.
        return False
    # The statement reads the sequence after it has taken its snapshot, so no new row seems to be ahead.
    position = f"(SELECT last_value FROM {quoted(key.sequence)})"
    ahead = f"SELECT {position} + step * {key.increment} FROM generate_series(1, {LOGGED_AHEAD}) step"
    suspects = f"ARRAY{sorted(deleted)}::bigint[] || ARRAY({ahead})"
    query = f"SELECT count(*) FROM {live.source} l WHERE {key.number('l')} = ANY ({suspects})"
    return _number(session, query) > 0
