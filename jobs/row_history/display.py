"""The parts of a row history that the command and the page show in the same way."""

from __future__ import annotations

from collections import Counter
from collections.abc import Hashable, Iterable
from dataclasses import dataclass, field, replace
from itertools import chain
from os.path import commonprefix

from jobs.pitr.transactions.summary import VERBS
from jobs.repair.engine.model.secret_values import SecretMask
from jobs.row_history.result import Entry, Gap, History, RowChange
from pgbr.util.text import format_names, join_names, pluralize

MAX_CHARS, CONTEXT_CHARS = 120, 20
MIN_REPEATS = 3  # Two may be a mistake and an attempt to correct it.
MAX_UNFOLDED_GAPS = 2


@dataclass(frozen=True)
class Excerpt:
    """A value, or the part of it that is shown. `text` is None for NULL, and if the value `is_unread`."""

    text: str | None = field(repr=False)
    is_cut_before: bool = False
    is_cut_after: bool = False
    is_unread: bool = False

    @property
    def with_marks(self) -> str:
        return f"{'…' if self.is_cut_before else ''}{self.text}{'…' if self.is_cut_after else ''}"


def excerpt(value: str | None, difference: int = 0) -> Excerpt:
    """Cut a long value so that the character at the position `difference` is shown."""
    if value is None or len(value) <= MAX_CHARS:
        return Excerpt(value)
    start = max(0, difference - CONTEXT_CHARS)
    end = start + MAX_CHARS
    return Excerpt(value[start:end], is_cut_before=start > 0, is_cut_after=end < len(value))


def changed_values(change: RowChange) -> list[tuple[str, list[Excerpt]]]:
    """Return each column with its old and new value, or with its only value if the row came or went."""
    sides = [side for side in (change.old, change.new) if side is not None]
    found = []
    for name in dict.fromkeys([*(change.old or ()), *(change.new or ()), *change.unread]):
        difference = 0
        if change.kind == "updated":
            difference = len(commonprefix([side.get(name) or "" for side in sides]))  # noqa: RUF071  # not paths
        elif name in change.key:
            continue
        values = []
        for side in sides:
            values.append(excerpt(side[name], difference) if name in side else Excerpt(None, is_unread=True))
        found.append((name, values))
    return found


def masked(history: History) -> History:
    """Return a history with placeholders for its password hashes and tokens."""
    mask = SecretMask()

    def masked_entry(entry: Entry) -> Entry:
        return replace(entry, changes=[_masked_change(change, mask) for change in entry.changes])

    entries = list(map(masked_entry, history.entries))
    return replace(history, entries=entries, inserted=list(map(masked_entry, history.inserted)))


def _masked_change(change: RowChange, mask: SecretMask) -> RowChange:
    table = change.table
    old = change.old and mask.values(table, change.old)
    new = change.new and mask.values(table, change.new)
    key, labels = mask.values(table, change.key), mask.values(table, change.labels)
    for whole, shown in ((change.old, old), (change.new, new)):
        for name in labels:
            # A label can be the middle of a long value, where the form of a secret no longer shows.
            if whole and shown and whole.get(name) != shown.get(name):
                labels[name] = excerpt(shown[name]).with_marks
    return replace(change, key=key, old=old, new=new, labels=labels)


def shown_changes(entry: Entry, *, is_search: bool) -> list[RowChange]:
    """Return a transaction's changes in the order in which a page shows them."""
    return sorted(entry.changes, key=_rank) if is_search else entry.changes


def _rank(change: RowChange) -> tuple[bool, bool, int]:
    """Most rows are folded, so deleted ones with a short title come first, and unchanged ones last."""
    return not change.old, change.kind != "deleted", sum(map(len, change.labels.values()))


def fold_repeats(entries: Iterable[Entry]) -> list[list[Entry]]:
    """Return the lines of a search. Transactions that repeat one change share the line of the newest."""
    entries = list(entries)
    shapes = [_shape_of(entry) for entry in entries]
    counts = Counter(shapes)
    lines: dict[object, list[Entry]] = {}
    for entry, shape in zip(entries, shapes, strict=True):
        is_repeat = shape is not None and counts[shape] >= MIN_REPEATS
        lines.setdefault(shape if is_repeat else entry.transaction, []).append(entry)
    return list(lines.values())


def _shape_of(entry: Entry) -> Hashable | None:
    """Return the rows and columns that a transaction updated, and its tables. None keeps it apart."""
    is_listed = len(entry.changes) == sum(entry.counts.values())
    if entry.by_pgbr or entry.reverted_by or entry.altered_tables or not is_listed:
        return None
    updates = set()
    for change in entry.changes:
        if change.kind != "updated":
            return None
        columns = frozenset([*(change.new or ()), *change.unread])
        updates.add((change.table, tuple(change.key.items()), columns))
    # The counts of routine transactions vary, but one that writes ten times as many rows stands out.
    sizes: set[tuple[str, str, int]] = set()
    for table in entry.tables:
        sizes.update((table["name"], verb, len(str(table[verb]))) for verb in VERBS if table[verb])
    return frozenset(updates), frozenset(sizes)


def describe_repeats(line: list[Entry]) -> str:
    """Return a phrase such as "80 transactions updated write_date and write_uid of the same row"."""
    columns: set[str] = set()
    rows = set()
    for change in line[0].changes:
        columns.update(change.new or (), change.unread)
        rows.add((change.table, *change.key.items()))
    what = f"updated {format_names(columns)} of" if columns else "saved, without a change,"
    return f"{pluralize(len(line), 'transaction')} {what} the same {'row' if len(rows) == 1 else 'rows'}"


def summarize_gaps(gaps: list[Gap]) -> str:
    """Return a phrase such as "1 period and 13 tables" for gaps that are too many to list, or else ""."""
    if len(gaps) <= MAX_UNFOLDED_GAPS:
        return ""
    parts = []
    if periods := [gap for gap in gaps if not gap.tables]:  # These can concern any table.
        parts.append(pluralize(len(periods), "period"))
    if tables := set(chain.from_iterable(gap.tables for gap in gaps)):
        parts.append(pluralize(len(tables), "table"))
    return join_names(parts)


def describe_counts(entry: Entry) -> str:
    """Return a phrase such as "deleted 2 matching rows". The transaction may have changed others."""
    phrases = []
    for kind, count in entry.counts.items():
        if not count:
            continue
        rows = count - _repeated_updates(entry) if kind == "updated" else count
        phrase = f"{kind} {pluralize(rows, 'matching row')}"
        phrases.append(phrase if rows == count else f"{phrase} ({count:,} updates)")
    return join_names(phrases)


def _repeated_updates(entry: Entry) -> int:
    """Return how many of the listed updates changed a row that the transaction had already updated."""
    rows = []
    for change in entry.changes:
        # The key of a table without one is the whole row, which different rows can share.
        kept_its_key = change.key and change.key.keys().isdisjoint(change.old or ())
        if change.kind == "updated" and kept_its_key:
            rows.append((change.table, *change.key.items()))
    return len(rows) - len(set(rows))
