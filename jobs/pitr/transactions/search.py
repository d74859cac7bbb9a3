"""Listing a server's large transactions, and searching its stored WAL. Callers check the user's role."""

from __future__ import annotations

from collections import defaultdict, deque
from collections.abc import Iterator, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from functools import cache, partial
from itertools import islice

from django.db.models import Count, F, QuerySet, Sum, Window
from django.db.models.functions import TruncHour
from django.utils import timezone

from jobs.errors import InvalidValue, NotFound
from jobs.metadata.sql import sanitize_text
from jobs.models.pitr import CatalogNames, LargeTransaction, PitrServer, PointKind
from jobs.pitr.points.own_points import user_points
from jobs.pitr.recovery.latest import wait_until_stored
from jobs.pitr.transactions.naming import Namer
from jobs.pitr.transactions.runs import TransactionRun, fold
from jobs.pitr.transactions.scan import files_of, read_commits, scan_starts, span_of
from jobs.pitr.transactions.summary import (
    VERBS,
    DroppedColumn,
    TableCounts,
    Transaction,
    TransactionId,
    qualified_name,
)
from jobs.pitr.wal.large_transactions import LARGE_ROWS, MAX_PER_HOUR, large_transactions
from jobs.pitr.wal.wal_files import live_files
from jobs.pitr.windows import Chain, chains_of, describe_windows, merged_windows
from jobs.runtime.control import JobControl
from jobs.times import format_time
from pgbr.invocation import command
from pgbr.postgres.wal.tables import MAX_FILES
from pgbr.postgres.wal.walker import file_key
from pgbr.util.text import format_bytes, format_limit

DEFAULT_LIMIT, MAX_LIMIT = 200, 100_000
DEFAULT_PERIOD = timedelta(days=1)
DEFAULT_BYTES, MAX_BYTES = 512 * 2**20, 8 * 2**30  # of WAL that a search reads
MAX_NAME_LENGTH = 300


@dataclass(frozen=True)
class Query:
    """The transactions to find. With `table`, which is "name" or "schema.name", only its rows count.

    With `only`, which has keys of `VERBS`, only those changes count. With `fold`, `limit` counts runs.
    """

    since: datetime | None = None
    until: datetime | None = None
    table: str = ""
    min_rows: int | None = None
    limit: int = DEFAULT_LIMIT
    keys: Sequence[str] = field(default=(), repr=False)
    only: Sequence[str] = ()
    fold: bool = False

    def __post_init__(self) -> None:
        if not 1 <= self.limit <= MAX_LIMIT:
            raise InvalidValue("limit", f"The limit must be between 1 and {MAX_LIMIT:,}.")
        if self.min_rows is not None and not 0 <= self.min_rows < 2**63:
            raise InvalidValue("min_rows", "The minimum number of rows is out of range.")
        if self.since and self.until and self.since > self.until:
            raise InvalidValue("since", "The start of the period is after its end.")
        if len(self.table) > MAX_NAME_LENGTH or sanitize_text(self.table) != self.table:
            raise InvalidValue("table", "This is not a table's name.")

    @property
    def needs_wal(self) -> bool:
        if self.min_rows is None:
            return bool(self.table or self.only)
        return bool(self.table) or self.min_rows < LARGE_ROWS

    @property
    def max_transactions(self) -> int:
        return MAX_LIMIT if self.fold else self.limit

    def names(self, schema: str, table: str) -> bool:
        """Return whether this is the wanted table. Its name may be typed as it is, or as in SQL."""
        typed = self.table.replace('"', "") if '"' in self.table else self.table.lower()
        return not self.table or not {self.table, typed}.isdisjoint((table, qualified_name(schema, table)))

    def matches(self, transaction: Transaction) -> bool:
        """Return whether it changed enough rows. A change without row counts is worth one row."""
        verbs = set(self.only or VERBS)
        tables = [each for each in transaction.tables if self.names(each.schema, each.table)]
        rows: int = sum(getattr(each, verb) for each in tables for verb in verbs)
        uncounted: list[TableCounts | DroppedColumn] = []
        if "updated" in verbs:
            uncounted += [*transaction.dropped_columns, *transaction.rewritten]
        if "deleted" in verbs:
            uncounted += transaction.truncated
        if any(self.names(each.schema, each.table) for each in uncounted):
            rows = max(rows, 1)
        return rows >= (self.min_rows or 1)


