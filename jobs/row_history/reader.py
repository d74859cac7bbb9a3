"""Checking and reading a row history. Callers check the user's rights."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import psycopg
from psycopg import sql

from jobs.errors import InvalidValue, ServiceError
from jobs.models.pitr import PitrServer
from jobs.pitr.points.catalog_names import DatabaseNames
from jobs.pitr.recovery import replay
from jobs.pitr.recovery.enqueue import require_keys
from jobs.pitr.recovery.latest import wait_until_stored
from jobs.pitr.recovery.replay import Progress, Recovered
from jobs.pitr.recovery.route_records import find_start, read_route
from jobs.pitr.recovery.server_requirements import missing_features
from jobs.pitr.recovery.target import RecoveryTarget, Route, plan_route
from jobs.pitr.source.source_facts import read_facts
from jobs.pitr.transactions.naming import Namer
from jobs.pitr.transactions.search import LostTables
from jobs.pitr.transactions.summary import Transaction
from jobs.repair.decoding.catalog import (
    Catalog,
    NoSuchTable,
    Table,
    find_table,
    read_catalog,
    read_tables,
    tables_to_search,
)
from jobs.repair.decoding.decoder import Decoder
from jobs.repair.decoding.server import connect_with_libraries, recovered_catalogs
from jobs.repair.engine.tables.errors import without_values
from jobs.repair.selections.conditions import Remarks, check_conditions
from jobs.row_history import limits
from jobs.row_history.following import Follower
from jobs.row_history.identifiers import read_identifier
from jobs.row_history.matches import MAX_INSERTED_APART, MAX_TRANSACTIONS, Collector
from jobs.row_history.matching import RowTest, Spelling, with_column_names
from jobs.row_history.period import Period, Stretch, plan_period
from jobs.row_history.printing import Printer
from jobs.row_history.provisional import provisional_start
from jobs.row_history.query import ALL_TABLES, HistoryQuery
from jobs.row_history.result import Gap, History
from jobs.row_history.scan import Scan
from jobs.row_history.text_search import IdentifierTest, TextTest
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import JobFailed
from jobs.target.names import is_temporary_name
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.wal.heap import HeapReader
from pgbr.postgres.wal.row_counts import RowChanges
from pgbr.util.text import format_bytes, format_names

APPLICATION_NAME = "pgbr history"


@dataclass(frozen=True)
class _Live:
    """The live definitions of the tables to read. `query` has their columns' own names."""

    catalog: Catalog
    tables: list[Table]
    query: HistoryQuery
    remarks: Remarks


def check_history(
    server: PitrServer, conninfo: Conninfo, query: HistoryQuery, keys: Sequence[str], folder: Path
) -> list[str]:
    """Return notices about a history's cost and conditions, or raise `ServiceError` or `PgToolsError`."""
    live = _read_live(server, conninfo, query, folder, all_tables=False)
    try:  # The job waits for the latest WAL, so the estimate need not.
        period = plan_period(server, query, is_caught_up=False)
    except InvalidValue:
        period = _stored_period(server, query)
    stored = plain = 0
    for stretch in period.stretches:
        require_keys(server, replace(stretch.plan, files=stretch.files), keys)
        stored += sum(file.size for file in stretch.files)
        plain += sum(file.end_lsn - file.start_lsn for file in stretch.files)
    notices = [
        f"The history downloads about {format_bytes(stored)} for the period's {format_bytes(plain)} of WAL. "
        "It also needs some earlier WAL, and the catalogs of a base backup."
    ]
    if live.catalog.settings["wal_compression"] in ("on", "pglz"):
        notices.append(_pglz_notice(server))
    return [*notices, *dict.fromkeys(live.remarks.warnings)]


def _pglz_notice(server: PitrServer) -> str:
    advice = "Setting wal_compression=off avoids that, but writes more WAL."
    has_lz4 = (server.major or 0) >= 15
    if has_lz4 and not missing_features(["wal_compression = lz4"], server.major):
        advice = "Setting wal_compression=lz4 avoids that."
    return (
        "The server compresses its WAL with pglz, which can take 15 minutes per GB to read for a busy table. "
        f"{advice}"
    )


