"""Apply a restore to a locked target: create the destination, load it, verify it and swap it in."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import Any

import psycopg

from jobs.models import RestoreJob
from jobs.models.history import WritingRow
from jobs.queue.job import Job
from jobs.restore.access_check.check import AccessCheck, SourceAccess
from jobs.restore.analyze import analyze_database
from jobs.restore.extensions.timescaledb import start_workers
from jobs.restore.held import hold_database
from jobs.restore.last_check import decide_swap
from jobs.restore.loader import ArchiveLoader, LoadFailed
from jobs.restore.loss_report import LossReport
from jobs.restore.resume import was_target_touched
from jobs.runtime.control import JobControl, Stop, Stopped
from jobs.runtime.errors import as_job_failure, first_line
from jobs.runtime.interface import FailedAtTarget, JobFailed, Outcome, ScratchFull, UserSqlFailed
from jobs.runtime.risk_log import RiskStop
from jobs.runtime.steps_left import StepLeft, record_steps_left
from jobs.runtime.summaries import warnings_of
from jobs.target import session_defaults, settings
from jobs.target.commit import CommitUnknown
from jobs.target.destination import (
    Destination,
    DestinationSpec,
    LoadFunction,
    drop_empty_previous,
    drop_leftovers,
    open_destination,
    save_history,
    was_swapped,
    was_target_replaced,
)
from jobs.target.lock import TargetLock
from jobs.target.schemas import create_schemas
from jobs.target.sequence_handover import SequenceHandover
from jobs.target.verification import missing_relations
from pgbr.postgres.client.server_errors import ErrorFacts, exception_chain, facts_of
from pgbr.postgres.dumpfiles.script.errors import ScriptFailed
from pgbr.postgres.restore.hints import Attempt, with_restore_hint
from pgbr.storage.base import StoreError
from pgbr.util.text import pluralize

MAX_ERRORS_SHOWN = 10
TARGET_UNCHANGED = "The target is unchanged."
TARGET_GONE = "was dropped or renamed while the job was running"


class RestoreIncomplete(JobFailed):
    """The tools reported success, but objects are missing from the restored database."""


@contextmanager
def apply_restore(
    job: Job,
    row: WritingRow,
    spec: DestinationSpec,
    loader: ArchiveLoader,
    load_into: LoadFunction,
    source: SourceAccess | None = None,
) -> Iterator[Outcome]:
    """Load a dump into its destination database, verify it, make it the target and yield the outcome.

    `load_into` is called with the destination and runs `loader`. `row` is the history row as this attempt
    found it. Raises `JobFailed` with a message that describes the state in which the target was left.
    """
    lock, control = loader.lock, loader.control
    losses = LossReport(lock)
    load_into = losses.with_snapshots(load_into, loader)
    if loader.flags.advance_sequences and spec.mode == "existing":
        load_into = partial(_load_and_advance, load_into, loader, row)
    access = AccessCheck(loader, spec, source or SourceAccess())
    lock.session_group.begin_writing()
    drop_leftovers(lock, job.id)
    # A script may set the same defaults itself, and resetting ours would remove them.
    defaults = loader.plan.settings if loader.plan.client else {}
    if loader.plan.client and loader.plan.tuning.pooled:  # A pooler may reject or ignore PGOPTIONS.
        defaults |= loader.plan.formats.unmet
    try:
        with (
            as_job_failure(control, lock.conninfo.secrets),
            loader.plan.extensions.keep_workers_running(lock, loader.warnings),
            open_destination(lock, job, spec, control, defaults) as destination,
        ):
            try:
                columns = _load_and_promote(job, destination, spec, loader, load_into, access)
            except RiskStop as stop:
                if isinstance(row, RestoreJob) and row.mode == "replace":
                    stop.values["held"] = hold_database(lock, row, spec, destination.conninfo.dbname)
                    destination.is_held = True
                raise
    except CommitUnknown as failure:
        if spec.sequences:
            loader.warnings += spec.sequences.warnings
        raise JobFailed(str(failure), **_result_columns(loader)) from failure
    except JobFailed as failure:
        attempt = Attempt(
            loader.flags,
            spec.mode,
            plain=loader.contents.format == "plain",
            fixed_options=spec.inspect is not None or spec.scrub is not None,
            single_transaction=loader.plan.single_transaction,
            rows_only=loader.contents.toc is not None and loader.contents.toc.data_only,
            target=loader.plan.target,
            grant_for_view=access.grant_for_view,
        )
        if _was_rejected(failure) and not loader.committed and not attempt.fixed_options:
            loader.warnings[:0] = loader.possible_failures  # A terminal lists only the first warnings.
        message, values = _with_advice(failure, attempt), _result_columns(loader) | failure.values
        if _is_target_gone(lock, spec):
            message += "" if TARGET_GONE in message else f" The target {TARGET_GONE}."
        elif was_target_touched(row):
            raise JobFailed(message, **values) from failure
        else:
            message = f"{message} {_describe_target_state(spec, loader)}".rstrip()
        if held := values.get("held"):
            message += f" {held['note']}"
        raise FailedAtTarget(message, **values) from failure
    except Stopped as stopped:
        if stopped.why is not Stop.LOST and not was_target_touched(row) and _is_untouched(spec, loader):
            save_history(job, control, touched_at=None)
        raise
    record_steps_left(loader.warnings, control.risks)  # The swap can add some.
    yield losses.add_warnings(Outcome(columns | _result_columns(loader)))


def _load_and_advance(
    load_into: LoadFunction, loader: ArchiveLoader, row: WritingRow, destination: Destination
) -> None:
    """Load into the live database, and return its sequences to the positions that they had reached."""
    if was_target_touched(row):
        loader.warnings.append("IDs may be issued again, if the interrupted attempt set the sequences back.")
    sequences = SequenceHandover(loader.lock, advances=True)
    try:
        with sequences.around_load():
            load_into(destination)
    finally:
        loader.warnings += map(StepLeft, sequences.warnings) if sequences.stuck else sequences.warnings


@contextmanager
def note_target_unchanged(row: WritingRow, control: JobControl) -> Iterator[None]:
    """Add "The target is as it was." to failures in a block that runs before any writing.

    The note is omitted for a new database, and if an earlier attempt may already have written to the target.
    """
    try:
        with as_job_failure(control):
            yield
    except JobFailed as failure:
        if row.touched_at is not None or row.mode == "new":
            raise
        # Nothing was loaded yet, so no restore option can help.
        message = f"{_with_advice(failure, Attempt(fixed_options=True))} {TARGET_UNCHANGED}"
        raise JobFailed(message, **failure.values) from failure


def resume_after_swap(lock: TargetLock, row: WritingRow, mode: str) -> Outcome | None:
    """Finish a restore whose earlier attempt already swapped the restored database into place.

    It only remains to clean up and return the outcome. Return None if no swap took place.
    """
    # The earlier attempt may have stopped TimescaleDB's background workers.
    stopped = start_workers(lock) if row.touched_at or row.landed_oid else []
    if not was_swapped(lock, row):
        return None
    drop_leftovers(lock, row.pk)
    columns = {"temporary_name": None} | drop_empty_previous(lock, mode, row.kept_name, row.kept_oid)
    warnings = ["The worker stopped right after the swap. Another worker completed the job.", *stopped]
    warnings += warnings_of(row)
    if row.failed_statements:
        warnings.insert(0, f"{pluralize(row.failed_statements, 'statement')} failed.")
    if was_target_replaced(lock, row):
        warnings.append(
            f'The database "{lock.name}" has since been replaced or renamed. It is no longer the one that '
            "this job restored."
        )
    return LossReport(lock).add_after_swap(Outcome(columns | {"warnings": warnings}), row)


def _with_advice(failure: JobFailed, attempt: Attempt) -> str:
    """Return a failure's message with advice for the server's error behind it."""
    for error in exception_chain(failure):
        if isinstance(error, UserSqlFailed | ScratchFull | OSError | StoreError):  # No server is to blame.
            return str(failure)
        if facts := _server_facts(error):
            cause = error.cause if isinstance(error, LoadFailed) else None
            return with_restore_hint(str(failure), attempt, facts, cause)
    return with_restore_hint(str(failure), attempt)


def _was_rejected(failure: JobFailed) -> bool:
    """Return whether the server refused a statement. pg_restore's own errors have empty facts."""
    for error in exception_chain(failure):
        facts = _server_facts(error)
        if facts and facts.message:
            return True
    return False


