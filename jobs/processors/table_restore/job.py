"""Run an in-place table restore as a job, and find out afterwards whether it was committed."""

from __future__ import annotations

from collections.abc import Generator, Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import psycopg
from psycopg import sql

from jobs.models.history import WritingRow
from jobs.pgtools import undo_objects
from jobs.pgtools.archive.entry import Entry
from jobs.pgtools.archive.select import list_text
from jobs.pgtools.restore_flags import RestoreFlags
from jobs.pgtools.script.errors import Interrupted
from jobs.pgtools.script.telling import reason
from jobs.processors.at_target import sessions
from jobs.processors.at_target.landing import remember
from jobs.processors.at_target.lock import Hold
from jobs.processors.at_target.sessions import Session
from jobs.processors.base import FailedAtTarget, JobFailed, Outcome
from jobs.processors.explained import explained
from jobs.processors.load import Load
from jobs.processors.losses import Losses, loss_warnings
from jobs.processors.table_restore import journal as journals
from jobs.processors.table_restore.catalog import dotted
from jobs.processors.table_restore.findings import ANOTHER_NAME
from jobs.processors.table_restore.foreign_keys import ForeignKeyConflict
from jobs.processors.table_restore.journal import Journal
from jobs.processors.table_restore.plan import TablePlan
from jobs.processors.table_restore.staging import stage
from jobs.processors.table_restore.switch import Switched, switch
from jobs.processors.table_restore.transaction import LockTimeout, Transaction, server_errors
from jobs.queue.rows import Job

UNCHANGED = "Nothing was changed."
COMMITTED_BEFORE = (
    "The worker stopped right after the restore was committed. Another worker completed the job."
)
COMMIT_UNKNOWN = (
    "The connection was lost during COMMIT, so the tables are either fully restored or unchanged. pgbr "
    "checks this as soon as the server is reachable and updates this job."
)


def restore_tables(job: Job, plan: TablePlan, archive: Path, load: Load) -> Outcome:
    """Restore the planned tables from the staged archive. Raises `JobFailed`, `Stopped`."""
    hold, control = load.hold, load.control
    hold.lines.begin_writing()
    with explained(control, hold.conninfo.secrets):
        session = hold.open(hold.name)

    def cancel() -> None:
        sessions.cancel(session)

    try:
        with control.killing(cancel), hold.killing(cancel):
            transaction, switched = _prepare_commit(job, session, plan, archive, load)
            try:
                transaction.commit()
            except psycopg.Error as error:
                raise FailedAtTarget(f"{COMMIT_UNKNOWN} ({reason(error)})", log=load.log) from error
            if load.flags.analyze:
                _analyze(session, switched.journal, load)
    finally:
        session.close()
    emptied = loss_warnings(Losses(emptied=tuple(sorted(map(dotted, switched.emptied)))), hold.name)
    columns = kept_columns(switched.journal, switched.oid, load.flags)
    return Outcome(columns | {"log": load.log, "warnings": emptied + load.warnings})


def committed_columns(hold: Hold, row: WritingRow) -> dict[str, Any] | None:
    """Return the history columns of a table restore whose COMMIT succeeded unrecorded, otherwise None.

    The job writes the journal's name into `temporary_name` just before it commits.
    """
    if row.temporary_name != undo_objects.name_for(row.pk) or not hold.has(hold.name):
        return None
    flags = RestoreFlags.from_dict(row.flags)
    with hold.open(hold.name) as session:
        Transaction(session, flags, lambda: False)
        found = journals.find(session, row.temporary_name, None)
    return kept_columns(*found, flags) if found else None


def kept_columns(journal: Journal, oid: int, flags: RestoreFlags) -> dict[str, Any]:
    until = datetime.now(UTC) + timedelta(days=flags.keep_days) if flags.keep_days else None
    return {"kept_name": journal.name, "kept_oid": oid, "kept_until": until, "temporary_name": None}


def _prepare_commit(
    job: Job, session: Session, plan: TablePlan, archive: Path, load: Load
) -> tuple[Transaction, Switched]:
    hold, control = load.hold, load.control
    name = undo_objects.name_for(job.id)
    assert load.contents.toc is not None  # noqa: S101  only archives are planned

    def scripts(entries: Iterable[Entry]) -> Generator[bytes, None, None]:
        load.list_file = hold.folder / "list"
        load.list_file.write_text(list_text(entry.dump_id for entry in entries), encoding="utf-8")
        yield from load.script(archive)

    try:
        with explained(control, hold.conninfo.secrets), server_errors():
            load.begin(hold.conninfo.replace_database(hold.name), None)
            transaction = Transaction(session, load.flags, lambda: control.stopped() or hold.lost)
            journal = stage(transaction, plan, load.contents.toc, name, scripts)
            # Recorded before the tables are locked: the metadata database may be slow to answer.
            remember(job, control, temporary_name=name)
            load.phase = "replacing rows"
            switched = switch(transaction, journal)
        control.check()
        hold.confirm()
    except (JobFailed, Interrupted) as failure:
        control.check()
        cause = "The session that held the lock on the target was lost." if hold.lost else failure
        message = f"{cause} {UNCHANGED} {_advice(failure, load)}".strip()
        raise FailedAtTarget(message, log=load.log, temporary_name=None) from failure
    return transaction, switched


def _advice(failure: Exception, load: Load) -> str:
    if load.flags.as_table or load.hold.lost:
        return ""
    if isinstance(failure, LockTimeout):
        return (
            "Run the restore again when that session has finished, or wait longer (--lock-timeout SECONDS)."
        )
    if isinstance(failure, ForeignKeyConflict):
        return f"Select the tables at both ends of the foreign key (--table PATTERN), or {ANOTHER_NAME}."
    return f"If the target has changed since the backup, {ANOTHER_NAME}."


def _analyze(session: Session, journal: Journal, load: Load) -> None:
    load.phase = "analyzing"
    try:
        for table in journal.tables:
            session.execute(sql.SQL("ANALYZE {}").format(sql.Identifier(*table.key)))
    except psycopg.Error as error:
        load.warnings.append(f"ANALYZE failed, so run it manually: {reason(error)}")
