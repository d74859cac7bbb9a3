"""The steps that TimescaleDB and pg_cron add to a restore. Other restores run no query here."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache

from jobs.restore.extensions import pg_cron, timescaledb
from jobs.restore.extensions.pg_cron import PG_CRON, CronPlan
from jobs.restore.extensions.timescaledb import TimescalePlan, TimescaleScript
from jobs.runtime.interface import JobFailed
from jobs.target.lock import TargetLock
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.sql_tokens import leading_tokens
from pgbr.postgres.restore.flags import RestoreFlags

Rewrite = Callable[[bytes], bytes | None]
CRON_LOADING = PG_CRON.loading
CRON_ROWS = re.compile(rb"""(?:COPY |INSERT INTO |SELECT pg_catalog\.setval\(')"?cron"?\.""")
CREATE_OR_DROP = re.compile(rb"(?:CREATE\s+SCHEMA|DROP\s+SCHEMA|DROP\s+EXTENSION)\s", re.IGNORECASE)


@dataclass
class ExtensionSteps:
    """The steps of one restore.

    `has_workers` means that the server offers TimescaleDB. `needs_script` means that pgbr must send the
    dump's statements itself, because it runs its own between them.
    """

    timescale: TimescalePlan | None = None
    cron: CronPlan | None = None
    via_swap: bool = False
    atomic: bool = False
    has_workers: bool = False
    needs_script: bool = False
    may_skip_cron: bool = False  # A script's jobs are left out if pg_cron is skipped.

    def __post_init__(self) -> None:
        self._created: set[tuple[str, str]] = set()  # what pgbr created before the load, by kind and name
        self._script: TimescaleScript | None = None
        self._finished = False

    @contextmanager
    def keep_workers_running(self, lock: TargetLock, warnings: list[str]) -> Iterator[None]:
        """Start TimescaleDB's workers in the target after the block, however it ends."""
        try:
            yield
        finally:
            started = self._script is not None and self._script.started
            if started or (self.has_workers and self.via_swap):
                interrupted = started and not (self._finished or self.via_swap)
                warnings += timescaledb.start_workers(lock, interrupted=interrupted)

    def before_load(self, lock: TargetLock, name: str, flags: RestoreFlags) -> None:
        """Prepare the destination database `name`."""
        if self.cron is None or (schema := self.cron.create_in) is None:
            return
        optional = flags.skip_superuser_objects or flags.accept_errors
        role = "" if self.cron.resets_role else flags.role
        if pg_cron.create_extension(lock, name, schema, role, optional=optional):
            self._created = {("EXTENSION", PG_CRON.name)}
            self._created |= set() if schema in pg_cron.BUILT_IN_SCHEMAS else {("SCHEMA", schema)}

    def script_hooks(
        self,
        session: Session,
        target: str,
        warnings: list[str],
        then: Rewrite | None,
        gate: Callable[[], None],
    ) -> tuple[Rewrite | None, Callable[[], None]]:
        """Return `ScriptLoader`'s `rewrite` and `before_commit`, which end by calling `then` and `gate`."""
        if self.timescale is None and self.cron is None and not self.may_skip_cron:
            return then, gate
        script = self._script = TimescaleScript(self.timescale, session) if self.timescale else None
        cron = None if self.via_swap else self.cron
        earlier: set[tuple[int, int]] | None = None

        @cache
        def is_cron_installed() -> bool:
            if not (installed := pg_cron.is_installed(session)):
                warnings.append("The jobs of pg_cron were skipped with the extension.")
            return installed

        def rewrite(text: bytes) -> bytes | None:
            nonlocal earlier
            if self._created and self._is_created(text):
                return None
            if self.may_skip_cron and CRON_ROWS.match(text) and not is_cron_installed():
                return None
            if cron and earlier is None and CRON_LOADING.match(text):
                if not (self.atomic or cron.keep_active):
                    raise JobFailed(f"{pg_cron.JOBS_COULD_START}. {pg_cron.ATOMIC_ADVICE}")
                earlier = set(pg_cron.list_jobs(session))
            text = script.before_statement(text) if script else text
            return then(text) if then else text

        def finish() -> None:
            if script:
                script.before_commit()
            if cron and earlier is not None:
                session.execute("RESET SESSION AUTHORIZATION; RESET ROLE")
                jobs = [job for key, job in pg_cron.list_jobs(session).items() if key not in earlier]
                warnings.extend(pg_cron.settle_jobs(session, cron, target, jobs))
            gate()
            self._finished = True

        return rewrite, finish

    def before_promotion(self, lock: TargetLock, name: str) -> list[str]:
        """Make the loaded database `name` safe to use as the target, and return warnings."""
        if self._script is not None and self._script.started:
            timescaledb.forget_restoring(lock, name)
        if self.cron is None or not self._created:
            return []
        with lock.open_session(name) as session:
            session.execute("SET default_transaction_read_only = off")
            return pg_cron.settle_jobs(session, self.cron, lock.name, [*pg_cron.list_jobs(session).values()])

    def _is_created(self, text: bytes) -> bool:
        """Return whether the statement creates or drops an object that `before_load` has created."""
        if not CREATE_OR_DROP.match(text):
            return False
        words = [one for one in leading_tokens(text.decode(errors="replace")) if one.kind != "sign"]
        return (words[1].keyword, words[-1].value) in self._created
