"""The recovery processor: replay in a temporary server, dump one database, and restore the dump."""

from __future__ import annotations

from contextlib import AbstractContextManager
from functools import partial
from pathlib import Path

from jobs.access.secrets import decrypt
from jobs.connections.conninfo import conninfo_for
from jobs.errors import ServiceError
from jobs.models import QueuedJob, RestoreJob
from jobs.pitr.points.scrubs import refuse_temporary_source
from jobs.pitr.recovery.dump import dump_database
from jobs.pitr.recovery.record import recorded_target
from jobs.pitr.recovery.replay import Recovered, read_recovered
from jobs.pitr.recovery.target import RecoveryTarget
from jobs.queue.job import Job
from jobs.restore.apply import note_target_unchanged
from jobs.restore.processor import RestoreSource, restore_job
from jobs.restore.request import RestoreRequest, parse_target
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import JobFailed, Outcome
from jobs.runtime.payload import missing_database_message
from jobs.target.destination import save_history
from jobs.target.lock import TargetLock
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.postgres.introspect.live_tables import list_tables
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope
from pgbr.util.text import format_names


class RecoveryProcessor:
    def work(self, job: Job, control: JobControl) -> AbstractContextManager[Outcome]:
        request = control.retry_on_outage(partial(_load_request, job))

        def get_source(lock: TargetLock, folder: Path) -> RestoreSource:
            if request.mode == "replace":  # Waiting for the swap later would repeat the replay.
                lock.reserve_for_swap()
            with note_target_unchanged(request.row, control):
                source = _recover_and_dump(job, request, folder, control)
                lock.check()
                _record_replaced_tables(job, request, source, lock, control)
            return source

        return restore_job(job, request, control, get_source)


def _load_request(job: Job) -> RestoreRequest:
    mode, name = parse_target(job.payload)
    row = RestoreJob.objects.select_related("user", "database__user").get(id=job.id)
    if not row.user.is_superuser:
        raise JobFailed("Only a pgbr superuser can run a recovery, and the job's owner is not one.")
    if row.database is None:
        raise JobFailed(f"{missing_database_message(job.payload)} Add it again to recover into it.")
    try:
        flags, conninfo = RestoreFlags.from_dict(row.flags), conninfo_for(row.database)
        keys = private_keys_of(job, "recovery")
    except (PgToolsError, CannotDecrypt) as error:
        raise JobFailed(str(error)) from error
    return RestoreRequest(conninfo, name, mode, flags, None, None, row, keys)


def private_keys_of(job: Job, noun: str) -> list[str]:
    """Return the keys that the user gave for a job, which `noun` names in a `CannotDecrypt` error."""
    encrypted = QueuedJob.objects.values_list("sealed_key", flat=True).get(id=job.id)
    return decrypt(encrypted, f"The private key for this {noun}").splitlines()


def _load_target(request: RestoreRequest) -> RecoveryTarget:
    try:
        server, source, at, point = recorded_target(request.row)
    except ServiceError as error:
        raise JobFailed(str(error)) from error
    return RecoveryTarget(server, at, point, request.keys, source)


def _recover_and_dump(job: Job, request: RestoreRequest, folder: Path, control: JobControl) -> RestoreSource:
    """Return the dump to restore. The temporary server is gone by then, which frees its disk space."""
    target = control.retry_on_outage(partial(_load_target, request))

    def dump(recovered: Recovered) -> RestoreSource:
        name = source_name(target, recovered)
        recovery = (request.row.recovery or {}) | recovered.as_dict() | {"source_database": name}
        request.row.recovery = recovery
        save_history(job, control, recovery=recovery)
        return dump_database(job, recovered, name, request, folder / "recovered", control)

    return read_recovered(job, target, request.flags, folder, control, dump)


def _record_replaced_tables(
    job: Job, request: RestoreRequest, source: RestoreSource, lock: TargetLock, control: JobControl
) -> None:
    """Record the recovered tables that the target has now, because only those can have later rows."""
    toc = source.contents.toc
    if request.mode not in ("existing", "replace") or toc is None or lock.inside is None:
        return
    with as_job_failure(control, lock.conninfo.secrets), lock.session_group.query_limits():
        live = list_tables(lock.inside)
        entries = restore_scope(toc, request.flags, request.mode).toc.entries
    keys = {(entry.schema, entry.name) for entry in entries if entry.kind == "TABLE"} & live.keys()
    patterns = [name_pattern(*key) for key in sorted(keys) if keys.isdisjoint(live[key].ancestors)]
    save_history(job, control, recovery=(request.row.recovery or {}) | {"replaced_tables": patterns})


def source_name(target: RecoveryTarget, recovered: Recovered) -> str:
    """Return the name that the database to dump had at the target. A point knows its database by OID."""
    point, name = target.point, target.database
    if point is not None and name in ("", point.database_name) and point.database_oid in recovered.databases:
        name = recovered.databases[point.database_oid]
    if name not in recovered.databases.values():
        raise JobFailed(
            f'The server had no database "{name}" at that moment. Set `--source-database` to one of: '
            f"{format_names(recovered.databases.values())}."
        )
    refuse_temporary_source(name)
    return name
