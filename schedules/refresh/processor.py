"""The refresh processor, which runs a restore in the mode "replace" with a schedule's SQL."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass, replace
from datetime import timedelta
from functools import partial
from pathlib import Path

from django.db.models import Exists, OuterRef
from django.db.models.functions import Now
from django.db.utils import Error

from jobs.catalog.artifact import BackupFile
from jobs.catalog.encryption import needs_private_key
from jobs.connections.conninfo import conninfo_for
from jobs.errors import ServiceError
from jobs.kinds import REFRESH
from jobs.models import RestoreJob
from jobs.queue.job import Job
from jobs.restore.apply import note_target_unchanged
from jobs.restore.loader import ArchiveLoader
from jobs.restore.processor import PreparedRestore, RestoreSource, open_source, restore_job
from jobs.restore.refresh.script import parse_script
from jobs.restore.refresh.steps import FLAGS, as_refresh
from jobs.restore.request import RestoreRequest, load_backup
from jobs.restore.scrubbed_target import unscrubbed_by_address
from jobs.risks.found import FoundRisk
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed, Outcome, UserSqlFailed
from jobs.target.destination import save_history
from jobs.target.lock import TargetLock
from jobs.target.same_database import is_same_database
from jobs.undo import operations
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.errors import ConnectionFailed, PgToolsError
from pgbr.postgres.client.server_errors import exception_chain
from pgbr.postgres.dump.standby import Standby
from pgbr.postgres.dumpfiles.script.items import Statement
from pgbr.postgres.introspect.server import system_identifier
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.superuser import BLOCKED_ADVICE
from pgbr.util.references import options_named
from schedules.models import Schedule
from schedules.refresh import rules
from schedules.refresh.enqueue import schedule_of
from schedules.refresh.new_columns import ColumnRecord, Columns, difference, read_columns, union

NO_OPTIONS = "A refresh has no restore options, so fix the cause on the target's server or in the schedule."
NEEDS_EXTENSION = (
    "A refresh creates a new database, so extensions in the target do not help. Use a PostgreSQL superuser "
    "in the target's URL, or exclude those tables from the schedule's backups."
)
CHANGED = "The schedule's target or refresh SQL has changed meanwhile. Run the schedule again."

# Commit times in the WAL are on the server's clock too. JSON does not depend on DateStyle.
SERVER_TIME = "SELECT pg_catalog.to_json(pg_catalog.clock_timestamp())"


@dataclass(frozen=True)
class Refresh:
    request: RestoreRequest
    source: Conninfo
    address: str
    script: list[Statement]
    schedule: Schedule
    risks: list[FoundRisk]


class RefreshProcessor:
    @contextmanager
    def work(self, job: Job, control: JobControl) -> Iterator[Outcome]:
        refresh = control.retry_on_outage(partial(_load, job))
        request = refresh.request
        control.risks.add(*refresh.risks)

        def get_source(lock: TargetLock, _folder: Path) -> RestoreSource:
            with note_target_unchanged(request.row, control):
                source = open_source(request.storages, request.open, control)
                if _may_be_source(lock, refresh.source, source.stored):
                    raise JobFailed(
                        f'"{lock.name}" on {lock.conninfo.host_label} is the schedule\'s source, or '
                        "appears to be. On a copy of the source's server, give the target another name."
                    )
                return source

        def last_check() -> None:
            now = control.retry_on_outage(partial(_load, job))
            if (now.address, now.script) != (refresh.address, refresh.script):
                raise JobFailed(CHANGED)
            control.risks.add(*now.risks)
            control.risks.decide()

        def adapt(prepared: PreparedRestore) -> PreparedRestore:
            prepared = as_refresh(prepared, refresh.schedule.refresh_sql, last_check)
            scrub = partial(scrub_and_record, prepared, job, refresh.schedule)
            return replace(prepared, destination_spec=replace(prepared.destination_spec, scrub=scrub))

        try:
            # Dropping the older copies needs the target's lock, so the restore releases it first.
            with restore_job(job, request, control, get_source, adapt) as outcome:
                columns = dict(outcome.columns)
        except JobFailed as failure:
            failure.args = (str(failure).replace(BLOCKED_ADVICE, NEEDS_EXTENSION),)
            if any(option.name != "accept" for option in options_named(str(failure))):
                failure.args = (f"{failure} {NO_OPTIONS}",)
            if any(isinstance(error, UserSqlFailed) for error in exception_chain(failure)):
                failure.args = (f"{failure} {_correction(refresh.schedule)}",)
            if stopping := [risk.name for risk in control.risks.found.values() if risk.stops]:
                failure.args = (f"{failure} {_lasting_acceptance(refresh.schedule, stopping)}",)
            raise
        columns["warnings"] = [*columns["warnings"], *_drop_older_copies(request.row, control)]
        yield replace(outcome, columns=columns)


def _load(job: Job) -> Refresh:
    """Read the job's schedule and check that it may still run. Raises `JobFailed`."""
    row = RestoreJob.objects.get(id=job.id)
    schedule = schedule_of(row).select_related("user", "database__user", "refresh_target__user").first()
    if schedule is None:
        raise JobFailed("The schedule no longer exists, so its refresh SQL is unknown.")
    try:
        conninfo = rules.require_refreshable(schedule)
        source, script = conninfo_for(schedule.database), parse_script(schedule.refresh_sql)
    except (ServiceError, PgToolsError, CannotDecrypt) as error:
        raise JobFailed(str(error)) from error
    if (schedule.refresh_target_id, conninfo.dbname) != (row.database_id, row.target_name):
        raise JobFailed(CHANGED)
    backup = load_backup(job, job.payload)
    if needs_private_key(backup):
        raise JobFailed(rules.NO_KEY)
    request = RestoreRequest(conninfo, conninfo.dbname, "replace", FLAGS, backup, None, row)
    # Another schedule may scrub the same target.
    risks = [] if script else unscrubbed_by_address(conninfo, schedule.user_id)
    return Refresh(request, source, schedule.refresh_address, script, schedule, risks)


