"""The base backup processor: one copy of the server, compressed and optionally encrypted, into a storage."""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
import zstandard
from django.db import Error

from jobs.backup.cleanup import discard_copy, new_copy
from jobs.backup.sink import READ_BYTES, Sink
from jobs.backup.storage_wait import wait_for_storage
from jobs.catalog import copies
from jobs.catalog.manifest import encode_manifest
from jobs.catalog.storages import destination_error, require_reachable, requires_encryption, store_for
from jobs.catalog.sweep.task import request_sweep
from jobs.connections.conninfo import conninfo_for
from jobs.metadata.connections import is_outage, release_connection
from jobs.models import BackupCopy, BackupJob
from jobs.models.instance import instance_key
from jobs.models.pitr import BaseBackup, IncrementalBasis, PitrServer
from jobs.pitr import unsafe_incrementals
from jobs.pitr.base_backup import lineage, streamed_wal
from jobs.pitr.base_backup.archive import ArchiveWriter
from jobs.pitr.base_backup.enqueue import INCREMENTAL, why_not_ready
from jobs.pitr.base_backup.manifest import BasePosition, build_base_manifest
from jobs.pitr.base_backup.source import SourceSession
from jobs.pitr.wal.continuity import why_not_continued
from jobs.pitr.wal.layout import base_backup_key
from jobs.pitr.wal.upload_interval import request_upload
from jobs.pitr.wal.wal_files import server_metadata
from jobs.pitr.windows import usable_bases
from jobs.queue.job import Job
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure, first_line
from jobs.runtime.interface import HandBack, JobFailed, Outcome, job_directory
from jobs.runtime.payload import parse_uuid
from jobs.runtime.progress_writer import ByteMeter, LogTail, report_progress
from pgbr.crypto import age
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dump.progress import MAX_SHARE, bytes_per_second, seconds_left
from pgbr.postgres.wal.basebackup import BaseBackupStream, WalRange
from pgbr.storage.base import ObjectMissing, Store, StoreError
from pgbr.storage.object_names import manifest_key

STANDBY_RETRY_SECONDS = 30
STANDBY_PATIENCE = timedelta(hours=1)  # After that, a full backup replaces an incremental that must wait.
# The server names a tablespace's files by their real paths, which end like those in the catalog.
RELATION_FILE = re.compile(r"(?:global|(?:base|PG_[\d_]+)/(?P<database>\d+))/\d+")
# A TOAST table is reported as the table whose large values it holds.
RELATION_OF_FILE = (
    "SELECT coalesce(t.oid, c.oid)::regclass FROM pg_class c LEFT JOIN pg_class t ON t.reltoastrelid = c.oid "
    "WHERE pg_relation_filepath(c.oid) LIKE '%{}'"
)
NO_NEW_CHECKPOINT = "manifest requires WAL from final timeline"
AWAITS_CHECKPOINT = (
    "Waiting for the standby to replay a newer checkpoint. To start sooner, run `SELECT pg_switch_wal(); "
    "CHECKPOINT;` on the primary."
)


@dataclass(frozen=True)
class BaseBackupRequest:
    """A base backup job's payload, resolved to the objects it refers to. The limit is in bytes/s."""

    server: PitrServer
    conninfo: Conninfo
    bandwidth_limit: int | None
    store: Store
    seal_to: list[str]
    leftovers: list[BackupCopy]
    started_at: datetime


class BaseBackupProcessor:
    @contextmanager
    def work(self, job: Job, control: JobControl) -> Iterator[Outcome]:
        request = control.retry_on_outage(partial(_load_request, job))
        server = request.server
        for leftover in request.leftovers:
            discard_copy(leftover, settled=False)
        encrypted = bool(request.seal_to)
        key = base_backup_key(server.folder, request.started_at, job.id, job.claim_id, encrypted=encrypted)
        with (
            as_job_failure(control, request.conninfo.secrets),
            job_directory(job) as folder,
        ):
            wait_for_storage(job, control, server.storage, request.store)
            with new_copy(job, server.storage, key, control) as copy:
                yield BaseBackupRun(job, request, copy, control).run(folder)


