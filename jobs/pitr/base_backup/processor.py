"""The base backup processor: one pg_basebackup, compressed and optionally encrypted, into a storage."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

from django.db import Error

from jobs.backup.cleanup import discard_copy, new_copy
from jobs.backup.sink import READ_BYTES, Sink
from jobs.backup.storage_wait import wait_for_storage
from jobs.catalog import copies
from jobs.catalog.manifest import encode_manifest
from jobs.catalog.storages import require_reachable, requires_encryption, store_for
from jobs.crypto import age
from jobs.crypto.fernet import CannotDecrypt
from jobs.databases.conninfo import conninfo_for
from jobs.db.connections import is_outage, release_connection
from jobs.host.programs import ensure_server_programs
from jobs.models import BackupCopy, BackupJob
from jobs.models.instance import instance_key
from jobs.models.pitr import BaseBackup, PitrServer
from jobs.pgtools.connection.conninfo import Conninfo
from jobs.pgtools.dump.progress import MAX_SHARE, bytes_per_second, seconds_left
from jobs.pgtools.errors import PgToolsError, ToolFailed
from jobs.pgtools.programs.process import ToolProcess, spawn
from jobs.pgtools.wal.basebackup import TarStream, basebackup_argv
from jobs.pitr.base_backup.enqueue import why_not_ready
from jobs.pitr.base_backup.manifest import BasePosition, build_base_manifest
from jobs.pitr.base_backup.source import SourceSession, hold_wal
from jobs.pitr.continuity import why_not_continued
from jobs.pitr.layout import base_backup_key
from jobs.processors.base import HandBack, JobFailed, Outcome, job_directory
from jobs.processors.control import JobControl
from jobs.processors.errors import as_job_failure
from jobs.processors.payload import parse_uuid
from jobs.processors.progress_writer import ByteMeter, LogTail, report_progress
from jobs.queue.job import Job
from jobs.storage.base import Store
from jobs.storage.object_names import manifest_key
from pgbr.postgres.server_tools import ClusterError, ServerTools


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
            tools = control.run_interruptibly(partial(_programs, server))
            wait_for_storage(job, control, server.storage, request.store)
            with new_copy(job, server.storage, key, control) as copy:
                yield BaseBackupRun(job, request, copy, control).run(tools, folder)


def _load_request(job: Job) -> BaseBackupRequest:
    """Resolve the job's payload. Raise `JobFailed` if the server takes no base backups."""
    servers = PitrServer.objects.select_related("storage", "database__user")
    server = servers.filter(id=parse_uuid(job.payload, "pitr_server_id")).first()
    if server is None:
        raise JobFailed("The server of this base backup was removed from pgbr.")
    if (refusal := why_not_ready(server)) or server.database is None:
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


def _programs(server: PitrServer) -> ServerTools:
    try:
        tools = ensure_server_programs(server.major or 0)
    except ClusterError as error:
        raise JobFailed(str(error)) from error
    if not (tools.bin / "pg_basebackup").exists():
        raise JobFailed(
            f"{tools.bin} has no pg_basebackup. Install PostgreSQL {server.major}'s client tools."
        )
    return tools


