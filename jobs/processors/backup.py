"""The backup processor: one pg_dump from a registered database into one storage."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from functools import partial
from pathlib import Path
from typing import Any

from django.db.utils import Error

from jobs import age, scratch
from jobs.alarm.raising import hold_the_one_before, what_is_strange
from jobs.crypto import CannotDecrypt
from jobs.models import BackupCopy, BackupJob, Database, Storage
from jobs.models.instance import instance_key
from jobs.models.storage import StorageKind
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import PgToolsError
from jobs.pgtools.flags import DumpFlags
from jobs.processors import copies, slots
from jobs.processors.artifact import Sink
from jobs.processors.base import HandBack, JobFailed, Outcome, VerdictUnknown
from jobs.processors.control import Control
from jobs.processors.dump import Dump
from jobs.processors.explained import explained
from jobs.processors.globals import dump_globals
from jobs.processors.manifest import as_bytes, facts_as_json, manifest
from jobs.processors.payload import missing_database, uuid_in
from jobs.processors.progress import Meter, reporting
from jobs.processors.source import Source, examine
from jobs.processors.within_reach import require_one
from jobs.processors.witness import Witness, witness
from jobs.queue.rows import Job, owner_of
from jobs.storage.base import Store, StoreError, comes_from_a_store
from jobs.storage.keys import SEALED, globals_key, manifest_key, object_key
from jobs.stores import default_storage, requires_encryption, store_for, usable_by
from jobs.targets import conninfo_for, remember_facts

LARGEST_AS_TEXT = 4  # an uncompressed dump's maximum size, as a multiple of the database's size

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class Order:
    """A backup job's payload, validated and resolved to the objects it refers to."""

    database: Database
    conninfo: Conninfo
    flags: DumpFlags
    storage: Storage
    store: Store
    seal_to: list[str]
    leftovers: list[BackupCopy]
    started_at: datetime


class BackupProcessor:
    @contextmanager
    def work(self, job: Job, control: Control) -> Iterator[Outcome]:
        order = control.patiently(partial(_order, job))
        for copy in order.leftovers:
            _clear(copy, at_rest=False)
        with (
            explained(control, order.conninfo.secrets),
            scratch.folder(f"{job.queue}-{job.id.hex[:8]}") as folder,
        ):
            scratch.sweep_orphans()
            source = examine(order.conninfo, order.flags, folder, f"pgbr/{job.id}", control)
            order, source = _with_available_codec(order, source)
            control.check()
            order.store.prepare()
            with slots.held(order.conninfo, order.database.max_parallel, job, folder, control) as warnings:
                source = replace(source, warnings=[*source.warnings, *warnings])
                with _stored(job, order, source, folder, control) as outcome:
                    yield outcome


# Reading the payload -----------------------------------------------------------------------------


def _order(job: Job) -> Order:
    """Validate and resolve the job's payload.

    Raise `JobFailed` if it is malformed or refers to an object that does not exist.
    """
    payload = job.payload
    if not isinstance(payload, dict) or not isinstance(payload.get("flags"), dict):
        raise JobFailed(
            "The job's payload is not of the expected shape (an object with database_id and flags)."
        )
    database = _database(job, payload)
    storage = _storage(database, payload)
    require_one([storage])
    try:
        return Order(
            database=database,
            conninfo=conninfo_for(database),
            flags=DumpFlags.from_dict(payload["flags"]),
            storage=storage,
            store=store_for(storage, to_write=True),
            seal_to=_seal_to(storage, payload),
            leftovers=copies.leftovers(job),
            started_at=BackupJob.objects.values_list("started_at", flat=True).get(id=job.id)
            or datetime.now(UTC),
        )
    except (PgToolsError, CannotDecrypt) as error:
        raise JobFailed(str(error)) from error


def _database(job: Job, payload: dict[str, Any]) -> Database:
    wanted = uuid_in(payload, "database_id")
    found = (
        Database.objects.select_related("user", "storage")
        .filter(id=wanted, user_id__in=owner_of(job))
        .first()
    )
    if found is None:
        raise JobFailed(f"{missing_database(payload)} Add it again to back it up.")
    return found


def _seal_to(storage: Storage, payload: dict[str, Any]) -> list[str]:
    """Return the public keys to encrypt to. Raise `BadKey` if one is invalid.

    These are the storage's keys plus those in the payload, which come from the schedule and its additional
    storages.
    """
    named = payload.get("seal_to", [])
    if not isinstance(named, list):
        raise JobFailed("The job's payload has no valid seal_to, which is a list of public keys.")
    return age.public_keys("\n".join([storage.seal_to, *map(str, named)]))


def _storage(database: Database, payload: dict[str, Any]) -> Storage:
    if "storage_id" not in payload:
        return database.storage or default_storage()
    wanted = uuid_in(payload, "storage_id")
    found = usable_by(database.user).filter(id=wanted).first()
    if found is None:
        raise JobFailed(
            f"The storage {wanted} that this job names does not exist any more. Choose another one."
        )
    return found


# Running the backup ------------------------------------------------------------------------------


