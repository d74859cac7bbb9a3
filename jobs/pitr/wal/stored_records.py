"""Reading the records of stored WAL, with only a few segments on disk at a time."""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Generator, Hashable, Iterable
from pathlib import Path

from jobs.models.pitr import PitrServer, WalFile
from jobs.pitr.wal import kept_segments
from jobs.pitr.wal.wal_files import segment_bytes_of
from jobs.runtime.control import JobControl
from pgbr.postgres.wal.heap import UNNEEDED_KINDS
from pgbr.postgres.wal.lsn import segment_name, segment_start
from pgbr.postgres.wal.records import PAGE_BYTES
from pgbr.postgres.wal.walker import Batch, Walker, damaged

DOWNLOAD_BYTES = 64 * 2**20  # on disk
PIECE_BYTES = 2**18  # in memory. Larger pieces are slower, because they do not fit the processor's cache.

Fetch = Callable[[list[WalFile], Path], object]


def read_records(
    server: PitrServer,
    files: Iterable[WalFile],
    span: range,
    fetch: Fetch,
    folder: Path,
    control: JobControl,
    unneeded: frozenset[int] = frozenset(),
) -> Generator[Batch]:
    """Yield the records within a span of LSNs, in batches that are not empty, without most unneeded ones.

    `files` are those of one line of timelines, and `fetch` assembles some of them in a directory. Raise its
    errors, `UnreadableWal` or `Stopped`. `unneeded` has further kinds that may be left out.
    """
    size = segment_bytes_of(server)
    segments: dict[int, list[WalFile]] = {}
    for file in files:
        segments.setdefault(segment_start(file.start_lsn, size), []).append(file)
    starts = range(segment_start(span.start, size), span.stop, size)
    for start in starts:
        if start not in segments:
            raise damaged(start, "a segment is missing")
    walks = kept_segments.walks()
    if unneeded:
        walks = walks.read_only()  # Later readers may need those kinds.
    walker = Walker(span.start, size, server.major or 0, UNNEEDED_KINDS | unneeded, walks)
    count = max(DOWNLOAD_BYTES // size, 1)
    for first in range(0, len(starts), count):
        group = starts[first : first + count]
        with tempfile.TemporaryDirectory(dir=folder) as downloads:
            paths = _assemble({start: segments[start] for start in group}, size, fetch, Path(downloads))
            for start, path in paths.items():
                control.check()
                first_page = max(start, span.start - span.start % PAGE_BYTES)
                wanted = range(first_page, min(start + size, span.stop))
                key = kept_segments.segment_key(segments[start])
                yield from _read_segment(path, key, start, wanted, walker)


def _assemble(segments: dict[int, list[WalFile]], size: int, fetch: Fetch, folder: Path) -> dict[int, Path]:
    """Return the path of each segment by its start. Those that were not kept are fetched into `folder`."""
    paths = {}
    missing = []
    for start, files in segments.items():
        path = kept_segments.find(files)
        if path is None:
            # A timeline's first segment begins with a copy of its parent's records.
            path = folder / segment_name(max(file.timeline for file in files), start, size)
            missing.append(start)
        paths[start] = path
    if missing:
        fetch([file for start in missing for file in segments[start]], folder)
    for start in missing:
        kept_segments.offer(segments[start], paths[start])
    return paths


def _read_segment(path: Path, key: Hashable, start_lsn: int, span: range, walker: Walker) -> Generator[Batch]:
    with path.open("rb") as segment:
        segment.seek(span.start - start_lsn)
        for lsn in span[::PIECE_BYTES]:
            batch = walker.read(lsn, segment.read(min(PIECE_BYTES, span.stop - lsn)), key)
            if batch.records:
                yield batch
