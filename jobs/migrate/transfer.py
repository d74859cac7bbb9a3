"""Copy a migration's source in parallel streams where possible, and otherwise through `DumpPipe`.

The main stream is the usual dump without the rows of the largest tables, which extra streams carry. Its table
of contents is saved, and everything but rows is restored from that, so one pg_dump decides what exists.

All dumps start at once, and nothing is loaded until each has its snapshot and locks. Until then, any problem
only means falling back to a single pipe. The target is always a temporary database, so streams commit freely.
"""

from __future__ import annotations

import os
from collections import defaultdict
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import FIRST_EXCEPTION, ThreadPoolExecutor, wait
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from jobs.migrate import binary_copy, parallel_plan
from jobs.migrate.binary_copy import BinaryStream
from jobs.migrate.distance import is_bound_by_latency
from jobs.migrate.dump_transfer import DumpPipe
from jobs.migrate.parallel_plan import SourceTable, Steps, UseSinglePipe, quote_name
from jobs.migrate.snapshot import SharedSnapshot, share_snapshot
from jobs.migrate.stream import Stream
from jobs.models import MigrationJob
from jobs.restore.feeding import feed_stdin
from jobs.restore.loader import ArchiveLoader
from jobs.restore.prepare import PreflightResult, write_list_file
from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from jobs.target.destination import Destination
from jobs.target.session_defaults import with_options
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import fetch_value
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.client.programs.process import BoundedLog, ToolProcess, spawn
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.progress import MAX_SHARE, seconds_left
from pgbr.postgres.dumpfiles.archive import limits
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.archive.select import format_use_list
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.restore.progress import SECTION_SHARES
from pgbr.util.text import pluralize

METHOD = "pgbr: method: "  # starts the log of a job that has completed or failed
PARALLEL = "parallel"
STAGED = "staged on the worker's disk"
CHECK_SECONDS = 0.5
ROWS_SHARE = 1 - SECTION_SHARES["post-data"]
SPARE_CONNECTIONS = 2  # on the target, for the lock check and the diagnosis of an error


class PartLoader(ArchiveLoader):
    """A loader for some entries of an archive, from which the superuser-only ones were already removed."""

    def allowed_ids(self, conninfo: Conninfo) -> set[int]:
        """Return the dump ids to restore: those in `list_file` that the role can create."""
        self._skip_superuser_objects(conninfo)
        if self.list_file:
            return set(map(int, self.list_file.read_text().split(";")[:-1]))
        return set(self.contents.toc.by_id if self.contents.toc else ())

    def load(self, conninfo: Conninfo, archive: Path | Callable[[ToolProcess], None]) -> None:
        """Restore from a file, or from a function that feeds pg_restore."""
        self.begin(conninfo, None)
        with self._pg_restore(
            archive if isinstance(archive, Path) else None, dbname=conninfo.dbname
        ) as child:
            if not isinstance(archive, Path):
                archive(child)
            self._wait_for_exit(child)

    def load_binary(
        self, conninfo: Conninfo, version: int, stream: BinaryStream, created: set[RelationKey]
    ) -> None:
        """Load those of the stream's tables that were `created`. `version` is the target's."""
        for table, columns in stream.tables.items():
            stream.pipe.report_table(table.label)
            if table.key in created:
                self._run_psql(conninfo, version, binary_copy.load_commands(table, columns), stream.read())
            else:
                stream.skip()
        stream.pipe.wait_for_exit(stream.dump)

    def _run_psql(
        self, conninfo: Conninfo, version: int, commands: list[str], chunks: Iterable[bytes]
    ) -> None:
        client = self.plan.client
        assert client is not None  # noqa: S101  # Only plain SQL has no client.
        self.control.check()
        self.lock.confirm()
        environment = conninfo.environment(self.lock.folder, self.lock.application_name)
        child = spawn(
            binary_copy.psql_argv(client, version, self.flags.role, commands),
            with_options(environment, self.plan.formats.unmet, force=True) | client.environment(),
            cwd=self.lock.folder,
            stdin=True,
            stdout=False,
            on_line=self.log_tail.add,
            secrets=conninfo.secrets,
        )
        try:
            with child, self._kill_on_abort(child.kill):
                feed_stdin(child, chunks)
                self._wait_for_exit(child)
        finally:
            self.log = child.log


