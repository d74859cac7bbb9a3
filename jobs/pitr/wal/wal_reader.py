"""Downloading and verifying stored WAL files, from a second storage if the first cannot provide them."""

from __future__ import annotations

import logging
import shlex
import tempfile
from collections.abc import Generator, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import IO

from jobs.catalog.artifact import BackupFileCorrupt
from jobs.catalog.digest import Digest
from jobs.catalog.lost_wal import CORRUPT_REASON, mark_lost, stored_copies
from jobs.catalog.overwrites import earlier_version_advice
from jobs.catalog.storages import store_for
from jobs.models.pitr import PitrServer, WalCopy, WalFile
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.storage.base import (
    ObjectMissing,
    StopCheck,
    Store,
    StoreError,
    StoreInterrupted,
    limit_chunks,
    never_stop,
)

CONCURRENT_READS = 4
FALLBACK_SECONDS = 5.0  # An unreachable first storage is retried for this long if there is a second.
LOST = (ObjectMissing, BackupFileCorrupt)

log = logging.getLogger(__name__)


class WalReader:
    """A reader of one server's WAL files, which keeps its temporary files in `folder`."""

    def __init__(
        self, server: PitrServer, folder: Path, stop: StopCheck, retry_seconds: float | None = None
    ) -> None:
        self._server, self._folder, self._stop, self._retry_seconds = server, folder, stop, retry_seconds
        self._outage: Exception | None = None  # of the first storage
        self._used: dict[str, Exception] = {}  # the first reason for reading from each other storage

    def notes(self) -> list[str]:
        """Return a warning for each second storage that was read."""
        return [f"WAL was read from the second storage {name!r}. {why}" for name, why in self._used.items()]

    def read(self, files: Sequence[WalFile]) -> Generator[tuple[WalFile, IO[bytes]]]:
        """Yield each file, or one that has superseded it, with its verified object.

        Raise `StoreError`, `CannotDecrypt` or `OSError`.
        """
        copied = stored_copies().filter(file_id__in=[file.pk for file in files])
        has_copy = set(copied.values_list("file_id", flat=True))
        patient, quick = self._open_first(self._retry_seconds), self._open_first(FALLBACK_SECONDS)
        with ThreadPoolExecutor(CONCURRENT_READS, thread_name_prefix="wal") as pool:
            for first in range(0, len(files), CONCURRENT_READS):
                batch = files[first : first + CONCURRENT_READS]
                with ExitStack() as downloads:
                    futures = [
                        pool.submit(self._from_first, quick if file.pk in has_copy else patient, file)
                        for file in batch
                    ]
                    for future in futures:
                        downloads.callback(_close_download, future)
                    for file, future in zip(batch, futures, strict=True):
                        found, spool = self._result(file, future)
                        with spool:
                            yield found, spool

    def _open_first(self, retry_seconds: float | None) -> Store | None:
        try:
            return store_for(self._server.storage, retry_seconds=retry_seconds).including_hidden()
        except (StoreError, CannotDecrypt) as error:
            self._outage = error
            return None

    def _from_first(self, store: Store | None, file: WalFile) -> IO[bytes]:
        if self._outage or store is None:
            raise StoreError(str(self._outage))
        return download(store, file.storage_key, file, self._folder, self._stop)

    def _result(self, file: WalFile, future: Future[IO[bytes]]) -> tuple[WalFile, IO[bytes]]:
        try:
            return file, future.result()
        except StoreInterrupted:
            raise
        except LOST:
            # It may have been merged into a larger file since it was selected, or damaged in transit.
            file = _replacement(file) or file
        except StoreError as error:
            if spool := self._from_second(file, error):
                self._outage = self._outage or error
                return file, spool
            if self._server.second_storage and not (error.transient or file.copies.filter(is_stored=True)):
                declare = f"{command('storage declare-lost')} {shlex.quote(self._server.storage.name)}"
                raise StoreError(
                    f"{error} The second storage lacks this WAL. If the first is gone, run `{declare}`, "
                    "which limits the recovery window to the second."
                ) from error
            if self._outage is None and not stored_copies().filter(file=file).exists():
                raise
        with losing(self._server, file):
            try:
                store = store_for(self._server.storage, retry_seconds=self._retry_seconds).including_hidden()
                return file, download(store, file.storage_key, file, self._folder, self._stop)
            except LOST as error:
                if (spool := self._from_second(file, error)) is None:
                    raise
                mark_lost(self._server, [file.pk], str(error), missing=isinstance(error, ObjectMissing))
                return file, spool

    def _from_second(self, file: WalFile, reason: Exception) -> IO[bytes] | None:
        for copy in stored_copies().filter(file=file).select_related("second__storage"):
            storage = copy.second.storage
            try:
                store = store_for(storage, retry_seconds=self._retry_seconds).including_hidden()
                spool = download(store, copy.storage_key, file, self._folder, self._stop)
            except StoreInterrupted:
                raise
            except (StoreError, CannotDecrypt) as error:
                log.warning("could not read the second copy of a WAL file: %s", error)
                if isinstance(error, LOST):
                    WalCopy.objects.filter(pk=copy.pk).update(is_stored=False)
                continue
            if storage.name not in self._used:
                self._used[storage.name] = reason
                log.warning("%s", self.notes()[-1])
            return spool
        return None


@contextmanager
def losing(server: PitrServer, file: WalFile, *, in_every_copy: bool = False) -> Iterator[None]:
    """Record the loss of a file that the block finds missing or corrupt, and add the effect to the error."""
    try:
        yield
    except LOST as error:
        if in_every_copy:
            file.copies.update(is_stored=False)
        mark_lost(server, [file.pk], str(error), missing=isinstance(error, ObjectMissing))
        if stored_copies().filter(file=file).exists():
            raise type(error)(f"{error} Its second copy cannot be read now. Check that storage.") from error
        raise type(error)(f"{error} The recovery window now ends before this WAL file.") from error


def download(store: Store, key: str, file: WalFile, folder: Path, stop: StopCheck = never_stop) -> IO[bytes]:
    """Return a temporary file with the verified object, so that nothing unverified is ever decoded."""
    with ExitStack() as on_error:
        spool, digest = on_error.enter_context(tempfile.TemporaryFile(dir=folder)), Digest()
        for chunk in limit_chunks(file.size, store.read(key, stop=stop)):
            if stop():
                raise StoreInterrupted("Reading was interrupted.", transient=True)
            digest.update(chunk)
            spool.write(chunk)
        if (digest.size, digest.sha256) != (file.size, file.sha256):
            raise BackupFileCorrupt(
                f"{store.name}, {key}: {CORRUPT_REASON}. The file was modified or truncated."
                f"{earlier_version_advice(store, key)}"
            )
        spool.seek(0)
        on_error.pop_all()
    return spool


def _close_download(future: Future[IO[bytes]]) -> None:
    if future.exception() is None:
        future.result().close()


def _replacement(file: WalFile) -> WalFile | None:
    others = WalFile.objects.filter(server_id=file.server_id, timeline=file.timeline, delete_after=None)
    first = file.start_lsn - file.start_lsn % (file.server.segment_bytes or 1)
    containing = others.filter(start_lsn__range=(first, file.start_lsn), end_lsn__gte=file.end_lsn)
    return containing.exclude(pk=file.pk).first()
