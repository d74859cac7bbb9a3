"""Undo, redo and drop the rows that an in-place table restore keeps in its target database."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import UTC, datetime

from jobs.pgtools.restore_flags import RestoreFlags
from jobs.processors.at_target import sessions
from jobs.processors.at_target.lock import Hold
from jobs.processors.base import JobFailed
from jobs.processors.control import Control
from jobs.processors.table_restore import journal as journals
from jobs.processors.table_restore.journal import Journal
from jobs.processors.table_restore.switch import switch
from jobs.processors.table_restore.transaction import Transaction, server_errors
from jobs.restoring.remembering import Act, Row, begin, calm, keeps_nothing
from jobs.services import ServiceError


def switch_rows(hold: Hold, row: Row, act: Act, control: Control) -> None:
    """Undo or redo the restore. If an earlier attempt was committed but not recorded, only record it."""
    with _opened(hold, row, control) as (transaction, journal):
        if journal is None or not journal.tables:
            raise ServiceError(
                f'The rows that job {row.pk} kept are no longer in "{row.target_name}": they were dropped, '
                "or the database was replaced. Nothing was changed."
            )
        if journal.is_restored is (act == "undo"):
            begin(row)
            try:
                with server_errors():
                    journal = switch(transaction, journal).journal
            except JobFailed as failure:
                if not transaction.session.closed:
                    calm(row)
                raise ServiceError(f"{failure} Nothing was changed.") from failure
            transaction.commit()
    _record(row, journal)


def drop_rows(hold: Hold, row: Row, control: Control) -> None:
    if hold.has(row.target_name):
        with _opened(hold, row, control) as (transaction, journal):
            if journal is not None:
                begin(row)
                journals.drop(transaction.session, journal)
                transaction.commit()
    keeps_nothing(row)


def settle_rows(hold: Hold, row: Row, control: Control) -> bool:
    """Record the outcome of an undo, redo or drop that was interrupted. Return whether it took place."""
    row.refresh_from_db(fields=["changing", "kept_name", "kept_oid", "undone_at"])
    if not row.changing:
        return False
    journal = None
    if hold.has(row.target_name):
        with _opened(hold, row, control) as (_, journal):
            pass
    if journal is None:
        keeps_nothing(row)
        return True
    return _record(row, journal)


def _record(row: Row, journal: Journal) -> bool:
    """Make the history row agree with the journal, and return whether it differed."""
    differs = journal.is_restored is (row.undone_at is not None)
    if differs:
        row.undone_at = None if journal.is_restored else datetime.now(UTC)
    row.changing = False
    row.save(update_fields=["undone_at", "changing"])
    return differs


@contextmanager
def _opened(hold: Hold, row: Row, control: Control) -> Iterator[tuple[Transaction, Journal | None]]:
    """Yield a transaction in the target and the job's journal, or None if it has no journal.

    A stop cancels the running statement, so that the server releases its locks immediately.
    """
    with closing(hold.open(row.target_name)) as session, control.killing(lambda: sessions.cancel(session)):
        transaction = Transaction(session, RestoreFlags.from_dict(row.flags), control.stopped)
        found = journals.find(session, row.kept_name or "", row.kept_oid)
        yield transaction, found[0] if found else None
