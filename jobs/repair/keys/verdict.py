"""Decide from facts whether a table's keys may name other rows than they did in a repair's source.

Two states cannot tell an edited row from a new one that has taken its key, so this needs evidence.
`key_history` collects it as `Facts`, `judge` decides, and `jobs.repair.engine.keys` has the effects.

Which keys are in doubt
-----------------------

An "old key" is one that the repair's old rows have or refer to. If several rows of this table apply, the one
that doubts the most keys wins. Rows 8 to 11 count only if no earlier row applies.

==  ======================================================================  ================================
    Evidence                                                                Keys in doubt
==  ======================================================================  ================================
1   The table was truncated.                                                All
2   The database was replaced by one whose sequence was below an old key,   Above that position
    or below the source's highest key, or that key is unknown.
3   The sequence was set to a position below the source's highest key, or   Above that position
    below an old key that it may ever have passed.
4   A preview advised advancing the sequence, so it was behind then.        All
5   The sequence is below the source's highest key and below its position   All
    in the source.
6   The facts have a gap, it is unknown how far the sequence had come, and  All
    an old key is ahead of it.
7   The sequence has since reached an old key that it had not issued,       Above its position in the source
    such as an imported one.
8   The WAL leaves open whether it reached an old key before or after the   Above its position in the source
    source, and there are signs of an import.
9   No WAL could show a set-back, and a returning row refers to one of the  The newest, if their rows have
    newest keys in a backup.                                                little in common
10  An old key is ahead of the sequence, which may reach it during the job. Above its present position
11  Anything else, such as a setval() that only closed a gap.               None
==  ======================================================================  ================================

- If the numbers are meant to repeat, rows 3 to 10 do not apply.
- If the database was replaced, rows 4 to 6 do not apply.
- If a known set-back is at or below the present position, rows 5 and 6 do not apply.

Except in row 1, a key is in doubt only once the sequence has reached it. If row 3 applies more than once, the
sequence may have reached all that it ever passed. If the keys do not show their numbers, any doubt covers all
of them. A live row with a key in doubt is still the old row if their identifying columns agree.

Whether the table was reset
---------------------------

This is a stricter verdict, for which the source's rows must be at hand. In a table that was reset, every live
row that differs from the old row with its key counts as another row.

- The table or one of its partitions was truncated.
- Or its sequence is now below the source's highest key, which is an integer. The sequence must really have
  gone back, unless the facts have a gap. That does not count if a restore brought the sequence and rows, or
  if only columns are restored and the numbers are meant to repeat.
- A table that `lost_most_rows` is treated in the same way.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from enum import Enum
from typing import NamedTuple

ALL_KEYS = -(2**63)
NO_LIMIT = 2**63 - 1
NEWEST_KEYS = 10_000


class Reason(Enum):
    """Why keys are in doubt. The preview prints the value, with the table's name."""

    TRUNCATED = "{} was emptied"
    REPLACED = "{} was replaced by a restore"
    SET_BACK = "the sequence of {} was set back"
    BEHIND = "the sequence of {} is or was behind its old keys"
    OVERTAKEN = "the sequence of {} has reached keys that it had not issued, such as imported ones"
    UNSEEN = "rows of {} have other values than in the source, and its sequence may have been set back"
    AHEAD = "the sequence of {} may reach a manual key during the job"


class Range(NamedTuple):
    lowest: int
    highest: int


UNUSED = Range(0, 0)


@dataclass(frozen=True)
class Facts:
    """What is known of one table and its key's sequence. A position is the last number that was issued."""

    # A dump has the exact position in the source, but the WAL records only every 33rd number.
    then: Range = UNUSED
    now: int = 0
    # The highest position that the sequence is known to have had before now, or None if it may be any.
    ever_passed: int | None = 0
    increment: int = 1
    # The source's highest key, apart from manual ones. Without its rows, this is its lowest position.
    source_key: int | None = None
    old_keys: Collection[int] = ()

    # Events since the source. `set_backs` has a position for each restart or setval() in the WAL.
    was_truncated: bool = False
    has_truncated_partition: bool = False
    restored_to: int | None = None
    set_backs: Sequence[int] = ()
    was_advised: bool = False
    # Events may be missing, as the source is a backup, the WAL is incomplete, or the sequence is unlogged.
    has_gap: bool = False

    # A deleted key is in use again, rows are just ahead of the sequence, someone has set it ahead, or the
    # table has lost a row since, and an old key's row was written since.
    has_signs_of_import: bool = False
    may_hide_set_back: bool = False  # as in row 9
    numbers_repeat: bool = False  # as in the key (year, number)
    shows_numbers: bool = True  # as 42 and INV-42 do, unlike 42/2027 or a hash
    is_integer: bool = True
    restores_columns: bool = False


class Doubt(NamedTuple):
    """The keys `after` a position are in doubt."""

    reason: Reason
    after: int


