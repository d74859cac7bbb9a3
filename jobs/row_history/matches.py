"""Collecting the changes that a query selects, until their transactions end. Memory stays bounded."""

from __future__ import annotations

from collections import Counter, defaultdict, deque
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import reduce
from itertools import chain

from jobs.repair.decoding.composites import may_differ_in_version
from jobs.repair.decoding.decoder import Codec
from jobs.row_history.layouts import Row, Unread, Value
from jobs.row_history.matching import RowTest, both, either
from jobs.row_history.query import HistoryQuery
from jobs.row_history.row_filter import RowFilter
from jobs.row_history.text_search import StoredValue, TextTest
from pgbr.postgres.wal.row_counts import RowChanges
from pgbr.postgres.wal.rows import Pointer, join_chunks, plain_size, pointer_in, same_content, split_chunk
from pgbr.util.text import format_limit

MAX_TRANSACTIONS = 10_000  # as many as one repair reverts
MAX_INSERTED_APART = 200  # rows, and also transactions
MAX_VALUE_BYTES = 2**20
MAX_BYTES = 32 * 2**20  # of the listed rows, and again of those of open transactions
CHANGE_BYTES, DATUM_BYTES = 400, 40  # Python's overhead
FLUSH_BYTES = 4 * 2**20
UNTESTED = (
    "Some changes could not be tested, because a value was stored outside its row (TOAST), or its column was "
    "added or altered later. Try another column."
)
UNSEARCHED = (
    f"Some values were not searched. They are larger than {format_limit(MAX_VALUE_BYTES)}, or their type is "
    "newer than the base backup or needs a missing library."
)
TOO_MANY_DELETED = (
    "A transaction deleted too many rows to tell whether it inserted them again. Search for its deletes with "
    "`--only deleted`."
)

Chunks = dict[int, bytes]
Key = tuple[Value, ...]


@dataclass(slots=True)
class Change:
    """`chunks` has the large values of a match by their IDs. A deleted row's arrive after the row."""

    lsn: int
    xid: int
    kind: str
    old: Row | None
    new: Row | None
    chunks: dict[int, Chunks]
    size: int  # the bytes that its rows take in memory
    match: tuple[str, str] | None = None  # the column with the searched text, and the part around that
    has_waited: bool = False  # for its chunks

    @property
    def rows(self) -> list[Row]:
        return [row for row in (self.old, self.new) if row]

    @property
    def moves(self) -> bool:
        return bool(self.old and self.new and self.old.layout is not self.new.layout)

    def datum(self, row: Row, name: str) -> bytes | Unread | None:
        value = row.value(name)
        if isinstance(value, Pointer):
            return join_chunks(value, self.chunks.get(value.value_id, {})) or Unread.VALUE
        return value

    def differs(self, name: str) -> bool | None:
        """Return whether an update changed a column. An equal value may have been moved or compressed."""
        if not (self.old and self.new):
            return True
        if self.old.value(name) == self.new.value(name):
            return False
        if self.old.value(name) is Unread.VALUE:
            return None
        old, new = self.datum(self.old, name), self.datum(self.new, name)
        if isinstance(old, bytes) and isinstance(new, bytes) and self.new.is_variable(name):
            return _values_differ(self.new.layout.fields[name].codec, old, new)
        return True


def _values_differ(codec: Codec | None, old: bytes, new: bytes) -> bool | None:
    """Compare two datums of variable length. Return None if that needs a type that cannot be printed."""
    if same_content(old, new):
        return False
    if not may_differ_in_version(old, new):
        return True
    texts = codec.texts([old, new]) if codec else {}
    if old in texts and new in texts:
        return texts[old] != texts[new]
    return None


@dataclass(slots=True)
class Commit:
    id: tuple[int, int, int]  # the fields of a `TransactionId`, which is slow to create
    time: datetime
    by_pgbr: bool
    rows: RowChanges | None = None  # of all tables, which only a search counts