def _load_request(job: Job) -> BaseBackupRequest:
    """Resolve the job's payload. Raise `JobFailed` if the server takes no base backups."""
    servers = PitrServer.objects.select_related("storage", "database__user")
    server = servers.filter(id=parse_uuid(job.payload, "pitr_server_id")).first()
    if server is None:
        raise JobFailed("The server of this base backup was removed from pgbr.")
    if (refusal := destination_error(server.storage) or why_not_ready(server)) or server.database is None:
        raise JobFailed(refusal)
    require_reachable([server.storage])
    try:
        return BaseBackupRequest(
            server=server,
            conninfo=conninfo_for(server.database),
            bandwidth_limit=server.database.bandwidth_limit,
            store=store_for(server.storage, to_write=True),
            seal_to=age.parse_public_keys(server.storage.seal_to),
            leftovers=copies.leftover_copies(job),
            started_at=BackupJob.objects.values_list("started_at", flat=True).get(id=job.id)
            or datetime.now(UTC),
        )
    except (PgToolsError, CannotDecrypt) as error:
        raise JobFailed(str(error)) from error


def _check_history(request: BaseBackupRequest, folder: Path) -> None:
    try:
        with release_connection():
            refusal = why_not_continued(request.server, request.conninfo, folder)
    except CannotDecrypt as error:
        refusal = str(error)
    except Error as error:
        if is_outage(error):
            raise HandBack("The metadata database was unreachable.", 0) from error
        raise
    if refusal:
        raise JobFailed(refusal)


