"""The steps of a revert without a replay, which the package describes."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import psycopg
from psycopg import sql

from jobs.pitr.recovery.replay import Progress
from jobs.pitr.recovery.route_records import find_start
from jobs.pitr.recovery.target import plan_route
from jobs.pitr.recovery.temporary_server import TemporaryServer
from jobs.repair.decoding.decoder import Decoder
from jobs.repair.decoding.server import connect_with_libraries, recovered_catalogs
from jobs.repair.engine.tables.errors import error_without_values
from jobs.repair.sources.from_transaction import copying, followed_rows, own_changes, versions
from jobs.repair.sources.from_transaction.found_rows import FoundRows
from jobs.repair.sources.from_transaction.logged_rows import Layout, LoggedRows, TooManyChunks
from jobs.repair.sources.from_transaction.selected import Selected
from jobs.repair.sources.from_transaction.without_replay import NeedsReplay
from jobs.repair.sources.from_transaction.without_replay.earlier_wal import EarlierWal, rule_out_newer
from jobs.repair.sources.from_transaction.without_replay.live import Definitions, Leaf, LiveDatabase
from jobs.repair.sources.from_transaction.without_replay.printing import RowType, RowTypes
from jobs.repair.sources.from_transaction.without_replay.sequence_positions import add_positions
from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.wal.walker import Batch, file_key
from pgbr.storage.base import StoreError

SETUP = """
SET work_mem = '64MB'; CREATE SCHEMA {schema}; SET search_path = {schema};
CREATE UNLOGGED TABLE files (file text COLLATE "C", relation oid, root oid)
"""
# These are the rows that the two recoveries of a replay would show. A move's insert is a separate record.
WANT_ENDS = """
INSERT INTO wanted (number, lsn, is_new, part)
SELECT head - '0/0', lsn - '0/0', false, 'old'
FROM followed_rows JOIN steps ON lsn = head WHERE old IS NOT NULL
UNION ALL SELECT head - '0/0', coalesce(new_lsn, lsn) - '0/0', true, 'new'
FROM followed_rows JOIN steps ON lsn = tail WHERE new IS NOT NULL
"""
MANY_ROWS = 100_000
REPLAYED_BYTES_PER_ROW = 2000  # A replay handles more than this in the time that it saves on each row.
INCOMPLETE = (
    "the WAL lacks some of their values. A large value may have been replaced since, or the server did not "
    "log whole pages"
)


def find_rows(selected: Selected, target: Conninfo, progress: Progress, control: JobControl) -> FoundRows:
    """Return the rows, or raise `NeedsReplay`."""
    if selected.touches_files:
        raise NeedsReplay("the mistake created, truncated, rewrote or dropped a table or an index")
    folder = selected.folder
    live = LiveDatabase(target, folder, control)
    with _replay_on_error(control):
        definitions = live.read_definitions(selected)
        if _is_replay_quicker(selected, live, definitions):
            raise NeedsReplay("that is quicker for a mistake of this size")
    rule_out_newer(definitions.definers, selected.commits[0].transaction.xid)
    first = selected.routes["old"]
    earliest = replace(first.target, at=first.plan.base.consistent_at)
    route = replace(control.retry_on_outage(partial(plan_route, earliest)), warnings=first.warnings)
    database_oid = definitions.catalog.database_oid
    with _replay_on_error(control), ExitStack() as stack:
        with progress.shown_as("reading catalogs"):  # "replaying" would suggest the other way.
            catalogs = recovered_catalogs(route, database_oid, folder, control, progress)
            recovered = stack.enter_context(catalogs)
        name = recovered.databases.get(database_oid)
        if name is None:
            raise NeedsReplay("the database is newer than the base backup")
        with (
            connect_with_libraries(recovered, name, definitions.type_oids, folder) as session,
            scratch.guard_free_space(folder, session.cancel),
        ):
            return _Reader(selected, live, definitions, recovered.server, session, progress).read()


def _is_replay_quicker(selected: Selected, live: LiveDatabase, definitions: Definitions) -> bool:
    """Each row costs twice as much here as in a replay, which instead pays for tables and earlier WAL."""
    rows = selected.steps.count
    if selected.is_several or rows < MANY_ROWS:
        return False
    wal_bytes = selected.commits[0].stop.lsn - selected.routes["old"].first_lsn
    return live.read_size(definitions.leaves) + wal_bytes < rows * REPLAYED_BYTES_PER_ROW


@contextmanager
def _replay_on_error(control: JobControl) -> Iterator[None]:
    """A replay needs neither the live database, nor the decoder, nor WAL from before its base backup."""
    try:
        yield
    except TooManyChunks:
        raise NeedsReplay("they have too many large values") from None
    except (psycopg.Error, PgToolsError, StoreError, JobFailed) as error:
        control.check()
        if isinstance(error, StoreError) and error.transient:
            raise
        reason = error_without_values(error) if isinstance(error, psycopg.Error) else str(error)
        raise NeedsReplay(f"reading them without it failed: {reason.rstrip('.')}") from None


@dataclass(frozen=True)
class _Reader:
    """`session` is on the temporary `server`."""

    selected: Selected
    live: LiveDatabase
    definitions: Definitions
    server: TemporaryServer
    session: Session
    progress: Progress

    @property
    def _spool(self) -> Path:
        return self.server.folder / "rows"

    def read(self) -> FoundRows:
        definitions = self.definitions
        found = FoundRows(self.selected.folder / "changes")
        found.encoding = definitions.catalog.settings["server_encoding"]
        found.unlogged = definitions.unlogged
        found.tree_files = definitions.tree_files
        types = self._create_types()
        self.progress.begin("pairing rows")
        self._pair_steps(found)
        earlier = self._load_versions(types)
        earlier.require_older_definitions()
        self.progress.begin("decoding rows")
        self._print(found, types)
        database_oid = definitions.catalog.database_oid
        add_positions(found, definitions.sequences, earlier, database_oid)
        return found

    def _create_types(self) -> dict[Leaf, RowType]:
        decoder = Decoder(self.session, self.definitions.catalog)
        self.session.execute(sql.SQL(SETUP).format(schema=sql.Identifier(self.server.role)))
        row_types = RowTypes(self.session, decoder)
        types = {}
        for leaf in self.definitions.leaves:
            table = self.definitions.tables[leaf.root]
            columns = self.definitions.columns[leaf.oid]
            types[leaf] = row_types.of(table, leaf.oid, columns)
        with self.session.cursor().copy("COPY files FROM STDIN") as copy:
            for leaf in types:
                copy.write_row((leaf.file, leaf.oid, leaf.root))
        return types

    def _pair_steps(self, found: FoundRows) -> None:
        """Fill "wanted". For a set, also note which transaction made each change."""
        session = self.session
        leaves = {leaf.file: leaf for leaf in self.definitions.leaves}
        self.selected.copy_to(self.server)
        with session.transaction():
            followed_rows.follow(session, self.server.folder, leaves)
            versions.create_tables(session)
            session.execute(WANT_ENDS)
        if not self.selected.is_several:
            return
        for root in own_changes.find_parts(session, leaves, interleaved=(), new=()):
            own_changes.copy_commits(session, root, self._spool)
            copying.append(self._spool, found.path(root, "commits"))
        for file, number in followed_rows.interleaved_rows(session):
            found.interleaved[leaves[file].root].add(number)

    def _load_versions(self, types: dict[Leaf, RowType]) -> EarlierWal:
        selected = self.selected
        route = selected.routes["new"]
        first = selected.commits[0]
        last = selected.commits[-1]
        ((lsn,),) = self.session.execute("SELECT least(min(lsn), %s) FROM wanted", [first.stop.lsn])
        self.progress.begin("reading WAL")
        start_lsn = find_start(route, lsn, selected.folder, self.live.control, first.transaction.xid)
        self.progress.total = last.stop.lsn - start_lsn
        earlier = EarlierWal(self.definitions.definers, first.stop.lsn, self.server.major)

        def watch(batch: Batch) -> None:
            earlier.read(batch)
            self.progress.advance(batch.records[-1][0] - start_lsn)

        read_live = partial(self.live.read_chunks, first.transaction.xid)
        wal = LoggedRows(
            route, last.stop.lsn, selected.folder, self.live.control, selected.checkpoints, watch, read_live
        )
        database_oid = self.definitions.catalog.database_oid
        layouts = {}
        for leaf, row_type in types.items():
            shapes = [column.shape for column in self.definitions.columns[leaf.oid]]
            toast_file = file_key(database_oid, leaf.toast_filenode)
            layout = Layout(leaf.oid, row_type.oid, shapes, toast_file, row_type.unused)
            layouts[file_key(database_oid, leaf.filenode)] = layout
        versions.load(self.session, wal, start_lsn, layouts, self._spool)
        return earlier

    def _print(self, found: FoundRows, types: dict[Leaf, RowType]) -> None:
        for part, expected in self.session.execute("SELECT part, count(*) FROM wanted GROUP BY 1 ORDER BY 1"):
            printed = 0
            for leaf, row_type in types.items():
                if count := row_type.copy(self.session, part, self._spool):
                    printed += count
                    found.add_table(self.definitions.tables[leaf.root], leaf.oid)
                    copying.append(self._spool, found.path(leaf.root, part))
            if printed != expected:
                raise NeedsReplay(INCOMPLETE)
