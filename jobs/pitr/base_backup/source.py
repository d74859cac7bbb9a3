"""The sessions of a base backup: they check the server, copy it, and keep its WAL if no receiver stores it.

A backup that contains its WAL reads it at the end. The main slot may advance meanwhile, so without a second
slot a checkpoint would recycle that WAL. A temporary slot ends with its session, however the job ends. That
session is a replication connection, so any database can be dropped or replaced during the backup. SQL runs in
short sessions, and a primary's backup does without them if no database admits the role.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from pathlib import Path

import psycopg

from jobs.models.pitr import PitrServer
from jobs.pitr import standby
from jobs.pitr.source import logins, slot
from jobs.pitr.source.source_settings import read_source_settings
from jobs.queue.job import Job
from jobs.runtime.control import JobControl
from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.deadline import SessionDeadline, disconnect_session
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes, terminate_sessions
from pgbr.postgres.client.errors import LoginRefused, PgToolsError
from pgbr.postgres.wal import replication
from pgbr.postgres.wal.incremental import Geometry
from pgbr.util.text import format_limit
from pgbr.util.threads import run_alongside

POLL_SECONDS = 2.0
QUERY_SECONDS = 60
DROP_SECONDS = 5

IDENTITY = """
SELECT system_identifier::text, rolsuper OR rolreplication
FROM pg_control_system(), pg_roles WHERE rolname = session_user
"""
TABLESPACES = f"SELECT oid::bigint, {name_bytes('spcname')} FROM pg_tablespace"  # noqa: S608
SLOTS = f"SELECT {name_bytes('slot_name')} FROM pg_replication_slots WHERE NOT temporary ORDER BY slot_name"  # noqa: S608
OPEN_TRANSACTIONS = """
SELECT backend_xid::text, datid::bigint FROM pg_stat_activity WHERE backend_xid IS NOT NULL AND datid <> 0
UNION SELECT transaction::text, oid::bigint FROM pg_prepared_xacts JOIN pg_database ON datname = database
"""
# A new slot starts at the last checkpoint. A primary's backup starts at a new one, but a standby's does not.
IS_CHECKPOINT_FAR = """
SELECT CASE WHEN NOT pg_is_in_recovery() AND setting::bigint >= 0
    THEN pg_current_wal_flush_lsn() - redo_lsn > setting::bigint * 2 ^ 20 / 4 END
