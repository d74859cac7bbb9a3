"""The directories that a recovered server and its tablespaces are written to.

The replay has each tablespace as a directory in pg_tblspc. It stays there unless the user names another one.
"""

from __future__ import annotations

import os
import shutil
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from itertools import permutations
from pathlib import Path

from jobs.errors import ServiceError
from jobs.models.pitr import BaseBackup
from jobs.runtime.interface import JobFailed
from jobs.runtime.scratch import free_bytes
from pgbr.postgres.servers.cluster import fsync_directory
from pgbr.util.files import exists
from pgbr.util.text import format_bytes

VERSION_FILE = "PG_VERSION"  # PostgreSQL refuses a directory without it.
SYNC_THREADS = 16  # A file system commits concurrent syncs together.


@dataclass(frozen=True)
class Tablespace:
    """A tablespace, with its name and `location` on the source. `directory` is where the user wants it."""

    oid: int
    name: str = ""
    location: str = ""
    size: int = 0
    directory: Path | None = None

    def inside(self, data: Path) -> Path:
        return data / "pg_tblspc" / str(self.oid)

    def path(self, data: Path) -> Path:
        return self.directory or self.inside(data)

    def __str__(self) -> str:
        return self.name or str(self.oid)


def map_tablespaces(base: BaseBackup, mapping: Iterable[tuple[str, Path]]) -> list[Tablespace]:
    """Return a base backup's tablespaces with the directories for their names, OIDs or locations."""
    found: dict[int, Tablespace] = {}
    for entry in base.backup.manifest_dict.get("tablespaces") or ():
        tablespace = Tablespace(int(entry["oid"]), entry["name"], entry["location"], entry.get("bytes", 0))
        found[tablespace.oid] = tablespace
    oids = _oids_by_key(list(found.values()))
    for key, directory in mapping:
        oid = oids.get(key) or oids.get(key.rstrip("/"))
        if oid is None:
            known = ", ".join(f"{each} (OID {each.oid}, {each.location})" for each in found.values())
            raise ServiceError(f"The base backup has no tablespace {key!r}. It has {known or 'none'}.")
        if found[oid].directory:
            raise ServiceError(f"The tablespace {found[oid]} has two directories. Give it only one.")
        found[oid] = replace(found[oid], directory=directory)
    return list(found.values())


def _oids_by_key(tablespaces: Sequence[Tablespace]) -> dict[str, int]:
    """Return the OIDs by location, OID and name. A name wins over an OID, and an OID over a location."""
    by_location = {str(each.location): each.oid for each in tablespaces if each.location}
    by_oid = {str(each.oid): each.oid for each in tablespaces if each.oid}
    by_name = {str(each.name): each.oid for each in tablespaces if each.name}
    return by_location | by_oid | by_name


def check_destination(path: Path, tablespaces: Sequence[Tablespace], data_bytes: int) -> None:
    """Raise `ServiceError` unless all directories are missing or empty, separate, and have enough space."""
    sizes = [(each.directory, each.size) for each in tablespaces if each.directory]
    sizes.insert(0, (path, data_bytes - sum(size for _, size in sizes)))
    for (inner, _), (outer, _) in permutations(sizes, 2):
        if Path(os.path.realpath(inner)).is_relative_to(os.path.realpath(outer)):
            raise ServiceError(f"{inner} and {outer} overlap. Choose separate directories.")
    needed: Counter[int] = Counter()
    for directory, size in sizes:
        existing = require_empty(directory)
        needed[device := existing.stat().st_dev] += size
        if (free := free_bytes(existing)) < needed[device]:
            raise ServiceError(
                f"The disk of {directory} has {format_bytes(free)} of free space, but the server needs "
                f"{format_bytes(needed[device])} there. Free up space."
            )


def require_empty(path: Path) -> Path:
    """Return `path` if it is an empty directory, or its parent if it is missing. Raise `ServiceError`."""
    try:
        if exists(path) and path.is_dir() and not any(path.iterdir()):
            writable = path
        elif os.path.lexists(path):
            raise ServiceError(f"{path} exists and is not an empty directory. Choose another path.")
        elif path.parent.is_dir():
            writable = path.parent
        else:
            raise ServiceError(f"The directory {path.parent} does not exist. Create it first.")
    except OSError as error:
        raise ServiceError(f"{path} cannot be used: {error.strerror or error}.") from error
    if not os.access(writable, os.W_OK | os.X_OK):
        raise ServiceError(f"This account cannot write to {writable}. Choose another path.")
    return writable


def remaining_tablespaces(data: Path, tablespaces: Iterable[Tablespace]) -> list[Tablespace]:
    """Return the tablespaces of a replayed server, and remove the empty directories of dropped ones."""
    (data / "pg_tblspc").chmod(0o700)
    known, remaining = {each.oid: each for each in tablespaces}, []
    for entry in sorted((data / "pg_tblspc").glob("[0-9]*")):
        if any(entry.iterdir()):
            remaining.append(known.get(int(entry.name)) or Tablespace(int(entry.name)))
        else:
            entry.rmdir()
    return remaining


def move_server(
    data: Path, path: Path, tablespaces: Iterable[Tablespace], hand_over: Callable[[Path], None]
) -> None:
    """Move a stopped server from `data` into `path`, and link its tablespaces. A partial copy cannot start.

    Any of the directories may be a mount point. After a failure, all are missing or empty again.
    """
    moves = [(each.inside(data), each.directory) for each in tablespaces if each.directory]
    target = path
    try:
        with ExitStack() as undo:
            for source, target in [*moves, (data, path)]:
                require_empty(target)  # The replay can take hours.
                names = sorted(entry.name for entry in source.iterdir())
                undo.callback(_remove, target, names, keep_directory=target.is_dir())
                target.mkdir(mode=0o700, exist_ok=True)
                target.chmod(0o700)
                for name in names:
                    if name != VERSION_FILE:
                        shutil.move(source / name, target / name)
                if source != data:
                    source.rmdir()
                    source.symlink_to(target)
                hand_over(target.resolve())
                _sync_tree(target)  # The temporary server did not sync its writes.
            shutil.move(data / VERSION_FILE, path / VERSION_FILE)
            hand_over(path / VERSION_FILE)
            for each in (path / VERSION_FILE, path):
                fsync_directory(each)
            undo.pop_all()
    except OSError as error:
        raise JobFailed(f"The server could not be written to {target}: {error.strerror or error}.") from error


def _sync_tree(path: Path) -> None:
    paths = [Path(folder, name) for folder, _, files in os.walk(path) for name in (*files, ".")]

    def sync(first: int) -> None:
        for each in paths[first::SYNC_THREADS]:
            fsync_directory(each)

    with ThreadPoolExecutor(SYNC_THREADS) as pool:
        list(pool.map(sync, range(SYNC_THREADS)))
    fsync_directory(path.parent)


def _remove(path: Path, names: list[str], *, keep_directory: bool) -> None:
    for name in names:  # PG_VERSION sorts before the directories, so that the rest cannot start.
        shutil.rmtree(path / name, ignore_errors=True)
        with suppress(OSError):
            (path / name).unlink()
    if not keep_directory:
        with suppress(OSError):
            path.rmdir()