def _correction(schedule: Schedule) -> str:
    """Return a sentence with the command that replaces a schedule's refresh SQL."""
    edit = f"{command('schedule edit')} {shlex.quote(schedule.name)} --refresh-sql FILE"
    return f"An admin can correct the SQL with `{edit}`."


def _lasting_acceptance(schedule: Schedule, stopping: list[str]) -> str:
    """Return a sentence with the command that makes a schedule accept the risks that stopped its refresh."""
    name, risks = shlex.quote(schedule.name), ",".join(sorted({*schedule.accept, *stopping}))
    return f"To accept that in every refresh, run `{command('schedule edit')} {name} --accept {risks}`."


def _may_be_source(lock: TargetLock, source: Conninfo, stored: BackupFile) -> bool:
    """Return whether the target may be the source under another address, or the primary of a standby source.

    Such a primary looks like a server that was cloned from the source, so both count.
    """
    if lock.inside is None or lock.name not in (source.dbname, stored.database.get("dbname")):
        return False
    target_identifier = system_identifier(lock.any_session)
    source_identifier = stored.database.get("system_identifier")
    known = bool(target_identifier and source_identifier)
    if known and target_identifier == source_identifier:
        return True
    if not known and Standby.from_manifest(stored.manifest):
        return True
    try:  # The source may have moved to the target's server since the backup.
        return is_same_database(source, lock.inside, lock.folder)
    except ConnectionFailed:
        return not known or rules.shares_address(source, lock.conninfo)


def _drop_older_copies(row: RestoreJob, control: JobControl) -> Iterator[str]:
    """Drop the previous databases of the schedule's earlier refreshes of this target, and yield warnings.

    One that no refresh has made, such as the original staging database, cannot be made again. It is kept for
    as long as that of a restore.
    """
    refreshes = RestoreJob.objects.filter(kind=REFRESH, database=row.database_id, target_name=row.target_name)
    older = refreshes.filter(flags=row.flags, created_at__lt=row.created_at, kept_name__isnull=False)
    is_replaceable = Exists(refreshes.filter(scrubbed_oid=OuterRef("kept_oid")))
    originals = older.filter(~is_replaceable, kept_until=None)
    period = timedelta(days=RestoreFlags().keep_days)
    control.retry_on_outage(lambda: originals.update(kept_until=Now() + period))
    older = older.filter(is_replaceable)
    control.retry_on_outage(lambda: older.update(kept_until=Now()))  # Upkeep then retries what fails here.
    for one in control.retry_on_outage(lambda: list(older)):
        try:
            operations.expire_previous(one)
        except (ServiceError, PgToolsError, CannotDecrypt, Error) as error:
            yield f'The older copy "{one.kept_name}" was not dropped. pgbr tries again every hour. {error}'


def scrub_and_record(prepared: PreparedRestore, job: Job, schedule: Schedule, name: str) -> None:
    """Scrub the database `name`, and warn or fail if it has columns that are newer than the SQL."""
    loader, scrub = prepared.loader, prepared.destination_spec.scrub
    assert scrub is not None  # noqa: S101  # Every refresh has this step.
    save_history(job, loader.control, scrubbed_oid=loader.lock.database_oid(name), scrubbed_at=None)
    columns_of = partial(read_columns, loader, sql=schedule.refresh_sql)
    loaded = columns_of(name)
    record = _last_record(loader, schedule, loaded)
    if record and schedule.refresh_sql:  # If the SQL of a first refresh fails, later columns are still new.
        _save_record(loader, schedule, record)
    scrub(name)
    ((now,),) = loader.lock.maintenance_session.execute(SERVER_TIME).fetchall()
    save_history(job, loader.control, scrubbed_at=now)
    if not schedule.refresh_sql:
        return
    if record is None:
        dropped_by_sql = difference(loaded, columns_of(name))
        known = union(columns_of(loader.lock.name), dropped_by_sql)
        record = ColumnRecord(schedule.refresh_sql, known)
    record = record.updated(schedule.refresh_sql, loaded)
    _save_record(loader, schedule, record)
    if record.new and schedule.refresh_strict:
        raise JobFailed(record.message)
    if record.new:
        loader.warnings.append(record.message)


def _last_record(loader: ArchiveLoader, schedule: Schedule, loaded: Columns) -> ColumnRecord | None:
    """Return the schedule's record, which at first has the columns of this backup.

    Return None if earlier refreshes have left no record. The target then shows which columns they had.
    """
    stored = schedule.refresh_columns or {}
    if "known" in stored:
        return ColumnRecord(stored["sql"], stored["known"], stored["new"])
    earlier = RestoreJob.objects.filter(kind=REFRESH, flags__schedule_id=str(schedule.id), status="completed")
    if loader.control.retry_on_outage(earlier.exists):
        return None
    return ColumnRecord(schedule.refresh_sql, loaded)


def _save_record(loader: ArchiveLoader, schedule: Schedule, record: ColumnRecord) -> None:
    stored = Schedule.objects.filter(id=schedule.id)
    loader.control.retry_on_outage(lambda: stored.update(refresh_columns=asdict(record)))