def _server_facts(error: BaseException) -> ErrorFacts | None:
    """Return the facts of an exception that reports a failed statement."""
    if isinstance(error, LoadFailed):
        return error.facts
    if isinstance(error, ScriptFailed) and facts_of(error.args[0]).sqlstate:
        return facts_of(error.args[0])
    if isinstance(error, psycopg.Error) and error.sqlstate:
        return ErrorFacts.from_error(error)
    return None


def _load_and_promote(
    job: Job,
    destination: Destination,
    spec: DestinationSpec,
    loader: ArchiveLoader,
    load_into: LoadFunction,
    access: AccessCheck,
) -> dict[str, Any]:
    """Load, verify and analyze the destination, then make it the target. Return history columns."""
    lock, control, name = loader.lock, loader.control, destination.conninfo.dbname
    before = settings.state_before_script(lock, spec.settings, name)
    loader.plan.extensions.before_load(lock, name, loader.flags)
    if destination.via_swap:
        create_schemas(lock, name, loader.contents.toc, loader.flags, spec.mode)
    _ensure_formats(destination, loader)
    access.before_load()
    load_into(destination)
    loader.committed = True
    if loader.errors:  # A worker that resumes the job after the swap can only read the count from the row.
        save_history(job, control, failed_statements=loader.errors)
    lock.check()
    loader.finish_privileges(destination.conninfo)
    _require_complete(lock, destination, loader)
    if spec.scrub is not None:
        spec.scrub(name)
    if loader.flags.analyze:
        _analyze(lock, destination, loader, control)
    access.after_load(name)
    if destination.tuned:
        session_defaults.reset_defaults(lock.maintenance_session, name, destination.tuned)
    # Apply these last: the source's connection limit, for example, could lock this job out.
    differences = settings.apply_settings(
        lock,
        spec.settings,
        spec.mode,
        name,
        before,
        private=spec.scrub is not None,
        retried=loader.refused_settings,
    )
    if spec.inspect is None:  # They concern only a database that stays.
        loader.warnings += differences
    try:
        if spec.inspect is not None:
            loader.phase = "comparing"
            spec.inspect(destination)
            return {}
        loader.warnings += loader.plan.extensions.before_promotion(lock, name)
        record_steps_left(loader.warnings, control.risks)
        about_access = access.compare(name)
        # Without a swap the load is committed, and it is too late to stop.
        reissued = decide_swap(lock, spec, name, control) if destination.via_swap else []
        loader.warnings[:0] = about_access
        if destination.via_swap:  # `resume_after_swap` needs these.
            save_history(job, control, warnings=[*loader.warnings, *reissued], **control.risks.columns())
        loader.phase = "changing names" if destination.via_swap else "done"
        columns = destination.promote()
        if spec.sequences:
            loader.warnings += spec.sequences.warnings
        return columns
    finally:
        loader.warnings += destination.warnings  # The swap adds warnings too.


