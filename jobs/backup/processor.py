"""The backup processor: one pg_dump from a registered database into one storage."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from typing import Any

from django.db.models.functions import Now

from jobs.backup import concurrency_limit
from jobs.backup.anomalies import detect_anomalies, pin_previous_backup
from jobs.backup.blocking_watch import watch_blocking
from jobs.backup.children import children_entry, newly_omitted_warnings
from jobs.backup.cleanup import discard_copy, new_copy
from jobs.backup.dump import Dump
from jobs.backup.failover import StorageChoice
from jobs.backup.fingerprinter import Fingerprinter, fingerprint_level
from jobs.backup.globals import current_globals, passwords_entry, without_other_secrets
from jobs.backup.manifest import build_manifest
from jobs.backup.parallelism import with_chosen_jobs
from jobs.backup.sink import Sink
from jobs.catalog import copies, expiry
from jobs.catalog.manifest import encode_manifest, readable_part, size_warnings
from jobs.catalog.storages import default_storage, destination_error, requires_encryption, usable_storages
from jobs.connections.conninfo import conninfo_for, save_server_facts
from jobs.databases.rewrite_guard import RestartDump
from jobs.databases.source import SourceConnection, SourceDatabase, inspect_source
from jobs.models import BackupCopy, BackupJob, Database, Storage
from jobs.models.instance import instance_key
from jobs.queue import finish
from jobs.queue.job import Job, current_owner
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import HandBack, JobFailed, Outcome, job_directory
from jobs.runtime.lock_watch import WatchedServer, watch_locks
from jobs.runtime.payload import missing_database_message, parse_uuid
from jobs.runtime.progress_writer import ByteMeter, report_progress
from pgbr.crypto import age
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.storage.base import Store, StoreError
from pgbr.storage.object_names import ENCRYPTED_SUFFIX, globals_key, manifest_key, object_key

UNKNOWN_DUMP_BYTES = 160 * 10**9  # about the most that equal parts cover within MAX_BUFFERED_BYTES
MAX_TEXT_EXPANSION = 4  # an uncompressed dump's maximum size, as a multiple of the database's size


@dataclass(frozen=True)
class BackupOrder:
    """A backup job's payload, validated and resolved to the objects it refers to."""

    database: Database
    conninfo: Conninfo
    flags: DumpFlags
    storage: Storage
    seal_to: list[str]
    leftovers: list[BackupCopy]
    started_at: datetime


@dataclass(frozen=True)
class BackupRequest(BackupOrder):
    """An order whose `storage` is the one that `choice` selected, and is ready for the dump."""

    store: Store
    choice: StorageChoice


class BackupProcessor:
    @contextmanager
    def work(self, job: Job, control: JobControl) -> Iterator[Outcome]:
        order = control.retry_on_outage(partial(_load_order, job))
        for copy in order.leftovers:
            discard_copy(copy, settled=False)
        choice = StorageChoice(job, control, order.database, order.storage)
        for storage, store in choice.ready_storages():
            request = _request_for(job, control, order, choice, storage, store)
            with ExitStack() as stack:
                try:
                    outcome = stack.enter_context(_back_up(job, request, control))
                except JobFailed as failure:
                    if not isinstance(failure.__cause__, StoreError):
                        raise
                    choice.record_dump_failure(storage, failure.__cause__, failure.values.get("log", ""))
                else:
                    yield outcome
                    return
            # A key holds its start time in seconds. The copy back must not get the abandoned file's key,
            # because the cleanup deletes that.
            control.wait(1)
            control.check()
        raise choice.exhausted()


@contextmanager
def _back_up(job: Job, request: BackupRequest, control: JobControl) -> Iterator[Outcome]:
    with (
        as_job_failure(control, request.conninfo.secrets),
        job_directory(job) as directory,
        watch_locks(job, control, f"pgbr/{job.id}", WatchedServer(request.conninfo, directory)),
        SourceConnection(request.conninfo, directory, f"pgbr/{job.id}") as connection,
    ):
        source = inspect_source(
            request.conninfo, request.flags, directory, f"pgbr/{job.id}", control, keep_in=connection
        )
        request = replace(request, flags=replace(request.flags, children=source.children))
        request, source = _with_available_codec(request, source)
        control.check()
        with concurrency_limit.hold_dump_slot(
            request.conninfo, request.database.max_parallel, job, directory, control
        ) as warnings:
            failovers = request.choice.warnings(request.storage)
            source = replace(source, warnings=[*failovers, *source.warnings, *warnings])
            with (
                watch_blocking(job, control, f"pgbr/{job.id}", WatchedServer(source.conninfo, directory)),
                _store_with_cleanup(job, request, source, connection, control) as outcome,
            ):
                yield outcome


# Reading the payload -----------------------------------------------------------------------------


