"""Execution of an SQL script on a server, with batching of INSERTs and optional tolerance of errors."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import replace
from time import monotonic
from typing import Any

import psycopg

from pgbr.postgres.client.quoted_values import mark_primary
from pgbr.postgres.client.server_errors import ErrorText, facts_of
from pgbr.postgres.dumpfiles.script import reconnect
from pgbr.postgres.dumpfiles.script.cleanup import MISSING, Cleanup, drops_one_object
from pgbr.postgres.dumpfiles.script.create_database import database_options, describe_differences
from pgbr.postgres.dumpfiles.script.errors import (
    Interrupted,
    ScriptError,
    ScriptFailed,
    error_line,
    explain_characters,
    format_script_error,
    format_server_error,
    statement_head,
)
from pgbr.postgres.dumpfiles.script.grants import OptionalGrants, is_privilege_statement
from pgbr.postgres.dumpfiles.script.items import (
    Connect,
    CopyData,
    CopyEnd,
    DumpStart,
    Statement,
    StopOnError,
    Truncated,
)
from pgbr.postgres.dumpfiles.script.policy import (
    VERSION_SPECIFIC_SETTINGS,
    StatementPolicy,
    quote_ascii_identifier,
)
from pgbr.postgres.dumpfiles.script.result import MAX_MESSAGES, ScriptResult
from pgbr.postgres.dumpfiles.script.scanner import Scanner
from pgbr.postgres.dumpfiles.script.session import POLL_SECONDS, RawSession
from pgbr.postgres.dumpfiles.script.settings import ScriptSetting, parse_setting
from pgbr.postgres.dumpfiles.script.superuser import (
    DROPS_PUBLIC,
    REFUSED,
    UNDEFINED,
    ScriptSkips,
    is_missing_role,
)
from pgbr.postgres.dumpfiles.script.truncation import HEADER

BATCH_BYTES = 1 << 16
_HEADER_LINE = b"\n" + HEADER + b"\n"
_INSERT = re.compile(rb"INSERT\s", re.IGNORECASE)
_UNKNOWN_SETTINGS = (
    "SELECT n FROM unnest(%s::text[]) AS n WHERE n NOT IN (SELECT name FROM pg_catalog.pg_settings)"
)


class ScriptLoader:
    """A loader that runs one script on `connection`, which must be in autocommit mode.

    - `target_name`: the name of the connected database, which replaces the name used in the script.
    - `accept_errors`: count failed statements and continue. This is ignored with `single_transaction`, and
      while the script has ON_ERROR_STOP set.
    - `empty_target`: the database is empty, so a DROP of a missing object is harmless in any script.
    - `role`: a role to set before loading.
    - `skip`: the options from `OMITTED_STATEMENTS` whose statements are omitted.
    - `on_progress(line, head)`: called a few times per second with the current statement's start.
    - `stop()`: called as often. If it returns true, the load is interrupted.
    - `rewrite`: may change each statement, or return None to skip it.
    - `on_stray`: see `Scanner`.
    - `max_errors`: how many accepted errors are kept in the result's `first`.
    - `skips`: if given, superuser-only objects that the server refuses are skipped and recorded in it.
    - `grants`: if given, it selects the privilege statements to run, and records those that fail.
    - `pinned`: settings of the session that stay in effect when the script reconnects.
    - `refused_settings`: if given, it collects the database's settings that fail, and they are no errors.

    The session keeps the script's settings afterwards, and may be closed after a failure.
    """

    def __init__(
        self,
        connection: psycopg.Connection[Any],
        *,
        target_name: str,
        single_transaction: bool,
        accept_errors: bool,
        empty_target: bool = False,
        role: str = "",
        on_progress: Callable[[int, str], None],
        stop: Callable[[], bool],
        skip: frozenset[str] = frozenset(),
        rewrite: Callable[[bytes], bytes | None] | None = None,
        on_stray: Callable[[int, str], None] | None = None,
        skips: ScriptSkips | None = None,
        grants: OptionalGrants | None = None,
        max_errors: int = MAX_MESSAGES,
        pinned: Mapping[str, str] | None = None,
        refused_settings: list[ScriptSetting] | None = None,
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
        self._grants = grants
        self._refused_settings = refused_settings
        self._max_errors = max_errors
        self._pinned = {name.encode(): value.encode() for name, value in (pinned or {}).items()}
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
        self._empty_target = empty_target
        self._stop_on_error = self._sql_ascii = self._swallowed_header = False
        self._job_settings: reconnect.Settings = {}
        self._first_defaults: reconnect.Settings = {}
        self._new_defaults: dict[bytes, bytes] = {}

    def run(
        self,
        chunks: Iterable[bytes],
        before_commit: Callable[[], None],
        after_begin: Callable[[], None] = lambda: None,
    ) -> ScriptResult:
        """Load the script from decompressed `chunks` of any size.

        `before_commit` is called after the whole script has run and before a single transaction commits. If
        it raises, that transaction is rolled back. If the caller has a transaction open, the script becomes
        part of it and is not committed. `after_begin` is called before the script's first statement.

        Raise `ScriptError`, `ScriptFailed`, `Interrupted` or any error from `chunks`, after rolling back the
        open transaction.
        """
        owns_transaction = self._single and not self._wire.in_transaction
        self._connection.add_notice_handler(self._record_notice)
        try:
            policy = self._begin()
            after_begin()
            source = self._with_heartbeat(chunks)
            self._run_items(Scanner(source, self._on_stray), policy)
            for _ in source:  # What follows \quit still counts for the checksum.
                pass
            self._check_end()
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
        self._set_role()
        unknown = self._unknown_settings()
        self._job_settings = self._read_settings(reconnect.JOB_SETTINGS)
        self._first_defaults = self._read_settings(reconnect.DEFAULT_SETTINGS)
        # The caller may have cleared search_path, but scripts rely on the database's default.
        self._run_internal(b"RESET search_path")
        if self._single and not self._wire.in_transaction:
            self._run_internal(b"BEGIN")
        return StatementPolicy(
            self._target_name, single_transaction=self._single, unknown=unknown, skip=self._skip
        )

    def _set_role(self) -> None:
        if self._role:
            self._run_internal(b"SET ROLE " + quote_ascii_identifier(self._role))

    def _read_settings(self, query: str) -> reconnect.Settings:
        try:
            return reconnect.read_settings(self._connection, query)
        except psycopg.Error as error:
            raise ScriptFailed(0, "reading the settings", format_server_error(error)) from error

    def _connect(self, item: Connect, policy: StatementPolicy) -> None:
        r"""Give the session the state that a new one would have after psql's \connect."""
        self._line = item.line
        policy.connect(item)
        if item.user and item.user.encode("utf-8", "surrogateescape") != self._connection.pgconn.user:
            raise ScriptError(
                item.line,
                "the psql command \\connect is not supported with another user than the restore's. Remove "
                "the user, and use SET ROLE if it should own the objects.",
            )
        if policy.in_transaction if self._single else self._wire.in_transaction:
            raise ScriptError(item.line, "\\connect would roll back the open transaction. COMMIT is missing.")
        self._run_internal(b"SET client_encoding = 'UTF8'")
        defaults = self._read_settings(reconnect.DEFAULT_SETTINGS)
        if removed := sorted(self._first_defaults.keys() - defaults.keys()):
            raise ScriptError(
                item.line,
                f"\\connect cannot apply the removal of the setting {removed[0].decode('utf-8', 'replace')}. "
                "Reset it before the restore.",
            )
        for text in (*reconnect.DISCARD_STATE, b"SET client_encoding = 'UTF8'"):
            self._run_internal(text)
        self._sql_ascii, self._new_defaults = False, {}
        for name, value in self._job_settings.items():
            self._run_internal(reconnect.set_statement(name, value))
        changed = dict(defaults.items() - self._first_defaults.items()) | self._pinned
        for name, value in sorted(changed.items()):
            # A new session also only warns, for example about a text search configuration that is missing.
            with self._handle_errors():
                if error := self._try(reconnect.set_statement(name, value), None):
                    self._warn(f"A setting is not in effect after \\connect: {format_server_error(error)}")
                else:
                    self._new_defaults[name] = value
        self._set_role()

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
                self._handle_statement(item, policy, in_dump=scanner.in_dump)
                self._sync_scanner(scanner)
                continue
            self._flush_inserts()
            match item:
                case CopyData():
                    self._send_copy_data(item)
                case CopyEnd():
                    self._end_copy()
                case Connect():
                    self._connect(item, policy)
                    self._sync_scanner(scanner)
                case StopOnError():
                    self._stop_on_error = item.enabled
                case DumpStart():
                    self._cleanup = Cleanup()
                case Truncated():
                    self._fail(item.line, item.place, item.reason)
        self._flush_inserts()

    def _sync_scanner(self, scanner: Scanner) -> None:
        """Set the SQL scanner's encoding and string syntax to the settings that the server reports.

        Parsing the script is not enough, because SET is not the only way to change them.
        """
        scanner.standard_strings = self._wire.setting("standard_conforming_strings") == "on"
        scanner.encoding = self._wire.setting("client_encoding")
        if scanner.encoding != "SQL_ASCII" or self._copying:
            return
        if (own := self._wire.setting("server_encoding")) != "SQL_ASCII":
            # Neither encoding converts anything, but with SQL_ASCII, COPY would store invalid bytes.
            self._run_internal(b"SET client_encoding = " + quote_ascii_identifier(own))
            scanner.encoding, self._sql_ascii = own, True

    def _handle_statement(self, item: Statement, policy: StatementPolicy, *, in_dump: bool) -> None:
        policy.check_database(item)
        if self._rewrite is not None:
            rewritten = self._rewrite(item.text)
            if rewritten is None:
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
        text = policy.filter_statement(item)
        if self._grants and is_privilege_statement(item.text):
            self._send_optional(item, text or item.text, self._grants)
            return
        if text is None or (self._skips and DROPS_PUBLIC.fullmatch(text)):
            if self._skips:
                self._skips.record_omitted(item.text)
            self._compare_database(item)
            return
        self._run_statement(item, text, harmless, in_dump=in_dump)

    def _run_statement(
        self, item: Statement, text: bytes, harmless: frozenset[str], *, in_dump: bool
    ) -> None:
        """Send a statement in its filtered form `text`, and tolerate the errors expected of it."""
        tolerated: frozenset[str] = self._skips.tolerated_errors(text) if self._skips else frozenset()
        if in_dump:
            tolerated |= harmless
        if self._refused_settings is not None and (setting := parse_setting(item)):
            error = self._send_cleanup(item, text, REFUSED | UNDEFINED)
            if error and self._grants and is_missing_role(error):  # The options skip its grants too.
                self._warn(f"A setting of a role was not restored: {mark_primary(error.diag)}")
            elif error:
                self._refused_settings.append(setting)
        elif item.is_empty_copy:  # It changes nothing, so the role need not be allowed to write.
            self._send_cleanup(item, text, REFUSED)
        elif tolerated:
            error = self._send_cleanup(item, text, tolerated)
            if error and self._skips:
                with self._handle_errors():
                    self._skips.record(text, error)
        elif self._empty_target and (harmless or drops_one_object(text)):
            if error := self._send_cleanup(item, text, MISSING):
                self._warn(f"Nothing to drop: {error.diag.message_primary}")
        elif self._send(item, text) and self._new_defaults:
            for repeated in reconnect.repeated_defaults(item, self._new_defaults):
                self._run_internal(repeated)

    def _send_optional(self, item: Statement, text: bytes, grants: OptionalGrants) -> None:
        if grants.accepts(text):
            self._start(item)
            with self._handle_errors():
                if error := self._try(text, None):
                    grants.record(text, error)

    def _compare_database(self, item: Statement) -> None:
        """Warn if a skipped statement is a CREATE DATABASE that the target does not match."""
        if not (options := database_options(item)):
            return
        self._current, self._line, self._data_line = item, item.line, 0
        restore = b"SET client_encoding = " + quote_ascii_identifier(self._wire.setting("client_encoding"))
        with self._handle_errors():
            self._wire.query(b"SET client_encoding = 'UTF8'")  # psycopg cannot decode every encoding
            warning = describe_differences(self._connection, options)
            self._wire.query(restore)
            if warning:
                self._result.notices.insert(0, f"line {item.line}: {warning}")
                del self._result.notices[MAX_MESSAGES:]

    def _send_cleanup(self, item: Statement, text: bytes, harmless: frozenset[str]) -> psycopg.Error | None:
        """Run a DROP or a skippable statement, and return its error if the SQLSTATE is in `harmless`."""
        self._start(item)
        error = None
        with self._handle_errors():
            error = self._try(text, harmless)
        return error  # noqa: RET504  # The block may swallow an exception.

    def _try(self, text: bytes, harmless: frozenset[str] | None) -> psycopg.Error | None:
        """Run a statement, and return a harmless error without aborting the transaction.

        `harmless` holds SQLSTATE codes, or is None for any error that the session survives.
        """
        guarded, failure = self._wire.in_transaction, None
        if guarded:
            self._wire.query(b"SAVEPOINT pgbr")
        try:
            if self._wire.query(text):
                self._wire.end_copy()
        except psycopg.Error as error:
            if self._wire.lost or (harmless is not None and error.sqlstate not in harmless):
                raise
            failure = error
            if guarded:
                self._wire.query(b"ROLLBACK TO SAVEPOINT pgbr")
        if guarded:
            self._wire.query(b"RELEASE SAVEPOINT pgbr")
        return failure

    def _start(self, item: Statement) -> None:
        self._current, self._line, self._data_line = item, item.line, 0
        self._swallowed_header = False
        self._beat()
        self._result.statements += 1

    def _send(self, item: Statement, text: bytes) -> bool:
        """Run a statement, and return False if it fails with an accepted error."""
        self._start(item)
        errors = self._result.errors
        with self._handle_errors():
            self._copying = self._wire.query(text)
            if self._copying != item.takes_data:
                raise ScriptError(
                    item.line, "the server and pgbr disagree on whether this statement is a COPY."
                )
        return self._result.errors == errors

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
            self._swallowed_header = self._swallowed_header or _HEADER_LINE in item.data
            with self._handle_errors():
                self._wire.copy(item.data)

    def _end_copy(self) -> None:
        if self._copying:
            self._copying = False
            with self._handle_errors():
                self._wire.end_copy()

    def _check_end(self) -> None:
        if self._wire.in_transaction and not self._single:
            raise ScriptError(self._line, "the script ends inside an open transaction. COMMIT is missing.")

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
            self._fail(line, statement, ErrorText(reason + self._explain(error), facts_of(reason)), error)

    def _explain(self, error: psycopg.Error) -> str:
        """Return what the script shows about the cause of a server error, as text to append to it."""
        if self._swallowed_header or _HEADER_LINE in self._current.text:
            return ". Another dump starts inside this statement, so the one before it is truncated."
        return explain_characters(error, is_sql_ascii=self._sql_ascii)

    def _fail(self, line: int, statement: str, reason: str, cause: Exception | None = None) -> None:
        if not self._accept_errors:
            raise ScriptFailed(line, statement, reason) from cause
        if self._stop_on_error:
            text = f"{reason.rstrip('.')}. The script sets ON_ERROR_STOP. Remove that line to continue."
            raise ScriptFailed(line, statement, ErrorText(text, facts_of(reason))) from cause
        self._result.errors += 1
        if len(self._result.first) < self._max_errors:
            self._result.first.append(format_script_error(line, statement, reason))

    def _record_notice(self, notice: psycopg.errors.Diagnostic) -> None:
        self._warn(f"{notice.severity_nonlocalized or notice.severity}: {mark_primary(notice)}")

    def _warn(self, text: str) -> None:
        if len(self._result.notices) < MAX_MESSAGES:
            self._result.notices.append(f"line {self._line}: {text}")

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