FROM pg_control_checkpoint(), pg_settings WHERE name = 'max_slot_wal_keep_size'
"""
CLOCK = f"SELECT CASE WHEN pg_is_in_recovery() THEN {standby.REPLAYED_UNTIL} ELSE clock_timestamp() END"
PROMOTION_WAITS_SINCE = 190000
# The view has a row only on a standby, and only for a member of pg_read_all_stats.
END_IF_PROMOTING = """
SELECT pg_terminate_backend(pid) FROM pg_stat_activity, pg_stat_recovery
WHERE promote_triggered AND pid = %s AND application_name = %s
"""
UNITS = {"kB": 2**10, "MB": 2**20, "GB": 2**30, "TB": 2**40}


class SourceSession:
    """The sessions of one base backup. `failure` says why it was stopped to protect the server, if it was."""

    _conn: Session  # the replication connection

    def __init__(
        self, job: Job, server: PitrServer, conninfo: Conninfo, folder: Path, control: JobControl
    ) -> None:
        self.name = f"pgbr/{job.id}"
        self._slot_name = f"pgbr_base_{job.claim_id.hex}"
        self._server = server
        self._conninfo = conninfo
        self._folder = folder
        self._control = control
        self._logins = logins.Logins(server)
        self._lock = threading.Lock()
        self._slot_is_late = False
        self._has_sql = False
        self._start_lsn = 0
        self._gave_way = False  # to a promotion
        self.version = ""
        self.timeline = 0
        self.settings: dict[str, str] = dict(server.source_settings)
        self.slots: list[str] = []  # the replication slots of others
        self.tablespace_names: dict[int, str] = {}
        self.open_transactions: dict[str, int] = {}  # the OID of each one's database, by its ID
        self.was_standby = False
        self.failure = ""

    def inspect(self) -> None:
        """Read what takes SQL, and raise `JobFailed` if the server cannot be backed up."""
        with suppress(LoginRefused, logins.SessionEnded), self._sql_session() as conn:
            identifier, may_replicate = conn.execute(IDENTITY).fetchall()[0]
            self._check_identifier(identifier)
            # An earlier claim may hold a slot.
            terminate_sessions(conn, self.name, self._control.confirm_claim)
            if not may_replicate:
                role = conn.info.user.replace('"', '""')
                raise JobFailed(
                    f"The role of {self._server.name!r} may not take base backups. As a PostgreSQL "
                    f'superuser, run: ALTER ROLE "{role}" REPLICATION;'
                )
            self.tablespace_names = {oid: decode_name(name) for oid, name in conn.execute(TABLESPACES)}
            self.open_transactions = dict(conn.execute(OPEN_TRANSACTIONS))
            self.settings = read_source_settings(conn)
            slots = (decode_name(name) for (name,) in conn.execute(SLOTS))
            self.slots = [name for name in slots if not slot.is_permanent_name(name)]
            self._slot_is_late = bool(conn.execute(IS_CHECKPOINT_FAR).fetchall()[0][0])
            self._has_sql = True

    @contextmanager
    def connected(self) -> Iterator[None]:
        """Keep the replication connection inside the block."""
        with self._replication_session(self._conninfo) as self._conn:
            system = self._command(replication.identify_system)
            self._check_identifier(system.identifier)
            self.timeline = system.timeline
            self.version = self._conn.info.parameter_status("server_version") or ""
            self.was_standby = replication.is_standby(self._conn)
            yield

    @contextmanager
    def for_copying(self, *, with_wal: bool) -> Iterator[Session]:
        """Yield the connection for the backup itself. With `with_wal`, keep the WAL inside the block."""
        if not with_wal:
            self._slot_is_late = False
            yield self._conn
            return
        self._start_lsn = self._command(replication.identify_system).flush_lsn
        self.create_slot()
        if self._slot_is_late:
            self.drop_slot()
        same_server, info = self._conninfo, self._conn.info
        if same_server.ssh is None:  # The settings may name several servers.
            options = {**same_server.options, "hostaddr": info.hostaddr}
            same_server = replace(same_server, host=info.host, port=str(info.port), options=options)
        try:
            with (
                self._replication_session(same_server) as conn,
                self._guard(partial(disconnect_session, conn)),
            ):
                yield conn
        finally:
            self.drop_slot()

    @contextmanager
    def giving_way_to_promotion(self, copying: Session, copied_bytes: Callable[[], int]) -> Iterator[None]:
        """End the session `copying` if it stalls inside the block while its standby is being promoted.

        From PostgreSQL 19 on, a promotion waits for every session, and one that cannot send does not answer.
        A storage outage would otherwise hold up a failover.
        """
        if not self.was_standby or copying.info.server_version < PROMOTION_WAITS_SINCE:
            yield
            return
        pid = copying.info.backend_pid

        def watch(done: threading.Event) -> None:
            before = copied_bytes()
            while not done.wait(POLL_SECONDS) and not self._gave_way:
                now = copied_bytes()
                if now == before:
                    self._end_if_promoting(pid)
                before = now

        with run_alongside(watch, "base backup promotion"):
            yield

    def _end_if_promoting(self, pid: int) -> None:
        # This does without the metadata database, which may be unreachable during a failover.
        with (
            suppress(PgToolsError),
            logins.session(self._conninfo, self._logins.connect, DROP_SECONDS, self._folder) as conn,
        ):
            self._gave_way = bool(conn.execute(END_IF_PROMOTING, [pid, self.name]).fetchall())

    def after_checkpoint(self) -> None:
        """Call this once the backup's checkpoint has ended.

        A slot from before it also keeps the WAL since the previous one. If that would use much of
        max_slot_wal_keep_size, the slot is created only now. The backup then fails if yet another checkpoint
        has begun in between.
        """
        if self._slot_is_late:
            self.create_slot()

    def create_slot(self) -> None:
        try:
            self._command(partial(replication.create_slot, name=self._slot_name, temporary=True))
        except psycopg.errors.ConfigurationLimitExceeded:
            raise JobFailed(
                f"The server {self._server.name!r} has no free replication slot, and a base backup needs one "
                "while it runs. Drop an unused slot, or raise max_replication_slots and restart the server."
            ) from None

    def drop_slot(self) -> None:
        """Free the slot now, because the server does that only some time after the session is closed."""
        with suppress(psycopg.Error, OSError):
            self._command(partial(replication.drop_slot, name=self._slot_name), DROP_SECONDS)

    def has_main_slot(self) -> bool:
        """Return whether the server still keeps the WAL that follows the stored WAL.

        On PostgreSQL 14, a replication connection can only tell by occupying the slot, which the monitor may
        need just then. So SQL is used there, and without it the slot is assumed to exist.
        """
        name = self._server.slot_name
        if self._conn.info.server_version >= replication.READ_SLOT_SINCE:
            return bool(self._command(partial(replication.read_slot, name=name, assumed_lsn=1)))
        if self._has_sql:
            with suppress(LoginRefused, logins.SessionEnded), self._sql_session() as conn:
                state = slot.state(conn, name)
                return state is not None and not state.is_lost
        return True

    def geometry(self) -> Geometry:
        block, file = (
            self._command(partial(replication.show, setting=f"{of}_size")) for of in ("block", "segment")
        )
        return Geometry(int(block), int(file[:-2]) * UNITS[file[-2:]])

    def was_promoted(self) -> bool:
        if self._gave_way:
            return True
        with suppress(psycopg.Error, OSError):
            self._command(replication.identify_system)
        return self.was_standby and not self._conn.closed and not replication.is_standby(self._conn)

    def clock(self) -> datetime:
        """Return a time by the source's clock that no commit in its data files is later than.

        A standby's own clock is not used, because the standby may have lost its primary.
        """
        if not self.was_standby:
            return self._command(replication.server_clock)
        try:
            with self._sql_session() as conn:
                moment: datetime = conn.execute(CLOCK).fetchall()[0][0]
        except LoginRefused as error:
            raise JobFailed(
                f"A standby's base backup needs a database that admits the role. {error}"
            ) from error
        return moment

    @contextmanager
    def _replication_session(self, conninfo: Conninfo) -> Iterator[Session]:
        control = self._control
        conn = control.run_interruptibly(
            partial(replication.physical(conninfo).connect, self._folder, self.name)
        )
        with closing(conn), control.kill_on_stop(partial(disconnect_session, conn)):
            yield conn

    @contextmanager
    def _guard(self, kill: Callable[[], None]) -> Iterator[None]:
        """Call `kill` and set `failure` if the slot is lost or retains too much WAL inside the block."""

        def watch(done: threading.Event) -> None:
            while not done.wait(POLL_SECONDS):
                if problem := self._slot_problem():
                    self.failure = problem
                    kill()
                    self.drop_slot()  # The job's thread may be waiting for the storage.
                    return

        with run_alongside(watch, "base backup slot"):
            yield

    def _slot_problem(self) -> str:
        try:  # The server ends a session whose slot it invalidates.
            retained = self._command(replication.identify_system).flush_lsn - self._start_lsn
        except (psycopg.Error, OSError) as error:
            cause = first_line(error).rstrip(".")
            return (
                f"The base backup lost the temporary slot that keeps its WAL, because the slot's connection "
                f"ended ({cause}). The server's log says why. If it names max_slot_wal_keep_size, raise that "
                "setting."
            )
        if retained > (limit := self._server.max_retained_bytes):
            return (
                f"The base backup was stopped to protect the server's disk: it retained more than the limit "
                f"of {format_limit(limit)} of WAL, because no worker was streaming it or the replication "
                "slot was lost. Start a worker if none is running and try again, or raise the limit on "
                "retained WAL in the settings of point-in-time recovery."
            )
        return ""

    def _check_identifier(self, identifier: str) -> None:
        server = self._server
        if identifier != server.system_identifier:
            raise JobFailed(
                f"The connection of {server.name!r} now reaches another server: its system identifier is "
                f"{identifier}, not {server.system_identifier}. If the server was upgraded or recreated, "
                "disable point-in-time recovery and enable it again. Otherwise, correct the connection."
            )

    def _command[Result](self, run: Callable[[Session], Result], seconds: float = QUERY_SECONDS) -> Result:
        with self._lock, SessionDeadline(seconds) as deadline:
            deadline.watch(self._conn)
            return run(self._conn)

    @contextmanager
    def _sql_session(self) -> Iterator[Session]:
        control = self._control

        def connect(conninfo: Conninfo, folder: Path) -> Session:
            return control.run_interruptibly(partial(self._logins.connect, conninfo, folder))

        control.retry_on_outage(self._logins.load)
        try:
            with (
                logins.session(self._conninfo, connect, QUERY_SECONDS, self._folder) as conn,
                control.kill_on_stop(partial(disconnect_session, conn)),
            ):
                yield conn
        finally:
            control.retry_on_outage(self._logins.save)
