"""Apply a restore to a locked target: create the destination, load it, verify it and swap it in."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import psycopg

from jobs.models.history import WritingRow
from jobs.pgtools.restore_hints import advised
from jobs.processors.at_target import properties, sessions
from jobs.processors.at_target.again import touched_before
from jobs.processors.at_target.landing import (
    Landing,
    Undecided,
    Wish,
    already_landed,
    clear_leftovers,
    landing,
    remember,
    replaced_since,
    settle,
)
from jobs.processors.at_target.lock import Hold
from jobs.processors.at_target.verification import missing_relations
from jobs.processors.base import FailedAtTarget, JobFailed, Outcome
from jobs.processors.control import Control, Stop, Stopped
from jobs.processors.explained import explained
from jobs.processors.finding import counted
from jobs.processors.load import Load
from jobs.queue.rows import Job

MOST_ERRORS_SHOWN = 10
AS_IT_WAS = "The target is as it was."
WAS_GONE = "was dropped or renamed meanwhile"

Fill = Callable[[Landing], None]


class Incomplete(JobFailed):
    """The tools reported success, but objects are missing from the restored database."""


@contextmanager
def written(
    job: Job, row: WritingRow, hold: Hold, wish: Wish, load: Load, fill: Fill, control: Control
) -> Iterator[Outcome]:
    """Run `load` by calling `fill` with the destination, and yield the outcome.

    `row` is the history row as this attempt found it. Raises `JobFailed` with a message that describes the
    state in which the target was left.
    """
    hold.lines.begin_writing()
    clear_leftovers(hold, job.id)
    try:
        with explained(control, hold.conninfo.secrets), landing(hold, job, wish, control) as place:
            columns = _fill(job, hold, place, wish, load, fill, control)
    except Undecided as failure:
        raise JobFailed(str(failure), **_told(load)) from failure
    except JobFailed as failure:
        message, values = advised(str(failure)), _told(load) | failure.values
        if _is_gone(hold, wish):
            message += "" if WAS_GONE in message else f" The target {WAS_GONE}."
        elif touched_before(row):
            raise JobFailed(message, **values) from failure
        else:
            message = f"{message} {_left(wish, load)}".rstrip()
        raise FailedAtTarget(message, **values) from failure
    except Stopped as stopped:
        if stopped.why is not Stop.LOST and not touched_before(row) and _is_untouched(wish, load):
            remember(job, control, touched_at=None)
        raise
    yield Outcome(columns | _told(load))


@contextmanager
def untouched(row: WritingRow, control: Control) -> Iterator[None]:
    """Add "The target is as it was." to failures in a block that runs before any writing.

    The note is omitted for a new database, and if an earlier attempt may already have written to the target.
    """
    try:
        with explained(control):
            yield
    except JobFailed as failure:
        if row.touched_at is not None or row.mode == "new":
            raise
        raise JobFailed(f"{advised(str(failure))} {AS_IT_WAS}", **failure.values) from failure


def resumed(hold: Hold, row: WritingRow, mode: str) -> Outcome | None:
    """Return the outcome if an earlier attempt completed the swap, otherwise None.

    In that case it only remains to clean up and record the result.
    """
    if not already_landed(hold, row):
        return None
    clear_leftovers(hold, row.pk)
    columns = {"temporary_name": None} | settle(hold, mode, row.kept_name, row.kept_oid)
    warnings = ["The worker was ended right after the swap; the job was completed by another one."]
    if row.failed_statements:
        warnings.insert(0, f"{counted(row.failed_statements, 'statement')} failed.")
    if replaced_since(hold, row):
        warnings.append(f'Meanwhile "{hold.name}" was replaced or renamed: it is not what this job restored.')
    return Outcome(columns | {"warnings": warnings})


def _fill(
    job: Job, hold: Hold, place: Landing, wish: Wish, load: Load, fill: Fill, control: Control
) -> dict[str, Any]:
    """Load, verify and analyze the destination, then make it the target. Return history columns."""
    fill(place)
    load.committed = True
    if load.errors:  # A worker that resumes the job after the swap can only read the count from the row.
        remember(job, control, failed_statements=load.errors)
    hold.check()
    _require_complete(hold, place, load)
    if load.flags.analyze:
        _analyze(hold, place, load, control)
    # Apply these last: the source's connection limit, for example, could lock this job out.
    load.warnings += properties.finish(
        hold, place, load.contents, wish.settings, load.flags, wish.mode, control
    )
    try:
        if wish.look is not None:
            load.phase = "comparing"
            wish.look(place)
            return {}
        load.phase = "changing names" if place.beside else "done"
        return place.land()
    finally:
        load.warnings += place.warnings  # The swap adds warnings too.


def _require_complete(hold: Hold, place: Landing, load: Load) -> None:
    """Raise `Incomplete` if a listed relation is missing although pg_restore reported success."""
    if load.contents.toc is None or load.errors:
        return
    with hold.open(place.conninfo.dbname) as session:
        missing = missing_relations(session, load.contents.toc, load.flags, load.mode)
    if missing:
        raise Incomplete(
            f"pg_restore ended well, but {len(missing)} objects of the archive are not in the database, "
            f"such as {', '.join(missing[:3])}."
        )


def _analyze(hold: Hold, place: Landing, load: Load, control: Control) -> None:
    """Run ANALYZE. A restored database has no statistics, so its first queries may be slow."""
    load.phase = "analyzing"
    try:
        with (
            hold.open(place.conninfo.dbname) as session,
            control.killing(lambda: sessions.cancel(session)),
            hold.killing(lambda: sessions.cancel(session)),
        ):
            session.execute("ANALYZE")
    except psycopg.Error as error:
        control.check()
        hold.check()
        load.warnings.append(f"ANALYZE failed, run it by hand: {str(error).strip().partition(chr(10))[0]}")


def _told(load: Load) -> dict[str, Any]:
    warnings = list(load.warnings)
    if load.errors:
        shown = load.first_errors[:MOST_ERRORS_SHOWN]
        warnings = [f"{counted(load.errors, 'statement')} failed. The first: " + "; ".join(shown), *warnings]
    return {"log": load.log, "warnings": warnings, "failed_statements": load.errors}


def _is_gone(hold: Hold, wish: Wish) -> bool:
    """Return whether the target was dropped or renamed. Return False if that cannot be checked."""
    try:
        return wish.mode != "new" and hold.session is not None and hold.oid(hold.name) is None
    except psycopg.Error:
        return False


def _left(wish: Wish, load: Load) -> str:
    """Return a sentence about the target's state after a failed load, or "" for a new database."""
    if wish.beside or not load.begun:
        return AS_IT_WAS if wish.mode != "new" else ""
    if load.committed:
        return "The restore had been committed by then: the target holds it."
    if not wish.single_transaction:
        return "It was not restored in one transaction: the target holds a part of it by now."
    if load.rolled_back:
        return "All was rolled back: the target is as it was."
    return "It was one transaction, and nobody can tell whether that was committed: look at the target first."


def _is_untouched(wish: Wish, load: Load) -> bool:
    """Return whether nothing can have been committed, so a stopped job can restart without a warning."""
    return wish.beside or not load.begun or (wish.single_transaction and not load.committing)