def _load_order(job: Job) -> BackupOrder:
    """Validate and resolve the job's payload.

    Raise `JobFailed` if it is malformed or refers to an object that does not exist.
    """
    payload = job.payload
    if not isinstance(payload, dict) or not isinstance(payload.get("flags"), dict):
        raise JobFailed("The job's payload is invalid: expected an object with database_id and flags.")
    database = _find_database(job, payload)
    storage = _find_storage(database, payload)
    try:
        return BackupOrder(
            database=database,
            conninfo=conninfo_for(database),
            flags=DumpFlags.from_dict(payload["flags"]),
            storage=storage,
            seal_to=_encryption_recipients(storage, payload),
            leftovers=copies.leftover_copies(job),
            started_at=_start_time(job),
        )
    except (PgToolsError, CannotDecrypt) as error:
        raise JobFailed(str(error)) from error


def _request_for(
    job: Job, control: JobControl, order: BackupOrder, choice: StorageChoice, storage: Storage, store: Store
) -> BackupRequest:
    """Return the request that writes the order's backup to `storage`, encrypted to its recipients too."""
    with as_job_failure(control):
        seal_to = age.parse_public_keys("\n".join([*order.seal_to, storage.seal_to]))
    started_at = control.retry_on_outage(partial(_restart, job)) if choice.delayed else order.started_at
    changes: dict[str, Any] = {"storage": storage, "seal_to": seal_to, "started_at": started_at}
    return BackupRequest(**vars(order) | changes, store=store, choice=choice)


def _start_time(job: Job) -> datetime:
    return BackupJob.objects.values_list("started_at", flat=True).get(id=job.id) or datetime.now(UTC)


def _restart(job: Job) -> datetime:
    """Set the job's start time to now and return it. Users take it for the time of the backup's data."""
    finish.save_progress(job, started_at=Now(), progress=None, log="")
    return _start_time(job)


def _find_database(job: Job, payload: dict[str, Any]) -> Database:
    database_id = parse_uuid(payload, "database_id")
    owned = Database.objects.filter(id=database_id, user_id__in=current_owner(job))
    found = owned.select_related("user").first()
    if found is None:
        raise JobFailed(f"{missing_database_message(payload)} Add it again to back it up.")
    return found


def _encryption_recipients(storage: Storage, payload: dict[str, Any]) -> list[str]:
    """Return the public keys to encrypt to. Raise `InvalidAgeKey` if one is invalid.

    These are the storage's keys plus those in the payload, which come from the schedule and its additional
    storages.
    """
    named = payload.get("seal_to", [])
    if not isinstance(named, list):
        raise JobFailed("The job's payload has no valid seal_to: expected a list of public keys.")
    return age.parse_public_keys("\n".join([storage.seal_to, *map(str, named)]))


def _find_storage(database: Database, payload: dict[str, Any]) -> Storage:
    if "storage_id" not in payload:
        if database.storage is None and (error := destination_error(None)):
            raise JobFailed(error)
        return database.storage or default_storage()
    storage_id = parse_uuid(payload, "storage_id")
    found = usable_storages(database.user).filter(id=storage_id).first()
    if found is None:
        raise JobFailed(f"This job's storage ({storage_id}) no longer exists. Select another storage.")
    return found


# Running the backup ------------------------------------------------------------------------------


def _with_available_codec(
    request: BackupRequest, source: SourceDatabase
) -> tuple[BackupRequest, SourceDatabase]:
    """Switch the backup to gzip, with a warning, if this pg_dump lacks the requested compression.

    This keeps a schedule running when the client tools change. Return the updated request and source.
    """
    flags = request.flags.with_available_codec(source.toolset)
    if flags == request.flags:
        return request, source
    warning = (
        f"The backup is compressed with {flags.compress} instead of {request.flags.compress}, which pg_dump "
        f"{source.toolset.label} on this worker does not support."
    )
    return replace(request, flags=flags), replace(source, warnings=[*source.warnings, warning])


@contextmanager
def _store_with_cleanup(
    job: Job,
    request: BackupRequest,
    source: SourceDatabase,
    connection: SourceConnection,
    control: JobControl,
) -> Iterator[Outcome]:
    """Run the backup, store its dump and manifest, and yield the outcome for the caller to record.

    The stored files are deleted if the backup or the caller's block fails. They are kept on `VerdictUnknown`,
    because the result may have been committed.
    """
    name = request.database.name
    extension = request.flags.extension() + (ENCRYPTED_SUFFIX if request.seal_to else "")
    key = object_key(request.storage.prefix, name, request.started_at, job.id, job.claim_id, extension)
    with new_copy(job, request.storage, key, control) as copy:
        yield _write_backup(job, request, source, connection, control, copy)


