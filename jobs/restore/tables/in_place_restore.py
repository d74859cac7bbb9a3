"""Run an in-place table restore: stage the backup's rows, exchange them with the live rows and commit.

This also finds out whether an interrupted attempt was committed.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from typing import Any

import psycopg
from psycopg import sql

from jobs.models.history import WritingRow
from jobs.queue.job import Job
from jobs.restore.loader import ArchiveLoader
from jobs.restore.owners import Owners
from jobs.restore.preflight.losses import Losses, loss_warnings
from jobs.restore.tables import later_rows
from jobs.restore.tables.findings import AS_TABLE_ADVICE
from jobs.restore.tables.free_sequences import sequences_left_behind
from jobs.restore.tables.large_objects import missing_large_objects
from jobs.restore.tables.plan import TablePlan
from jobs.restore.tables.row_exchange import SwitchResult, switch
from jobs.runtime.errors import as_job_failure, masked_reason
from jobs.runtime.interface import FailedAtTarget, JobFailed, Outcome
from jobs.runtime.risk_log import RiskStop
from jobs.runtime.steps_left import StepLeft
from jobs.target import sessions
from jobs.target.commit import WILL_CHECK, CommitUnknown
from jobs.target.destination import save_history
from jobs.target.lock import TargetLock
from jobs.target.tables import journal
from jobs.target.tables.foreign_keys import ForeignKeyConflict
from jobs.target.tables.journal import Journal, Step, create_schema
from jobs.target.tables.transaction import (
    LockTimeout,
    Transaction,
    begin,
    has_journal,
    translate_server_errors,
)
from pgbr.postgres.client import undo_names
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.dumpfiles.archive.columns import DeclaredColumn, columns_of
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.archive.select import format_use_list
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.dumpfiles.script.errors import Interrupted, format_server_error
from pgbr.postgres.dumpfiles.script.policy import quote_ascii_identifier
from pgbr.postgres.restore.flags import RestoreFlags

IDENTIFIER = rb'(?:"[^"]*+(?:""[^"]*+)*+"|[^\s".(]++)'
LOAD_STATEMENT = re.compile(rb"(COPY|INSERT INTO) (?:%s\.)?%s (\()?" % (IDENTIFIER, IDENTIFIER))
SETTING = re.compile(rb"SET |SELECT pg_catalog\.set_config\(")

# Returns the SQL that pg_restore writes for the given entries.
ScriptSource = Callable[[Iterable[Entry]], Generator[bytes]]

UNCHANGED = "Nothing was changed."
COMMITTED_BEFORE = (
    "The worker stopped right after the restore was committed. Another worker completed the job."
)
OWNERS_LEFT = (
    "The recreated tables may not have their owners and privileges. Set those with ALTER TABLE and GRANT."
)
COMMIT_UNKNOWN = f"The tables are either fully restored or unchanged. {WILL_CHECK}"


def stage_tables(
    transaction: Transaction, plan: TablePlan, toc: Toc, name: str, scripts: ScriptSource
) -> Journal:
    """Load the backup's rows into staging tables, and return the restore's complete journal.

    The staging tables are the undo tables of generation 0. The live tables are not changed.
    """

    def step(planned: Step, entries: list[Entry]) -> Step:
        return replace(planned, script=b"".join(scripts(entries))) if entries else planned

    journal = replace(
        plan.journal,
        schema=plan.journal.schema or name,
        name=name,
        before_rows=step(plan.journal.before_rows, plan.recreation.before_rows),
        after_rows=step(plan.journal.after_rows, plan.recreation.after_rows),
    )
    create_schema(transaction.session, journal)
    for table in journal.tables:
        staged = journal.undo_table(table)
        create_staging_table(transaction.session, staged, table.columns)
        load_rows(transaction, toc, plan.data[table.key], staged, scripts)
    return journal


def create_staging_table(session: Session, staged: RelationKey, columns: Iterable[DeclaredColumn]) -> None:
    """Create a table that takes a dump's values as text. It is temporary if its schema is pg_temp."""
    kind = sql.SQL("TEMPORARY" if staged[0] == "pg_temp" else "UNLOGGED")
    texts = sql.SQL(", ").join(sql.SQL("{} text").format(sql.Identifier(column.name)) for column in columns)
    session.execute(sql.SQL("CREATE {} TABLE {} ({})").format(kind, sql.Identifier(*staged), texts))