@dataclass(slots=True)
class Matches:
    """A transaction's matches, some `kept` with their sizes. `faults` say why it may have more."""

    counts: dict[str, int] = field(default_factory=dict)
    kept: list[tuple[Change, int]] = field(default_factory=list)
    faults: tuple[str, ...] = ()


class Replacements:
    """Joins a transaction's delete and insert of one key into an update, as a repair does.

    Rows wait until their transaction ends, because only its commit says which savepoints belong to it.
    """

    def __init__(self, key: list[str]) -> None:
        self._key = key
        self._held: dict[int, list[tuple[Change, Key]]] = defaultdict(list)
        self._keys: Counter[Key] = Counter()
        self._bytes = 0
        self._inserters: set[int] = set()
        self._overflowed: set[int] = set()

    def hold(self, change: Change) -> bool:
        """Keep a delete, or the insert of a deleted key, for `release`. Return whether it was kept."""
        row = change.old or change.new
        if not row or not self._key or change.kind == "updated":
            return False
        key = tuple(map(row.value, self._key))
        if change.new:
            self._inserters.add(change.xid)
        if None in key or Unread.VALUE in key or (change.new and key not in self._keys):
            return False
        if self._bytes > MAX_BYTES:
            self._overflowed.add(change.xid)
            return False
        change.size += DATUM_BYTES * len(row.datums)
        self._held[change.xid].append((change, key))
        self._keys[key] += 1
        self._bytes += change.size
        return True

    def may_miss(self, xids: list[int]) -> bool:
        return not self._overflowed.isdisjoint(xids) and not self._inserters.isdisjoint(xids)

    def release(self, xids: list[int]) -> list[Change]:
        """Forget a transaction, and return its held inserts, as updates if it had deleted their keys."""
        self._inserters.difference_update(xids)
        self._overflowed.difference_update(xids)
        held = []
        for xid in xids:
            held += self._held.pop(xid, [])
        deleted: dict[Key, Row] = {}
        changes = []
        for change, key in sorted(held, key=lambda each: each[0].lsn):
            self._bytes -= change.size
            self._keys[key] -= 1
            if not self._keys[key]:
                del self._keys[key]
            if change.old:
                deleted[key] = change.old
            elif key in deleted:
                changes.append(replace(change, kind="updated", old=deleted.pop(key)))
            else:
                changes.append(change)
        return changes


class Listing:
    """The transactions with matches. It keeps the rows of at most `limit` changes.

    `found` has the newest transactions, oldest first. Older ones were left out up to `cut_at`. `faults` has
    the time of the first and the last commit with each fault.
    """

    def __init__(self, limit: int) -> None:
        self.found: deque[tuple[Commit, Matches]] = deque(maxlen=MAX_TRANSACTIONS)
        self.cut_at: datetime | None = None
        self.faults: dict[str, tuple[datetime, datetime]] = {}
        self._limit = limit
        self._open: dict[int, Matches] = defaultdict(Matches)
        self._with_rows: deque[Matches] = deque()
        self._open_bytes = self._listed_bytes = self._listed = 0

    def add(self, change: Change, size: int) -> None:
        matches = self._open[change.xid]
        matches.counts[change.kind] = matches.counts.get(change.kind, 0) + 1
        if len(matches.kept) < self._limit and self._open_bytes < MAX_BYTES:
            matches.kept.append((change, size))
            self._open_bytes += size

    def add_fault(self, xid: int, reason: str) -> None:
        if reason not in self._open[xid].faults:
            self._open[xid].faults += (reason,)

    def end(self, xids: list[int], commit: Commit | None) -> None:
        if self._open.keys().isdisjoint(xids):
            return
        matches, *savepoints = (self._open.pop(xid) for xid in xids if xid in self._open)
        for other in savepoints:
            matches.counts = dict(Counter(matches.counts) + Counter(other.counts))
            matches.kept += other.kept
            matches.faults = tuple({*matches.faults, *other.faults})
        matches.kept.sort(key=lambda pair: pair[0].lsn)
        size = sum(size for _, size in matches.kept)
        self._open_bytes -= size
        if commit is None:
            return
        for reason in matches.faults:
            times = (*self.faults.get(reason, ()), commit.time)
            self.faults[reason] = min(times), max(times)
        if matches.counts:
            self._list(commit, matches, size)

    def _list(self, commit: Commit, matches: Matches, size: int) -> None:
        if len(self.found) == self.found.maxlen:
            self.cut_at = self.found[0][0].time
        self.found.append((commit, matches))
        if matches.kept:
            self._with_rows.append(matches)
        self._listed += len(matches.kept)
        self._listed_bytes += size
        while self._listed > self._limit or self._listed_bytes > MAX_BYTES:
            _, freed = self._with_rows[0].kept.pop()
            self._listed -= 1
            self._listed_bytes -= freed
            if not self._with_rows[0].kept:
                self._with_rows.popleft()


