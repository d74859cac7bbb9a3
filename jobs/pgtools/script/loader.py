"""Execution of an SQL script on a server."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from time import monotonic
from typing import Any

import psycopg

from .cleanup import Cleanup
from .ends import Ends
from .errors import Interrupted, ScriptError, ScriptFailed, described
from .items import Connect, CopyData, CopyEnd, Statement
from .policy import SETTINGS, Policy, quoted
from .scanner import Scanner
from .telling import head, line_of, reason
from .wire import SECONDS_BETWEEN_BEATS, Wire

MOST_KEPT = 20
BATCH_BYTES = 1 << 16
_INSERT = re.compile(rb"INSERT\s", re.IGNORECASE)
_LACKING = "SELECT n FROM unnest(%s::text[]) AS n WHERE n NOT IN (SELECT name FROM pg_catalog.pg_settings)"


@dataclass
class ScriptResult:
    """The outcome of loading a script.

    `statements` counts the statements sent to the server, and `errors` the accepted errors among them.
    `first` has the first errors ("line 120: ALTER TABLE public.x ...: ERROR: ..."), and `notices` the
    server's first warnings and notices. Each list has at most `MOST_KEPT` items.
    """

    statements: int = 0
    errors: int = 0
    first: list[str] = field(default_factory=list)
    notices: list[str] = field(default_factory=list)


class Loader:
    """A loader that runs one script on `connection`, which must be in autocommit mode.

    - `target_name`: the name of the connected database, which replaces the name used in the script.
    - `accept_errors`: count failed statements and continue. This is ignored with `single_transaction`.
    - `role`: a role to set before loading.
    - `skip`: the options from `LEFT_OUT` whose statements are omitted.
    - `on_progress(line, words)` and `stop()`: called a few times per second.
    - `rewrite`: may change each statement, or return None to skip it.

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
    ) -> None:
        self._connection = connection
        self._single = single_transaction
        self._accepts = accept_errors and not single_transaction
        self._role = role
        self._target_name = target_name
        self._skip = skip
        self._rewrite = rewrite
        self._on_progress = on_progress
        self._stop = stop
        self._wire = Wire(connection, self._beat)
        self._result = ScriptResult()
        self._current = Statement(0, b"")
        self._copying = False
        self._line = self._data_line = 0
        self._next_beat = 0.0
        self._waiting: list[Statement] = []
        self._waiting_bytes = 0
        self._cleanup = Cleanup()
        self._ends = Ends(())

    def run(self, chunks: Iterable[bytes], before_commit: Callable[[], None]) -> ScriptResult:
        """Load the script from decompressed `chunks` of any size.

        `before_commit` is called after the whole script has run and before a single transaction commits. If
        it raises, that transaction is rolled back. If the caller has a transaction open, the script becomes
        part of it and is not committed.

        Raise `ScriptError`, `ScriptFailed`, `Interrupted` or any error from `chunks`, after rolling back the
        open transaction.
        """
        owns_transaction = self._single and not self._wire.in_transaction
        self._connection.add_notice_handler(self._notice)
        try:
            policy = self._begin()
            ends = self._ends = Ends(chunks)
            self._run_items(Scanner(self._beating(ends)), policy)
            self._check_end(ends)
            before_commit()
            if owns_transaction:
                self._ours(b"COMMIT")
        except BaseException:
            self._wire.abandon()
            raise
        finally:
            self._connection.remove_notice_handler(self._notice)
        return self._result

    def _begin(self) -> Policy:
        self._ours(b"SET client_encoding = 'UTF8'")
        if self._role:
            self._ours(b"SET ROLE " + quoted(self._role))
        lacking = self._lacking()
        # The caller may have cleared search_path, but scripts rely on the database's default.
        self._ours(b"RESET search_path")
        if self._single and not self._wire.in_transaction:
            self._ours(b"BEGIN")
        return Policy(self._target_name, single_transaction=self._single, lacking=lacking, skip=self._skip)

    def _lacking(self) -> frozenset[str]:
        try:
            return frozenset(n for (n,) in self._connection.execute(_LACKING, [list(SETTINGS)]).fetchall())
        except psycopg.Error as error:
            raise ScriptFailed(0, head(_LACKING.encode()), reason(error)) from error

    def _ours(self, text: bytes) -> None:
        """Run one of pgbr's own statements, whose failure always aborts the load."""
        try:
            self._wire.query(text)
        except psycopg.Error as error:
            raise ScriptFailed(0, head(text), reason(error)) from error

    def _run_items(self, scanner: Scanner, policy: Policy) -> None:
        self._follow(scanner)
        for item in scanner:
            if isinstance(item, Statement):
                self._statement(item, policy)
                self._follow(scanner)
                continue
            self._send_waiting()
            match item:
                case CopyData():
                    self._data(item)
                case CopyEnd():
                    self._end_of_data()
                case Connect():
                    policy.connect(item)
        self._send_waiting()

    def _follow(self, scanner: Scanner) -> None:
        """Update the scanner from the settings that the server reports.

        Parsing the script is not enough, because SET is not the only way to change them.
        """
        scanner.standard_strings = self._wire.setting("standard_conforming_strings") == "on"
        scanner.encoding = self._wire.setting("client_encoding")

    def _statement(self, item: Statement, policy: Policy) -> None:
        if self._rewrite is not None:
            if (rewritten := self._rewrite(item.text)) is None:
                return
            item = replace(item, text=rewritten)
        harmless = self._cleanup.harmless_errors(item.text)
        if _INSERT.match(item.text) and (self._single or not self._wire.in_transaction):
            self._waiting.append(item)
            self._waiting_bytes += len(item.text)
            if self._waiting_bytes > BATCH_BYTES:
                self._send_waiting()
            return
        self._send_waiting()
        text = policy.for_server(item)
        if text is None:
            return
        if harmless and self._ends.from_pg_dump:
            self._send_cleanup(item, text, harmless)
        else:
            self._send(item, text)

    def _send_cleanup(self, item: Statement, text: bytes, harmless: frozenset[str]) -> None:
        """Run one of pg_dump's DROP statements, ignoring the SQLSTATE codes in `harmless`."""
        self._current, self._line, self._data_line = item, item.line, 0
        self._beat()
        self._result.statements += 1
        guarded = self._wire.in_transaction
        with self._answering():
            if guarded:
                self._wire.query(b"SAVEPOINT pgbr")
            try:
                self._wire.query(text)
            except psycopg.Error as error:
                if error.sqlstate not in harmless:
                    raise
                if guarded:
                    self._wire.query(b"ROLLBACK TO SAVEPOINT pgbr")
            if guarded:
                self._wire.query(b"RELEASE SAVEPOINT pgbr")

    def _send(self, item: Statement, text: bytes) -> None:
        self._current, self._line, self._data_line = item, item.line, 0
        self._beat()
        self._result.statements += 1
        with self._answering():
            self._copying = self._wire.query(text)
            if self._copying != item.takes_data:
                raise ScriptError(item.line, "the server takes this for another statement than pgbr does.")

    def _send_waiting(self) -> None:
        """Send the buffered INSERT statements in one message, because round trips dominate their cost.

        If one fails, none takes effect. They are then resent one at a time, with the same result as without
        batching.
        """
        items, self._waiting, self._waiting_bytes = self._waiting, [], 0
        if len(items) > 1:
            self._current, self._line = items[0], items[0].line
            self._beat()
            try:
                self._wire.batch([item.text for item in items])
            except psycopg.Error:
                if self._single and not self._wire.lost:
                    self._ours(b"ROLLBACK TO SAVEPOINT pgbr")
            else:
                self._result.statements += len(items)
                return
        for item in items:
            self._send(item, item.text)

    def _data(self, item: CopyData) -> None:
        """Send a piece of COPY data, or discard it if the server rejected the COPY."""
        self._line, self._data_line = item.line, self._data_line or item.line
        if self._copying:
            with self._answering():
                self._wire.copy(item.data)

    def _end_of_data(self) -> None:
        if self._copying:
            self._copying = False
            with self._answering():
                self._wire.end_copy()

    def _check_end(self, ends: Ends) -> None:
        if self._wire.in_transaction and not self._single:
            raise ScriptError(
                self._line, "the script ends inside a transaction that it began; COMMIT is missing."
            )
        if ends.cut_off:
            self._fail(
                self._line, "end of the file", "the closing comment of pg_dump is missing; it is cut off."
            )

    @contextmanager
    def _answering(self) -> Iterator[None]:
        """Count or raise a server error in the block. A lost connection is always raised."""
        try:
            yield
        except psycopg.Error as error:
            line, what = line_of(error, self._current, self._data_line), head(self._current.text)
            if self._wire.lost or error.diag.severity_nonlocalized in ("FATAL", "PANIC"):
                raise ScriptFailed(line, what, f"the connection was lost: {reason(error)}") from error
            self._fail(line, what, reason(error), error)

    def _fail(self, line: int, what: str, why: str, cause: Exception | None = None) -> None:
        if not self._accepts:
            raise ScriptFailed(line, what, why) from cause
        self._result.errors += 1
        if len(self._result.first) < MOST_KEPT:
            self._result.first.append(described(line, what, why))

    def _notice(self, said: psycopg.errors.Diagnostic) -> None:
        if len(self._result.notices) < MOST_KEPT:
            self._result.notices.append(f"line {self._line}: {said.severity}: {said.message_primary}")

    def _beating(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        for chunk in chunks:
            self._beat()
            yield chunk

    def _beat(self) -> None:
        now = monotonic()
        if now < self._next_beat:
            return
        self._next_beat = now + SECONDS_BETWEEN_BEATS
        if self._stop():
            raise Interrupted
        self._on_progress(self._line, head(self._current.text))