def load_rows(
    transaction: Transaction,
    toc: Toc,
    data: Iterable[tuple[Entry, Entry]],
    staged: RelationKey,
    scripts: ScriptSource,
) -> None:
    """Load the rows of pairs of TABLE and TABLE DATA entries into the table `staged`."""
    for order, entries in by_column_order(toc, data).items():
        with closing(scripts(entries)) as script:
            run_load_script(transaction, script, staged, order)


def by_column_order(toc: Toc, data: Iterable[tuple[Entry, Entry]]) -> dict[tuple[str, ...], list[Entry]]:
    """Group the TABLE DATA entries. A partition may have its own order, which INSERT statements rely on."""
    by_order: dict[tuple[str, ...], list[Entry]] = defaultdict(list)
    for definition, rows in data:
        by_order[tuple(column.name for column in columns_of(toc, definition))].append(rows)
    return by_order


def run_load_script(
    transaction: Transaction, script: Iterable[bytes], staged: RelationKey, order: tuple[str, ...]
) -> None:
    """Run a script that loads rows with the columns `order`, but into the table `staged`."""
    transaction.run(script, partial(_redirect_load, _identifiers(staged, b"."), _identifiers(order, b", ")))


def script_source(loader: ArchiveLoader, archive: Path) -> ScriptSource:
    """Return the function that runs pg_restore on the dump at `archive`. Call `loader.begin` first."""

    def scripts(entries: Iterable[Entry]) -> Generator[bytes]:
        loader.list_file = loader.lock.folder / "list"
        loader.list_file.write_text(format_use_list(entry.dump_id for entry in entries), encoding="utf-8")
        yield from loader.generate_sql(archive)

    return scripts


def _redirect_load(table: bytes, columns: bytes, statement: bytes) -> bytes:
    """Make a COPY or INSERT statement load `table` instead of the live table."""
    if match := LOAD_STATEMENT.match(statement):
        rest = statement[match.end() :]
        if not columns or rest.startswith(b"DEFAULT VALUES"):  # Neither allows a column list.
            return b"%s %s %s" % (match[1], table, rest)
        column_list = b"" if match[2] else columns + b") "
        return b"%s %s (%s%s" % (match[1], table, column_list, rest)
    if SETTING.match(statement):
        return statement
    raise JobFailed("The table's data contains a statement that does not load rows.")


def _identifiers(names: RelationKey | tuple[str, ...], separator: bytes) -> bytes:
    return separator.join(map(quote_ascii_identifier, names))


def restore_tables(job: Job, plan: TablePlan, archive: Path, loader: ArchiveLoader) -> Outcome:
    """Restore selected tables into the live database in one transaction, and return the outcome.

    `archive` is the dump on local disk. Raises `JobFailed` or `Stopped`.
    """
    lock, control = loader.lock, loader.control
    lock.session_group.begin_writing()
    with as_job_failure(control, lock.conninfo.secrets):
        session = lock.open_session(lock.name)
    cancel = partial(sessions.cancel_statement, session)
    try:
        with control.kill_on_stop(cancel), lock.kill_on_loss(cancel):
            transaction, switched = _prepare_commit(job, session, plan, archive, loader)
            evidence = partial(has_journal, loader.flags, switched.journal.name, switched.oid, 0)
            try:
                transaction.commit(lock, COMMIT_UNKNOWN, evidence)
            except CommitUnknown as unknown:
                unknown.values["log"] = loader.log
                raise
            except psycopg.Error as error:
                control.check()
                message = f"The commit failed: {format_server_error(error).rstrip('.')}. {UNCHANGED}"
                raise FailedAtTarget(message, log=loader.log, temporary_name=None) from error
            _finish_committed(session, plan, switched.journal, loader)
    finally:
        session.close()
    emptied = loss_warnings(Losses(emptied=tuple(sorted(map(qualified_name, switched.emptied)))), lock.name)
    if transaction.grants:
        loader.warnings += transaction.grants.warnings()
    columns = undo_columns(switched.journal.name, switched.oid, loader.flags)
    return Outcome(columns | {"log": loader.log, "warnings": emptied + loader.warnings})


def _finish_committed(session: Session, plan: TablePlan, committed: Journal, loader: ArchiveLoader) -> None:
    """Assign owners and analyze. The rows are restored, so a failure here must only leave a warning."""
    flags = loader.flags
    lock = loader.lock
    lacks_owners = flags.skip_unavailable_owners
    try:
        with ExitStack() as stack:
            if session.closed:
                session = stack.enter_context(closing(lock.open_session(lock.name)))
                begin(session, flags)  # Its settings and role outlast the transaction.
                session.commit()
            if lacks_owners:  # It is too late to stop.
                owners = Owners(flags.without_selection, loader.mode, lambda: None)
                loader.warnings += owners.assign(session, plan.recreated, frozenset())
                journal.share(session, committed)  # The new owners must be able to dump it.
                lacks_owners = False
            if flags.analyze:
                _analyze(session, committed, loader)
    except (psycopg.Error, PgToolsError) as error:
        reason = masked_reason(error, lock.conninfo.secrets)
        if lacks_owners and plan.recreated.entries:
            loader.warnings.append(StepLeft(f"{OWNERS_LEFT} The cause: {reason}"))
        if flags.analyze:
            loader.warnings.append(f"ANALYZE failed, so run it manually: {reason}")


