"""Undo, redo and drop the rows that an in-place table restore or a repair keeps in its target database."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from datetime import UTC, datetime
from functools import partial

import psycopg

from jobs.errors import Conflict, ServiceError
from jobs.models import MigrationJob, RestoreJob
from jobs.queue.history import without_private_parts
from jobs.repair.engine.model.report import HasConflicts
from jobs.repair.engine.operations import journal_report, reverse_changes
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.repeats import refuse_repeat, repaired_before, restored_since
from jobs.repair.engine.running import refuse_unrecorded
from jobs.repair.engine.tables.errors import without_values
from jobs.restore.tables.row_exchange import switch
from jobs.runtime.acceptance import RisksNotAccepted
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from jobs.runtime.risk_log import RiskLog, RiskStop
from jobs.target import sessions
from jobs.target.commit import WILL_CHECK, CommitUnknown
from jobs.target.lock import TargetLock
from jobs.target.tables import crash_copy
from jobs.target.tables import journal as tables_journal
from jobs.target.tables.journal import Journal
from jobs.target.tables.transaction import (
    Transaction,
    exit_without_standby,
    has_journal,
    translate_server_errors,
)
from jobs.target.undo_state import (
    TargetJob,
    UndoAction,
    clear_previous,
    clear_swap_flag,
    restart_keep_period,
    set_swap_flag,
)
from pgbr.postgres.restore.flags import RestoreFlags

COMMIT_UNKNOWN = f"Either all of the rows were changed or none. {WILL_CHECK}"
OPEN_DATABASES = """
SELECT datname::text FROM pg_catalog.pg_database
WHERE datname = ANY (%s::name[]) AND datallowconn AND pg_catalog.has_database_privilege(oid, 'CONNECT')
"""


def switch_rows(
    lock: TargetLock, row: TargetJob, action: UndoAction, control: JobControl, policy: Policy | None = None
) -> None:
    """Undo or redo an in-place table restore by exchanging the live rows with the saved ones.

    A repair is reversed row by row instead, under `policy`.
    If an earlier attempt was committed but not recorded, only record it.
    """
    with _open_journal(lock, row, control) as (transaction, journal):
        if journal is not None and crash_copy.is_needed(transaction.session, journal.key):
            raise ServiceError(
                f"The rows that job {row.pk} kept for Undo cannot be decrypted with any of the keys in "
                "ENCRYPTION_KEY. Add the key that the job used to the end of the list, and try again. "
                "Nothing was changed."
            )
        if journal is None or not (journal.tables or journal.repair):
            raise ServiceError(
                f'The rows that job {row.pk} kept for Undo are no longer in "{row.target_name}". They were '
                "dropped, or the database was replaced. Nothing was changed."
            )
        if journal.is_restored is (action == "undo"):
            policy = policy or Policy()
            if isinstance(row, RestoreJob) and journal.repair:
                others = restored_since(row, lock.require_target_session())
                if action == "redo":
                    refuse_unrecorded(lock, refuse_repeat(row))
                    others |= repaired_before(row)
                policy = replace(policy, repaired_before=others)
            set_swap_flag(row)
            try:
                journal = _next_generation(transaction, journal, row, policy, control.risks)
                flags = RestoreFlags.from_dict(row.flags)
                evidence = partial(has_journal, flags, journal.name, row.kept_oid, journal.generation)
                with without_values("The commit"):
                    exit_without_standby(transaction.session)
                    transaction.commit(lock, COMMIT_UNKNOWN, evidence)
            except CommitUnknown:
                raise
            except JobFailed as failure:
                if not transaction.session.closed:
                    clear_swap_flag(row)
                if isinstance(failure, HasConflicts):
                    raise Conflict(str(failure)) from failure
                if isinstance(failure, RiskStop):
                    raise RisksNotAccepted(list(control.risks.found.values())) from failure
                raise ServiceError(f"{failure} Nothing was changed.") from failure
            with suppress(psycopg.Error):  # The next Undo, Redo or drop removes them.
                tables_journal.drop_superseded(transaction.session, journal)
    _sync_history(row, journal)


def _next_generation(
    transaction: Transaction, journal: Journal, row: TargetJob, policy: Policy, risks: RiskLog
) -> Journal:
    if journal.repair:
        return reverse_changes(transaction.session, journal, RestoreFlags.from_dict(row.flags), policy, risks)
    with translate_server_errors():
        transaction.use_monetary(journal.monetary)
        return switch(transaction, journal, risks).journal


def drop_rows(lock: TargetLock, row: TargetJob, control: JobControl) -> bool:
    """Drop the kept rows, and return whether they were found."""
    names = [row.target_name] if lock.has_database(row.target_name) else []
    for name in names + _other_databases(lock, row):
        with _open_journal(lock, row, control, name) as (transaction, journal):
            if journal is not None:
                set_swap_flag(row)
                tables_journal.drop(transaction.session, journal)
                transaction.commit(lock, f"The kept rows may have been dropped. {WILL_CHECK}")
                return True
    return False


def _other_databases(lock: TargetLock, row: TargetJob) -> list[str]:
    """Return the other names that the job's target may have now, if they accept our connections.

    If it was replaced, another job keeps it. If it was renamed, its URL may have the new name.
    """
    names: list[str | None] = []
    if lock.conninfo.dbname != row.target_name:
        names.append(lock.conninfo.dbname)
    for model in (RestoreJob, MigrationJob):
        keeping = model.objects.filter(target_name=row.target_name, kept_name__isnull=False)
        names += keeping.values_list("kept_name", flat=True)
    return [name for (name,) in lock.any_session.execute(OPEN_DATABASES, [names])]


def reconcile_rows(lock: TargetLock, row: TargetJob, control: JobControl) -> bool:
    """Record the outcome of an interrupted undo, redo or drop of a table restore's saved rows.

    Return whether it took place.
    """
    row.refresh_from_db(fields=["changing", "kept_name", "kept_oid", "undone_at"])
    if not row.changing:
        return False
    journal = None
    if lock.has_database(row.target_name):
        with _open_journal(lock, row, control) as (_, journal):
            pass
    if journal is None:
        clear_previous(row)
        return True
    return _sync_history(row, journal)


def _sync_history(row: TargetJob, journal: Journal) -> bool:
    """Copy a table restore's undo state from its journal in the target to the job's history row.

    Return whether the two differed.
    """
    differs = journal.is_restored is (row.undone_at is not None)
    row.changing = False
    fields = ["undone_at", "changing"]
    if differs:
        row.undone_at = None if journal.is_restored else datetime.now(UTC)
        restart_keep_period(row)
        fields.append("kept_until")
    if isinstance(row, RestoreJob) and journal.repair and journal.generation > 1:
        report = journal_report(journal)
        remarks = {"warnings": report.warnings, "risks": [risk.as_dict() for risk in report.risks]}
        row.repair = (row.repair or {}) | {"undo": report.as_dict() | without_private_parts(remarks)}
        fields.append("repair")
    row.save(update_fields=fields)
    return differs


@contextmanager
def _open_journal(
    lock: TargetLock, row: TargetJob, control: JobControl, database: str = ""
) -> Iterator[tuple[Transaction, Journal | None]]:
    """Yield a transaction in `database` (default: the target), and the job's journal there or None.

    A stop cancels the running statement, so that the server releases its locks immediately.
    """
    with (
        closing(lock.open_session(database or row.target_name)) as session,
        control.kill_on_stop(lambda: sessions.cancel_statement(session)),
    ):
        transaction = Transaction(session, RestoreFlags.from_dict(row.flags), control.stopped)
        found = tables_journal.find(session, row.kept_name or "", row.kept_oid)
        journal = found.journal if found else None
        yield transaction, journal