@dataclass
class Transfer:
    """The copying of one migration. `requested` is the user's number of jobs, or 0 for automatic.

    `method` is a line for the job's log that says how the data was copied. `snapshot` may be called from
    another thread.
    """

    pipe: DumpPipe
    loader: ArchiveLoader
    preflight: PreflightResult
    requested: int
    method: str = ""

    def __post_init__(self) -> None:
        self.log_tail = self.pipe.log_tail
        self._streams: list[Stream] = []
        self._binary: list[BinaryStream] = []
        self._parts: list[PartLoader] = []
        self._finishing: PartLoader | None = None
        self._share = 0.0
        self._jobs = 1
        if self.pipe.staged:
            self._announce(STAGED if self.pipe.source.can_share_snapshot else f"{STAGED} by a serial dump")
            return
        try:
            self._jobs = self._choose_jobs()
        except UseSinglePipe as reason:
            self._announce(f"a single pipe, because {reason}")
        # The plan's jobs share the target's memory.
        self.loader.plan = replace(self.loader.plan, jobs=self._jobs)

    @property
    def _all_streams(self) -> list[Stream | BinaryStream]:
        return [*self._streams, *self._binary]

    @property
    def size(self) -> int:
        """The number of bytes read from the source so far."""
        return self.pipe.count + sum(stream.pipe.count for stream in self._all_streams)

    def run(self, destination: Destination) -> None:
        """Load the source into the destination. Raises `PgToolsError`, `JobFailed` or `Stopped`."""
        if self._jobs > 1:
            try:
                self._run_parallel(destination.conninfo)
            except UseSinglePipe as reason:
                self._streams, self._binary = [], []
                self._announce(f"a single pipe, because {reason}")
                self.loader.plan = replace(self.loader.plan, jobs=1)
            else:
                return
        self.pipe.run(destination)

    def snapshot(self) -> dict[str, Any]:
        """Return the migration's progress in the format of `ArchiveLoader.snapshot`."""
        streams = self._all_streams
        if not streams or not self._parts:
            return self.pipe.snapshot()
        if self._finishing is not None:
            step = self._finishing.snapshot()
            share, table = max(step["share"], ROWS_SHARE), step["table"]
        else:
            share, table = _rows_progress(streams)
        self._share = min(max(self._share, share), MAX_SHARE)
        self.loader.meter.add(self.size - self.loader.meter.bytes)
        progress = self.loader.snapshot() | {
            "share": round(self._share, 4),
            "share_unknown": False,
            "table": table,
        }
        left = seconds_left(self._share, self.loader.meter.seconds)
        return progress | {"eta": round(left) if left and self.loader.phase == "restoring" else None}

    def _choose_jobs(self) -> int:
        plan, source = self.loader.plan, self.pipe.source
        if self.requested == 1:
            raise UseSinglePipe("one job was requested")
        parallel_plan.require_parallel_options(self.pipe.flags, self.loader.flags, plan)
        is_small = not self.requested and source.bytes < parallel_plan.MIN_BYTES
        if is_small and not is_bound_by_latency(self.pipe, self.loader.lock.any_session):
            raise UseSinglePipe("the database is small")
        if plan.tuning.pooled:
            raise UseSinglePipe("the target is behind a pooler, which may have too few connections")
        jobs, free = self.requested or plan.tuning.jobs, self.preflight.facts.free_connections
        jobs = jobs if free is None else min(jobs, free - SPARE_CONNECTIONS)
        if jobs < 2:
            raise UseSinglePipe("the target has too few free connections")
        return jobs

    def _announce(self, method: str) -> None:
        self.method = METHOD + method
        self.log_tail.add(self.method)

    @limits.lifted()
    def _run_parallel(self, target: Conninfo) -> None:
        archive = self.loader.lock.folder / "schema"
        try:
            with ExitStack() as stack:
                shared = stack.enter_context(share_snapshot(self.pipe, self._jobs))
                main, *extra = self._start_dumps(shared, stack)
                streams = pluralize(min(len(self._all_streams), shared.streams), "stream")
                self._announce(f"{PARALLEL}, with {streams} for rows and {self._jobs} jobs for indexes")
                archive.write_bytes(self._streams[0].toc_bytes())
                listed = self._select_entries(target, main)
                steps = parallel_plan.split_entries(main, listed)
                definitions = self._definitions_part(main, steps.definitions)
                self._supervise(shared, [partial(definitions.load, target, archive)])
                self._supervise(shared, self._row_loads(target, main, extra, steps, listed))
                shared.check()  # The locks were held until the last row was read.
            self._finish(target, archive, main, steps)
        except JobFailed:
            for part in self._parts:
                if part.errors:
                    self.loader.errors, self.loader.first_errors = part.errors, part.first_errors
                    break
            raise
        finally:
            self._collect_logs()

    def _definitions_part(self, toc: Toc, ids: Sequence[int]) -> PartLoader:
        """Return the loader of the definitions. It sends no ALTER ... OWNER if none would change anything."""
        part = self._part(toc, ids)
        role = part.flags.role or fetch_value(part.lock.any_session, "SELECT current_user")
        if part.flags.restores_owners and parallel_plan.are_owned_by(toc, ids, role):
            part.flags = replace(part.flags, no_owner=True, role=role)
        return part

    def _row_loads(
        self, target: Conninfo, main: Toc, extra: Sequence[Toc], steps: Steps, listed: set[int]
    ) -> list[Callable[[], None]]:
        """Return a task for each stream, which loads the stream's rows into the target."""
        parts = [self._part(main, steps.rows)]
        for toc in extra:
            parts.append(self._part(toc, parallel_plan.rows_to_load(toc, main, listed)))
        loads: list[Callable[[], None]] = []
        for part, stream in zip(parts, self._streams, strict=True):
            loads.append(partial(part.load, target, stream.feed))
        version = self.preflight.facts.version_num
        created = parallel_plan.created_tables(main, listed)
        for binary_stream in self._binary:
            part = self._part(main, [])
            loads.append(partial(part.load_binary, target, version, binary_stream, created))
        return loads

    def _collect_logs(self) -> None:
        """Join the logs of all streams in the pipe, and those of all parts in the loader."""
        dump_logs: list[str] = []
        for binary_stream in self._binary:
            for table in binary_stream.tables:
                dump_logs.append(f'pgbr: binary COPY of "{table.label}"')
        dump_logs += [stream.pipe.log for stream in self._all_streams]
        self.pipe.log = _join_logs(dump_logs)
        self.loader.log = _join_logs([part.log for part in self._parts])

    def _start_dumps(self, shared: SharedSnapshot, stack: ExitStack) -> list[Toc]:
        """Start every stream and return pg_dump's tables of contents, the main stream's first."""
        flags = replace(self.pipe.flags, format="custom", compress="none", jobs=1)
        binary_groups = binary_copy.choose_groups(shared, self.loader.flags)
        binary: set[SourceTable] = set()
        for tables in binary_groups:
            binary.update(tables)
        dump_streams = max(shared.streams - len(binary_groups), 1)
        groups = self._group_dumped_tables(shared, binary, dump_streams)
        dumps = self._plan_dumps(flags, groups, binary)
        try:
            for options, labels in dumps:
                pipe = self._pipe_for(labels)
                dump = stack.enter_context(pipe.pg_dump(options, snapshot=shared.id))
                self._streams.append(Stream(pipe, dump))
            for tables in binary_groups:
                pipe = self._pipe_for(table.label for table in tables)
                self._binary.append(stack.enter_context(binary_copy.start_stream(pipe, shared.id, tables)))
            self._supervise(shared, [one.skip for one in self._binary])  # Wait until they have their locks.
            tocs = self._supervise(shared, [stream.read_toc for stream in self._streams])
        except (PgToolsError, JobFailed) as error:
            self.pipe.control.check()
            raise UseSinglePipe(f"the streams could not start: {first_line(error)}") from error
        main, *extra = tocs
        parallel_plan.require_rows_once(shared.tables, groups, main, extra, list(binary))
        return tocs

    def _group_dumped_tables(
        self, shared: SharedSnapshot, binary: set[SourceTable], streams: int
    ) -> list[list[SourceTable]]:
        """Return the tables of each extra pg_dump. The `binary` tables have streams of their own."""
        source = self.pipe.source
        dumped = [table for table in shared.tables if table not in binary]
        weights = dict(source.weights)
        for table in binary:
            weights[table.label] = 0
        utf8 = source.facts.encoding == "UTF8" and not self.pipe.flags.encoding
        return parallel_plan.assign_tables(dumped, weights, streams, utf8=utf8)

    def _plan_dumps(
        self, flags: DumpFlags, groups: list[list[SourceTable]], binary: set[SourceTable]
    ) -> list[tuple[DumpFlags, set[str]]]:
        """Return the options of each pg_dump and the labels of its tables, the main stream's first."""
        moved = list(binary)
        for group in groups:
            moved += group
        main_flags = replace(flags, exclude_table_data=flags.exclude_table_data + _patterns(moved))
        main_labels = self.pipe.source.weights.keys() - {table.label for table in moved}
        dumps = [(main_flags, main_labels)]
        # The user's exclusions stay, so that pg_dump has the last word on them.
        extra_flags = replace(
            flags, schemas=(), exclude_schemas=(), extensions=(), large_objects=False, section=("data",)
        )
        extra_flags = replace(extra_flags, children=replace(extra_flags.children, tables=()))
        for group in groups:
            labels = {table.label for table in group}
            dumps.append((replace(extra_flags, tables=_patterns(group)), labels))
        return dumps

    def _pipe_for(self, labels: Iterable[str]) -> DumpPipe:
        weights = {label: self.pipe.source.weights.get(label, 0) for label in labels}
        return replace(self.pipe, source=replace(self.pipe.source, weights=weights))

    def _select_entries(self, target: Conninfo, toc: Toc) -> set[int]:
        """Return the dump ids of the main archive that a single pipe would restore."""
        loader = self.loader
        loader.contents = replace(loader.contents, toc=toc)
        whole = self._loader_for(toc, write_list_file(toc, self.preflight, loader.mode, loader.lock.folder))
        listed = whole.allowed_ids(target)
        loader.skipped = whole.skipped
        loader.begin(target, None)
        return listed

    def _finish(self, target: Conninfo, archive: Path, toc: Toc, steps: Steps) -> None:
        for ids, jobs in ((steps.indexes, self._jobs), (steps.rest, 1), (steps.refreshes, self._jobs)):
            if ids:
                self._finishing = self._part(toc, ids, min(jobs, len(ids)))
                self._finishing.load(target, archive)

    def _part(self, toc: Toc, ids: Sequence[int], jobs: int = 1) -> PartLoader:
        path = self.loader.lock.folder / f"list-{len(self._parts)}"
        path.write_text(format_use_list(ids), encoding="utf-8")
        self._parts.append(self._loader_for(toc, path, jobs))
        return self._parts[-1]

    def _loader_for(self, toc: Toc, list_file: Path | None, jobs: int = 1) -> PartLoader:
        whole = self.loader
        contents, plan = replace(whole.contents, toc=toc), replace(whole.plan, jobs=jobs)
        part = PartLoader(contents, whole.flags, whole.mode, plan, whole.lock, whole.control, None)
        part.list_file, part.warnings, part.log_tail = list_file, whole.warnings, self.log_tail
        return part

    def _supervise[Result](
        self, shared: SharedSnapshot, tasks: Sequence[Callable[[], Result]]
    ) -> list[Result]:
        """Run each task in a thread while watching the source. The first failure stops all tools.

        If nearly all rows are copied in binary, the main stream is one too many, so the last task waits.
        """
        with ThreadPoolExecutor(shared.streams, "pgbr-stream") as pool:
            futures = [pool.submit(task) for task in tasks]
            try:
                while True:
                    done, running = wait(futures, CHECK_SECONDS, FIRST_EXCEPTION)
                    for future in done:
                        future.result()
                    if not running:
                        return [future.result() for future in futures]
                    shared.check()
                    for stream in self._all_streams:
                        if stream.dump.returncode:  # Its pg_restore may be too busy to notice.
                            stream.pipe.wait_for_exit(stream.dump)
            finally:
                # Repeated, because a task may only be about to start its pg_restore.
                while not all(future.done() for future in futures):
                    for part in self._parts:
                        part.abort()
                    for stream in self._all_streams:
                        stream.dump.kill()
                    wait(futures, CHECK_SECONDS)