class BaseBackupRun:
    """One run of pg_basebackup into `copy`. `snapshot` may be called from another thread."""

    def __init__(self, job: Job, request: BaseBackupRequest, copy: BackupCopy, control: JobControl) -> None:
        self._job = job
        self._request = request
        self._copy = copy
        self._control = control
        self._tar = TarStream()
        self._estimate = 0
        self._meter = ByteMeter(None, control.wait)
        self._seen: tuple[int, float] = (0, 0.0)
        self.log_tail = LogTail()

    def run(self, tools: ServerTools, folder: Path) -> Outcome:
        """Store the base backup and its manifest, and return the outcome for the worker to record."""
        job, request, control, key = self._job, self._request, self._control, self._copy.storage_key
        with (
            report_progress(job, control, self),
            hold_wal(job, request.server, request.conninfo, folder, control) as source,
            self._start(tools, folder, source) as child,
            control.kill_on_stop(child.kill),
            source.guard(child.kill),
        ):
            stored, position = self._store(child, source)
        content = build_base_manifest(
            job.id, request.server, position, key=key, stored=stored, sealed=request.seal_to,
            server_version=source.version, instance=control.retry_on_outage(instance_key),
            started_at=request.started_at, settings=source.settings, slots=source.slots,
        )  # fmt: skip
        request.store.put_bytes(manifest_key(key), encode_manifest(content), stop=control.stopped)
        control.check()
        columns = {"storage_key": key, "size": stored.size, "sha256": stored.sha256, "manifest": content}
        return Outcome(columns | {"log": child.log}, partial(self._record, stored, position))

    def snapshot(self) -> dict[str, Any]:
        """Return the progress, with the same keys as a dump's. `bytes` and `rate` count what is stored."""
        if not self._tar.bytes:
            return {"phase": "checkpoint"}
        share = min(self._tar.bytes / self._estimate, MAX_SHARE) if self._estimate else 0.0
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

    def _start(self, tools: ServerTools, folder: Path, source: SourceSession) -> ToolProcess:
        """Start pg_basebackup, unless its result would be combined with the WAL of another history."""
        self._control.run_interruptibly(partial(_check_history, self._request, folder))
        name, conninfo = f"pgbr/{self._job.id}", self._request.conninfo
        environment = tools.environment() | conninfo.environment(folder, name) | source.address()
        argv = basebackup_argv(tools.bin, name)
        return spawn(argv, environment, cwd=folder, on_line=self.log_tail.add, secrets=conninfo.secrets)

    def _store(self, child: ToolProcess, source: SourceSession) -> tuple[Sink, BasePosition]:
        request, control = self._request, self._control
        first = child.stdout.read(READ_BYTES)
        if not first:
            self._check(child, source)
        source.after_checkpoint()
        self._estimate = source.estimated_bytes()
        self._meter = ByteMeter(request.bandwidth_limit, control.wait)
        with request.store.writer(
            self._copy.storage_key,
            size_hint=self._estimate or None,
            on_token=partial(copies.save_upload_token, self._copy, control),
            stop=control.stopped,
        ) as writer:
            sink = Sink(writer, control, self._meter)
            chunks = self._chunks(first, child, source)
            if request.seal_to:
                age.encrypt_stream(chunks, sink, request.seal_to)
            else:
                for chunk in chunks:
                    sink.write(chunk)
            self._check(child, source)
            # The clock is read after the backup has ended, so every later commit is after its end LSN.
            wal = asdict(self._tar.wal_range())
            position = BasePosition(**wal, consistent_at=source.clock(), data_bytes=self._tar.bytes)
            storage_id = request.server.storage_id
            if not request.seal_to and control.retry_on_outage(lambda: requires_encryption(storage_id)):
                raise HandBack("Encryption was enabled for the storage. The backup restarts, encrypted.", 0)
            writer.commit()
        return sink, position

    def _chunks(self, first: bytes, child: ToolProcess, source: SourceSession) -> Iterator[bytes]:
        """Yield the compressed tar in small pieces, so that the bandwidth limit is applied evenly."""
        for packed in self._tar.compress(first, child.stdout):
            for start in range(0, len(packed), READ_BYTES):
                if source.failure:
                    self._check(child, source)
                yield packed[start : start + READ_BYTES]

    def _check(self, child: ToolProcess, source: SourceSession) -> None:
        """Wait for pg_basebackup, and raise `JobFailed` or `Stopped` unless it has succeeded."""
        try:
            child.check()
        except ToolFailed as error:
            self._control.check_tool(error)
            raise JobFailed(source.failure or _explain(error), log=error.log) from error
        self._control.check()

    def _record(self, stored: Sink, position: BasePosition) -> None:
        """Record the base backup in the transaction that completes its job.

        The server is not locked, because disabling it locks the server first and this job second.
        """
        server = self._request.server
        same = {"system_identifier": server.system_identifier, "storage": server.storage, "enabled": True}
        if not PitrServer.objects.filter(id=server.id, **same).exists():
            raise JobFailed(
                f"Point-in-time recovery of {server.name!r} was disabled or changed during the base backup."
            )
        copies.mark_good(self._copy.id, size=stored.size, sha256=stored.sha256, has_globals=False)
        BaseBackup.objects.create(server=server, backup_id=self._job.id, **asdict(position))


def _explain(error: ToolFailed) -> str:
    if "has already been removed" in error.log or "could not find WAL file" in error.log:
        return (
            f"{error.message.rstrip('.')}. The server wrote more WAL during the base backup than "
            "max_slot_wal_keep_size allows. Raise that setting, or take the base backup when it writes less."
        )
    return error.message
