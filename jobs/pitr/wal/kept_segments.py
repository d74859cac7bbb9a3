"""Keeping assembled segments and their records' headers on disk, for a job that reads WAL several times.

The first ones are kept, because each pass would push out the latest before the next pass reaches them.
"""

from __future__ import annotations

import tempfile
from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from dataclasses import dataclass, field
from pathlib import Path

from jobs.models.pitr import WalFile
from jobs.runtime import scratch
from pgbr.postgres.wal.walks import Walks

MAX_BYTES = 2**30
MAX_BYTES_FOR_ONE_PASS = 2**26  # Only the segments around its start are read again.
MAX_HEADER_BYTES = 2**30  # The headers take about a thirteenth of a web application's WAL.
MIN_FREE_BYTES = 4 * 2**30  # Speed must not take space that the job needs.


@dataclass
class _Kept:
    """The segments in `folder` by the stored files from which they were assembled."""

    folder: Path
    walks: Walks
    max_bytes: int
    paths: dict[frozenset[str], Path] = field(default_factory=dict)
    size: int = 0


_kept: ContextVar[_Kept | None] = ContextVar("kept_segments", default=None)


@contextmanager
def keeping_segments(folder: Path, *, several_passes: bool = False) -> Iterator[None]:
    """Keep segments in a job's directory during the block. Headers pay off only with `several_passes`."""
    max_bytes = MAX_BYTES_FOR_ONE_PASS
    header_bytes = 0
    if several_passes:
        max_bytes = MAX_BYTES
        header_bytes = min(scratch.free_bytes(folder) - MIN_FREE_BYTES, MAX_HEADER_BYTES)
    with tempfile.TemporaryFile(dir=folder, buffering=0) as headers:
        token = _kept.set(_Kept(folder, Walks(headers, header_bytes), max_bytes))
        try:
            yield
        finally:
            _kept.reset(token)


def walks() -> Walks:
    kept = _kept.get()
    return kept.walks if kept else Walks()


def find(files: Iterable[WalFile]) -> Path | None:
    kept = _kept.get()
    return kept.paths.get(segment_key(files)) if kept else None


def offer(files: Iterable[WalFile], path: Path) -> None:
    """Keep the segment that was assembled from `files`, if there is room."""
    kept = _kept.get()
    size = path.stat().st_size
    if kept is None or kept.size + size > kept.max_bytes or scratch.free_bytes(kept.folder) < MIN_FREE_BYTES:
        return
    link = kept.folder / f"kept-segment-{kept.size}"
    with suppress(OSError):  # Some file systems have no hard links.
        link.hardlink_to(path)
        kept.paths[segment_key(files)] = link
        kept.size += size


def segment_key(files: Iterable[WalFile]) -> frozenset[str]:
    return frozenset(file.storage_key for file in files)
