"""The one transaction in which tables are restored, and the scripts that run inside it."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager

import psycopg
from psycopg import sql

from jobs.runtime.interface import JobFailed
from jobs.target.commit import Evidence, commit_at_target
from jobs.target.lock import TargetLock
from jobs.target.tables import foreign_keys, journal
from jobs.target.text_formats import MONETARY, set_for_session
from pgbr.postgres.client.connection.session import Session, fetch_value
from pgbr.postgres.dumpfiles.script import default_privileges
from pgbr.postgres.dumpfiles.script.errors import ScriptFailed, format_server_error
from pgbr.postgres.dumpfiles.script.grants import OptionalGrants
from pgbr.postgres.dumpfiles.script.loader import ScriptLoader
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.private_text import private

# Values pass through text, so their formats must be exact. Most are the settings that pg_dump uses.
SETTINGS = """
SET client_encoding = 'UTF8'; SET search_path = ''; SET standard_conforming_strings = on;
SET row_security = off; SET extra_float_digits = 3; SET DateStyle = ISO; SET IntervalStyle = postgres;
SET xmloption = content; SET default_tablespace = ''; RESET default_table_access_method;
SET array_nulls = on; SET client_min_messages = warning; SET CONSTRAINTS ALL IMMEDIATE
"""
NO_LOCK_TIMEOUT = re.compile(rb"SET lock_timeout = 0")

Rewrite = Callable[[bytes], bytes | None]


class LockTimeout(JobFailed):
    """Another session holds a lock that the transaction needs."""


def begin(session: Session, flags: RestoreFlags, *, isolation: str = "READ COMMITTED") -> None:
    """Start a transaction with the settings, lock timeout and role of a restore."""
    session.execute(f"BEGIN ISOLATION LEVEL {isolation}")
    session.execute(SETTINGS)
    session.execute("SELECT set_config('lock_timeout', %s, false)", [f"{flags.lock_timeout}s"])
    if flags.role:
        session.execute(sql.SQL("SET ROLE {}").format(sql.Identifier(flags.role)))


def exit_without_standby(session: Session) -> None:
    """Let only the open transaction wait for a synchronous standby, and not the session's cleanup.

    A session drops its temporary tables as it exits. If it waits for a standby then, nothing can end it.
    """
    current = fetch_value(session, "SHOW synchronous_commit")
    session.execute("SET synchronous_commit = local")
    session.execute("SELECT set_config('synchronous_commit', %s, true)", [current])


class Transaction:
    """An open transaction in the target. Closing the session without `commit` rolls it back."""

    def __init__(
        self,
        session: Session,
        flags: RestoreFlags,
        stop: Callable[[], bool],
        isolation: str = "READ COMMITTED",
    ) -> None:
        self.session = session
        self.grants = OptionalGrants(restores_all=True) if flags.skip_unavailable_grants else None
        self._stop = stop
        begin(session, flags, isolation=isolation)

    def use_monetary(self, locale: str) -> None:
        """Read and write money in a locale's format. With "", the session keeps its own."""
        if locale:
            set_for_session(self.session, {MONETARY: locale})

    def run(self, script: Iterable[bytes], rewrite: Rewrite = bytes) -> None:
        """Run SQL that pg_restore wrote, keeping our lock timeout."""
        loader = ScriptLoader(
            self.session,
            target_name=self.session.info.dbname,
            single_transaction=True,
            accept_errors=False,
            on_progress=lambda _line, _words: None,
            stop=self._stop,
            grants=self.grants,
            rewrite=lambda text: None if NO_LOCK_TIMEOUT.fullmatch(text) else rewrite(text),
        )
        loader.run(script, before_commit=lambda: None)
        self.session.execute(SETTINGS)

    def create(self, script: bytes, rewrite: Rewrite = bytes, *, reset: bool) -> None:
        """Run a script that creates objects. With `reset`, they do not get the default privileges."""
        removed = default_privileges.suspend(self.session) if reset else []
        self.run([script], rewrite)
        default_privileges.resume(self.session, removed)

    def commit(self, lock: TargetLock, doubt: str, evidence: Evidence | None = None) -> None:
        """Call `commit_at_target`."""
        commit_at_target(lock, self.session, doubt, evidence)


def has_journal(flags: RestoreFlags, name: str, oid: int | None, generation: int, session: Session) -> bool:
    """Return whether a job's journal has reached a generation. This leaves a transaction open."""
    begin(session, flags)
    found = journal.find(session, name, oid)
    return found is not None and found.journal.generation >= generation


@contextmanager
def translate_server_errors() -> Iterator[None]:
    """Turn the server's refusal of a statement into a `JobFailed` that explains it."""
    try:
        yield
    except (psycopg.Error, ScriptFailed) as raised:
        error = raised if isinstance(raised, psycopg.Error) else raised.__cause__
        if isinstance(error, psycopg.errors.ForeignKeyViolation):
            diagnostics = error.diag
            table = f"{diagnostics.schema_name}.{diagnostics.table_name}"
            raise foreign_keys.conflict_error(
                table, diagnostics.constraint_name or "", private(diagnostics.message_detail or "")
            ) from raised
        if isinstance(error, psycopg.errors.LockNotAvailable | psycopg.errors.DeadlockDetected):
            raise LockTimeout(
                f"Another session holds a lock that is needed: {format_server_error(error)}."
            ) from raised
        if isinstance(error, psycopg.errors.DependentObjectsStillExist):
            dependents = "; ".join((error.diag.message_detail or "").splitlines())
            raise JobFailed(
                f"Newer objects depend on what would be dropped: {dependents}. Drop them first."
            ) from raised
        if isinstance(error, psycopg.errors.CheckViolation) and _is_in_default_partition(error):
            raise JobFailed(
                f"The default partition {error.diag.schema_name}.{error.diag.table_name} has later rows that "
                "belong in a partition to recreate. Move them to another table first, and insert them again "
                "afterwards."
            ) from raised
        if isinstance(raised, ScriptFailed):
            raise JobFailed(f"The statement {raised.head} failed: {raised.reason.rstrip('.')}.") from raised
        raise JobFailed(f"The server reported: {format_server_error(raised).rstrip('.')}.") from raised


def _is_in_default_partition(error: psycopg.Error) -> bool:
    """The same scan validates a CHECK constraint, whose error has the constraint's name."""
    return error.diag.source_function == "ATRewriteTable" and not error.diag.constraint_name
