"""Compare the rows and large objects of a drill's restored database with those in the backup file."""

from __future__ import annotations

from collections.abc import Generator, Iterator
from contextlib import closing
from functools import partial

from jobs.catalog.artifact import BackupFile, VerifyingReader, mark_corrupt_on_error
from jobs.restore.loader import READ_BYTES, ArchiveLoader
from jobs.target import sessions
from jobs.target.text_formats import set_for_session
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.fingerprint.restored_data import DataComparison, compare_data
from pgbr.postgres.restore.flags import RestoreFlags


def compare_with_backup(stored: BackupFile, loader: ArchiveLoader, restored: Conninfo) -> DataComparison:
    """Compare the database that `loader` has restored from `stored` with the data in that backup."""
    lock, control = loader.lock, loader.control

    def check() -> None:
        control.check()
        lock.check()

    with (
        closing(lock.open_session(restored.dbname)) as session,
        control.kill_on_stop(lambda: sessions.cancel_statement(session)),
    ):
        set_for_session(session, loader.plan.formats.settings)
        return compare_data(session, partial(_read_script, stored, loader, restored), check)


def _read_script(stored: BackupFile, loader: ArchiveLoader, restored: Conninfo) -> Generator[bytes]:
    """Yield SQL with the backup's data, from the staged file if there is one, or else from the storage."""
    path, control = loader.staged_path, loader.control
    flags = RestoreFlags(data_only=True)
    # A second loader, so that the restore's log and errors are kept.
    reader = ArchiveLoader(loader.contents, flags, loader.mode, loader.plan, loader.lock, control, None)
    with mark_corrupt_on_error(stored, control):
        if loader.contents.format != "plain":
            reader.begin(restored, None)
            yield from reader.generate_sql(path, () if path else _download(stored, reader))
        elif path is None:
            yield from _download(stored, reader)
        else:
            with open(path, "rb", buffering=0) as file:
                yield from reader.count_bytes(iter(lambda: file.read(READ_BYTES), b""))


def _download(stored: BackupFile, reader: ArchiveLoader) -> Iterator[bytes]:
    verifier = VerifyingReader(stored, reader.control.stopped)
    opened = stored.decrypt_if_needed(reader.count_bytes(verifier), stop=reader.control.stopped)
    yield from reader.contents.normalize(opened)
    verifier.require_intact()
