"""PostgreSQL faults: shutdowns, crashes, terminated sessions, read-only mode and table locks.

They affect both the metadata database and the users' servers.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import ExitStack, suppress
from functools import partial
from random import Random
from typing import Any, LiteralString

import psycopg
from psycopg import sql

from pgbr.embedded import server as embedded
from tests.chaos.faults.trouble import Fault, FaultCoordinator, FaultNotApplicable
from tests.chaos.servers import Server, direct
from tests.environment import HOME
from tests.workers import crash_server

METADATA_LABEL = "pgbr's database"
METADATA = {METADATA_LABEL: "metadata"}
ENDED: LiteralString = """
SELECT count(*) FILTER (WHERE pg_terminate_backend(pid)) FROM pg_stat_activity
WHERE application_name LIKE %s AND pid <> pg_backend_pid() AND random() < %s
"""
TABLES = "SELECT schemaname, tablename FROM pg_tables WHERE schemaname !~ '^(pg_|information_schema$)'"
WAITING = """
SELECT 1 FROM pg_stat_activity
WHERE application_name LIKE 'pgbr/%%' AND pg_blocking_pids(pid) && %s::int[]
"""
LOCK_PATIENCE = 30.0


class Databases:
    """The PostgreSQL faults. `sources` and `targets` are lists of (server, database name)."""

    def __init__(
        self,
        troubles: FaultCoordinator,
        servers: list[Server],
        sources: list[tuple[Server, str]],
        targets: list[tuple[Server, str]],
    ) -> None:
        self._troubles = troubles
        self._servers = {server.name: server for server in servers}
        self._sources, self._targets = sources, targets

    def faults(self) -> dict[str, tuple[float, Fault]]:
        return {
            "database_stop_fast": (1.0, partial(self.stop, self._stop_fast)),
            "database_stop_immediate": (1.0, partial(self.stop, self._stop_immediate)),
            "database_end_sessions": (3.0, self.end_sessions),
            "database_read_only": (1.5, self.read_only),
            "server_restart": (1.0, self.restart_server),
            "server_end_sessions": (3.0, self.end_server_sessions),
            "server_lock_source": (1.5, partial(self.lock, self._sources)),
            "server_lock_target": (1.5, partial(self.lock, self._targets)),
        }

    def heal(self) -> None:
        embedded.ensure(HOME)
        self._set_read_only("off")
        for server in self._servers.values():
            server.itself.start()

    # The metadata database -----------------------------------------------------------------------

    def stop(self, end: Callable[[], None], dice: Random) -> str:
        with self._troubles.alone(METADATA, dice):
            end()
            seconds = dice.uniform(0.2, 6)
            self._troubles.last(seconds)
            embedded.ensure(HOME)
            return f"bit {METADATA_LABEL}: down for {seconds:.1f} s"

    def end_sessions(self, dice: Random) -> str:
        with self._troubles.alone(METADATA, dice), direct() as session:
            return _ended(session, METADATA_LABEL, "pgbr", dice.choice([0.3, 1.0]))

    def read_only(self, dice: Random) -> str:
        """Simulate a failover by making new sessions read-only for a while."""
        with self._troubles.alone(METADATA, dice):
            before = _refused_writes()
            self._set_read_only("on")
            self._end_all()
            self._troubles.last(dice.uniform(1, 7))
            self._set_read_only("off")
            self._end_all()
            if not (refused := _refused_writes() - before):
                raise FaultNotApplicable("nobody wrote")
            return f"bit {METADATA_LABEL}: {refused} writes refused"

    def _end_all(self) -> None:
        with direct() as session, suppress(FaultNotApplicable):
            _ended(session, METADATA_LABEL, "pgbr", 1.0)

    def _set_read_only(self, value: str) -> None:
        with direct() as session:
            statement = sql.SQL("ALTER DATABASE {} SET default_transaction_read_only = {}")
            session.execute(statement.format(sql.Identifier(session.info.dbname), sql.SQL(value)))

    def _stop_fast(self) -> None:
        embedded.stop(HOME)

    def _stop_immediate(self) -> None:
        crash_server(HOME)

    # The users' servers --------------------------------------------------------------------------

    def restart_server(self, dice: Random) -> str:
        with self._troubles.alone(self._servers, dice) as (name, server):
            mode = dice.choice(["fast", "immediate"])
            server.itself.stop(mode)
            self._troubles.last(dice.uniform(0, 4))
            server.itself.start()
            return f"bit {name}: stopped {mode} and started again"

    def end_server_sessions(self, dice: Random) -> str:
        told = list[str]()
        share = dice.choice([0.3, 1.0])

        def one_ended() -> bool:
            with suppress(FaultNotApplicable), server.session() as session:
                told.append(_ended(session, name, "pgbr/%", share))
            return bool(told)

        with self._troubles.alone(self._servers, dice) as (name, server):
            if not self._troubles.wait_for(one_ended):
                raise FaultNotApplicable(f"no session at {name}")
            return told[0]

    def lock(self, databases: list[tuple[Server, str]], dice: Random) -> str:
        """Lock one table in each of the databases on one server until a job has waited for a while."""
        servers = {f"locks at {name}": ("locks", server) for name, server in self._servers.items()}
        with self._troubles.alone(servers, dice) as (_, (_, server)), ExitStack() as stack:
            beside = stack.enter_context(server.session())
            held = dict[int, str]()
            for at, name in databases:
                if at is server:
                    with suppress(psycopg.Error):  # The database is being replaced or written to.
                        held |= _locked(stack.enter_context(server.session(name)), stack, dice)
            if not self._troubles.wait_for(lambda: _waits(beside, held), LOCK_PATIENCE):
                raise FaultNotApplicable(f"nobody wanted {held}")
            self._troubles.last(dice.uniform(0.5, 6))
            return f"bit {server.name}: a job waited for one of {', '.join(held.values())}"


def _locked(session: psycopg.Connection[Any], stack: ExitStack, dice: Random) -> dict[int, str]:
    """Lock a random table and return {backend pid: table name}, or {} if there are no tables."""
    tables = [sql.Identifier(*row) for row in session.execute(TABLES).fetchall()]
    if not tables:
        return {}
    table = dice.choice(tables)
    stack.enter_context(session.transaction())
    session.execute("SET LOCAL lock_timeout = '2s'")
    session.execute(sql.SQL("LOCK TABLE {} IN ACCESS EXCLUSIVE MODE").format(table))
    return {session.info.backend_pid: f"{session.info.dbname}.{table.as_string(session)}"}


def _waits(session: psycopg.Connection[Any], held: dict[int, str]) -> bool:
    return session.execute(WAITING, [list(held)]).fetchone() is not None


def _ended(session: psycopg.Connection[Any], where: str, whose: str, share: float) -> str:
    (count,) = session.execute(ENDED, [whose, share]).fetchone() or (0,)
    if not count:
        raise FaultNotApplicable(f"no session at {where}")
    return f"bit {where}: {count} sessions ended"


def _refused_writes() -> int:
    """Return how many read-only errors (SQLSTATE 25006) the metadata server has logged."""
    logs = (HOME / "embedded").rglob("*.log")
    return sum(path.read_text(errors="replace").count("in a read-only transaction") for path in logs)