class BaseBackupRun:
    """One base backup into `copy`. `snapshot` may be called from another thread."""

    def __init__(self, job: Job, request: BaseBackupRequest, copy: BackupCopy, control: JobControl) -> None:
        self._job = job
        self._request = request
        self._copy = copy
        self._control = control
        self._archive: ArchiveWriter | None = None
        self._parent: BaseBackup | None = None
        self._full_because: str | None = None
        self._warnings: list[str] = []
        self._estimate = 0
        self._is_copied = False
        self._meter = ByteMeter(None, control.wait)
        self._seen: tuple[int, float] = (0, 0.0)
        self.log_tail = LogTail()

    def run(self, folder: Path) -> Outcome:
        """Store the base backup and its manifest, and return the outcome for the worker to record."""
        job, request, control, key = self._job, self._request, self._control, self._copy.storage_key
        source = SourceSession(job, request.server, request.conninfo, folder, control)
        with report_progress(job, control, self):
            source.inspect()
            with source.connected():
                control.run_interruptibly(partial(_check_history, request, folder))
                has_wal = not streamed_wal.is_streamed(request.server, source, control)
                stream, archive, stored, position = self._copy_server(source, has_wal)
            self._is_copied = True
            control.retry_on_outage(partial(request_upload, request.server))
            if not has_wal:
                self._wait_for_wal(stream.wal_range())
        content = build_base_manifest(
            job.id, request.server, position, key=key, stored=stored, sealed=request.seal_to,
            server_version=source.version, instance=control.retry_on_outage(instance_key),
            started_at=request.started_at, settings=source.settings, slots=source.slots,
        ) | {
            "command": stream.command, "full_because": self._full_because, "has_wal": has_wal,
            "from_standby": source.was_standby, "tablespaces": _tablespaces(stream, archive, source),
            "index": archive.index, "open_transactions": source.open_transactions,
        }  # fmt: skip
        for name, metadata in control.retry_on_outage(partial(server_metadata, request.server)).items():
            if self._is_missing(name):  # After a disk was replaced, an import would skip this backup.
                request.store.put_bytes(name, metadata, overwrite=True, stop=control.stopped)
        request.store.put_bytes(manifest_key(key), encode_manifest(content), stop=control.stopped)
        control.check()
        columns = {"storage_key": key, "size": stored.size, "sha256": stored.sha256, "manifest": content}
        record = partial(self._record, stored, position, stream.manifest)
        return Outcome(columns | {"log": self.log_tail.text(), "warnings": self._warnings}, record)

    def snapshot(self) -> dict[str, Any]:
        """Return the progress, with the same keys as a dump's. `bytes` and `rate` count what is stored."""
        if self._archive is None:
            return {"phase": "checkpoint"}
        if self._is_copied:
            return {"phase": "storing WAL", "bytes": self._meter.bytes}
        share = min(self._archive.bytes / self._estimate, MAX_SHARE) if self._estimate else 0.0
        count, elapsed = self._meter.bytes, self._meter.seconds
        (before, at), self._seen = self._seen, (count, elapsed)
        left = seconds_left(share, elapsed)
        return {
            "phase": "copying",
            "share": round(share, 4),
            "bytes": count,
            "rate": round(bytes_per_second(before, count, elapsed - at)),
            "eta": None if left is None else round(left),
        }

    def _copy_server(
        self, source: SourceSession, has_wal: bool
    ) -> tuple[BaseBackupStream, ArchiveWriter, Sink, BasePosition]:
        geometry, previous = source.geometry(), self._choose_parent(source)
        try:
            with source.for_copying(with_wal=has_wal) as conn:
                conn.add_notice_handler(
                    lambda notice: self.log_tail.add(f"{notice.severity}: {notice.message_primary}")
                )
                stream = self._begin(conn, source, has_wal, previous)
                source.after_checkpoint()
                # A standby's backup starts at its primary's last checkpoint, which may precede a gap.
                is_lost = partial(streamed_wal.precedes_gap, self._request.server, stream.start_lsn)
                if source.was_standby and self._control.retry_on_outage(is_lost):
                    raise HandBack(AWAITS_CHECKPOINT, STANDBY_RETRY_SECONDS)
                archive = ArchiveWriter(stream, geometry, incremental=self._parent is not None)
                with source.giving_way_to_promotion(conn, lambda: archive.bytes):
                    return stream, archive, *self._store(stream, archive, source)
        except psycopg.Error as error:
            self._control.check()
            if source.was_promoted():
                raise HandBack(
                    "The standby was promoted during the base backup, which restarts.", 0
                ) from error
            log = self.log_tail.text()
            raise JobFailed(source.failure or _explain(error, log), log=log) from error

    def _choose_parent(self, source: SourceSession) -> bytes:
        """Return the manifest that the requested incremental builds on, or b"" for a full backup."""
        if not self._job.payload.get(INCREMENTAL):
            return b""
        server = self._request.server
        server.source_settings = source.settings
        if update := unsafe_incrementals.update_needed(source.version):
            self._take_full(str(update))
            return b""
        choose = partial(lineage.choose_parent, server, source.version, source.timeline)
        try:
            parent, basis = self._control.retry_on_outage(choose)
        except lineage.NoParent as refusal:
            self._take_full(f"No incremental was possible, because {refusal}.")
            return b""
        if not source.has_main_slot():
            self._take_full("No incremental was possible, because the server's replication slot is lost.")
            return b""
        keys = self._control.retry_on_outage(
            lambda: [base.backup.storage_key or "" for base in lineage.lineage_of(parent)]
        )
        if any(map(self._is_missing, keys)):
            self._take_full("No incremental was possible, because an earlier backup's file is missing.")
            return b""
        self._parent = parent
        inherited = self._control.retry_on_outage(partial(unsafe_incrementals.flaw_of, parent))
        if flaw := inherited or unsafe_incrementals.version_flaw(source.version):
            self._warnings.append(flaw.warning)
        return zstandard.decompress(basis.manifest)

    def _is_missing(self, key: str) -> bool:
        """Return whether the storage has certainly lost a file, and if so, have it scanned for others."""
        try:
            self._request.store.including_hidden().stat(key)
        except ObjectMissing:
            self._control.retry_on_outage(partial(request_sweep, self._request.server.storage))
            return True
        except StoreError as error:  # The credentials may only allow writing.
            if error.transient:
                raise
        return False

    def _take_full(self, reason: str) -> None:
        self._parent, self._full_because = None, reason
        self._warnings.clear()
        self.log_tail.add(f"pgbr: This is a full backup. {reason}")

    def _begin(
        self, conn: Session, source: SourceSession, has_wal: bool, previous: bytes
    ) -> BaseBackupStream:
        try:
            return BaseBackupStream(conn, source.name, with_wal=has_wal, previous=previous)
        except psycopg.Error as error:
            if not previous or conn.closed or isinstance(error, psycopg.errors.OperatorIntervention):
                raise
            is_patient = datetime.now(UTC) - self._job.created_at < STANDBY_PATIENCE
            if source.was_standby and is_patient and NO_NEW_CHECKPOINT in str(error):
                raise HandBack(AWAITS_CHECKPOINT, STANDBY_RETRY_SECONDS) from error
            reason = f"The server refused an incremental: {first_line(error).rstrip('.')}."
            if source.settings.get("summarize_wal") == "off":
                reason += f" {lineage.SUMMARIZE_ADVICE}"
            self._take_full(reason)
        return BaseBackupStream(conn, source.name, with_wal=has_wal)

    def _store(
        self, stream: BaseBackupStream, archive: ArchiveWriter, source: SourceSession
    ) -> tuple[Sink, BasePosition]:
        request, control = self._request, self._control
        # The server estimates an incremental as if it were full.
        self._estimate = 0 if self._parent else stream.estimated_bytes
        self._meter, self._archive = ByteMeter(request.bandwidth_limit, control.wait), archive
        with request.store.writer(
            self._copy.storage_key,
            size_hint=stream.estimated_bytes or None,
            on_token=partial(copies.save_upload_token, self._copy, control),
            stop=control.stopped,
        ) as writer:
            sink = Sink(writer, control, self._meter)
            chunks = _chunks(archive, source)
            if request.seal_to:
                age.encrypt_stream(chunks, sink, request.seal_to)
            else:
                for chunk in chunks:
                    sink.write(chunk)
            position = BasePosition(
                **asdict(stream.wal_range()),
                consistent_at=source.clock(),  # It is read after the end, so every later commit follows that.
                data_bytes=archive.data_bytes(),
                parent_id=self._parent.backup_id if self._parent else None,
            )
            if self._parent and position.timeline != self._parent.timeline:
                raise HandBack("The server switched to a new timeline. The backup restarts as a full one.", 0)
            storage_id = request.server.storage_id
            if not request.seal_to and control.retry_on_outage(lambda: requires_encryption(storage_id)):
                raise HandBack("Encryption was enabled for the storage. The backup restarts, encrypted.", 0)
            writer.commit()
        return sink, position

    def _wait_for_wal(self, wal: WalRange) -> None:
        """Wait for the backup's WAL. An incremental's must continue that of its parent."""
        if self._parent:
            wal = replace(wal, start_lsn=self._parent.start_lsn)
        streamed_wal.wait_until_stored(self._request.server, wal, self._control)

    def _record(self, stored: Sink, position: BasePosition, server_manifest: bytes) -> None:
        """Record the base backup in the transaction that completes its job.

        The server is not locked, because disabling it locks the server first and this job second.
        """
        server, parent_id = self._request.server, position.parent_id
        same = {"system_identifier": server.system_identifier, "storage": server.storage, "enabled": True}
        if not PitrServer.objects.filter(id=server.id, **same).exists():
            raise JobFailed(
                f"Point-in-time recovery of {server.name!r} was disabled or changed during the base backup."
            )
        if parent_id and not usable_bases(server).filter(backup_id=parent_id).exists():
            raise JobFailed(
                f"The base backup {parent_id}, which this one builds on, was lost meanwhile. Take a full one."
            )
        copies.mark_good(self._copy.id, size=stored.size, sha256=stored.sha256, has_globals=False)
        BaseBackup.objects.create(server=server, backup_id=self._job.id, **asdict(position))
        if (server.major or 0) >= lineage.FIRST_MAJOR:
            basis = {"backup_id": self._job.id, "manifest": zstandard.compress(server_manifest)}
            IncrementalBasis.objects.update_or_create(server=server, defaults=basis)