class Collector:
    """Tests changes in batches, because each test asks the temporary server. Call `flush` at the end.

    The matches go to `listing`. Those that the query lists apart go to `inserted`, where they displace none.
    """

    def __init__(
        self,
        query: HistoryQuery,
        key: list[str],
        where: RowTest,
        where_new: RowTest,
        text: TextTest | None,
    ) -> None:
        self.listing = Listing(query.limit)
        self.inserted = Listing(MAX_INSERTED_APART)
        self._text = text
        self._query, self._where, self._where_new = query, where, where_new
        self._kinds = (*query.kinds, "inserted") if query.inserted_apart else query.kinds
        self._joined_key = key if query.joins_replacements else []
        self._replacements = Replacements(self._joined_key)
        self._changes: list[Change] = []
        self._endings: list[tuple[list[int], Commit | None]] = []
        self._chunks: dict[int, Chunks] = {}
        self._earlier_chunks: dict[int, Chunks] = {}
        self._waiting_bytes = 0

    def row_filter(self) -> RowFilter | None:
        """Return a filter for the changes to add, unless rows without the text matter too.

        They do to the check of a condition's spelling, and as the delete or the insert of a replaced row.
        """
        if self._text is None or self._query.where or self._query.where_new or self._joined_key:
            return None
        return RowFilter(self._text, wants_inserts="inserted" in self._kinds)

    def add(self, lsn: int, xid: int, old: Row | None, new: Row | None, size: int) -> None:
        kind = "inserted"
        if old:
            kind = "updated" if new else "deleted"
        change = Change(lsn, xid, kind, old, new, {}, size + CHANGE_BYTES)
        is_held = self._replacements.hold(change)
        if not is_held and kind in self._kinds:
            self._changes.append(change)
        self._wait(size + CHANGE_BYTES)

    def add_chunk(self, row: bytes) -> None:
        value_id, number, content = split_chunk(row)
        self._chunks_of(value_id)[number] = content
        self._wait(len(row))

    def add_fault(self, xid: int, reason: str) -> None:
        self.listing.add_fault(xid, reason)

    def end(self, xids: list[int], commit: Commit | None) -> None:
        """End a transaction. Without `commit`, it was rolled back or is outside the period."""
        if self._replacements.may_miss(xids):
            self.add_fault(xids[0], TOO_MANY_DELETED)
        for change in self._replacements.release(xids):
            if change.kind in self._kinds:
                self._changes.append(change)
                self._waiting_bytes += change.size
        self._endings.append((xids, commit))
        self._wait(CHANGE_BYTES)

    def flush(self) -> None:
        olds = [change.old for change in self._changes]
        news = [change.new for change in self._changes]
        where = self._where.run(olds + news)
        old_matches = where[: len(olds)]
        new_matches = where[len(olds) :]
        meets_where_new = self._where_new.run(news)
        answered = []
        for at, change in enumerate(self._changes):
            meets_where = either(old_matches[at], new_matches[at])
            answer = both(meets_where, meets_where_new[at])
            if answer is not False:
                answered.append((change, answer))
        self._changes = []
        if self._text:
            self._find_text(self._text, [change for change, _ in answered])
        for change, answer in answered:
            if change.match or not self._text:
                self._keep(change, answer)
        for xids, commit in self._endings:
            self.listing.end(xids, commit)
            self.inserted.end(xids, commit)
        self._endings = []
        self._waiting_bytes = 0
        self._chunks, self._earlier_chunks = {}, self._chunks

    def _find_text(self, text: TextTest, changes: list[Change]) -> None:
        """Set the `match` of each change that has one. A delete without all its chunks waits for a batch."""
        ended = set(chain.from_iterable(xids for xids, _ in self._endings))
        candidates: list[tuple[Change, str, StoredValue]] = []
        partly_read = []
        for change in changes:
            if not self._add_candidates(text, change, candidates):
                partly_read.append(change)
        found = text.find(value for _, _, value in candidates)
        for change, name, value in candidates:
            if value in found and not change.match:
                change.match = name, found[value]
        for change in partly_read:
            if change.match:
                continue
            if change.has_waited or change.xid in ended:
                self._listing_of(change).add_fault(change.xid, UNSEARCHED)
            else:
                change.has_waited = True
                self._changes.append(change)

    def _add_candidates(
        self, text: TextTest, change: Change, candidates: list[tuple[Change, str, StoredValue]]
    ) -> bool:
        """Add the values that may contain the text, and return whether all could be read."""
        is_read = True
        for row in change.rows:
            if text.identifier and (column := text.identifier.column_in(row)):
                change.match = column, text.identifier.printed
                return True
            for name, codec in row.layout.variable_fields:
                value = row.value(name)
                if isinstance(value, Pointer):
                    value = self._long_value(change, row, name)
                if value is Unread.VALUE:
                    is_read = False
                elif value and text.may_be_in(codec, value):
                    if codec:
                        candidates.append((change, name, (codec, value)))
                    elif part := text.find_unprinted(value):
                        change.match = name, part
                    else:
                        is_read = False
        return is_read

    def _long_value(self, change: Change, row: Row, name: str) -> bytes | Unread | None:
        if change.old and change.new and change.old.value(name) == change.new.value(name):
            return None  # The WAL does not have it. The result's notes say so.
        self._attach_chunks(change)
        return change.datum(row, name)

    def _wait(self, size: int) -> None:
        self._waiting_bytes += size
        if self._waiting_bytes > FLUSH_BYTES:
            self.flush()

    def _chunks_of(self, value_id: int) -> Chunks:
        return self._chunks.setdefault(value_id, self._earlier_chunks.get(value_id, {}))

    def _keep(self, change: Change, answer: bool | None) -> None:
        size = self._attach_chunks(change)
        if self._query.columns:
            answer = both(answer, reduce(either, map(change.differs, self._query.columns)))
        if answer is None:
            self._listing_of(change).add_fault(change.xid, UNTESTED)
        elif answer:
            self._listing_of(change).add(change, size)

    def _listing_of(self, change: Change) -> Listing:
        return self.listing if change.kind in self._query.kinds else self.inserted

    def _attach_chunks(self, change: Change) -> int:
        """Give a change its large values, and return about how many bytes it takes when it is printed."""
        size, pointers = CHANGE_BYTES, set[Pointer]()
        for row in change.rows:
            size += DATUM_BYTES * len(row.datums)
            for datum, (length, _) in zip(row.datums, row.layout.shapes, strict=False):
                if length < 0 and datum:
                    size += plain_size(datum)
                    if pointer := pointer_in(datum):
                        pointers ^= {pointer}  # A value that both rows point to is not printed.
        for pointer in pointers:
            if pointer.plain_bytes <= MAX_VALUE_BYTES:
                change.chunks[pointer.value_id] = self._chunks_of(pointer.value_id)
                size += pointer.plain_bytes
        return size
