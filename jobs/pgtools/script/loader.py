"""Execution of an SQL script on a server, with batching of INSERTs and optional tolerance of errors."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from time import monotonic
from typing import Any

import psycopg

from jobs.pgtools.script.errors import (
    Interrupted,
    ScriptError,
    ScriptFailed,
    error_line,
    format_script_error,
    format_server_error,
    statement_head,
)
from jobs.pgtools.script.items import Connect, CopyData, CopyEnd, Statement
from jobs.pgtools.script.policy import VERSION_SPECIFIC_SETTINGS, StatementPolicy, quote_ascii_identifier
from jobs.pgtools.script.scanner import Scanner
from jobs.pgtools.script.session import POLL_SECONDS, RawSession
from jobs.pgtools.script.superuser import ScriptSkips
from jobs.pgtools.script.truncation import TruncationDetector

# undefined_table, undefined_column, undefined_object, undefined_function, invalid_schema_name
MISSING = frozenset({"42P01", "42703", "42704", "42883", "3F000"})
INHERITED_CONSTRAINT = "42P16"  # invalid_table_definition
REQUIRED_BY_PARENT = "2BP01"  # dependent_objects_still_exist

_SETTING = re.compile(rb"SET\s|SELECT pg_catalog\.set_config\(|(?:DROP|CREATE|ALTER) DATABASE\s")
_DROP_CONSTRAINT = re.compile(rb"ALTER TABLE\s.*\sDROP CONSTRAINT\s", re.DOTALL)
# pg_dump breaks a dependency loop by replacing a view with one that selects only NULLs.
_DROP = re.compile(
    rb"DROP\s|ALTER\s.*\sDROP\s|SELECT pg_catalog\.lo_unlink\("
    rb"|CREATE OR REPLACE VIEW\s.*\sAS\s+SELECT\s+NULL::",
    re.DOTALL,
)

MAX_MESSAGES = 20
BATCH_BYTES = 1 << 16
_INSERT = re.compile(rb"INSERT\s", re.IGNORECASE)
_UNKNOWN_SETTINGS = (
    "SELECT n FROM unnest(%s::text[]) AS n WHERE n NOT IN (SELECT name FROM pg_catalog.pg_settings)"
)


class Cleanup:
    """A tracker of the DROP statements at the start of a script, some of whose errors are harmless.

    `pg_dump --clean` writes them. Without `--if-exists` they fail for every object that the target lacks.
    Even with it, they fail for the keys and indexes of partitions, which can only be dropped through their
    parent. In both cases the script can continue. Tracking ends at the first statement that creates or loads
    something.
    """

    def __init__(self) -> None:
        self._finished = False

    def harmless_errors(self, statement: bytes) -> frozenset[str]:
        """Return the SQLSTATE codes to ignore for the script's next statement."""
        if self._finished or _SETTING.match(statement):
            return frozenset()
        if statement.startswith(b"DROP INDEX"):
            return MISSING | {REQUIRED_BY_PARENT}
        if _DROP_CONSTRAINT.match(statement):
            return MISSING | {INHERITED_CONSTRAINT}
        self._finished = not _DROP.match(statement)
        return frozenset() if self._finished else MISSING


@dataclass
class ScriptResult:
    """The outcome of loading a script.

    `statements` counts the statements sent to the server, and `errors` the accepted errors among them.
    `first` has the first errors ("line 120: ALTER TABLE public.x ...: ERROR: ..."), and `notices` the
    server's first warnings and notices. Each list has at most `MAX_MESSAGES` items.
    """

    statements: int = 0
    errors: int = 0
    first: list[str] = field(default_factory=list)
    notices: list[str] = field(default_factory=list)