def _ensure_formats(destination: Destination, loader: ArchiveLoader) -> None:
    """Load through pgbr's own session if pg_restore cannot be given the text formats behind a pooler."""
    plan = loader.plan
    given = set(destination.tuned) - plan.tuning.fixed
    if plan.client and plan.tuning.pooled and not given.issuperset(plan.formats.unmet):
        loader.plan = replace(plan, via_sql=True, jobs=1)


def _require_complete(lock: TargetLock, destination: Destination, loader: ArchiveLoader) -> None:
    """Raise `RestoreIncomplete` if pg_restore succeeded but a relation of the archive is missing."""
    if loader.contents.toc is None or loader.errors:
        return
    with lock.open_session(destination.conninfo.dbname) as session:
        missing = missing_relations(session, loader.contents.toc, loader.flags, loader.mode, loader.skipped)
    if missing:
        raise RestoreIncomplete(
            f"pg_restore succeeded, but the database is missing {pluralize(len(missing), 'object')} from "
            f"the archive, such as {', '.join(missing[:3])}."
        )


def _analyze(lock: TargetLock, destination: Destination, loader: ArchiveLoader, control: JobControl) -> None:
    """Run ANALYZE on the restored database, whose first queries may be slow without statistics.

    A failure only adds a warning.
    """
    loader.phase = "analyzing"
    try:
        analyze_database(lock, destination.conninfo.dbname, loader.plan.jobs, control)
    except psycopg.Error as error:
        control.check()
        lock.check()
        loader.warnings.append(f"ANALYZE failed, so run it manually: {first_line(error)}")


def _result_columns(loader: ArchiveLoader) -> dict[str, Any]:
    warnings = list(loader.warnings)
    if loader.errors:
        shown = loader.first_errors[:MAX_ERRORS_SHOWN]
        warnings.insert(
            0, f"{pluralize(loader.errors, 'statement')} failed. First errors: {'; '.join(shown)}"
        )
    return {"log": loader.log, "warnings": warnings, "failed_statements": loader.errors}


def _is_target_gone(lock: TargetLock, spec: DestinationSpec) -> bool:
    """Return whether the target was dropped or renamed. Return False if that cannot be checked."""
    try:
        return spec.mode != "new" and lock.session is not None and lock.database_oid(lock.name) is None
    except psycopg.Error:
        return False


def _describe_target_state(spec: DestinationSpec, loader: ArchiveLoader) -> str:
    """Return a sentence about the target's state after a failed load, or "" for a new database."""
    if spec.via_swap or not loader.has_started:
        return TARGET_UNCHANGED if spec.mode != "new" else ""
    if loader.committed:
        return "The restore was already committed, so the target contains the restored data."
    if not loader.plan.single_transaction:
        return "The restore did not use a single transaction, so the target may be partially restored."
    if loader.rolled_back:
        return "The transaction was rolled back. The target is unchanged."
    return "It is unknown whether the transaction was committed. Check the target before you restore again."


def _is_untouched(spec: DestinationSpec, loader: ArchiveLoader) -> bool:
    """Return whether a stopped restore is certain to have committed nothing to the target.

    Such a job can restart without a warning.
    """
    uncommitted = loader.plan.single_transaction and not loader.committing
    return spec.via_swap or not loader.has_started or uncommitted