def _with_available_codec(order: Order, source: Source) -> tuple[Order, Source]:
    """Fall back to gzip with a warning, so that a schedule keeps running when the client tools change."""
    flags = order.flags.with_available_codec(source.toolset)
    if flags == order.flags:
        return order, source
    warning = (
        f"The backup is compressed with {flags.compress} instead of {order.flags.compress}, which pg_dump "
        f"{source.toolset.label} on this worker does not support."
    )
    return replace(order, flags=flags), replace(source, warnings=[*source.warnings, warning])


@contextmanager
def _stored(job: Job, order: Order, source: Source, folder: Path, control: Control) -> Iterator[Outcome]:
    """Store the dump and its manifest, and delete them if the block fails to write the result.

    They are kept on `VerdictUnknown`, because the result may have been committed.
    """
    name, extension = order.database.name, order.flags.extension() + (SEALED if order.seal_to else "")
    key = object_key(order.storage.prefix, name, order.started_at, job.id, job.claim_id, extension)
    copy = control.patiently(lambda: copies.begin(job, order.storage, key))
    try:
        yield _store(job, order, source, folder, control, copy)
    except VerdictUnknown:
        raise
    except BaseException as why:
        # A write to a directory is over when the call returns, but a failed S3 request may still take effect.
        unanswered = order.storage.kind == StorageKind.S3 and comes_from_a_store(why)
        _clear(copy, at_rest=not unanswered)
        raise


def _clear(copy: BackupCopy, *, at_rest: bool) -> None:
    """Delete an unfinished copy, or leave it to the sweep if the metadata database is unreachable.

    The database error is only logged, so that it does not hide the reason why the job ended.
    """
    try:
        copies.clear(copy, at_rest=at_rest)
    except Error as error:
        log.warning("%s is left to the sweep: %s", copy.storage_key, error, extra={"job": copy.backup_id})


def _store(
    job: Job, order: Order, source: Source, folder: Path, control: Control, copy: BackupCopy
) -> Outcome:
    environment = order.conninfo.environment(folder, f"pgbr/{job.id}") | source.toolset.environment()
    globals_sql, warning = dump_globals(source, folder, environment, control)
    if globals_sql and order.seal_to:  # The globals contain password hashes.
        globals_sql = age.sealed(globals_sql, order.seal_to)
    warnings = [*source.warnings, *([warning] if warning else [])]
    dump = Dump(source, order.flags, folder, environment, control, order.database.max_duration, order.seal_to)
    try:
        sealed = bool(order.seal_to)
        with witness(source, order.flags, folder, f"pgbr/{job.id}", control, sealed=sealed) as beside:
            sink = _stream(job, order, dump, beside, control, copy)
            fingerprint = beside.fingerprint()
        control.check()
        warnings += beside.warnings
        content = manifest(
            job, order.database.name, source, order.flags,
            instance=control.patiently(instance_key),
            key=copy.storage_key, size=sink.meter.bytes, sha256=sink.sha256, globals_sql=globals_sql,
            sealed=order.seal_to, head_sha256=sink.head.sha256, fingerprint=fingerprint,
            started_at=order.started_at, ended_at=datetime.now(UTC),
        )  # fmt: skip
        if globals_sql:
            order.store.put_bytes(globals_key(copy.storage_key), globals_sql, stop=control.stopped)
        order.store.put_bytes(manifest_key(copy.storage_key), as_bytes(content), stop=control.stopped)
    except (PgToolsError, StoreError, JobFailed) as error:
        control.check()
        raise JobFailed(str(error), log=dump.log, warnings=warnings) from error

    asked = job.payload["flags"]
    alarm = control.patiently(lambda: what_is_strange(order.database, asked, sink.meter.bytes, fingerprint))

    def also() -> None:
        copies.mark_good(copy.id, size=sink.meter.bytes, sha256=sink.sha256, has_globals=bool(globals_sql))
        remember_facts(order.database, facts_as_json(source))
        if alarm:
            hold_the_one_before(job.id, order.database, asked)

    columns = {"storage_key": copy.storage_key, "size": sink.meter.bytes, "sha256": sink.sha256}
    columns["alarm"] = alarm or None
    return Outcome(columns | {"manifest": content, "log": dump.log, "warnings": warnings}, also)


def at_most(source: Source, flags: DumpFlags) -> int:
    """Return an estimated upper bound for the dump's size in bytes.

    Up to this size, an upload uses parts of equal size, which R2 requires. Uncompressed rows are larger as
    text than on the server, which compresses long values and stores binary data unencoded.
    """
    is_text = flags.compression(source.toolset) == "none"
    return (source.facts.size_bytes or 0) * (LARGEST_AS_TEXT if is_text else 1)


def _stream(job: Job, order: Order, dump: Dump, beside: Witness, control: Control, copy: BackupCopy) -> Sink:
    meter = Meter(order.database.bandwidth_limit, control.wait)
    with order.store.writer(
        copy.storage_key,
        size_hint=at_most(dump.source, order.flags),
        on_token=partial(copies.remember_token, copy, control),
        stop=control.stopped,
    ) as writer:
        sink = Sink(writer, control, meter)
        with reporting(job, control, dump):
            beside.run(dump, sink)
        if not order.seal_to and control.patiently(lambda: requires_encryption(order.storage.pk)):
            raise HandBack("Encryption was enabled for the storage. The backup restarts, encrypted.", 0)
        writer.commit()
    return sink
