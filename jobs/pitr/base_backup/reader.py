"""Reading single members of a base backup in format 2 (see `archive`). The file is untrusted."""

from __future__ import annotations

import hashlib
import json
from bisect import bisect_right
from collections.abc import Callable, Generator, Iterable, Iterator
from contextlib import closing
from functools import partial
from itertools import accumulate, groupby

import zstandard

from jobs.catalog.artifact import BackupFile, BackupFileCorrupt
from jobs.pitr.base_backup.archive import THREADS, Frame, Member
from pgbr.crypto.age import CorruptCiphertext
from pgbr.crypto.age_ranges import RangeDecryptor
from pgbr.postgres.dumpfiles.archive.inputs import ChunkStream, close_chunks
from pgbr.storage.base import StopCheck
from pgbr.util.threads import map_ahead

MAX_FRAME_BYTES = 1 << 30  # The index of several million files is the largest.
MALFORMED = (ValueError, TypeError, LookupError, zstandard.ZstdError, CorruptCiphertext)


class ArchiveReader:
    """One stored copy of a base backup. All methods raise `StoreError`, such as `BackupFileCorrupt`."""

    def __init__(self, stored: BackupFile, stop: StopCheck) -> None:
        self._stored = stored
        self._read: Callable[[int, int], Iterator[bytes]] = partial(stored.store.read, stored.key, stop=stop)
        stored.require_size()
        try:
            if stored.sealed:
                start = stored.decrypt_if_needed(stored.read(stop=stop), stop=stop)
                next(start)  # This checks the header and the keys.
                close_chunks(start)
                self._read = RangeDecryptor(self._read, stored.size, stored.keys).read
            place = stored.manifest["index"]
            frame, offset = Frame(*(place[name] for name in Frame._fields)), place["offset"]
            index = json.loads(_decompress((frame, b"".join(self._read(offset, offset + frame.size)))))
            self._frames = [Frame(*values) for values in index["frames"]]
            self.members = [Member(*values) for values in index["members"]]
            self.block_bytes = int(index["block_bytes"])
            self._stored_at = [0, *accumulate(frame.size for frame in self._frames)]
            self._plain_at = [0, *accumulate(frame.plain_bytes for frame in self._frames)]
        except MALFORMED as error:
            raise self._corrupt(error) from error

    def read(self, members: list[Member]) -> Generator[tuple[Member, Callable[[int], bytes]]]:
        """Yield the members in the file's order, each with a function that reads its next bytes.

        Only the frames that hold them are downloaded. Each member must be read to its end.
        """
        members = sorted(members, key=lambda member: member.offset)
        numbers = sorted({number for member in members for number in self._frames_of(member)})
        # Where each of those frames starts, once they are joined.
        joined_at = dict(
            zip(numbers, [0, *accumulate(self._frames[n].plain_bytes for n in numbers)], strict=False)
        )
        with closing(self._plain(numbers)) as chunks:
            stream, at = ChunkStream(chunks), 0
            for member in members:
                if member.size:
                    first = self._frames_of(member).start
                    start = joined_at[first] + member.offset - self._plain_at[first]
                    stream.skip(start - at)
                    at = start + member.size
                yield member, stream.read

    def _frames_of(self, member: Member) -> range:
        first, last = (bisect_right(self._plain_at, member.offset + at) - 1 for at in (0, member.size - 1))
        if first < 0 or last >= len(self._frames):
            raise self._corrupt(ValueError("its index is invalid"))
        return range(first, last + 1) if member.size else range(0)

    def _plain(self, numbers: list[int]) -> Generator[bytes]:
        try:
            yield from map_ahead(_decompress, self._download(numbers), THREADS)
        except MALFORMED as error:
            raise self._corrupt(error) from error

    def _download(self, numbers: Iterable[int]) -> Iterator[tuple[Frame, bytes]]:
        """Yield the stored frames, with one request for each run of neighbors."""
        for _, pairs in groupby(enumerate(numbers), lambda pair: pair[1] - pair[0]):
            run = [number for _, number in pairs]
            chunks = self._read(self._stored_at[run[0]], self._stored_at[run[-1] + 1])
            try:
                stream = ChunkStream(chunks)
                for frame in self._frames[run[0] : run[-1] + 1]:
                    yield frame, stream.read(frame.size)
            finally:
                close_chunks(chunks)

    def _corrupt(self, error: Exception) -> BackupFileCorrupt:
        return BackupFileCorrupt(
            f"{self._stored.location}: {str(error).rstrip('.')}. The file was modified; do not rely on it."
        )


def _decompress(stored: tuple[Frame, bytes]) -> bytes:
    frame, content = stored
    if hashlib.sha256(content).hexdigest() != frame.sha256:
        raise ValueError("checksum mismatch")
    if not 0 < zstandard.frame_content_size(content) == frame.plain_bytes <= MAX_FRAME_BYTES:
        raise ValueError("a part has the wrong size")
    return zstandard.decompress(content)