def _chunks(archive: ArchiveWriter, source: SourceSession) -> Iterator[bytes]:
    """Yield the file in small pieces, so that the bandwidth limit is applied evenly."""
    for packed in archive.pack():
        for start in range(0, len(packed), READ_BYTES):
            if source.failure:
                raise JobFailed(source.failure)
            yield packed[start : start + READ_BYTES]


def _tablespaces(
    stream: BaseBackupStream, archive: ArchiveWriter, source: SourceSession
) -> list[dict[str, Any]]:
    return [
        {
            "oid": oid,
            "name": source.tablespace_names.get(oid, ""),
            "location": location,
            "bytes": archive.data_bytes(f"pg_tblspc/{oid}/"),
        }
        for oid, location in stream.tablespaces.items()
    ]


def _explain(error: psycopg.Error, log: str) -> str:
    message = f"The base backup failed: {first_line(error).rstrip('.')}."
    if "has already been removed" in message or "could not find WAL file" in message:
        return (
            f"{message} The server wrote more WAL during the base backup than max_slot_wal_keep_size allows. "
            "Raise that setting, or take the base backup when it writes less."
        )
    if isinstance(error, psycopg.errors.DataCorrupted) and (file := RELATION_FILE.search(log)):
        database = f"the database with OID {file['database']}" if file["database"] else "any database"
        query = RELATION_OF_FILE.format(file[0])
        return (
            f"{message} The job's log lists the corrupt files. To identify {file[0]}, run `{query}` in "
            f"{database}. If it is an index, rebuild it with REINDEX INDEX. If it is a table, restore it "
            "under another name, and check that copy before you drop the table. Then re-run the job."
        )
    return message
