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

from jobs import scratch
from jobs.models import RestoreJob, Storage
from jobs.pgtools.archive.codec import decompressed
from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.errors import PgToolsError
from jobs.pgtools.restore_flags import RestoreFlags
from jobs.pgtools.scope import scope_of
from jobs.processors import copies
from jobs.processors import stored as artifacts
from jobs.processors.at_target import properties
from jobs.processors.at_target.again import committed_before, require_repeatable
from jobs.processors.at_target.examination import Wanted, examine, prepare
from jobs.processors.at_target.landing import Landing, Wish
from jobs.processors.at_target.lock import Hold, held
from jobs.processors.at_target.loss_report import LossReport
from jobs.processors.at_target.writing import Fill, resumed, untouched, written
from jobs.processors.base import JobFailed, Outcome
from jobs.processors.control import Control
from jobs.processors.explained import explained
from jobs.processors.load import Load
from jobs.processors.preflight_source import about_backup
from jobs.processors.progress import reporting
from jobs.processors.restore_order import Order, order_of
from jobs.processors.staging import stage
from jobs.processors.stored import Changed, Checked, Stored
from jobs.processors.table_restore.job import COMMITTED_BEFORE, committed_columns, restore_tables
from jobs.processors.table_restore.plan import TablePlan
from jobs.processors.within_reach import require_one
from jobs.queue.rows import Job
from jobs.storage.base import StoreError
from jobs.storage.local import LocalStore


class RestoreProcessor:
    @contextmanager
    def work(self, job: Job, control: Control) -> Iterator[Outcome]:
        order = control.patiently(partial(order_of, job))
        with (
            explained(control, order.conninfo.secrets),
            scratch.folder(f"{job.queue}-{job.id.hex[:8]}") as folder,
            held(order.conninfo, order.target_name, folder, job.id, job.created_at, control) as hold,
        ):
            scratch.sweep_orphans()
            outcome = resumed(hold, order.row, order.mode)
            if outcome is not None:
                yield LossReport(hold).added_after_swap(outcome, order.row)
                return
            if columns := committed_columns(hold, order.row):
                yield Outcome(columns | {"warnings": [COMMITTED_BEFORE]})
                return
            with _restored(job, order, hold, folder, control) as done:
                yield done


@dataclass(frozen=True)
class Readable:
    """A readable backup or upload.

    `found` holds the copy to try first, followed by its fallbacks. `warnings` reports any unreadable copies
    that were skipped.
    """

    found: list[Stored]
    contents: Contents
    warnings: list[str]

    @property
    def stored(self) -> Stored:
        return self.found[0]


@dataclass(frozen=True)
class Ready:
    """A restore that has passed its pre-flight checks and is ready to run."""

    row: RestoreJob
    found: list[Stored]
    load: Load
    wish: Wish
    tables: TablePlan | None = None


@contextmanager
def _restored(job: Job, order: Order, hold: Hold, folder: Path, control: Control) -> Iterator[Outcome]:
    with untouched(order.row, control):
        source = look_at(order.storages, order.open, control)
    ready = prepared(order, source, hold, folder, control)
    if isinstance(ready, Outcome):
        yield ready
        return
    with carried_out(job, ready, hold, folder, control) as outcome:
        yield outcome


def look_at(
    storages: Callable[[], list[Storage]], open_all: Callable[[], list[Stored]], control: Control
) -> Readable:
    """Open the first copy that is reachable and readable.

    Raises `HandBack`, `JobFailed`, `StoreError` or `PgToolsError`.
    """
    control.patiently(lambda: require_one(storages()))
    found = _readable(control.patiently(open_all), control)
    control.check()
    return found


def prepared(order: Order, source: Readable, hold: Hold, folder: Path, control: Control) -> Ready | Outcome:
    """Check and prepare the restore. If an earlier attempt already committed it, return its outcome."""
    found, contents, stored = source.found, source.contents, source.stored
    wanted = wanted_of(stored, contents, order.flags, order.mode)
    if len(found) > 1 and stored.has_globals:
        wanted = replace(wanted, globals_sql=partial(artifacts.globals_of, found))
    seen = examine(hold, wanted, folder, control)
    earlier = committed_before(hold, order.row, contents, seen.facts, seen.flags, seen.plan)
    if earlier is not None:
        return earlier
    require_repeatable(order.row, contents, seen.facts, seen.flags, seen.plan)
    prepare(hold, seen, wanted, folder)
    # An in-place table restore drops nothing, even with --clean.
    flags = replace(seen.flags, clean=False, if_exists=False) if seen.tables else seen.flags
    load = Load(contents, flags, order.mode, seen.plan, hold, control, stored.size)
    load.warnings = seen.warnings + source.warnings
    load.list_file = seen.list_file
    wish = Wish(
        order.mode,
        seen.plan.beside,
        seen.plan.single_transaction,
        seen.flags.keep_days,
        order.properties or properties.of_source(stored.database, contents),
        properties.owner_of_source(stored.database, contents, seen.flags),
        stored.database.get("settings") or {},
    )
    return Ready(order.row, found, load, wish, seen.tables)


