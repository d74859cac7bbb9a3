"""Writing files of a base backup into a data directory, combined in place with the backups that it builds on.

Each file starts from its last full version. pg_combinebackup would also need space for every backup.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterable
from contextlib import closing
from functools import partial
from pathlib import Path

from jobs.catalog import copies
from jobs.catalog.artifact import BackupFile, BackupFileCorrupt, mark_corrupt_on_error
from jobs.pitr.base_backup.archive import FOLDER, MANIFEST, Member
from jobs.pitr.base_backup.reader import ArchiveReader
from jobs.pitr.copies.second_status import explain_unreadable_base
from jobs.pitr.recovery.target import Route
from jobs.pitr.recovery.unpack import PIECE_BYTES, SpaceGuard, relative_path, require_space
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.errors import CorruptArchive
from pgbr.postgres.dumpfiles.archive.tar import TarMember
from pgbr.postgres.wal.incremental import LABEL_LINES, combined_name, is_incremental, read_header
from pgbr.storage.base import ObjectMissing, StoreError

LABEL = "backup_label"


def from_any_copy[Result](
    found: list[BackupFile], route: Route, control: JobControl, use: Callable[[BackupFile], Result]
) -> Result:
    """Call `use` on the first copy of a base backup that works, and remove the others before it from `found`.

    A corrupt or missing copy is marked. Without a good one, the windows use an earlier backup.
    """
    while True:
        stored = found[0]
        try:
            with mark_corrupt_on_error(stored, control):
                return use(stored)
        except StoreError as error:
            control.check()
            if isinstance(error, ObjectMissing) and stored.copy is not None:
                control.retry_on_outage(partial(copies.request_verification, [stored.copy.id]))
                control.retry_on_outage(partial(copies.mark_missing, stored.copy.id))
            if len(found) > 1:
                del found[0]
                route.warnings.append(f"The base backup was read from {found[0].store.name}. {error}")
            elif isinstance(error, BackupFileCorrupt):
                raise JobFailed(
                    f"The base backup {stored.location} is corrupt, and pgbr no longer uses it. Try again to "
                    "recover from an earlier base backup, if the recovery window has one."
                ) from error
            else:
                if stored.copy is not None:
                    explain = partial(explain_unreadable_base, route.target.server, stored.copy)
                    if advice := control.retry_on_outage(explain):
                        message = f"{advice} The first storage failed: {error}"
                        raise type(error)(message, transient=error.transient) from error
                raise


class _Link:
    """One backup of a chain. `members` has its files and directories by the path that they affect."""

    def __init__(self, found: list[BackupFile], route: Route, control: JobControl) -> None:
        self._found, self._route, self._control = found, route, control
        self._readers: dict[int, ArchiveReader] = {}
        self.members = {_path_of(member): member for member in self.use(lambda reader: reader.members)}

    def use[Result](self, read: Callable[[ArchiveReader], Result]) -> Result:
        def with_reader(stored: BackupFile) -> Result:
            if id(stored) not in self._readers:
                self._readers = {id(stored): ArchiveReader(stored, self._control.stopped)}
            return read(self._readers[id(stored)])

        return from_any_copy(self._found, self._route, self._control, with_reader)


def _path_of(member: Member) -> str:
    kind = "folder" if member.length == FOLDER else "file"
    return combined_name(str(relative_path(TarMember(member.name, member.size, kind))))


class Combiner:
    """Fills `data` from the base backups of a route.

    `files` has the size of each file by its path. The methods raise `JobFailed`, `Stopped`, `StoreError`,
    `PgToolsError` or `OSError`.
    """

    def __init__(self, route: Route, data: Path, control: JobControl) -> None:
        self.data, self._control = data, control
        self._links = [_Link(list(found), route, control) for found in route.lineage]
        self._space = SpaceGuard(data)
        self._written: set[str] = set()
        self._done = 0
        listed = self._links[-1].members
        self.files = {name: member.length for name, member in listed.items() if member.length != FOLDER}
        for name in sorted(listed.keys() - self.files.keys()):
            (data / name).mkdir(mode=0o700, parents=True, exist_ok=True)
        if len(self._links) > 1:  # It describes the incremental, not the result.
            self.files.pop(MANIFEST, None)

    def stored_bytes(self, names: Iterable[str]) -> int:
        """Return the amount that `write` reports as done at its end."""
        return sum(member.size for name in set(names) - self._written for _, member in self._versions(name))

    def write(
        self,
        names: Iterable[str],
        *,
        spare_bytes: int = 0,
        on_progress: Callable[[int], None] = lambda _: None,
        on_file: Callable[[str], None] = lambda _: None,
    ) -> None:
        """Write the files that are not there yet, if the disk has space for them and for `spare_bytes`.

        `on_file` is called with the path of each file once it is complete.
        """
        names, needed, self._done = set(names) - self._written, spare_bytes, 0
        work: dict[_Link, set[Member]] = {link: set() for link in self._links}
        for name in names:
            versions = self._versions(name)
            needed += max(member.length for _, member in versions)
            for link, member in versions:
                work[link].add(member)
        require_space(self.data, needed)
        for link, members in work.items():
            on_member = on_file if link is self._links[-1] else lambda _: None
            link.use(partial(self._apply, members, on_progress, on_member))
        self._written |= names
        if LABEL in names:
            (self.data / LABEL).write_bytes(LABEL_LINES.sub(b"", (self.data / LABEL).read_bytes()))

    def _versions(self, name: str) -> list[tuple[_Link, Member]]:
        found = []
        for link in reversed(self._links):
            if (member := link.members.get(name)) is None:
                break
            found.append((link, member))
            if not is_incremental(member.name):
                return found
        raise CorruptArchive(
            f"The incremental base backup changes {name[:200]!r}, which its chain lacks. Take a full one."
        )

    def _apply(
        self,
        members: set[Member],
        on_progress: Callable[[int], None],
        on_member: Callable[[str], None],
        reader: ArchiveReader,
    ) -> None:
        """Write the members and remove them from the set, so that another copy can provide the rest."""
        with closing(reader.read(list(members))) as contents:
            for member, read in contents:
                path = self.data / _path_of(member)
                with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as file:
                    kept, pieces = _layout(member, read, reader.block_bytes)
                    if file.seek(0, os.SEEK_END) > kept:
                        file.truncate(kept)
                    for offset, size in pieces:
                        self._control.check()
                        self._space.reserve(size)
                        file.seek(offset)
                        self._done += file.write(read(size))
                        on_progress(self._done)
                    file.truncate(member.length)
                members.remove(member)
                on_member(_path_of(member))


def _layout(
    member: Member, read: Callable[[int], bytes], block_bytes: int
) -> tuple[int, list[tuple[int, int]]]:
    """Return how much of the earlier file stays, and the position and size of each piece that follows."""
    if not is_incremental(member.name):
        return 0, [(at, min(PIECE_BYTES, member.size - at)) for at in range(0, member.size, PIECE_BYTES)]
    header = read_header(read, member.size, block_bytes)
    pages = [(block * block_bytes, block_bytes) for block in header.blocks]
    return min(header.kept_blocks * block_bytes, member.length), pages
