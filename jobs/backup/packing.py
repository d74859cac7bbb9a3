"""Packing a directory archive into a tar stream while pg_dump is still writing it.

The order of the members matters to readers. toc.dat is early, so that an encrypted backup can be inspected
without reading all of it. It is never first if there are other files, because that marks pg_dump's tar
format. Large objects are last, so that a reader finds every table without passing millions of them.
"""

from __future__ import annotations

import fcntl
import os
import re
import signal
import tarfile
import time
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

from jobs.backup.sink import READ_BYTES
from pgbr.util.files import exists

TOC = "toc.dat"
TABLE_FILE = re.compile(r"[0-9]+\.dat(?:\.[a-z0-9]+)?")
POLL_SECONDS = 0.1
POLL_SECONDS_PER_FILE = 20e-6  # Listing a directory of many large objects must not keep a core busy.
# pg_dump's workers connect while the first tables are being dumped. If one is refused, the dump can be
# retried only as long as nothing has been stored. A refusal that takes longer than this fails the backup.
START_DELAY_SECONDS = 1.0


def finished_files(directory: Path, wait: Callable[[float], bool]) -> Iterator[Path]:
    """Yield each file of a directory archive once pg_dump has finished it.

    `wait(seconds)` waits at most that long for pg_dump, returns whether it has succeeded, and raises if it
    has failed. The caller must delete each file before it asks for the next.
    """
    toc = directory / TOC
    for path in _data_files(directory, wait):
        yield path
        if exists(toc):  # pg_dump closes it before it creates any other file.
            yield toc
    if exists(toc):
        yield toc


def _data_files(directory: Path, wait: Callable[[float], bool]) -> Iterator[Path]:
    names: list[str] = []
    start = None
    while not wait(POLL_SECONDS + len(names) * POLL_SECONDS_PER_FILE):
        names = os.listdir(directory) if exists(directory) else []
        tables = sorted(filter(TABLE_FILE.fullmatch, names))
        if tables and start is None:
            start = time.monotonic() + START_DELAY_SECONDS
        if start is not None and time.monotonic() >= start:
            yield from filter(is_finished, (directory / name for name in tables))
    for name in sorted(os.listdir(directory), key=lambda name: (name.startswith("blob_"), name)):
        if name != TOC:
            yield directory / name


def is_finished(path: Path) -> bool:
    """Return whether a file has been written and closed. pg_dump opens each file only once.

    Linux grants a read lease only if no process has the file open for writing. Unlike pg_dump's messages,
    this cannot be imitated by a table's name. The result is always false on systems without leases.
    """
    if not hasattr(fcntl, "F_SETLEASE"):
        return False
    with path.open("rb", buffering=0) as file:
        if not os.fstat(file.fileno()).st_size:  # A new file is visible just before it counts as open.
            return False
        try:
            # Breaking a lease sends SIGIO by default, which would end the worker. SIGURG is ignored.
            fcntl.fcntl(file, fcntl.F_SETSIG, signal.SIGURG)
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_RDLCK)
            fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_UNLCK)
        except OSError:
            return False
    return True


def can_pack_early(directory: Path) -> bool:
    """Return whether `is_finished` works on the file system of `directory`."""
    probe = directory / "lease"
    try:
        probe.write_bytes(b"\n")
        return is_finished(probe)
    except OSError:
        return False
    finally:
        probe.unlink(missing_ok=True)


def tar_chunks(files: Iterable[Path]) -> Iterator[bytes]:
    """Yield a tar file of `files`, without directories or owners, and delete each file once it is read.

    tarfile only formats the headers, because its stream mode copies all data several times.
    """
    total = 0
    for path in files:
        with path.open("rb", buffering=0) as file:
            status = os.fstat(file.fileno())
            member = tarfile.TarInfo(path.name)
            member.size, member.mode, member.mtime = status.st_size, 0o600, int(status.st_mtime)
            header = member.tobuf(tarfile.PAX_FORMAT)
            yield header
            while chunk := file.read(READ_BYTES):
                yield chunk
            if file.tell() != member.size:
                raise OSError(f"{path.name} changed while it was being stored")
        path.unlink()
        padding = bytes(-member.size % tarfile.BLOCKSIZE)
        yield padding
        total += len(header) + member.size + len(padding)
    end = 2 * tarfile.BLOCKSIZE
    yield bytes(end + -(total + end) % tarfile.RECORDSIZE)