def _write_backup(
    job: Job,
    request: BackupRequest,
    source: SourceDatabase,
    connection: SourceConnection,
    control: JobControl,
    copy: BackupCopy,
) -> Outcome:
    key, directory = copy.storage_key, connection.folder
    request = replace(request, flags=with_chosen_jobs(request.flags, source, connection, control))
    environment = source.environment(directory, f"pgbr/{job.id}")
    globals_sql, warning = current_globals(request.database.user_id, source, connection, environment, control)
    passwords = passwords_entry(source, globals_sql)
    if globals_sql and request.seal_to:  # The globals contain password hashes.
        globals_sql = age.encrypt_bytes(globals_sql, request.seal_to)
    else:
        globals_sql = without_other_secrets(source, globals_sql)
    warnings = [*source.warnings, *([warning] if warning else [])]
    dump = Dump(
        source, request.flags, directory, environment, control, request.database.max_duration, request.seal_to
    )
    try:
        level = fingerprint_level(source, sealed=bool(request.seal_to), flags=request.flags)
        while True:  # The dump's guard limits the restarts.
            fingerprinter = Fingerprinter(source, dump.guard.flags, connection, control, level)
            with suppress(RestartDump), fingerprinter.running():
                sink = _stream_dump(job, request, dump, fingerprinter, control, copy)
                fingerprint = fingerprinter.fingerprint()
                break
        control.check()
        flags = dump.guard.flags
        warnings += [*dump.warnings, *fingerprinter.warnings]
        warnings += control.retry_on_outage(partial(newly_omitted_warnings, job, request.database, flags))
        content = build_manifest(
            job, request.database.name, source, request.flags,
            instance=control.retry_on_outage(instance_key),
            key=key, size=sink.meter.bytes, sha256=sink.sha256, globals_sql=globals_sql,
            sealed=request.seal_to, head_sha256=sink.head.sha256, fingerprint=fingerprint,
            started_at=request.started_at, ended_at=datetime.now(UTC),
        )  # fmt: skip
        content |= (
            passwords | children_entry(flags) | (source.standby.as_manifest() if source.standby else {})
        )
        if globals_sql:
            request.store.put_bytes(globals_key(key), globals_sql, stop=control.stopped)
        encoded = encode_manifest(readable_part(content))
        request.store.put_bytes(manifest_key(key), encoded, stop=control.stopped)
        warnings += size_warnings(encoded)
    except (PgToolsError, StoreError, JobFailed) as error:
        control.check()
        raise JobFailed(str(error), log=dump.log, warnings=warnings) from error

    requested_flags = job.payload["flags"]
    alarm = dump.guard.problems() + control.retry_on_outage(
        lambda: detect_anomalies(
            request.database,
            requested_flags,
            sink.meter.bytes,
            fingerprint,
            children=bool(flags.children.all),
        )
    )

    def record_success() -> None:
        copies.mark_good(copy.id, size=sink.meter.bytes, sha256=sink.sha256, has_globals=bool(globals_sql))
        request.choice.plan_copies_back(key)
        save_server_facts(request.database, source.facts.without_settings())
        expiry.start_expiry(job.id, job.payload)
        if alarm:
            pin_previous_backup(job.id, request.database, requested_flags)

    columns = {"storage_key": key, "size": sink.meter.bytes, "sha256": sink.sha256, "alarm": alarm or None}
    return Outcome(columns | {"manifest": content, "log": dump.log, "warnings": warnings}, record_success)


def max_dump_size(source: SourceDatabase, flags: DumpFlags) -> int:
    """Return an estimated upper bound for the dump's size in bytes.

    Up to this size, an upload uses parts of equal size, which R2 requires. Uncompressed rows are larger as
    text than on the server, which compresses long values and stores binary data unencoded.
    """
    is_text = flags.compression(source.toolset) == "none"
    expansion = MAX_TEXT_EXPANSION if is_text else 1
    if source.facts.size_bytes is None:  # The size query timed out, which suggests a large database.
        return max(source.bytes * expansion, UNKNOWN_DUMP_BYTES)
    return source.facts.size_bytes * expansion


def _stream_dump(
    job: Job,
    request: BackupRequest,
    dump: Dump,
    fingerprinter: Fingerprinter,
    control: JobControl,
    copy: BackupCopy,
) -> Sink:
    meter = ByteMeter(request.database.bandwidth_limit, control.wait)
    with request.store.writer(
        copy.storage_key,
        size_hint=max_dump_size(dump.source, request.flags),
        on_token=partial(copies.save_upload_token, copy, control),
        stop=control.stopped,
    ) as writer:
        sink = Sink(writer, control, meter)
        with report_progress(job, control, dump):
            fingerprinter.run(dump, sink)
        if not request.seal_to and control.retry_on_outage(lambda: requires_encryption(request.storage.pk)):
            raise HandBack("Encryption was enabled for the storage. The backup restarts, encrypted.", 0)
        writer.commit()
    return sink
