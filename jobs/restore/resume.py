"""Decide how to resume a job whose earlier attempt may already have written to the target."""

from __future__ import annotations

from jobs.models.history import WritingRow
from jobs.restore.prepare import PreflightResult
from jobs.runtime.interface import FailedAtTarget, Outcome
from jobs.target.lock import TargetLock
from jobs.target.settings import apply_settings
from jobs.target.verification import missing_relations
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.scope import restore_scope
from pgbr.postgres.restore.superuser import possible_skips
from pgbr.util.text import format_utc


def was_target_touched(row: WritingRow) -> bool:
    """Return whether an earlier attempt started writing into an existing database.

    `row` is the history row as this attempt found it. The mode "empty" does not count, because such a
    database shows by its contents whether it was filled.
    """
    return row.touched_at is not None and row.mode == "existing"


def recover_committed(
    lock: TargetLock, row: WritingRow, contents: Contents, preflight: PreflightResult
) -> Outcome | None:
    """Return the outcome if an earlier attempt committed its restore into an empty database.

    If a single transaction was filling the database and all relations are now there, only the final status
    was lost. Return None in every other case.
    """
    facts, flags, plan = preflight.facts, preflight.flags, preflight.plan
    if row.touched_at is None or plan.via_swap or row.mode != "empty" or facts.empty or contents.toc is None:
        return None
    skipped = possible_skips(contents.toc, flags, row.mode)
    if lock.inside is None or missing_relations(lock.inside, contents.toc, flags, row.mode, skipped):
        return None
    warning = (
        "The worker stopped right after the restore was committed. Another worker verified that all "
        "objects exist. If the first queries are slow, run ANALYZE."
    )
    unlisted = [
        "Objects that need a PostgreSQL superuser may have been skipped. The pre-flight check lists them."
    ]
    # The settings follow the commit, so the earlier attempt may not have reached them.
    differences = apply_settings(lock, preflight.settings, row.mode, lock.name)
    return Outcome({"warnings": [warning, *(unlisted if skipped else []), *differences]})


def require_repeatable(row: WritingRow, contents: Contents, preflight: PreflightResult) -> None:
    """Raise `FailedAtTarget` if repeating an interrupted restore could change its result."""
    facts, flags, plan = preflight.facts, preflight.flags, preflight.plan
    if row.touched_at is None or plan.via_swap or _drops_its_tables(contents, flags, row.mode):
        return
    if row.mode == "empty" and (facts.empty or contents.toc is not None):
        return  # Start again, or let the pre-flight check report that the target holds something else.
    if facts.empty and contents.toc is not None:
        return  # The earlier attempt left nothing behind.
    state = (
        "The target is either fully restored or unchanged"
        if plan.single_transaction
        else "The target may be partially or fully restored"
    )
    raise FailedAtTarget(
        "The worker stopped during the restore, which began writing to the target at "
        f"{format_utc(row.touched_at)}. {state}. The job was not retried, because that could "
        "duplicate rows. Check the target, then re-run the job if necessary."
    )


def _drops_its_tables(contents: Contents, flags: RestoreFlags, mode: str) -> bool:
    """Return whether the restore drops its tables before it loads them.

    --clean drops only what is created again, so rows that come without their tables are appended.
    """
    if not flags.clean or contents.toc is None:
        return False
    return any(entry.kind == "TABLE" for entry in restore_scope(contents.toc, flags, mode).toc.entries)