def read_history(
    server: PitrServer,
    conninfo: Conninfo,
    query: HistoryQuery,
    keys: Sequence[str],
    folder: Path,
    control: JobControl,
    progress: Progress,
    on_provisional: Callable[[History], object] | None = None,
) -> History:
    """Read a history in the job's directory `folder`. Raise `JobFailed`, `HandBack` or `Stopped`.

    If the period has much WAL, `on_provisional` first gets the history of its newest part.
    """
    try:
        with as_job_failure(control, conninfo.secrets):
            # The period comes first, so that the catalog is at least as new as its WAL.
            period = _stored_period(server, query)
            live = _read_live(server, conninfo, query, folder, all_tables=True)
    except ServiceError as error:
        raise JobFailed(str(error)) from error
    name = ".".join(live.tables[0].name) if query.table else ALL_TABLES
    history = History(name, period.since, period.until, [], period.gaps, period.notes)
    reader = _Reader(server, live, keys, folder, control, progress, history)
    with replay.as_recovery_failure(control, progress):
        for stretch in period.stretches if live.tables else ():
            reader.read(stretch, on_provisional if stretch is period.stretches[0] else None)
    history.notes.extend(reader.spelling.check() + live.remarks.notes)
    if query.search:
        history.notes.append(limits.NOT_SEARCHED)
    if not query.table:
        dropped = control.retry_on_outage(lambda: list(limits.dropped_tables(server, live.catalog, period)))
        history.gaps.extend(dropped)
    if older := history.entries[MAX_TRANSACTIONS:]:
        history.gaps.append(Gap(period.since, older[0].time, limits.TOO_MANY))
        del history.entries[MAX_TRANSACTIONS:]
    gaps = limits.fold_gaps([*history.gaps, *limits.unlisted_rows(history.entries)])
    gaps = control.retry_on_outage(partial(limits.with_points, server, gaps))
    if query.table:
        gaps = [replace(gap, tables=()) for gap in gaps]
    notes = dict.fromkeys([*history.notes, *limits.value_notes(history.entries)])
    return replace(history, gaps=gaps, notes=list(notes))


def _stored_period(server: PitrServer, query: HistoryQuery) -> Period:
    is_stored = bool(query.until and server.caught_up_at and query.until <= server.caught_up_at)
    is_stored = is_stored or (server.enabled and wait_until_stored(server, is_running=False))
    return plan_period(server, query, is_caught_up=is_stored)


def _read_live(
    server: PitrServer, conninfo: Conninfo, query: HistoryQuery, folder: Path, *, all_tables: bool
) -> _Live:
    """Without `all_tables`, only a table that the query names is read, which is quick."""
    with conninfo.connect(folder, APPLICATION_NAME) as session:
        if read_facts(session).system_identifier != server.system_identifier:
            raise ServiceError(
                f'The database "{conninfo.dbname}" is not on the streamed server {server.name!r}.'
            )
        # In one snapshot, the files and the columns belong together.
        session.isolation_level = psycopg.IsolationLevel.REPEATABLE_READ
        with read_only_transaction(session):
            session.execute("SET LOCAL lc_monetary = 'C'")
            catalog = read_catalog(session)
            if query.table:
                return _read_named_table(server, session, catalog, query)
            live = _Live(catalog, [], query, Remarks())
            if all_tables:
                _add_all_tables(session, live)
            return live


def _read_named_table(server: PitrServer, session: Session, catalog: Catalog, query: HistoryQuery) -> _Live:
    name = query.table
    try:
        (table,) = read_tables(session, catalog, [find_table(catalog, name)])
    except NoSuchTable:
        limits.refuse_dropped(server, catalog, name)
        raise
    query = with_column_names(query, table)
    remarks = check_conditions(session, {table.oid: table.name}, query.where, query.where_new)
    if not table.relations[table.oid].is_logged:
        raise InvalidValue("table", f"{name!r} is unlogged, so the WAL has none of its rows. Use a backup.")
    return _Live(catalog, [table], query, remarks)