@dataclass(frozen=True)
class Listing:
    """The newest transactions that match, newest first. `notices` say what was searched or may be missing.

    Unless the query folds, each run is a single transaction.
    """

    runs: list[TransactionRun]
    notices: list[str]
    has_more: bool

    @property
    def transactions(self) -> list[Transaction]:
        return [each for run in self.runs for each in reversed(run.transactions)]


class LostTables:
    """The tables that a server's transactions dropped or truncated in a period, from its recovery points."""

    def __init__(self, server: PitrServer, since: datetime | None, until: datetime | None) -> None:
        points = user_points(server).exclude(table_name="")
        if since:
            points = points.filter(time__gte=since)
        if until:
            points = points.filter(time__lte=until)
        self._tables = defaultdict(list)
        rows = points.values_list("timeline", "stop_lsn", "kind", "schema_name", "table_name")
        for timeline, lsn, kind, schema, table in rows:
            self._tables[timeline, lsn, kind].append(TableCounts(schema, table))

    def add_to(self, transaction: Transaction) -> Transaction:
        commit = transaction.id.timeline, transaction.id.commit_lsn
        dropped = self._tables.get((*commit, PointKind.DROP_TABLE), ())
        truncated = self._tables.get((*commit, PointKind.TRUNCATE), ())
        if not dropped and not truncated:
            return transaction
        return replace(transaction, dropped_tables=tuple(dropped), truncated=tuple(truncated))


def list_transactions(
    server: PitrServer, query: Query, control: JobControl | None = None, *, wait: bool = True
) -> Listing:
    """Answer a query, from the stored WAL if the large transactions are not enough.

    `wait` waits briefly for the latest commits. Raise `ServiceError`, or the errors of `read_commits`.
    """
    is_stored = bool(query.until and server.caught_up_at and query.until <= server.caught_up_at)
    is_stored = is_stored or not (wait and server.enabled) or wait_until_stored(server, is_running=False)
    notices = [] if is_stored else ["Streaming has not caught up, so the latest transactions may be missing."]
    found: dict[TransactionId, Transaction] = {}
    if query.needs_wal:
        search = _Search(server, query, control or JobControl())
        query, found = search.query, {each.id: each for each in search.run()}
        notices += search.notices
    else:
        notices += crowded_hours(server, query)
    # A stored transaction has the names of its time, even if its tables were dropped since.
    rows = stored_in(server, query).order_by("-time", "-commit_lsn").iterator()
    lost_tables = LostTables(server, query.since, query.until)
    stored = (lost_tables.add_to(Transaction.from_row(row)) for row in rows)
    for each in islice(filter(query.matches, stored), query.max_transactions + 1):
        if each.is_exact or each.id not in found:
            found[each.id] = each
    newest = sorted(found.values(), key=lambda each: (each.time, each.id.commit_lsn), reverse=True)
    return _listing(newest, query, notices)


def _listing(newest: list[Transaction], query: Query, notices: list[str]) -> Listing:
    """Fold the matches if the query asks for it, and apply its limit."""
    kept = newest[: query.max_transactions]
    has_more = len(newest) > len(kept)
    if query.fold:
        runs = fold(kept, kept[-1].time if has_more else query.since, query.until)
    else:
        runs = [TransactionRun([each]) for each in kept]
    listed = runs[: query.limit]
    if has_more := has_more or len(runs) > len(listed):
        count = sum(len(run.transactions) for run in listed)
        notices = [*notices, f"Only the newest {count:,} are listed. End the period earlier for older ones."]
    return Listing(listed, notices, has_more)


def stored_in(server: PitrServer, query: Query) -> QuerySet[LargeTransaction]:
    bounds = {"time__gte": query.since, "time__lte": query.until, "rows__gte": query.min_rows}
    if query.needs_wal:
        del bounds["rows__gte"]  # A dropped column counts as one row.
    return large_transactions(server).filter(**{key: value for key, value in bounds.items() if value})