def committed_columns(lock: TargetLock, row: WritingRow) -> dict[str, Any] | None:
    """Return the history columns to save if a table restore was committed but not recorded.

    Otherwise return None.
    """
    found = find_committed(lock, row)
    if found is None:
        return None
    return undo_columns(found.journal.name, found.oid, RestoreFlags.from_dict(row.flags))


def find_committed(lock: TargetLock, row: WritingRow) -> journal.SavedJournal | None:
    """Return a job's journal and its oid, if the job has committed without recording that.

    The job writes the journal's name into `temporary_name` before it commits.
    """
    if row.temporary_name != undo_names.undo_schema_name(row.pk) or not lock.has_database(lock.name):
        return None
    # Closing rolls back what `find` refilled after a crash. A commit could wait for a synchronous standby.
    with closing(lock.open_session(lock.name)) as session:
        begin(session, RestoreFlags.from_dict(row.flags))
        return journal.find(session, row.temporary_name, None)


def undo_columns(name: str, oid: int, flags: RestoreFlags) -> dict[str, Any]:
    until = datetime.now(UTC) + timedelta(days=flags.keep_days) if flags.keep_days else None
    return {"kept_name": name, "kept_oid": oid, "kept_until": until, "temporary_name": None}


def _prepare_commit(
    job: Job, session: Session, plan: TablePlan, archive: Path, loader: ArchiveLoader
) -> tuple[Transaction, SwitchResult]:
    lock, control = loader.lock, loader.control
    name = undo_names.undo_schema_name(job.id)
    assert loader.contents.toc is not None  # noqa: S101  only archives are planned
    scripts = script_source(loader, archive)
    try:
        with as_job_failure(control, lock.conninfo.secrets), translate_server_errors():
            loader.begin(lock.conninfo.replace_database(lock.name), None)
            transaction = Transaction(session, loader.flags, lambda: control.stopped() or lock.lost)
            transaction.use_monetary(monetary := loader.plan.formats.monetary)
            journal = stage_tables(transaction, plan, loader.contents.toc, name, scripts)
            journal = replace(journal, monetary=monetary)
            if loader.plan.source_privileges:
                journal = replace(journal, reset_privileges=True)
            # Recorded before the tables are locked: the metadata database may be slow to answer.
            save_history(job, control, temporary_name=name)
            loader.phase = "replacing rows"
            switched = switch(transaction, journal, control.risks, plan.unlinked)
            loader.warnings[:0] = later_rows.warnings_after(session, switched.journal)
            loader.warnings += missing_large_objects(session, switched.journal, loader.contents.toc)
            loader.warnings += sequences_left_behind(session, switched.journal, loader.contents.toc)
        control.check()
        lock.confirm()
    except (JobFailed, Interrupted) as failure:
        control.check()
        cause = "The session that held the lock on the target was lost." if lock.lost else failure
        message = f"{cause} {UNCHANGED} {_advice(failure, loader)}".strip()
        raise FailedAtTarget(message, log=loader.log, temporary_name=None) from failure
    return transaction, switched


def _advice(failure: Exception, loader: ArchiveLoader) -> str:
    if loader.flags.as_table or loader.lock.lost or isinstance(failure, RiskStop):
        return ""
    if isinstance(failure, LockTimeout):
        return "Run the restore again when that session has finished, or raise `--lock-timeout`."
    if isinstance(failure, ForeignKeyConflict):
        return f"Select the tables at both ends of the foreign key (`--table PATTERN`), or {AS_TABLE_ADVICE}."
    return f"If the target has changed since the backup, {AS_TABLE_ADVICE}."


def _analyze(session: Session, journal: Journal, loader: ArchiveLoader) -> None:
    loader.phase = "analyzing"
    try:
        for table in journal.tables:
            session.execute(sql.SQL("ANALYZE {}").format(sql.Identifier(*table.key)))
    except psycopg.Error as error:
        loader.warnings.append(f"ANALYZE failed, so run it manually: {format_server_error(error)}")
