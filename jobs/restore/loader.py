"""Load a dump into a database with pg_restore or as SQL, tracking progress and errors."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager, nullcontext
from contextvars import copy_context
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

import psycopg

from jobs.restore.feeding import feed_stdin, gate_last_chunk
from jobs.restore.owners import Owners
from jobs.restore.plan import RestorePlan
from jobs.restore.privileges import PrivilegeSteps
from jobs.restore.script_commit import run_and_commit
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from jobs.runtime.progress_writer import ByteMeter, LogTail
from jobs.target import session_defaults, sessions
from jobs.target.commit import ToolTransaction
from jobs.target.lock import TargetLock
from jobs.target.superuser import find_skips, needs_probing, script_skips
from jobs.target.text_formats import set_for_session
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.settings import RESET_FOR_SCRIPT
from pgbr.postgres.client.errors import PgToolsError, ToolFailed
from pgbr.postgres.client.programs.process import ToolProcess, spawn
from pgbr.postgres.client.server_errors import ErrorFacts, facts_of
from pgbr.postgres.dump.progress import bytes_per_second, seconds_left
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.select import format_use_list
from pgbr.postgres.dumpfiles.normalize.review import review_script
from pgbr.postgres.dumpfiles.script.errors import Interrupted, ScriptFailed
from pgbr.postgres.dumpfiles.script.loader import ScriptLoader
from pgbr.postgres.dumpfiles.script.settings import ScriptSetting
from pgbr.postgres.restore.causes import Cause, find_cause
from pgbr.postgres.restore.client import prepare_directory
from pgbr.postgres.restore.diagnosis import diagnose
from pgbr.postgres.restore.error_parser import MAX_ERRORS_SHOWN, RestoreErrors
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.hints import Attempt
from pgbr.postgres.restore.progress import RestoreProgress
from pgbr.postgres.restore.scope import restore_scope
from pgbr.postgres.restore.superuser import blocked_script_message, candidate_scope, skip_warnings
from pgbr.util.text import pluralize

READ_BYTES = 256 * 1024


class LoadFailed(JobFailed):
    """Statements of a dump failed. `facts` and `cause` describe the first one."""

    def __init__(self, message: str, facts: ErrorFacts, cause: Cause | None = None) -> None:
        super().__init__(message)
        self.facts, self.cause = facts, cause


@dataclass
class ArchiveLoader:
    """The loader that restores one dump into a database, and records its progress, log and errors.

    `total` is the expected number of bytes, or None if it is unknown. `snapshot` may be called from another
    thread during the load.
    """

    contents: Contents
    flags: RestoreFlags
    mode: str
    plan: RestorePlan
    lock: TargetLock
    control: JobControl
    total: int | None
    conninfo: Conninfo | None = None
    phase: str = "reading"
    log: str = ""
    errors: int = 0
    first_errors: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)
    possible_failures: list[str] = field(default_factory=list)  # further warnings if the load fails
    committing: bool = False  # Once set, the load may be committed even if the job is stopped.
    committed: bool = False  # known to be committed
    list_file: Path | None = None
    staged_path: Path | None = None  # the file or directory that `load_staged` was given
    skipped: frozenset[int] = frozenset()  # the dump ids of superuser-only objects and their dependents
    max_errors: int = MAX_ERRORS_SHOWN  # the limit for `first_errors`
    rewrite: Callable[[bytes], bytes | None] | None = None  # see `ScriptLoader`
    refused_settings: list[ScriptSetting] = field(default_factory=list)  # likewise
    # Called with a temporary database's name once an archive's tables exist, before they get rows.
    before_rows: Callable[[str], None] | None = None

    def __post_init__(self) -> None:
        self.meter = ByteMeter(None, self.control.wait)
        self._progress = RestoreProgress(self.contents.toc, self.total)
        self._restore_errors = RestoreErrors()
        self._transaction = ToolTransaction(self.lock)
        self._mutex = threading.Lock()
        self._last_sample: tuple[int, float] = (0, 0.0)
        self._kills: list[Callable[[], None]] = []
        self.log_tail = LogTail()
        self._owners = Owners(self.flags, self.mode, self.control.check)

    def load_staged(self, conninfo: Conninfo, path: Path) -> None:
        """Restore a dump from a file or directory on local disk into the database.

        Raises `ToolFailed`, `ScriptError`, `Stopped` or `JobFailed`.
        """
        self.staged_path = path
        self._skip_superuser_objects(conninfo)
        self.begin(conninfo, None if self.plan.client else self.total)
        if self.contents.format == "plain":
            with open(path, "rb", buffering=0) as file:
                self._run_sql(self.count_bytes(iter(lambda: file.read(READ_BYTES), b"")), lambda: None)
        elif self.plan.via_sql:
            self._run_sql(self.generate_sql(path), lambda: None)
        else:
            self.committing = True
            rest: tuple[str, ...] = ()
            if self.before_rows:
                with self._pg_restore(path, dbname=conninfo.dbname, section=("pre-data",)) as child:
                    self._wait_for_exit(child)
                self.before_rows(conninfo.dbname)
                rest = ("data", "post-data")
            with self._pg_restore(path, dbname=conninfo.dbname, section=rest) as child:
                self._wait_for_exit(child)

    def load_stream(
        self, conninfo: Conninfo, chunks: Iterable[bytes], gate: Callable[[], None], *, foreign: bool = False
    ) -> None:
        """Restore a dump from a stream of decompressed bytes into the database.

        `gate` is called after all bytes have been read and before the last chunk is passed on. Nothing is
        committed without that chunk, so `gate` can raise to prevent the commit. The exception is a `foreign`
        file, one that pgbr did not write: pg_restore commits where the archive ends, which may be before the
        end of such a file.
        """
        self._skip_superuser_objects(conninfo)
        self.begin(conninfo, self.total)
        if self.before_rows:  # pg_restore cannot pause, and a stream can be read only once.
            self.plan = replace(self.plan, via_sql=True)
        if self.contents.format == "plain":
            self._run_sql(iter(chunks), gate)
        elif self.plan.via_sql:
            self._run_sql(self.generate_sql(None, gate_last_chunk(chunks, gate)), lambda: None)
        else:
            self.committing = foreign
            gated = gate_last_chunk(chunks, self._commit_gate(gate))
            with self._pg_restore(None, dbname=conninfo.dbname) as child:
                feed_stdin(child, gated)
                self._wait_for_exit(child)
            for _ in gated:  # After a lost reply to an early COMMIT, the rest is still to be verified.
                pass

    def finish_privileges(self, conninfo: Conninfo) -> None:
        """Restore the privileges and owners that the load left to pgbr. SQL leaves only the owners."""
        privileges = self._privilege_steps()
        has_privileges = privileges.has_work and not self.plan.via_sql
        if not (has_privileges or self.flags.skip_unavailable_owners):
            return
        session = self.lock.open_session(conninfo.dbname)
        with session, self._kill_on_abort(lambda: sessions.cancel_statement(session)):
            self.lock.confirm()
            if has_privileges:
                privileges.after_load(session)
                self.warnings += privileges.warnings()
            if self.flags.skip_unavailable_owners:
                self.warnings += self._owners.assign(session, self.contents.toc, self.skipped)

    def _privilege_steps(self) -> PrivilegeSteps:
        return PrivilegeSteps(self.contents.toc, self.flags, self.mode, self.skipped, self.control.check)

    @property
    def has_started(self) -> bool:
        return self.conninfo is not None

    @property
    def rolled_back(self) -> bool:
        """Return whether a single transaction that failed is certain not to have been committed."""
        return not self.committing or self._restore_errors.rolled_back

    def abort(self) -> None:
        """Kill the running tool or statement from another thread, which makes the load fail."""
        for kill in list(self._kills):
            kill()

    def count_bytes(self, chunks: Iterable[bytes]) -> Iterator[bytes]:
        """Yield the chunks, counting their bytes for progress reports and checking for a stop."""
        for chunk in chunks:
            self.control.check()
            self.meter.add(len(chunk))
            yield chunk

    def reset_byte_count(self) -> None:
        """Reset the byte count, because the dump is about to be read a second time."""
        self.meter = ByteMeter(None, self.control.wait)
        self._last_sample = (0, 0.0)

    def snapshot(self) -> dict[str, Any]:
        """Return the restore's progress in the format of `Dump.snapshot`, with two more keys.

        `errors` is their number so far. `share_unknown` is true while `share` is too low to be displayed.
        """
        with self._mutex:
            self._progress.advance(self.meter.bytes)
            share, current, step = self._progress.share(), self._progress.current, self._progress.step
            is_measured = self._progress.is_measured
            stands_still = self._progress.stands_still
        count, elapsed = self.meter.bytes, self.meter.seconds
        (before, at), self._last_sample = self._last_sample, (count, elapsed)
        left = seconds_left(share, elapsed) if is_measured else None
        return {
            "phase": self.phase,
            "share": round(share, 4),
            "share_unknown": stands_still,
            "bytes": count,
            "rate": round(bytes_per_second(before, count, elapsed - at)),
            "eta": None if left is None or self.phase != "restoring" else round(left),
            "table": ", ".join(current) or step,
            "errors": self._restore_errors.count,
        }

    # pg_restore ----------------------------------------------------------------------------------

    def begin(self, conninfo: Conninfo, total: int | None) -> None:
        """Confirm that the job still holds the target's lock, and reset progress and errors."""
        self.control.check()
        self.lock.confirm()
        self.conninfo, self.phase = conninfo, "restoring"
        self._restore_errors = RestoreErrors(self.contents.toc, self.max_errors)
        toc, sizes = self.contents.toc, self.contents.sizes
        selected = restore_scope(toc, self.flags, self.mode).toc if toc is not None else None
        self._progress = RestoreProgress(selected, total, sizes)

    def _skip_superuser_objects(self, conninfo: Conninfo) -> None:
        """Remove from `list_file` what the role cannot create. Raise `JobFailed` if that is not allowed."""
        if (toc := self.contents.toc) is None:
            return
        scope = candidate_scope(toc, self.flags, self.mode)
        if not needs_probing(scope, self.flags):
            return
        session = self.lock.open_session(conninfo.dbname)
        with session, self._kill_on_abort(lambda: sessions.cancel_statement(session)):
            self.lock.confirm()
            skips = find_skips(session, toc, scope, self.flags)
        self.skipped = skips.ids
        self.warnings += skip_warnings(skips.refused, skips.dependents, skips.kept)
        if skips.ids:
            listed: Iterable[int] = toc.unfold(toc.by_id)
            if self.list_file:
                listed = map(int, self.list_file.read_text().split(";")[:-1])
            text = format_use_list(dump_id for dump_id in listed if dump_id not in skips.ids)
            self.list_file = self.lock.folder / "list"
            self.list_file.write_text(text, encoding="utf-8")

    @contextmanager
    def _pg_restore(
        self, path: Path | None, *, dbname: str | None, section: tuple[str, ...] = ()
    ) -> Iterator[ToolProcess]:
        assert self.conninfo is not None  # noqa: S101  # `begin` has set it.
        client = self.plan.client
        assert client is not None  # noqa: S101  # Only plain SQL has no client.
        if path is not None and self.contents.format == "directory":
            prepare_directory(client, path)
        argv = replace(self.flags, section=section or self.flags.section).argv(
            client,
            source=path,
            format=self.contents.format,
            dbname=dbname,
            list_file=self.list_file,
            jobs=self.plan.jobs if dbname is not None else 1,
            single_transaction=self.plan.single_transaction and dbname is not None,
        )
        environment = self.conninfo.environment(self.lock.folder, self.lock.application_name)
        # A temporary database has the settings as defaults, and a pooler may reject PGOPTIONS.
        if not self.plan.via_swap and not self.plan.tuning.pooled:
            environment = session_defaults.with_options(environment, self.plan.settings)
        if not self.plan.tuning.pooled:
            environment = session_defaults.with_options(environment, self.plan.formats.unmet, force=True)
        child = spawn(
            argv,
            environment | client.environment(),
            cwd=self.lock.folder,
            stdin=path is None,
            stdout=dbname is None,
            on_line=self._on_log_line,
            secrets=self.conninfo.secrets,
        )
        commits_target = self.plan.single_transaction and dbname == self.lock.name
        watching = self._transaction.watching() if commits_target else nullcontext()
        try:
            with child, self._kill_on_abort(child.kill), watching:
                yield child
        finally:
            self.log = child.log
            # pg_restore may have committed before it reached the gate.
            if dbname is not None and child.returncode == 0:
                self.committing = self.committed = True

    def _wait_for_exit(self, child: ToolProcess) -> None:
        """Wait for pg_restore to exit, and raise unless it succeeded or its errors are accepted."""
        # pg_restore may connect only now, long after another worker has terminated this job's sessions.
        if child.returncode is None:
            self.lock.confirm()
        try:
            child.check()
        except ToolFailed as error:
            if self._restore_errors.is_commit_unanswered:
                is_committed = self._transaction.find_outcome()
                self.committing = is_committed is not False
                self.committed = is_committed is True
                if is_committed:
                    return
            self.lock.check()
            self.control.check_tool(error)
            self._collect_errors()
            if not (self.flags.accept_errors and self._restore_errors.complete):
                if self.errors:
                    summary = self._restore_errors.summary().rstrip(".")
                    facts = self._restore_errors.facts
                    cause = find_cause(summary, facts) or self._diagnose()
                    raise LoadFailed(f"pg_restore failed: {summary}.", facts, cause) from error
                raise
        self.control.check()
        self._collect_errors()

    def _diagnose(self) -> Cause | None:
        """Ask the target's catalogs why pg_restore's first error occurred. Return None if unknown."""
        toc, errors = self.contents.toc, self._restore_errors
        if toc is None or errors.entry is None or self.conninfo is None:
            return None
        try:
            with (
                self.lock.open_session(self.conninfo.dbname) as session,
                self._kill_on_abort(lambda: sessions.cancel_statement(session)),
            ):
                return diagnose(session, toc, errors.entry, errors.facts, self.flags)
        except PgToolsError, psycopg.Error:
            return None

    def _collect_errors(self) -> None:
        self.errors, self.first_errors = self._restore_errors.count, list(self._restore_errors.first)

    def _on_log_line(self, line: str) -> None:
        with self._mutex:
            self._progress.feed(line)
        self._restore_errors.feed(line)
        self.log_tail.add(line)

    # SQL -----------------------------------------------------------------------------------------

    def _run_sql(self, chunks: Iterator[bytes], gate: Callable[[], None]) -> None:
        assert self.conninfo is not None  # noqa: S101
        privileges = self._privilege_steps()
        if self.contents.reviewed:
            chunks = review_script(chunks, self.contents.layers, self.warnings.append)
        session = self.lock.open_session(self.conninfo.dbname)
        with session, self._kill_on_abort(lambda: sessions.cancel_statement(session)):
            # From here on, a worker that takes over the lock finds this session and terminates it.
            self.lock.confirm()
            session.execute(RESET_FOR_SCRIPT.encode())
            set_for_session(session, {**self.plan.settings, **self.plan.formats.settings})
            skips = None if self.plan.client else script_skips(session, self.flags)
            begin = partial(privileges.before_load, session, source_privileges=self.plan.source_privileges)
            finish = privileges.before(self._commit_gate(gate), session)
            rewrite, before_commit = self.plan.extensions.script_hooks(
                session, self.lock.name, self.warnings, self._statement_hook(self.conninfo.dbname), finish
            )
            if self.flags.skip_unavailable_owners and self.contents.toc is None:
                rewrite = partial(self._owners.read_statement, session, rewrite or bytes)
            loader = ScriptLoader(
                session,
                target_name=self.conninfo.dbname,
                single_transaction=self.plan.single_transaction,
                accept_errors=not self.flags.stops_at_errors,
                empty_target=self.mode != "existing",
                role=self.flags.role if self.plan.client is None else "",
                on_progress=self._on_progress,
                stop=lambda: self.control.stopped() or self.lock.lost,
                skip=frozenset() if self.plan.client else self.flags.omit_options,
                on_stray=self._on_stray if self.contents.reviewed else None,
                skips=skips,
                grants=privileges.script_grants,
                max_errors=self.max_errors,
                rewrite=rewrite,
                pinned=self.plan.formats.settings,
                refused_settings=self.refused_settings,
            )
            try:
                run = partial(loader.run, chunks, after_begin=begin)
                result = run_and_commit(run, session, self.lock, self.plan, before_commit)
            except (Interrupted, PgToolsError) as error:
                if isinstance(error, ScriptFailed) and (error.refused or session.closed):
                    self.committing = False
                self.lock.check()
                self.control.check()
                if skips is not None and isinstance(error, ScriptFailed) and skips.may_explain(error):
                    attempt = Attempt(mode=self.mode, target=self.plan.target)
                    raise JobFailed(blocked_script_message(error, skips.refused, attempt)) from error
                raise
            self.warnings += self.plan.formats.warnings_after_script(session)
        self.errors, self.first_errors = result.errors, result.first
        self.warnings += skip_warnings(skips.refused, skips.dependents, skips.kept) if skips else []
        self.warnings += privileges.warnings()
        self.warnings += result.notices
        if self.errors and not self.flags.accept_errors:
            first = self.first_errors[0]
            message = f"{pluralize(self.errors, 'statement')} failed. First error: {first}"
            raise LoadFailed(message, facts_of(first))

    def _statement_hook(self, dbname: str) -> Callable[[bytes], bytes | None] | None:
        """Return `rewrite`, extended to call `before_rows` at the first of each statement that adds rows."""
        if (before_rows := self.before_rows) is None:
            return self.rewrite
        awaited = {b"COPY", b"INSERT", b"REFRESH"}

        def hook(text: bytes) -> bytes | None:
            if (word := text[:8].partition(b" ")[0]) in awaited:
                awaited.remove(word)
                before_rows(dbname)
            return self.rewrite(text) if self.rewrite else text

        return hook

    def _on_stray(self, line: int, name: str) -> None:
        ending = f" has {name}, which was skipped, as was any more of it between statements."
        if not any(warning.endswith(ending) for warning in self.warnings):
            self.warnings.append(f"Line {line}{ending}")

    def _on_progress(self, line: int, words: str) -> None:
        with self._mutex:
            self._progress.step = words or f"line {line}"

    def generate_sql(self, path: Path | None, chunks: Iterable[bytes] = ()) -> Iterator[bytes]:
        """Yield the SQL that pg_restore generates for the entries in `list_file`. Call `begin` first.

        The archive is read from `path`. Without one, a thread feeds `chunks` to pg_restore.
        """
        failures: list[BaseException] = []

        def push(child: ToolProcess) -> None:
            try:
                feed_stdin(child, chunks)
            except BaseException as error:  # noqa: BLE001  # The job's thread raises it again.
                failures.append(error)
                child.kill()

        with self._pg_restore(path, dbname=None) as child:
            # The context lets the thread report a storage's outage.
            thread = threading.Thread(target=push, args=[child], daemon=True, context=copy_context())
            if path is None:
                thread.start()
            while chunk := child.stdout.read(READ_BYTES):
                yield chunk
            if path is None:
                thread.join()
            if failures:
                raise failures[0]
            self._wait_for_exit(child)

    @contextmanager
    def _kill_on_abort(self, kill: Callable[[], None]) -> Iterator[None]:
        self._kills.append(kill)
        try:
            with self.control.kill_on_stop(kill), self.lock.kill_on_loss(kill):
                yield
        finally:
            self._kills.remove(kill)

    # Commit --------------------------------------------------------------------------------------

    def _commit_gate(self, gate: Callable[[], None]) -> Callable[[], None]:
        """Return a callback that runs the last checks before a restore may commit.

        It calls `gate`, checks that the job was not stopped and still holds the target's lock, and sets
        `committing`.
        """

        def checked() -> None:
            gate()
            self.control.check()
            self.lock.confirm()
            self.committing = True

        return checked
