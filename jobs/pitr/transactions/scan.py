"""Reading the commits of stored WAL."""

from __future__ import annotations

from collections.abc import Container, Generator, Sequence, Set
from contextlib import closing
from datetime import datetime
from functools import partial

from django.db.models import Max, Min, QuerySet

from jobs.catalog.storages import is_reachable_here, store_for
from jobs.errors import Conflict, ServiceError
from jobs.models.pitr import PitrServer, WalFile
from jobs.pitr.transactions.naming import user_changes
from jobs.pitr.wal.stored_records import read_records
from jobs.pitr.wal.wal_files import fetch_wal, live_files, segment_bytes_of
from jobs.pitr.windows import Run
from jobs.runtime import scratch
from jobs.runtime.control import JobControl
from jobs.runtime.host_identity import host_of
from pgbr.postgres.wal.commits import CommitReader
from pgbr.postgres.wal.control_records import plain_endings, time_of
from pgbr.postgres.wal.lsn import segment_start
from pgbr.postgres.wal.row_counts import RowChanges
from pgbr.postgres.wal.walker import Batch, parsing

# A transaction may begin long before its commit. Reading is repeated from further back until none has.
LOOKBACK_BYTES = (16 * 2**20, 128 * 2**20, 2**30)


def files_of(server: PitrServer, run: Run) -> QuerySet[WalFile]:
    return live_files(server).filter(timeline=run.timeline, start_lsn__range=(run.start_lsn, run.end_lsn - 1))


def span_of(server: PitrServer, run: Run, since: datetime, until: datetime) -> tuple[int, int] | None:
    """Return the part of a run that has a period's commits, if any."""
    files = files_of(server, run).filter(last_commit_at__gte=since, first_commit_at__lte=until)
    found = files.aggregate(start=Min("start_lsn"), end=Max("end_lsn"))
    return None if found["end"] is None else (found["start"], found["end"])


def scan_starts(server: PitrServer, run: Run, lsn: int) -> list[int]:
    """Return ever earlier segment starts from which to read, in order to count the commits after `lsn`."""
    size = segment_bytes_of(server)
    first = segment_start(run.start_lsn + size - 1, size)  # A segment is read from its start.
    starts = {max(first, segment_start(lsn - max(back, size), size)) for back in LOOKBACK_BYTES}
    return sorted(starts, reverse=True)


def read_commits(
    server: PitrServer,
    timeline: int,
    start_lsn: int,
    end_lsn: int,
    keys: Sequence[str],
    control: JobControl,
    only_files: Container[int] | None = None,
    xid: int = 0,
    since: datetime | None = None,
) -> Generator[RowChanges]:
    """Yield every commit from the start of a segment up to the end of a stored file of the same run.

    With `only_files`, most commits that wrote to none of them are left out, but not that of `xid`. The same
    goes for the commits before `since`.
    Raise `ServiceError`, `PgToolsError`, `StoreError`, `CannotDecrypt` or `Stopped`.
    """
    reader = CommitReader(only_files, timeline, server.major or 0, xid)
    with closing(read_batches(server, timeline, start_lsn, end_lsn, keys, control)) as batches:
        for batch in batches:
            yield from user_changes(reader.read(batch, ignoring=_ended_before(batch, since)))


def _ended_before(batch: Batch, time: datetime | None) -> Set[int]:
    """Return the batch's plain transactions if all of them ended before a time."""
    with parsing(batch):
        times = plain_endings(batch) if time else {}
    return times.keys() if time and times and time_of(max(times.values())) < time else frozenset()


def read_batches(
    server: PitrServer,
    timeline: int,
    start_lsn: int,
    end_lsn: int,
    keys: Sequence[str],
    control: JobControl,
    unneeded: frozenset[int] = frozenset(),
) -> Generator[Batch]:
    """Yield a range's records as in `read_commits`, with the same errors, without most `unneeded` ones."""
    # Otherwise the files would seem to be missing, and would be removed from the windows.
    if not is_reachable_here(server.storage):
        raise Conflict(
            f"The WAL of {server.name!r} is in a directory on the host {host_of(server.storage.home)}. "
            "Search it with the command line there."
        )
    if server.second_storage_id is None:
        store_for(server.storage).require_mounted()
    files = live_files(server).filter(timeline=timeline, start_lsn__gte=start_lsn, start_lsn__lt=end_lsn)
    fetch = partial(fetch_wal, server, keys=keys, stop=control.stopped)
    span = range(start_lsn, end_lsn)
    try:
        with (
            scratch.make_temporary_directory("search") as folder,
            closing(read_records(server, files, span, fetch, folder, control, unneeded)) as batches,
        ):
            yield from batches
    except OSError as error:
        raise ServiceError(scratch.error_message(error)) from error