@contextmanager
def carried_out(job: Job, ready: Ready, hold: Hold, folder: Path, control: Control) -> Iterator[Outcome]:
    """Run a prepared restore, reporting its progress, and yield the outcome."""
    with reporting(job, control, ready.load):
        if ready.tables is not None:
            with untouched(ready.row, control):
                archive = _staged(ready.found, ready.load, folder, control)
            yield restore_tables(job, ready.tables, archive, ready.load)
            return
        with untouched(ready.row, control):
            fill = _ready(ready.found, ready.load, folder, control)
        losses = LossReport(hold)
        fill = losses.observing(fill, ready.load)
        with written(job, ready.row, hold, ready.wish, ready.load, fill, control) as outcome:
            yield losses.added_to(outcome)


def wanted_of(stored: Stored, contents: Contents, flags: RestoreFlags, mode: str) -> Wanted:
    return Wanted(
        contents,
        flags,
        mode,
        stored.size,
        linkable=isinstance(stored.store, LocalStore) and not stored.sealed,
        globals_sql=stored.globals_sql if stored.has_globals else None,
        source_major=_major(stored.manifest),
        scope=scope_of(stored.copy.backup.flags).kind if stored.copy is not None else "",
        source_findings=tuple(about_backup(stored)),
        stored=True,
    )


def _readable(found: list[Stored], control: Control) -> Readable:
    suspects: list[UUID] = []

    def look(stored: Stored) -> Contents:
        try:
            return stored.contents(stop=control.stopped)
        except (Changed, PgToolsError):
            if stored.copy is not None:
                suspects.append(stored.copy.id)
            raise

    try:
        place, contents = control.interruptibly(
            lambda: artifacts.first_that_serves(found, look, stop=control.stopped)
        )
    finally:
        if suspects and not control.stopped():
            control.patiently(lambda: copies.suspect(suspects))
    names = ", ".join(stored.store.name for stored in found[:place])
    warning = f"Restored from {found[place].store.name}: the copy in {names} cannot be read."
    return Readable(found[place:], contents, [warning] if place else [])


def _ready(found: list[Stored], load: Load, folder: Path, control: Control) -> Fill:
    """Return the function that loads the dump into a destination.

    A staged dump is downloaded and verified now, before the target is touched. A streamed dump is verified
    before the commit or the swap.
    """
    if not load.plan.staged:
        checked = Checked(found[0], control.stopped)

        def stream(place: Landing) -> None:
            opened = found[0].opened(load.counted(checked), stop=control.stopped)
            chunks = decompressed(opened, load.contents.codec)
            with marking(found[0], control):
                load.from_stream(place.conninfo, chunks, checked.require_whole, foreign=found[0].copy is None)

        return stream
    path = _staged(found, load, folder, control)

    def restore(place: Landing) -> None:
        load.from_staged(place.conninfo, path)

    return restore


def _staged(found: list[Stored], load: Load, folder: Path, control: Control) -> Path:
    """Stage the first intact copy on disk and return its path."""
    for number, stored in enumerate(found):
        place = folder / f"copy-{number}"
        place.mkdir()
        try:
            with marking(stored, control):
                path = stage(stored, load, place, Checked(stored, control.stopped))
        except (StoreError, PgToolsError) as error:
            control.check()
            if number == len(found) - 1:
                raise
            load.warnings.append(f"Another copy was taken: {error}")
            load.restart_counting()
            shutil.rmtree(place)
        else:
            if number:
                _require_same(stored, load, control)
            return path
    raise JobFailed("There is nothing to restore from.")


def _require_same(stored: Stored, load: Load, control: Control) -> None:
    """Raise `JobFailed` if this copy's contents differ from those that the plan was based on."""
    if stored.contents(stop=control.stopped) != load.contents:
        raise JobFailed("A copy of the backup is damaged; another one is whole. Run the restore again.")


@contextmanager
def marking(stored: Stored, control: Control) -> Iterator[None]:
    """Mark the copy as corrupt if the block finds a checksum mismatch, so that nothing relies on it."""
    try:
        yield
    except Changed as error:
        copy, said = stored.copy, str(error)
        if copy is not None:
            control.patiently(lambda: copies.mark_damaged(copy.id, said))
        raise


def _major(manifest: dict[str, Any]) -> int | None:
    first = str(manifest.get("server_version", "")).partition(".")[0]
    return int(first) if first.isdecimal() else None
