"""The restore processor, which restores one backup or upload into one database."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager, contextmanager
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from uuid import UUID

from jobs.catalog import artifact, copies
from jobs.catalog.artifact import BackupFile, BackupFileCorrupt, VerifyingReader, mark_corrupt_on_error
from jobs.catalog.storages import require_reachable
from jobs.kinds import REFRESH
from jobs.models import RestoreJob, Storage
from jobs.models.history import Status
from jobs.queue.job import Job
from jobs.restore.access_check.check import AccessCheck, SourceAccess
from jobs.restore.access_check.risks import GAINED, LOST
from jobs.restore.apply import apply_restore, note_target_unchanged, resume_after_swap
from jobs.restore.held_swap import swap_held
from jobs.restore.loader import ArchiveLoader
from jobs.restore.preflight.live_state import REPLICATION_STOPS, ROWS_MISSING
from jobs.restore.prepare import RestoreSpec, is_source_server, prepare_target, run_locked_preflight
from jobs.restore.replaced_locale import replacement_properties, text_fits
from jobs.restore.request import RestoreRequest, load_request
from jobs.restore.resume import recover_committed, require_repeatable
from jobs.restore.staging import is_out_of_space, link_backup_file, stage_backup_file, verify_during
from jobs.restore.stored_spec import restore_spec
from jobs.restore.tables.in_place_restore import COMMITTED_BEFORE, committed_columns, restore_tables
from jobs.restore.tables.plan import TablePlan
from jobs.runtime.control import JobControl
from jobs.runtime.errors import as_job_failure
from jobs.runtime.interface import JobFailed, Outcome, job_directory
from jobs.runtime.lock_watch import watch_locks
from jobs.runtime.progress_writer import report_progress
from jobs.runtime.steps_left import record_steps_left
from jobs.runtime.summaries import warnings_of
from jobs.target import properties
from jobs.target.create import DatabaseProperties, properties_of
from jobs.target.destination import Destination, DestinationSpec, LoadFunction
from jobs.target.lock import TargetLock, lock_target
from jobs.target.sequence_handover import SequenceHandover
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.archive import limits
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.storage.base import StoreError

STREAMED_INSTEAD = (
    "The dump was streamed with one job, because the worker's temporary directory ran out of space. Free up "
    "space there for a faster restore."
)


class RestoreProcessor:
    def work(self, job: Job, control: JobControl) -> AbstractContextManager[Outcome]:
        request = control.retry_on_outage(partial(load_request, job))

        def get_source(_lock: TargetLock, _folder: Path) -> RestoreSource:
            with note_target_unchanged(request.row, control):
                return open_source(request.storages, request.open, control)

        return restore_job(job, request, control, get_source)


@contextmanager
def restore_job(
    job: Job,
    request: RestoreRequest,
    control: JobControl,
    get_source: Callable[[TargetLock, Path], RestoreSource],
    adapt: Callable[[PreparedRestore], PreparedRestore] = lambda prepared: prepared,
) -> Iterator[Outcome]:
    """Lock the target and restore a dump into it, unless an earlier attempt already did.

    `get_source` is called with the lock and the job's directory, and returns the dump. `adapt` can add steps.
    """
    with (
        as_job_failure(control, request.conninfo.secrets),
        job_directory(job) as folder,
        lock_target(request.conninfo, request.target_name, folder, job.id, job.created_at, control) as lock,
        watch_locks(job, control, lock.application_name, lock.watched_server),
    ):
        if outcome := (
            resume_after_swap(lock, request.row, request.mode) or swap_held(job, request, lock, control)
        ):
            yield outcome
            return
        if columns := committed_columns(lock, request.row):
            yield Outcome(columns | {"warnings": [COMMITTED_BEFORE]})
            return
        prepared = prepare_restore(request, get_source(lock, folder), lock, folder, control)
        if isinstance(prepared, Outcome):
            yield prepared
            return
        with run_restore(job, adapt(prepared), folder) as outcome:
            yield outcome


@dataclass(frozen=True)
class RestoreSource:
    """A readable backup or upload.

    `found` holds the copy to try first, followed by its fallbacks. `warnings` reports any unreadable copies
    that were skipped.
    """

    found: list[BackupFile]
    contents: Contents
    warnings: list[str]

    @property
    def stored(self) -> BackupFile:
        return self.found[0]


@dataclass(frozen=True)
class PreparedRestore:
    """A restore that has passed its pre-flight checks and is ready to run."""

    row: RestoreJob
    found: list[BackupFile]
    loader: ArchiveLoader
    destination_spec: DestinationSpec
    tables: TablePlan | None = None
    access: SourceAccess = field(default_factory=SourceAccess)


def open_source(
    storages: Callable[[], list[Storage]], open_all: Callable[[], list[BackupFile]], control: JobControl
) -> RestoreSource:
    """Open the first reachable and readable copy of the backup or upload to restore.

    Raises `HandBack`, `JobFailed`, `StoreError` or `PgToolsError`.
    """
    control.retry_on_outage(lambda: require_reachable(storages()))
    found = _find_readable(control.retry_on_outage(open_all), control)
    control.check()
    return found


def prepare_restore(
    request: RestoreRequest, source: RestoreSource, lock: TargetLock, folder: Path, control: JobControl
) -> PreparedRestore | Outcome:
    """Run a restore's pre-flight checks and return it as a `PreparedRestore`, ready to run.

    If an earlier attempt already committed the restore, return its `Outcome` instead.
    """
    found, contents, stored = source.found, source.contents, source.stored
    spec = replace(restore_spec(stored, contents, request.flags, request.mode), properties=request.properties)
    if len(found) > 1 and stored.has_globals:
        spec = replace(spec, globals_sql=partial(artifact.read_globals, found))
    preflight = run_locked_preflight(lock, spec, folder, control)
    if earlier := recover_committed(lock, request.row, contents, preflight):
        return earlier
    require_repeatable(request.row, contents, preflight)
    if stored.recovered and request.mode == "replace":
        # A stop now would waste the replay. These are decided again once there is a database to hold.
        control.risks.discard(GAINED, LOST, ROWS_MISSING, REPLICATION_STOPS)
    prepare_target(lock, preflight, spec, folder, control.risks)
    # An in-place table restore drops nothing, even with --clean.
    flags = replace(preflight.flags, clean=False, if_exists=False) if preflight.tables else preflight.flags
    loader = ArchiveLoader(contents, flags, request.mode, preflight.plan, lock, control, stored.size)
    loader.warnings = preflight.warnings + source.warnings
    loader.possible_failures = preflight.possible_failures
    loader.list_file = preflight.list_file
    sequences = None
    if request.row.mode == "replace":  # The row of a refresh has a mode of its own.
        sequences = SequenceHandover(lock, advances=bool(flags.advance_sequences))
    destination_spec = DestinationSpec(
        request.mode,
        preflight.plan.via_swap,
        preflight.flags.keep_days,
        request.properties or _database_properties(spec, lock, control),
        properties.source_owner(stored.database, contents, preflight.flags),
        preflight.settings,
        sequences=sequences,
        incomplete_tables=preflight.incomplete_tables,
        source=(spec.source.system_identifier, spec.source.name),
    )
    usual = control.retry_on_outage(partial(_previous_refresh_warnings, request.row))
    # On the source's own server, the roles and memberships are newer than those that were saved.
    globals_sql = None if is_source_server(lock.any_session, spec, preflight.facts) else spec.globals_sql
    access = SourceAccess(globals_sql, spec.omits_privileges, preflight.settings, usual)
    return PreparedRestore(request.row, found, loader, destination_spec, preflight.tables, access)


def _previous_refresh_warnings(row: RestoreJob) -> list[str]:
    if row.kind is not REFRESH:
        return []
    refreshes = RestoreJob.objects.filter(kind=REFRESH, database=row.database_id, target_name=row.target_name)
    previous = refreshes.filter(status=Status.COMPLETED).order_by("created_at").last()
    return warnings_of(previous) if previous and not previous.undone_at else []


def _database_properties(spec: RestoreSpec, lock: TargetLock, control: JobControl) -> DatabaseProperties:
    if spec.mode == "replace" and spec.script and spec.is_uploaded_script:
        own = properties_of(lock.any_session, lock.name)
        fits = partial(text_fits, spec.script, control.check)
        return replacement_properties(spec.contents.plain_head, own, fits)
    return properties.source_properties(spec.database, spec.contents)


@contextmanager
def run_restore(job: Job, prepared: PreparedRestore, folder: Path) -> Iterator[Outcome]:
    """Run a prepared restore, reporting its progress, and yield the outcome."""
    loader, control = prepared.loader, prepared.loader.control
    with report_progress(job, control, loader), limits.lifted(not prepared.found[0].is_upload):
        if prepared.tables is not None:
            with note_target_unchanged(prepared.row, control):
                archive = stage_intact_copy(list(prepared.found), loader, folder, control)
            outcome = _restore_in_place(job, prepared, prepared.tables, archive)
            record_steps_left(loader.warnings, control.risks)
            yield outcome
            return
        with note_target_unchanged(prepared.row, control):
            load_into = _make_load_function(prepared.found, loader, folder, control)
        spec = prepared.destination_spec
        with apply_restore(job, prepared.row, spec, loader, load_into, prepared.access) as outcome:
            yield outcome


def _restore_in_place(job: Job, prepared: PreparedRestore, tables: TablePlan, archive: Path) -> Outcome:
    loader = prepared.loader
    if not tables.recreated.entries:  # Tables that only get rows keep their owners and privileges.
        return restore_tables(job, tables, archive, loader)
    access = AccessCheck(loader, prepared.destination_spec, prepared.access)
    access.before_load()
    columns = dict(restore_tables(job, tables, archive, loader).columns)
    access.after_load(loader.lock.name)
    access.limit_to(tables.replaced)
    columns["warnings"] = [*access.compare(loader.lock.name), *columns["warnings"]]
    return Outcome(columns)


def _find_readable(found: list[BackupFile], control: JobControl) -> RestoreSource:
    suspects: list[UUID] = []

    def read_contents(stored: BackupFile) -> Contents:
        try:
            return stored.contents(stop=control.stopped)
        except BackupFileCorrupt, PgToolsError:
            if stored.copy is not None:
                suspects.append(stored.copy.id)
            raise

    try:
        index, contents = control.run_interruptibly(
            lambda: artifact.first_readable_copy(found, read_contents, stop=control.stopped)
        )
    finally:
        if suspects and not control.stopped():
            control.retry_on_outage(lambda: copies.request_verification(suspects))
    names = ", ".join(stored.store.name for stored in found[:index])
    warning = f"Restored from {found[index].store.name}, because the copy in {names} cannot be read."
    return RestoreSource(found[index:], contents, [warning] if index else [])


def _make_load_function(
    found: list[BackupFile], loader: ArchiveLoader, folder: Path, control: JobControl
) -> LoadFunction:
    """Return the function that loads the dump into a destination.

    A staged dump is downloaded and verified now, before the target is touched. A streamed dump is verified
    before the commit or the swap. So is a local file for a temporary database, unless it has another copy,
    which can only take its place before the load begins.
    """
    if not loader.plan.staged:
        return partial(_load_stream, found[0], loader)
    if loader.plan.via_swap and len(found) == 1 and (linked := link_backup_file(found[0], loader, folder)):
        return partial(_load_linked, found[0], loader, linked)
    remaining = list(found)
    try:
        path = stage_intact_copy(remaining, loader, folder, control)
    except (JobFailed, OSError) as error:
        plan = loader.plan.streamed(loader.contents)
        if plan is None or not is_out_of_space(error):
            raise
        loader.plan = plan
        loader.warnings.append(STREAMED_INSTEAD)
    else:
        return lambda destination: loader.load_staged(destination.conninfo, path)
    if len(remaining) < len(found):
        _require_same_contents(remaining[0], loader, control)
    return partial(_load_stream, remaining[0], loader)


def _load_stream(stored: BackupFile, loader: ArchiveLoader, destination: Destination) -> None:
    control = loader.control
    verifier = VerifyingReader(stored, control.stopped)
    opened = stored.decrypt_if_needed(loader.count_bytes(verifier), stop=control.stopped)
    chunks = loader.contents.normalize(opened)
    with mark_corrupt_on_error(stored, control):
        loader.load_stream(destination.conninfo, chunks, verifier.require_intact, foreign=stored.is_upload)


def _load_linked(stored: BackupFile, loader: ArchiveLoader, path: Path, destination: Destination) -> None:
    with mark_corrupt_on_error(stored, loader.control):
        verify_during(lambda: loader.load_staged(destination.conninfo, path), loader, stored, path)


def stage_intact_copy(
    remaining: list[BackupFile], loader: ArchiveLoader, folder: Path, control: JobControl
) -> Path:
    """Put the first intact copy of a backup or upload on local disk, and return its path.

    Copies that cannot be read are removed from `remaining`. A failure leaves no files behind.
    """
    for number, stored in enumerate(list(remaining)):
        copy_directory = folder / f"copy-{number}"
        try:
            copy_directory.mkdir()
            with mark_corrupt_on_error(stored, control):
                path = stage_backup_file(
                    stored, loader, copy_directory, VerifyingReader(stored, control.stopped)
                )
        except (StoreError, PgToolsError, JobFailed, OSError) as error:
            control.check()
            loader.reset_byte_count()
            shutil.rmtree(copy_directory, ignore_errors=True)
            if len(remaining) == 1 or not isinstance(error, StoreError | PgToolsError):
                raise
            loader.warnings.append(f"Another copy was used: {error}")
            del remaining[0]
        else:
            if number:
                _require_same_contents(stored, loader, control)
            return path
    raise JobFailed("No copy of the backup is available to restore.")


def _require_same_contents(stored: BackupFile, loader: ArchiveLoader, control: JobControl) -> None:
    """Raise `JobFailed` if a backup's fallback copy differs from the copy used to plan the restore."""
    if stored.contents(stop=control.stopped) != loader.contents:
        raise JobFailed("One copy of the backup is corrupt, but another is intact. Run the restore again.")
