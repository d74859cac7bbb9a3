"""The restore processor, which restores one backup or upload into one database."""

from __future__ import annotations

import shutil
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any
from uuid import UUID

from jobs.catalog import artifact, copies
from jobs.catalog.artifact import Artifact, ArtifactCorrupt, VerifyingReader
from jobs.catalog.storages import require_reachable
from jobs.host import scratch
from jobs.models import RestoreJob, Storage
from jobs.pgtools.archive.codec import decompress_chunks
from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.dump.scope import scope_of
from jobs.pgtools.errors import PgToolsError
from jobs.pgtools.restore.flags import RestoreFlags
from jobs.processors.base import JobFailed, Outcome
from jobs.processors.control import JobControl
from jobs.processors.errors import as_job_failure
from jobs.processors.progress import report_progress
from jobs.queue.job import Job
from jobs.restore.apply import apply_restore, note_target_unchanged, resume_after_swap
from jobs.restore.loader import ArchiveLoader
from jobs.restore.preflight.source import check_backup
from jobs.restore.prepare import RestoreSpec, prepare_target, run_locked_preflight
from jobs.restore.request import RestoreRequest, load_request
from jobs.restore.resume import recover_committed, require_repeatable
from jobs.restore.staging import stage_artifact
from jobs.restore.tables.job import COMMITTED_BEFORE, committed_columns, restore_tables
from jobs.restore.tables.plan import TablePlan
from jobs.restore.target import properties
from jobs.restore.target.destination import Destination, DestinationSpec, LoadFunction
from jobs.restore.target.lock import TargetLock, lock_target
from jobs.storage.base import StoreError
from jobs.storage.local.store import LocalStore


class RestoreProcessor:
    @contextmanager
    def work(self, job: Job, control: JobControl) -> Iterator[Outcome]:
        order = control.retry_on_outage(partial(load_request, job))
        with (
            as_job_failure(control, order.conninfo.secrets),
            scratch.temporary_folder(f"{job.queue}-{job.id.hex[:8]}") as folder,
            lock_target(order.conninfo, order.target_name, folder, job.id, job.created_at, control) as hold,
        ):
            scratch.sweep_orphans()
            outcome = resume_after_swap(hold, order.row, order.mode)
            if outcome is not None:
                yield outcome
                return
            if columns := committed_columns(hold, order.row):
                yield Outcome(columns | {"warnings": [COMMITTED_BEFORE]})
                return
            with _prepare_and_run(job, order, hold, folder, control) as done:
                yield done


@dataclass(frozen=True)
class RestoreSource:
    """A readable backup or upload.

    `found` holds the copy to try first, followed by its fallbacks. `warnings` reports any unreadable copies
    that were skipped.
    """

    found: list[Artifact]
    contents: Contents
    warnings: list[str]

    @property
    def stored(self) -> Artifact:
        return self.found[0]


@dataclass(frozen=True)
class PreparedRestore:
    """A restore that has passed its pre-flight checks and is ready to run."""

    row: RestoreJob
    found: list[Artifact]
    load: ArchiveLoader
    wish: DestinationSpec
    tables: TablePlan | None = None


@contextmanager
def _prepare_and_run(
    job: Job, order: RestoreRequest, hold: TargetLock, folder: Path, control: JobControl
) -> Iterator[Outcome]:
    with note_target_unchanged(order.row, control):
        source = open_source(order.storages, order.open, control)
    ready = prepare_restore(order, source, hold, folder, control)
    if isinstance(ready, Outcome):
        yield ready
        return
    with run_restore(job, ready, hold, folder, control) as outcome:
        yield outcome


def open_source(
    storages: Callable[[], list[Storage]], open_all: Callable[[], list[Artifact]], control: JobControl
) -> RestoreSource:
    """Open the first copy that is reachable and readable.

    Raises `HandBack`, `JobFailed`, `StoreError` or `PgToolsError`.
    """
    control.retry_on_outage(lambda: require_reachable(storages()))
    found = _find_readable(control.retry_on_outage(open_all), control)
    control.check()
    return found


def prepare_restore(
    order: RestoreRequest, source: RestoreSource, hold: TargetLock, folder: Path, control: JobControl
) -> PreparedRestore | Outcome:
    """Check and prepare the restore. If an earlier attempt already committed it, return its outcome."""
    found, contents, stored = source.found, source.contents, source.stored
    wanted = restore_spec(stored, contents, order.flags, order.mode)
    if len(found) > 1 and stored.has_globals:
        wanted = replace(wanted, globals_sql=partial(artifact.read_globals, found))
    seen = run_locked_preflight(hold, wanted, folder, control)
    earlier = recover_committed(hold, order.row, contents, seen)
    if earlier is not None:
        return earlier
    require_repeatable(order.row, contents, seen)
    prepare_target(hold, seen, wanted, folder)
    # An in-place table restore drops nothing, even with --clean.
    flags = replace(seen.flags, clean=False, if_exists=False) if seen.tables else seen.flags
    load = ArchiveLoader(contents, flags, order.mode, seen.plan, hold, control, stored.size)
    load.warnings = seen.warnings + source.warnings
    load.list_file = seen.list_file
    wish = DestinationSpec(
        order.mode,
        seen.plan.beside,
        seen.plan.single_transaction,
        seen.flags.keep_days,
        order.properties or properties.source_properties(stored.database, contents),
        properties.source_owner(stored.database, contents, seen.flags),
        stored.database.get("settings") or {},
    )
    return PreparedRestore(order.row, found, load, wish, seen.tables)