class Verdict(NamedTuple):
    """The `doubt` holds for the keys that the sequence has `reached`, and for those that it reaches later."""

    doubt: Doubt | None
    reached: int
    is_reset: bool


def judge(facts: Facts) -> Verdict:
    """Return the verdict that the module's docstring describes."""
    doubt = min(_doubts(facts), key=lambda one: one.after, default=None)
    if doubt is None and not facts.numbers_repeat:
        doubt = _slight_doubt(facts)
    reached = facts.now
    if len(_harmful_set_backs(facts)) > 1:
        reached = highest_position(facts)
    if doubt and not facts.shows_numbers:
        doubt = Doubt(doubt.reason, ALL_KEYS)
        reached = NO_LIMIT
    return Verdict(doubt, reached, _is_reset(facts))


def lost_most_rows(missing: int, same: int, different: int) -> bool:
    """Return whether most old rows are gone, and most of those that seem to remain have other values."""
    return missing > same + different and different > same


def highest_position(facts: Facts) -> int:
    """Return the highest number that the sequence may ever have issued."""
    if facts.ever_passed is None:
        return NO_LIMIT
    return max(facts.ever_passed, facts.now)


def passed_numbers(facts: Facts) -> range:
    """Return the numbers that the sequence may have issued since the source, if it never went back."""
    return range(facts.now, facts.then.lowest, -facts.increment)


def _doubts(facts: Facts) -> Iterator[Doubt]:
    """Yield the doubts from rows 1 to 7."""
    if facts.was_truncated:
        yield Doubt(Reason.TRUNCATED, ALL_KEYS)
    if facts.restored_to is not None and _may_lack_keys(facts, facts.restored_to):
        yield Doubt(Reason.REPLACED, facts.restored_to)
    if facts.numbers_repeat:
        return
    for position in _harmful_set_backs(facts):
        yield Doubt(Reason.SET_BACK, position)
    if facts.restored_to is None and _went_back_unseen(facts):
        yield Doubt(Reason.BEHIND, ALL_KEYS)
    passed = passed_numbers(facts)
    if any(key in passed and key > facts.then.highest for key in facts.old_keys):
        yield Doubt(Reason.OVERTAKEN, facts.then.lowest)


def _slight_doubt(facts: Facts) -> Doubt | None:
    """Return the doubt from row 8, 9 or 10."""
    passed = passed_numbers(facts)
    # Nearly always, these are just the newest keys in the source.
    if facts.has_signs_of_import and any(key in passed for key in facts.old_keys):
        return Doubt(Reason.OVERTAKEN, facts.then.lowest)
    if facts.may_hide_set_back:
        return Doubt(Reason.UNSEEN, facts.then.lowest - NEWEST_KEYS * facts.increment)
    if _has_old_key_ahead(facts):
        return Doubt(Reason.AHEAD, facts.now)
    return None


def _may_lack_keys(facts: Facts, restored_to: int) -> bool:
    if facts.source_key is None:
        return True
    return restored_to < max([facts.source_key, *facts.old_keys])


def _harmful_set_backs(facts: Facts) -> list[int]:
    """Return the set-backs of row 3. A manual key that the sequence never passed makes none harmful."""
    limit = highest_position(facts)
    keys = [key for key in facts.old_keys if key <= limit]
    if facts.source_key is not None:
        keys.append(facts.source_key)
    highest_key = max(keys, default=ALL_KEYS)
    return [position for position in facts.set_backs if position < highest_key]


def _went_back_unseen(facts: Facts) -> bool:
    """Return whether one of rows 4 to 6 applies, so that the sequence may have been at any position."""
    if facts.was_advised:
        return True
    if _is_explained(facts):
        return False
    if _is_below_source_key(facts) and facts.now < facts.then.lowest:
        return True
    return facts.has_gap and facts.ever_passed is None and _has_old_key_ahead(facts)


def _is_reset(facts: Facts) -> bool:
    if facts.was_truncated or facts.has_truncated_partition:
        return True
    if not (facts.is_integer and _is_below_source_key(facts)):
        return False
    if facts.restores_columns and facts.numbers_repeat:
        return False
    # A restore sets sequences back too, but the rows that it brought are still the same ones.
    if facts.restored_to is not None and facts.restored_to > 0:
        return False
    # Otherwise the source's highest key is a manual one among the numbers that the WAL logged ahead.
    return facts.has_gap or _is_explained(facts) or facts.now < facts.then.lowest


def _is_explained(facts: Facts) -> bool:
    """Return whether the sequence can have come to its present position from a known set-back."""
    return any(position <= facts.now for position in facts.set_backs)


def _is_below_source_key(facts: Facts) -> bool:
    return facts.source_key is not None and facts.now < facts.source_key


def _has_old_key_ahead(facts: Facts) -> bool:
    return any(key > facts.now for key in facts.old_keys)
