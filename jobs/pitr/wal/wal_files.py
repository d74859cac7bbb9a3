"""Storing ranges of WAL and timeline history files, and assembling segments from them again.

A range is written in the order object, manifest, row, so every row describes a complete object.
`jobs.catalog.sweep.pitr_objects` removes what a receiver leaves behind if it dies in between.
"""

from __future__ import annotations

import logging
import os
from collections.abc import Iterable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import asdict, dataclass
from datetime import datetime, timedelta
from functools import partial
from pathlib import Path
from typing import IO

import zstandard
from django.db import IntegrityError, transaction
from django.db.models import Max, Min, Q, QuerySet
from django.db.models.functions import Now

from jobs.catalog.artifact import BackupFileCorrupt
from jobs.catalog.digest import Digest
from jobs.catalog.manifest import encode_manifest
from jobs.catalog.storages import store_for, stored_keys_for
from jobs.errors import Conflict
from jobs.models import Storage
from jobs.models.pitr import LargeTransaction, PitrServer, RecoveryPoint, WalFile, WalTimeline
from jobs.pitr.source import slot
from jobs.pitr.wal.large_transactions import manifest_entries, save_transactions
from jobs.pitr.wal.layout import history_key, new_wal_key, server_key
from jobs.pitr.wal.wal_digests import digests_of, matches_commits, matches_digests
from jobs.pitr.wal.wal_manifest import build_description, build_wal_manifest
from jobs.pitr.wal.wal_reader import WalReader, download, losing
from jobs.runtime import scratch
from pgbr.crypto import age
from pgbr.invocation import command
from pgbr.postgres.client.errors import CorruptArchive
from pgbr.postgres.dumpfiles.archive.decompression import decompress_chunks
from pgbr.postgres.wal.lsn import format_lsn, history_name, parse_history, segment_name
from pgbr.storage.base import (
    CHUNK_BYTES,
    ObjectMissing,
    StopCheck,
    Store,
    StoreError,
    Writer,
    limit_chunks,
    never_stop,
)
from pgbr.storage.object_names import manifest_key

COMPRESSION_LEVEL = 1  # One receiver thread must keep up with a busy server.
DELETE_DELAY = timedelta(minutes=10)  # for readers that selected a file just before it was superseded
READ_BACK_SECONDS = 5.0  # The receiver keeps retrying, and reports the error meanwhile.
MAX_MANIFEST_POINTS = 5000  # keeps a manifest below the size that an import reads

log = logging.getLogger(__name__)


class OtherHistory(Conflict):
    """The source's WAL contradicts what is stored, or cannot be shown to continue it."""


@dataclass(frozen=True, kw_only=True)
class WalRange:
    """A range of WAL within one segment. The fields mean the same as those of `WalFile`."""

    timeline: int
    start_lsn: int
    end_lsn: int
    records_end_lsn: int
    commits: int = 0
    first_commit_at: datetime | None = None
    last_commit_at: datetime | None = None
    commit_minutes: dict[str, int] | None = None
    complete_until: datetime | None = None


def live_files(server: PitrServer) -> QuerySet[WalFile]:
    """Return the server's WAL files that windows may use."""
    return WalFile.objects.filter(server=server, delete_after=None)


def segment_bytes_of(server: PitrServer) -> int:
    if server.segment_bytes is None:
        raise Conflict(f"No WAL is stored for {server.name!r} yet. Wait for its pre-flight check to pass.")
    return server.segment_bytes