def recorded_method(row: MigrationJob) -> str:
    """Return how a completed or failed migration copied its data, or "" if its log does not say."""
    line = (row.log or "").partition("\n")[0]
    recorded = row.status in ("completed", "failed") and line.startswith(METHOD)
    return line.removeprefix(METHOD) if recorded else ""


def _rows_progress(streams: Sequence[Stream | BinaryStream]) -> tuple[float, str]:
    """Return the migration's completed share while rows are copied, and the tables being copied."""
    total_bytes = 0
    done_bytes = 0.0
    tables: list[str] = []
    for stream in streams:
        size = stream.pipe.source.bytes
        done, names = stream.pipe.dump_progress()
        total_bytes += size
        done_bytes += size * done
        tables += names
    return ROWS_SHARE * done_bytes / (total_bytes or 1), ", ".join(tables)


def _patterns(tables: Sequence[SourceTable]) -> tuple[str, ...]:
    """Return one pg_dump pattern for the tables of each schema, because each takes three round trips."""
    names: dict[bytes, list[bytes]] = defaultdict(list)
    for table in tables:
        names[table.schema].append(quote_name(table.name))
    return tuple(os.fsdecode(b"%b.(%b)" % (quote_name(schema), b"|".join(names[schema]))) for schema in names)


def _join_logs(logs: Sequence[str]) -> str:
    joined = BoundedLog()
    for log in logs:
        for line in log.splitlines():
            joined.add(line)
    return joined.text()