def crowded_hours(server: PitrServer, query: Query) -> list[str]:
    """Return a notice if some of the period's large transactions were not stored."""
    hour = timedelta(hours=1)
    rows = stored_in(server, Query(query.since and query.since - hour, query.until and query.until + hour))
    hours = rows.values(hour=TruncHour("time", tzinfo=UTC)).annotate(count=Count("pk"))
    if not hours.filter(count__gte=MAX_PER_HOUR).exists():
        return []
    return [
        f"Of a busy hour, only the {MAX_PER_HOUR:,} largest transactions are listed. Search for the others."
    ]


def find_transaction(server: PitrServer, public_id: str, keys: Sequence[str] = ()) -> Transaction:
    """Return a transaction of any size. `keys` are private keys to try besides the stored ones.

    Raise `NotFound`, another `ServiceError`, or the errors of `read_commits` if it is not a large one.
    """
    found = _read_transaction(server, TransactionId.parse(public_id), keys)
    return LostTables(server, found.time, found.time).add_to(found)


def _read_transaction(server: PitrServer, wanted: TransactionId, keys: Sequence[str]) -> Transaction:
    lsn = wanted.commit_lsn
    if row := large_transactions(server).filter(**vars(wanted)).first():
        return Transaction.from_row(row)
    for chain in chains_of(server):
        run = chain.run
        if run.timeline != wanted.timeline or not _own_start(chain) <= lsn < run.records_end_lsn:
            continue
        last = files_of(server, run).filter(records_end_lsn__gt=lsn).order_by("end_lsn")[0]
        starts = scan_starts(server, run, lsn)
        for start in starts:
            with closing(
                read_commits(server, run.timeline, start, last.end_lsn, keys, JobControl(), (), wanted.xid)
            ) as commits:
                changes = next((each for each in commits if each.lsn >= lsn), None)
            if changes is None or (changes.lsn, changes.xids[0]) != (lsn, wanted.xid):
                break
            if changes.is_exact or start == starts[-1]:
                return Namer(server, changes.database_oid).describe(run.timeline, changes)
    raise NotFound(
        f"The stored WAL of {server.name!r} has no transaction {wanted}. It may have expired. "
        f"`{command('pitr transactions')}` lists the IDs."
    )