def store_range(
    server: PitrServer,
    store: Store,
    segment: IO[bytes],
    wal: WalRange,
    points: Iterable[RecoveryPoint] = (),
    transactions: Sequence[LargeTransaction] = (),
    *,
    stop: StopCheck = never_stop,
) -> WalFile:
    """Store a range of the open file `segment`, save its row, and supersede the files that it contains.

    `points` and `transactions` are unsaved, and were found in it. Known ones may be repeated or left out.
    Raise `OtherHistory` if other bytes are stored for a part of it, `StoreError`, or `OSError` if the segment
    cannot be read.
    """
    segment_bytes = segment_bytes_of(server)
    offset, length = wal.start_lsn % segment_bytes, wal.end_lsn - wal.start_lsn
    if not 0 < length <= segment_bytes - offset:
        raise ValueError("a range of WAL must lie within one segment")
    overlapping = live_files(server).filter(
        timeline=wal.timeline,
        start_lsn__range=(wal.start_lsn - offset, wal.end_lsn - 1),
        end_lsn__gt=wal.start_lsn,
    )
    same = [each.pk for each in overlapping if compare_file(server, each, segment, wal.end_lsn)]
    recipients = Storage.objects.values_list("seal_to", flat=True).get(pk=server.storage_id).splitlines()
    key = new_wal_key(
        server.folder, wal.timeline, wal.start_lsn, wal.end_lsn, segment_bytes, encrypted=bool(recipients)
    )
    with store.writer(key, size_hint=length + CHUNK_BYTES, stop=stop) as writer:
        sink, chunks = _Sink(writer), _compress(segment, offset, length)
        if recipients:
            age.encrypt_stream(chunks, sink, recipients)
        else:
            for chunk in chunks:
                sink.write(chunk)
        writer.commit()

    file = WalFile(
        server=server,
        storage_key=key,
        size=sink.size,
        sha256=sink.sha256,
        digests=digests_of(segment, offset, length),
        recipients=recipients,
        **asdict(wal),
    )
    contained = live_files(server).filter(pk__in=same, start_lsn__gte=wal.start_lsn, end_lsn__lte=wal.end_lsn)
    earlier = contained.aggregate(until=Max("complete_until"))["until"]
    file.complete_until = max(filter(None, (earlier, wal.complete_until)), default=None)
    found = _points_in(server, wal, points)
    store.put_bytes(manifest_key(key), _manifest(file, found, transactions), stop=stop)
    with _deleting_orphan(server, store, key), transaction.atomic():
        file.save()
        contained.update(delete_after=Now() + DELETE_DELAY)
        RecoveryPoint.objects.bulk_create([point for point in found if not point.pk], ignore_conflicts=True)
        save_transactions(server, transactions)
    return file


@contextmanager
def _deleting_orphan(server: PitrServer, store: Store, key: str) -> Iterator[None]:
    """Delete an uploaded file if it cannot be recorded, because its server was deleted with all its data."""
    try:
        yield
    except IntegrityError:
        if not PitrServer.objects.filter(pk=server.pk).exists():
            store.delete(key)
            store.delete(manifest_key(key))
        raise


def manifest_of(file: WalFile) -> bytes:
    """Return the manifest for a copy of a stored file."""
    return _manifest(file, _points_in(file.server, file, ()), ())


def _manifest(file: WalFile, points: list[RecoveryPoint], transactions: Sequence[LargeTransaction]) -> bytes:
    manifest = build_wal_manifest(file.server, file, points[:MAX_MANIFEST_POINTS])
    return encode_manifest(manifest | {"transactions": manifest_entries(file, transactions)})


def compare_file(server: PitrServer, file: WalFile, segment: IO[bytes], end_lsn: int) -> bool:
    """Compare a stored file with its segment, which was read again up to `end_lsn`.

    Return whether its bytes could be compared. Raise `OtherHistory` if they differ, or if its commits do.
    """
    offset, length = file.start_lsn % segment_bytes_of(server), min(file.end_lsn, end_lsn) - file.start_lsn
    if file.digests:
        is_same = matches_digests(file.digests, segment, offset, length)
    else:
        is_same = _matches_content(server, file, segment, offset, length)
    if is_same is False or (is_same is None and matches_commits(file, segment, offset, length) is False):
        raise OtherHistory(
            f"The server's WAL after {format_lsn(file.start_lsn)} differs from the stored WAL."
        )
    return bool(is_same)


def _matches_content(
    server: PitrServer, file: WalFile, segment: IO[bytes], offset: int, length: int
) -> bool | None:
    """Compare a file that an earlier release stored without digests. Return None if it cannot be read."""
    keys = private_keys_for(server) if file.recipients else []
    if unreadable_recipients([file], keys):
        return None
    store, end = store_for(server.storage, retry_seconds=READ_BACK_SECONDS), offset + length
    try:
        with (
            scratch.make_temporary_directory("wal") as folder,
            download(store, file.storage_key, file, folder) as spool,
        ):
            for chunk in limit_chunks(file.end_lsn - file.start_lsn, _decode(file, spool, keys)):
                wanted = chunk[: end - offset]
                if wanted != os.pread(segment.fileno(), len(wanted), offset):
                    return False
                offset += len(wanted)
    except ObjectMissing, BackupFileCorrupt:
        return None
    return True