@contextmanager
def run_restore(
    job: Job, ready: PreparedRestore, hold: TargetLock, folder: Path, control: JobControl
) -> Iterator[Outcome]:
    """Run a prepared restore, reporting its progress, and yield the outcome."""
    with report_progress(job, control, ready.load):
        if ready.tables is not None:
            with note_target_unchanged(ready.row, control):
                archive = _stage_intact_copy(ready.found, ready.load, folder, control)
            yield restore_tables(job, ready.tables, archive, ready.load)
            return
        with note_target_unchanged(ready.row, control):
            fill = _make_load_function(ready.found, ready.load, folder, control)
        with apply_restore(job, ready.row, hold, ready.wish, ready.load, fill, control) as outcome:
            yield outcome


def restore_spec(stored: Artifact, contents: Contents, flags: RestoreFlags, mode: str) -> RestoreSpec:
    return RestoreSpec(
        contents,
        flags,
        mode,
        stored.size,
        linkable=isinstance(stored.store, LocalStore) and not stored.sealed,
        globals_sql=stored.globals_sql if stored.has_globals else None,
        source_major=_source_major(stored.manifest),
        scope=scope_of(stored.copy.backup.flags).kind if stored.copy is not None else "",
        source_findings=tuple(check_backup(stored)),
        stored=True,
    )


def _find_readable(found: list[Artifact], control: JobControl) -> RestoreSource:
    suspects: list[UUID] = []

    def look(stored: Artifact) -> Contents:
        try:
            return stored.contents(stop=control.stopped)
        except (ArtifactCorrupt, PgToolsError):
            if stored.copy is not None:
                suspects.append(stored.copy.id)
            raise

    try:
        place, contents = control.run_interruptibly(
            lambda: artifact.first_readable_copy(found, look, stop=control.stopped)
        )
    finally:
        if suspects and not control.stopped():
            control.retry_on_outage(lambda: copies.request_verification(suspects))
    names = ", ".join(stored.store.name for stored in found[:place])
    warning = f"Restored from {found[place].store.name}: the copy in {names} cannot be read."
    return RestoreSource(found[place:], contents, [warning] if place else [])


def _make_load_function(
    found: list[Artifact], load: ArchiveLoader, folder: Path, control: JobControl
) -> LoadFunction:
    """Return the function that loads the dump into a destination.

    A staged dump is downloaded and verified now, before the target is touched. A streamed dump is verified
    before the commit or the swap.
    """
    if not load.plan.staged:
        checked = VerifyingReader(found[0], control.stopped)

        def stream(place: Destination) -> None:
            opened = found[0].decrypt_if_needed(load.count_bytes(checked), stop=control.stopped)
            chunks = decompress_chunks(opened, load.contents.codec)
            with mark_damaged_on_error(found[0], control):
                load.load_stream(
                    place.conninfo, chunks, checked.require_intact, foreign=found[0].copy is None
                )

        return stream
    path = _stage_intact_copy(found, load, folder, control)

    def restore(place: Destination) -> None:
        load.load_staged(place.conninfo, path)

    return restore


def _stage_intact_copy(found: list[Artifact], load: ArchiveLoader, folder: Path, control: JobControl) -> Path:
    """Stage the first intact copy on disk and return its path."""
    for number, stored in enumerate(found):
        place = folder / f"copy-{number}"
        place.mkdir()
        try:
            with mark_damaged_on_error(stored, control):
                path = stage_artifact(stored, load, place, VerifyingReader(stored, control.stopped))
        except (StoreError, PgToolsError) as error:
            control.check()
            if number == len(found) - 1:
                raise
            load.warnings.append(f"Another copy was taken: {error}")
            load.reset_byte_count()
            shutil.rmtree(place)
        else:
            if number:
                _require_same_contents(stored, load, control)
            return path
    raise JobFailed("There is nothing to restore from.")


def _require_same_contents(stored: Artifact, load: ArchiveLoader, control: JobControl) -> None:
    """Raise `JobFailed` if this copy's contents differ from those that the plan was based on."""
    if stored.contents(stop=control.stopped) != load.contents:
        raise JobFailed("A copy of the backup is damaged; another one is whole. Run the restore again.")


@contextmanager
def mark_damaged_on_error(stored: Artifact, control: JobControl) -> Iterator[None]:
    """Mark the copy as corrupt if the block finds a checksum mismatch, so that nothing relies on it."""
    try:
        yield
    except ArtifactCorrupt as error:
        copy, said = stored.copy, str(error)
        if copy is not None:
            control.retry_on_outage(lambda: copies.mark_damaged(copy.id, said))
        raise


def _source_major(manifest: dict[str, Any]) -> int | None:
    first = str(manifest.get("server_version", "")).partition(".")[0]
    return int(first) if first.isdecimal() else None