def _add_all_tables(session: Session, live: _Live) -> None:
    unlogged = []
    identifier = read_identifier(live.query.search)
    fixed_length = len(identifier.stored) if identifier and identifier.fixed_type else None
    for table in read_tables(session, live.catalog, tables_to_search(session, live.catalog, fixed_length)):
        if table.relations[table.oid].is_logged:
            live.tables.append(table)
        else:
            unlogged.append(".".join(table.name))
    if unlogged:
        live.remarks.notes.append(f"Unlogged tables were not searched: {format_names(unlogged)}.")


@dataclass(frozen=True)
class _Reader:
    """Adds each stretch to `history`."""

    server: PitrServer
    live: _Live
    keys: Sequence[str] = field(repr=False)
    folder: Path
    control: JobControl
    progress: Progress
    history: History
    spelling: Spelling = field(default_factory=Spelling)

    def read(self, stretch: Stretch, on_provisional: Callable[[History], object] | None) -> None:
        target = RecoveryTarget(self.server, at=stretch.plan.base.consistent_at, keys=self.keys)
        route = self.control.retry_on_outage(partial(plan_route, target))
        database_oid = self.live.catalog.database_oid
        with (
            recovered_catalogs(route, database_oid, self.folder, self.control, self.progress) as recovered,
            without_values("Decoding the rows"),
            self._session(recovered) as session,
        ):
            decoder = Decoder(session, self.live.catalog)
            catalog = read_catalog(session)
            earlier = read_tables(session, catalog, [live.oid for live in self.live.tables])
            tables = list(zip(self.live.tables, earlier, strict=True))
            name = recovered.databases.get(database_oid)
            is_private = name is None or is_temporary_name(name)
            follow = partial(self._followers, tables, decoder, is_private=is_private)
            route = replace(route, plan=stretch.plan)
            text = self._text_test()  # It remembers which compressed values lack the text.
            if on_provisional and not is_private:
                self._read_newest(stretch, route, follow, decoder, text, on_provisional)
            # Only the WAL since the base backup proves that a newer database was not still being scrubbed.
            first_lsn = stretch.plan.base.end_lsn if is_private else stretch.first_lsn
            self.progress.begin("reading WAL")
            start = find_start(route, first_lsn, self.folder, self.control)
            self.progress.total = max(stretch.end_lsn - start, 0)
            self._scan(stretch, start, route, follow(), self._collector(decoder, text))
        self._add_limits(stretch, tables)
        self.history.notes.extend(route.warnings)

    def _read_newest(
        self,
        stretch: Stretch,
        route: Route,
        follow: Callable[[], list[Follower]],
        decoder: Decoder,
        text: TextTest | None,
        on_provisional: Callable[[History], object],
    ) -> None:
        """Report the history of a stretch's end. The final pass reads that again."""
        self.progress.begin("reading WAL")
        start = provisional_start(
            stretch, partial(find_start, route, folder=self.folder, control=self.control)
        )
        if start is None:
            return
        history = History(self.history.table, stretch.since, stretch.until, [], [], [])
        reader = replace(self, history=history, spelling=Spelling())
        scan = reader._scan(stretch, start, route, follow(), reader._collector(decoder, text))
        if first_commit_at := scan.first_commit_at:
            gaps = limits.fold_gaps([*history.gaps, *limits.unlisted_rows(history.entries)])
            on_provisional(replace(history, since=max(stretch.since, first_commit_at), gaps=gaps))

    def _add_limits(self, stretch: Stretch, tables: list[tuple[Table, Table]]) -> None:
        find_drops = partial(limits.drops_since, self.server, self.live.catalog, stretch.since)
        drops = self.control.retry_on_outage(find_drops)
        for live, base in tables:
            if self.live.query.table:
                self.history.notes.extend(limits.table_notes(stretch, live, base))
            for gap in limits.table_gaps(drops, stretch, live, base):
                self.history.gaps.append(replace(gap, tables=(".".join(live.name),)))

    def _session(self, recovered: Recovered) -> Session:
        """Connect to the table's database, on a server with the libraries of its types if there is one."""
        name = recovered.databases.get(self.live.catalog.database_oid) or self._create_database(recovered)
        types: set[int] = set()
        for table in self.live.tables:
            types.update(column.type.oid for column in table.columns.values())
        return connect_with_libraries(recovered, name, list(types), self.folder)

    def _create_database(self, recovered: Recovered) -> str:
        """Create a stand-in for a database that is newer than the base backup, and return its name."""
        name, encoding = recovered.server.role, self.live.catalog.settings["server_encoding"]
        statement = "CREATE DATABASE {} TEMPLATE template0 ENCODING {}"
        with recovered.login.connect(self.folder, APPLICATION_NAME) as session:
            if session.info.parameter_status("server_encoding") != encoding:
                statement += (
                    " LOCALE 'C'" if recovered.server.major == 14 else " LOCALE 'C' LOCALE_PROVIDER libc"
                )
            session.execute(sql.SQL(statement).format(sql.Identifier(name), encoding))
        return name

    def _followers(
        self, tables: list[tuple[Table, Table]], decoder: Decoder, *, is_private: bool
    ) -> list[Follower]:
        database_oid = self.live.catalog.database_oid
        known = self.control.retry_on_outage(partial(DatabaseNames, self.server, database_oid)).known
        shared_files: dict[int, Follower] = {}
        follow = partial(Follower, is_private=is_private, query=self.live.query, files=shared_files)
        return [follow(live, base, known, decoder, self.server.major or 0) for live, base in tables]

    def _text_test(self) -> TextTest | None:
        query = self.live.query
        if not query.search:
            return None
        encoding = self.live.catalog.settings["server_encoding"]
        if identifier := read_identifier(query.search):
            return IdentifierTest(identifier, encoding)
        return TextTest(query.search, encoding, match_underscores=query.match_underscores)

    def _collector(self, decoder: Decoder, text: TextTest | None) -> Collector:
        query = self.live.query
        table = self.live.tables[0]  # A query with conditions has only one.
        where = RowTest(query.where, table, decoder, "--where", self.spelling)
        where_new = RowTest(query.where_new, table, decoder, "--where-new", self.spelling)
        listed = sum(len(entry.changes) for entry in self.history.entries)
        key = table.key if query.table else []
        return Collector(replace(query, limit=query.limit - listed), key, where, where_new, text)

    def _scan(
        self, stretch: Stretch, start: int, route: Route, followers: list[Follower], collector: Collector
    ) -> Scan:
        """Read the WAL from the redo point `start` to the end of a stretch."""
        history = self.history
        major = self.server.major or 0
        for follower in followers:
            follower.start_at(start)
        with (
            HeapReader(self.folder, major) as heap,
            closing(read_route(route, start, stretch.end_lsn, self.folder, self.control)) as batches,
        ):
            scan = Scan(stretch, followers, heap, collector, major, route.open_transactions)
            for batch in batches:
                scan.read(batch)
                self.progress.advance(batch.records[-1][0] - start)
        history.gaps.extend(scan.finish())
        if followers[0].replaced_columns() & self.live.query.named_columns:
            history.gaps.append(Gap(stretch.since, stretch.until, limits.REPLACED_COLUMN))
        if collector.listing.cut_at:
            history.gaps.append(Gap(stretch.since, collector.listing.cut_at, limits.TOO_MANY))
        self._add_entries(collector)
        return scan

    def _add_entries(self, collector: Collector) -> None:
        history = self.history
        retry = self.control.retry_on_outage
        namer = retry(partial(Namer, self.server, self.live.catalog.database_oid))
        lost_tables = retry(partial(LostTables, self.server, history.since, history.until))

        def describe(timeline: int, rows: RowChanges) -> Transaction:
            return lost_tables.add_to(retry(partial(namer.describe, timeline, rows)))

        printer = Printer(describe)
        history.entries.extend(printer.entries(collector.listing.found))
        found = list(collector.inserted.found)
        history.inserted.extend(printer.entries(found[-MAX_INSERTED_APART:]))
        if collector.inserted.faults or max(len(found), len(history.inserted)) > MAX_INSERTED_APART:
            history.notes.append(limits.SOME_INSERTED)
        del history.inserted[MAX_INSERTED_APART:]