class _Sink(Digest):
    """A file-like object that hashes the bytes it passes to a storage writer."""

    def __init__(self, writer: Writer) -> None:
        super().__init__()
        self._writer = writer

    def write(self, data: bytes) -> int:
        self.update(data)
        self._writer.write(data)
        return len(data)


def _compress(segment: IO[bytes], offset: int, length: int) -> Iterator[bytes]:
    compressor = zstandard.ZstdCompressor(COMPRESSION_LEVEL, write_checksum=True).compressobj(length)
    end = offset + length
    while offset < end:
        chunk = os.pread(segment.fileno(), min(CHUNK_BYTES, end - offset), offset)
        if not chunk:
            raise OSError(f"The received WAL segment ends after {offset} bytes instead of {end}.")
        offset += len(chunk)
        yield compressor.compress(chunk)
    yield compressor.flush()


def _points_in(
    server: PitrServer, wal: WalRange | WalFile, new: Iterable[RecoveryPoint]
) -> list[RecoveryPoint]:
    """Return the new and the saved recovery points of a range, whose manifest replaces those of its parts."""
    inside = Q(stop_lsn__gte=wal.start_lsn, stop_lsn__lt=wal.end_lsn)
    if wal.first_commit_at and wal.last_commit_at:  # A statement may stop in the previous segment.
        inside |= Q(time__range=(wal.first_commit_at, wal.last_commit_at))
    saved = RecoveryPoint.objects.filter(inside, server=server, timeline=wal.timeline).order_by("pk")
    found = {}
    for point in (*new, *saved):
        point.server = server
        found[point.timeline, point.stop_lsn, point.database_oid, point.relation_oid] = point
    return sorted(found.values(), key=lambda point: (point.timeline, point.stop_lsn))  # Partitions stay last.


def server_metadata(server: PitrServer, folder: str = "") -> dict[str, bytes]:
    """Return the history files and `server.json` by their keys in `folder`, by default the server's own."""
    folder, rows = folder or server.folder, WalTimeline.objects.filter(server=server).order_by("pk")
    found = {history_key(folder, row.timeline): row.history.encode() for row in rows}
    return found | {server_key(folder): encode_manifest(build_description(server))}


def store_history(
    server: PitrServer, store: Store, timeline: int, content: str, *, stop: StopCheck = never_stop
) -> WalTimeline:
    """Store a timeline's history file, unless it is already stored. It is never encrypted.

    Raise `StoreError`, or `OtherHistory` if another timeline with this number is stored.
    """
    ancestors = parse_history(content)
    known = WalTimeline.objects.filter(server=server, timeline=timeline).first()
    if known is None:
        store.put_bytes(history_key(server.folder, timeline), content.encode(), overwrite=True, stop=stop)
        known, _ = WalTimeline.objects.get_or_create(
            server=server, timeline=timeline, defaults={"history": content}
        )
        if live_files(server).filter(timeline__lt=timeline).exists():
            log.warning("%s is now on timeline %d. %s", server.name, timeline, failover_advice(server))
    if parse_history(known.history) != ancestors:
        raise OtherHistory(f"The server {server.name!r} already has a different timeline {timeline} stored.")
    return known


def delete_objects(store: Store, key: str) -> datetime | StoreError | None:
    """Delete a WAL file and its manifest. Return None, the end of its object lock, or the refusal."""
    try:
        if until := store.including_hidden().locked_until(key):
            return until
        store.delete(key)
        store.delete(manifest_key(key))
    except StoreError as error:
        if error.transient:
            raise
        return error
    return None


def has_failed_over(server: PitrServer) -> bool:
    """Return whether the stored WAL spans a promotion. Retention ends that with the old timeline's WAL."""
    found = live_files(server).aggregate(first=Min("timeline"), last=Max("timeline"))
    return bool(found["first"] != found["last"])