class _Search:
    """One search of the stored WAL. Its `query` has the period that is searched."""

    def __init__(self, server: PitrServer, query: Query, control: JobControl) -> None:
        self._server, self._control, self._chains = server, control, chains_of(server)
        self._namer = cache(partial(Namer, server))
        self._windows = merged_windows(self._chains)
        self._until = query.until or max([timezone.now(), *(each.end for each in self._windows)])
        self._since = query.since or self._default_start()
        self._lost_tables = LostTables(server, self._since, self._until)
        self._unnamed: set[str] = set()  # databases
        self._files: set[int] | None = None
        self.query = replace(query, since=self._since)
        self.notices = [f"Searched the WAL from {format_time(self._since)} to {format_time(self._until)}."]

    def run(self) -> Iterator[Transaction]:
        """Yield the newest matches of each run of WAL, with one more than the limit if there are more."""
        self._files = self._table_files()
        for chain, first, end in self._spans():
            starts = scan_starts(self._server, chain.run, first)
            for start in starts:
                found = self._read(chain, start, end, is_last=start == starts[-1])
                if found is not None:
                    yield from found
                    break
        if self._windows:
            end_time = min(self._until, self._windows[-1].end)
            if not any(self._since in each and end_time in each for each in self._windows):
                self.notices.append(f"The WAL is only complete {describe_windows(self._windows)}.")
        for name in sorted(self._unnamed):
            self.notices.append(
                f"pgbr could not read the table names of {name}, so its tables may be missing or unnamed."
            )

    def _spans(self) -> list[tuple[Chain, int, int]]:
        """Return each chain with the start and end of its WAL to read. Refuse a period with too much WAL."""
        spans: list[tuple[Chain, int, int]] = []
        size = 0
        for chain in self._chains:
            span = span_of(self._server, chain.run, self._since, self._until)
            if span is not None:
                start, end = span
                spans.append((chain, start, end))
                size += end - start
        if size > MAX_BYTES:
            raise InvalidValue(
                "since",
                f"This period has {format_bytes(size)} of WAL, but a search reads at most "
                f"{format_limit(MAX_BYTES)}. Search a shorter period, or read the history of the table's "
                f"rows with `{command('history')}`, which runs on a worker and has no such limit.",
            )
        return spans

    def _default_start(self) -> datetime:
        """Return the start of the last day, or of as much of it as is quick to search."""
        starts = [self._until - DEFAULT_PERIOD, *(each.start for each in self._windows[:1])]
        files = live_files(self._server).filter(
            first_commit_at__lte=self._until, last_commit_at__gte=starts[0]
        )
        newer = Window(Sum(F("end_lsn") - F("start_lsn")), order_by=("-timeline", "-start_lsn"))
        too_old = files.annotate(newer=newer).filter(newer__gt=DEFAULT_BYTES).order_by("newer")
        starts += filter(None, too_old.values_list("last_commit_at", flat=True)[:1])
        return min(max(starts), self._until)

    def _table_files(self) -> set[int] | None:
        """Return the files of the wanted table and its partitions, or None if all tables are wanted."""
        if not self.query.table:
            return None
        oids = CatalogNames.objects.filter(server=self._server).values_list("database_oid", flat=True)
        files: set[int] = set()
        file_counts = []
        for namer in map(partial(Namer, self._server), oids):
            roots = {oid for oid in namer.known.tables if self.query.names(*namer.name_of(oid))}
            for oid, table in namer.known.tables.items():
                if namer.root_of(oid) in roots:
                    files.update(file_key(namer.database_oid, file) for file in table.files)
                    file_counts.append(len(table.files))
        if not file_counts or max(file_counts) >= MAX_FILES:
            self._check_table(is_known=bool(file_counts))
        return files

    def _check_table(self, *, is_known: bool) -> None:
        """Refuse a name that no table had, because an empty answer would say that nothing changed it."""
        stored = map(Transaction.from_row, large_transactions(self._server).iterator())
        if not is_known and not any(map(Query(table=self.query.table).matches, stored)):
            raise InvalidValue(
                "table",
                f"pgbr knows no table {self.query.table!r} on {self._server.name!r}. Check the name. For a "
                "partition, give its partitioned table. Or search all tables, with a minimum of 1 row.",
            )
        self.notices.append(
            "The table was dropped, renamed or often rewritten, so older small transactions may be missing."
        )

    def _read(self, chain: Chain, start: int, end: int, *, is_last: bool) -> deque[Transaction] | None:
        """Return the newest matches, or None if a transaction began before `start` and can be read again."""
        found: deque[Transaction] = deque(maxlen=self.query.max_transactions + 1)
        timeline, first, partly_read = chain.run.timeline, _own_start(chain), 0
        with closing(
            read_commits(
                self._server,
                timeline,
                start,
                end,
                self.query.keys,
                self._control,
                self._files,
                since=self._since,
            )
        ) as commits:
            for changes in commits:
                if changes.lsn < first or not self._since <= changes.time <= self._until:
                    continue
                if not changes.is_exact:
                    if not is_last:
                        return None
                    partly_read += 1
                namer = self._namer(changes.database_oid)
                if changes.files and not namer.known.is_complete:
                    self._unnamed.add(namer.database_name or f"the database with OID {namer.database_oid}")
                transaction = self._lost_tables.add_to(namer.describe(timeline, changes))
                if self.query.matches(transaction):
                    found.append(transaction)
        if partly_read:
            self.notices.append(
                f"{partly_read:,} of the period's transactions may have begun before the WAL that could be "
                "read. They may be missing, or have counts that are too low."
            )
        return found


def _own_start(chain: Chain) -> int:
    """Return where a run's own commits start. A timeline's first segment repeats those of its parent."""
    return max([chain.run.start_lsn, *(switch for _, switch in chain.ancestors)])