class ScriptLoader:
    """A loader that runs one script on `connection`, which must be in autocommit mode.

    - `target_name`: the name of the connected database, which replaces the name used in the script.
    - `accept_errors`: count failed statements and continue. This is ignored with `single_transaction`.
    - `role`: a role to set before loading.
    - `skip`: the options from `OMITTED_STATEMENTS` whose statements are omitted.
    - `on_progress(line, head)`: called a few times per second with the current statement's start.
    - `stop()`: called as often. If it returns true, the load is interrupted.
    - `rewrite`: may change each statement, or return None to skip it.
    - `on_stray`: see `Scanner`.
    - `skips`: if given, superuser-only objects that the server refuses are skipped and recorded in it.

    The session keeps the script's settings afterwards, and may be closed after a failure.
    """

    def __init__(
        self,
        connection: psycopg.Connection[Any],
        *,
        target_name: str,
        single_transaction: bool,
        accept_errors: bool,
        role: str = "",
        on_progress: Callable[[int, str], None],
        stop: Callable[[], bool],
        skip: frozenset[str] = frozenset(),
        rewrite: Callable[[bytes], bytes | None] | None = None,
        on_stray: Callable[[int, str], None] | None = None,
        skips: ScriptSkips | None = None,
    ) -> None:
        self._connection = connection
        self._single = single_transaction
        self._accept_errors = accept_errors and not single_transaction
        self._role = role
        self._target_name = target_name
        self._skip = skip
        self._rewrite = rewrite
        self._on_stray = on_stray
        self._skips = skips
        self._on_progress = on_progress
        self._stop = stop
        self._wire = RawSession(connection, self._beat)
        self._result = ScriptResult()
        self._current = Statement(0, b"")
        self._copying = False
        self._line = self._data_line = 0
        self._next_beat = 0.0
        self._inserts: list[Statement] = []
        self._insert_bytes = 0
        self._cleanup = Cleanup()
        self._truncation = TruncationDetector(())

    def run(self, chunks: Iterable[bytes], before_commit: Callable[[], None]) -> ScriptResult:
        """Load the script from decompressed `chunks` of any size.

        `before_commit` is called after the whole script has run and before a single transaction commits. If
        it raises, that transaction is rolled back. If the caller has a transaction open, the script becomes
        part of it and is not committed.

        Raise `ScriptError`, `ScriptFailed`, `Interrupted` or any error from `chunks`, after rolling back the
        open transaction.
        """
        owns_transaction = self._single and not self._wire.in_transaction
        self._connection.add_notice_handler(self._record_notice)
        try:
            policy = self._begin()
            ends = self._truncation = TruncationDetector(chunks)
            self._run_items(Scanner(self._with_heartbeat(ends), self._on_stray), policy)
            self._check_end(ends)
            before_commit()
            if owns_transaction:
                self._run_internal(b"COMMIT")
        except BaseException:
            self._wire.abandon()
            raise
        finally:
            self._connection.remove_notice_handler(self._record_notice)
        return self._result

    def _begin(self) -> StatementPolicy:
        self._run_internal(b"SET client_encoding = 'UTF8'")
        if self._role:
            self._run_internal(b"SET ROLE " + quote_ascii_identifier(self._role))
        unknown = self._unknown_settings()
        # The caller may have cleared search_path, but scripts rely on the database's default.
        self._run_internal(b"RESET search_path")
        if self._single and not self._wire.in_transaction:
            self._run_internal(b"BEGIN")
        return StatementPolicy(
            self._target_name, single_transaction=self._single, unknown=unknown, skip=self._skip
        )

    def _unknown_settings(self) -> frozenset[str]:
        try:
            rows = self._connection.execute(_UNKNOWN_SETTINGS, [list(VERSION_SPECIFIC_SETTINGS)]).fetchall()
        except psycopg.Error as error:
            head = statement_head(_UNKNOWN_SETTINGS.encode())
            raise ScriptFailed(0, head, format_server_error(error)) from error
        return frozenset(name for (name,) in rows)

    def _run_internal(self, text: bytes) -> None:
        """Run one of pgbr's own statements, whose failure always aborts the load."""
        try:
            self._wire.query(text)
        except psycopg.Error as error:
            raise ScriptFailed(0, statement_head(text), format_server_error(error)) from error

    def _run_items(self, scanner: Scanner, policy: StatementPolicy) -> None:
        self._sync_scanner(scanner)
        for item in scanner:
            if isinstance(item, Statement):
                self._handle_statement(item, policy)
                self._sync_scanner(scanner)
                continue
            self._flush_inserts()
            match item:
                case CopyData():
                    self._send_copy_data(item)
                case CopyEnd():
                    self._end_copy()
                case Connect():
                    policy.connect(item)
        self._flush_inserts()

    def _sync_scanner(self, scanner: Scanner) -> None:
        """Set the SQL scanner's encoding and string syntax to the settings that the server reports.

        Parsing the script is not enough, because SET is not the only way to change them.
        """
        scanner.standard_strings = self._wire.setting("standard_conforming_strings") == "on"
        scanner.encoding = self._wire.setting("client_encoding")

    def _handle_statement(self, item: Statement, policy: StatementPolicy) -> None:
        if self._rewrite is not None:
            if (rewritten := self._rewrite(item.text)) is None:
                return
            item = replace(item, text=rewritten)
        harmless = self._cleanup.harmless_errors(item.text)
        if _INSERT.match(item.text) and (self._single or not self._wire.in_transaction):
            self._inserts.append(item)
            self._insert_bytes += len(item.text)
            if self._insert_bytes > BATCH_BYTES:
                self._flush_inserts()
            return
        self._flush_inserts()
        if (text := policy.filter_statement(item)) is None:
            if self._skips:
                self._skips.record_omitted(item.text)
            return
        harmless = harmless if self._truncation.from_pg_dump else frozenset()
        if tolerated := harmless | (self._skips.tolerated_errors(text) if self._skips else frozenset()):
            self._send_cleanup(item, text, tolerated)
        else:
            self._send(item, text)

    def _send_cleanup(self, item: Statement, text: bytes, harmless: frozenset[str]) -> None:
        """Run a DROP of pg_dump or a skippable statement, ignoring the SQLSTATE codes in `harmless`."""
        self._current, self._line, self._data_line = item, item.line, 0
        self._beat()
        self._result.statements += 1
        guarded = self._wire.in_transaction
        with self._handle_errors():
            if guarded:
                self._wire.query(b"SAVEPOINT pgbr")
            try:
                self._wire.query(text)
            except psycopg.Error as error:
                if error.sqlstate not in harmless:
                    raise
                if self._skips:
                    self._skips.record(text, error)
                if guarded:
                    self._wire.query(b"ROLLBACK TO SAVEPOINT pgbr")
            if guarded:
                self._wire.query(b"RELEASE SAVEPOINT pgbr")

    def _send(self, item: Statement, text: bytes) -> None:
        self._current, self._line, self._data_line = item, item.line, 0
        self._beat()
        self._result.statements += 1
        with self._handle_errors():
            self._copying = self._wire.query(text)
            if self._copying != item.takes_data:
                raise ScriptError(
                    item.line, "the server and pgbr disagree on whether this statement is a COPY."
                )

    def _flush_inserts(self) -> None:
        """Send the buffered INSERT statements in one message, because round trips dominate their cost.

        If one fails, none takes effect. They are then resent one at a time, with the same result as without
        batching.
        """
        items, self._inserts, self._insert_bytes = self._inserts, [], 0
        if len(items) > 1:
            self._current, self._line = items[0], items[0].line
            self._beat()
            try:
                self._wire.batch([item.text for item in items])
            except psycopg.Error:
                if self._single and not self._wire.lost:
                    self._run_internal(b"ROLLBACK TO SAVEPOINT pgbr")
            else:
                self._result.statements += len(items)
                return
        for item in items:
            self._send(item, item.text)

    def _send_copy_data(self, item: CopyData) -> None:
        """Send a piece of COPY data, or discard it if the server rejected the COPY."""
        self._line, self._data_line = item.line, self._data_line or item.line
        if self._copying:
            with self._handle_errors():
                self._wire.copy(item.data)

    def _end_copy(self) -> None:
        if self._copying:
            self._copying = False
            with self._handle_errors():
                self._wire.end_copy()

    def _check_end(self, ends: TruncationDetector) -> None:
        if self._wire.in_transaction and not self._single:
            raise ScriptError(self._line, "the script ends inside an open transaction. COMMIT is missing.")
        if ends.is_truncated:
            self._fail(
                self._line,
                "end of the file",
                "the closing comment of pg_dump is missing. The file is truncated.",
            )

    @contextmanager
    def _handle_errors(self) -> Iterator[None]:
        """Catch a server error in the block, and count it if errors are accepted or else raise it.

        It is raised as `ScriptFailed`. A lost connection is always raised.
        """
        try:
            yield
        except psycopg.Error as error:
            line = error_line(error, self._current, self._data_line)
            statement, reason = statement_head(self._current.text), format_server_error(error)
            if self._wire.lost or error.diag.severity_nonlocalized in ("FATAL", "PANIC"):
                raise ScriptFailed(line, statement, f"the connection was lost: {reason}") from error
            self._fail(line, statement, reason, error)

    def _fail(self, line: int, statement: str, reason: str, cause: Exception | None = None) -> None:
        if not self._accept_errors:
            raise ScriptFailed(line, statement, reason) from cause
        self._result.errors += 1
        if len(self._result.first) < MAX_MESSAGES:
            self._result.first.append(format_script_error(line, statement, reason))

    def _record_notice(self, notice: psycopg.errors.Diagnostic) -> None:
        if len(self._result.notices) < MAX_MESSAGES:
            severity = notice.severity_nonlocalized or notice.severity
            self._result.notices.append(f"line {self._line}: {severity}: {notice.message_primary}")

    def _with_heartbeat(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            self._beat()
            yield chunk

    def _beat(self) -> None:
        now = monotonic()
        if now < self._next_beat:
            return
        self._next_beat = now + POLL_SECONDS
        if self._stop():
            raise Interrupted
        self._on_progress(self._line, statement_head(self._current.text))