def failover_advice(server: PitrServer) -> str:
    return (
        "If pgbr streamed from another host before, such as the old primary, the slot on it keeps WAL and "
        "can fill its disk. Run this there, not on the host that pgbr streams from now: "
        f"{slot.drop_sql(server.slot_name)}"
    )


def private_keys_for(server: PitrServer) -> list[str]:
    """Return the private keys that pgbr stores and may try on the server's files."""
    return stored_keys_for(server.user, filter(None, (server.storage_id, server.second_storage_id)))


def unreadable_recipients(files: Iterable[WalFile], keys: Iterable[str]) -> list[str]:
    """Return the recipients of the first file that none of the private `keys` decrypts, or []."""
    public = set(map(age.public_key, keys))
    return next(
        (file.recipients for file in files if file.recipients and public.isdisjoint(file.recipients)), []
    )


def fetch_wal(
    server: PitrServer,
    files: Iterable[WalFile],
    folder: Path,
    keys: Sequence[str] = (),
    *,
    stop: StopCheck = never_stop,
) -> list[str]:
    """Verify `files` and assemble them into full-size segments in `folder`, with the history files.

    `keys` are private keys to try besides the stored ones. A file that has no intact copy is removed from
    the windows. Return a warning if the second storage had to be used.

    Raise `StoreError`, `NoMatchingKey`, `CannotDecrypt` or `OSError`.
    """
    ordered = sorted(files, key=lambda file: (file.timeline, file.start_lsn))
    keys = [*keys, *private_keys_for(server)] if any(file.recipients for file in ordered) else []
    if recipients := unreadable_recipients(ordered, keys):
        raise age.NoMatchingKey(
            f"The WAL of {server.name!r} is encrypted to {' or '.join(recipients)}, and no available private "
            "key matches. Provide the key with `--key-file`, or store it "
            f"(`{command('storage encrypt --keep')}`)."
        )
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    newest = ordered[-1].timeline if ordered else 0
    for row in WalTimeline.objects.filter(server=server, timeline__lte=newest):
        (folder / history_name(row.timeline)).write_text(row.history, encoding="utf-8")
    reader = WalReader(server, folder, stop)
    with closing(reader.read(ordered)) as verified:
        for file, spool in verified:
            with losing(server, file, in_every_copy=True):
                _write_range(file, _decode(file, spool, keys), folder, segment_bytes_of(server))
    return reader.notes()


def _decode(file: WalFile, spool: IO[bytes], keys: Sequence[str]) -> Iterator[bytes]:
    chunks: Iterator[bytes] = iter(partial(spool.read, CHUNK_BYTES), b"")
    try:
        yield from decompress_chunks(age.decrypt_stream(chunks, keys) if file.recipients else chunks, "zstd")
    except (age.CorruptCiphertext, CorruptArchive) as error:
        raise BackupFileCorrupt(f"{file.storage_key} cannot be decrypted or decompressed.") from error


def _write_range(file: WalFile, chunks: Iterator[bytes], folder: Path, segment_bytes: int) -> None:
    path = folder / segment_name(file.timeline, file.start_lsn, segment_bytes)
    offset, length = file.start_lsn % segment_bytes, file.end_lsn - file.start_lsn
    is_new = not path.exists()
    with open(os.open(path, os.O_WRONLY | os.O_CREAT, 0o600), "wb") as segment:
        if is_new and offset:
            _copy_from_ancestor(path, segment, offset)
        segment.truncate(segment_bytes)
        segment.seek(offset)
        if sum(map(segment.write, limit_chunks(length, chunks))) != length:
            raise BackupFileCorrupt(f"{file.storage_key} does not contain {length} bytes of WAL.")


def _copy_from_ancestor(path: Path, segment: IO[bytes], length: int) -> None:
    """Start a timeline's first segment with the bytes that it shares with the previous timeline.

    The uploader stores that segment from its start, but windows also accept one that starts at the switch.
    """
    ancestors = sorted(other for other in path.parent.glob(f"*{path.name[8:]}") if other < path)
    if ancestors:
        with open(ancestors[-1], "rb") as source:
            for offset in range(0, length, CHUNK_BYTES):
                segment.write(source.read(min(CHUNK_BYTES, length - offset)))
