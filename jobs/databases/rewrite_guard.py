"""Protection against a dump that silently lacks the rows of a table.

pg_dump takes its snapshot first and its locks afterwards. A table that is truncated and reloaded, rewritten
by ALTER TABLE, or replaced in between looks empty to that snapshot, and pg_dump still succeeds. Locking the
tables for pg_dump would deadlock with any statement that queues behind those locks. The guard therefore
compares the tables' files from before the snapshot with those after the locks, and restarts the dump if they
differ. It also restarts a dump whose command line lacks a partition that was created in the meantime.
"""

from __future__ import annotations

import logging
import select
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import IO

import psycopg

from jobs.databases.source import SourceConnection, SourceDatabase
from jobs.runtime.control import JobControl
from jobs.runtime.errors import masked_reason
from pgbr.postgres.client.connection.deadline import SessionDeadline
from pgbr.postgres.client.errors import PgToolsError
from pgbr.postgres.client.programs.process import ToolProcess
from pgbr.postgres.dump.children import find_children
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.table_files import TableState, read_table_files, rewritten_tables

AFTER_LOCKS = "reading user-defined functions"  # pg_dump's first step after it has locked the tables
POLL_SECONDS = 0.01
READ_SECONDS = 60.0
MAX_RESTARTS = 4

log = logging.getLogger(__name__)


class RestartDump(Exception):
    """The running pg_dump must be stopped and started again. None of its output has been read."""


@dataclass
class RewriteGuard:
    """The check of one dump across its restarts. `suspects` names the tables that changed in the last.

    Run each attempt with `flags`, whose children a restart updates.
    Clear `may_connect` if the guard's connection could take the slot that a worker of pg_dump needs.
    Clear `has_other_users` for a server on which nothing can change.
    """

    source: SourceDatabase
    flags: DumpFlags
    folder: Path
    application_name: str
    control: JobControl
    suspects: list[str] = field(default_factory=list)
    may_connect: bool = True
    has_other_users: bool = True

    def __post_init__(self) -> None:
        self._before = self.source.files
        self._restarts = 0

    def check(
        self,
        child: ToolProcess,
        output: IO[bytes] | None,
        read_state: Callable[[], TableState | None] | None = None,
    ) -> None:
        """Wait until pg_dump holds its locks, and raise `RestartDump` if a table changed before that.

        `output` is pg_dump's unread output, if it is streamed. `read_state` can save a connection.
        """
        while AFTER_LOCKS not in child.log and child.returncode is None:
            if select.select([output] if output else [], [], [], POLL_SECONDS)[0]:
                break
        children = self.flags.children
        if child.returncode and not children.tables:  # pg_dump fails if one of these was dropped.
            return
        after = read_state() if read_state else None  # Its session waits for this call.
        if not (self.has_other_users and (self._before or self.flags.has_table_patterns)):
            return
        if (after := after or self._read_state()) is None:
            self.suspects = []
            return
        changed = rewritten_tables(self._before, after.files)
        changed += sorted({one.name for one in children.all ^ after.children.all} - set(changed))
        if changed and self._restarts < MAX_RESTARTS:
            log.info("%s: restarting the dump, because %s changed", self.application_name, changed[0])
            child.kill()
            self._restarts += 1
            latest = self._read_state() or after
            self._before, self.flags = latest.files, replace(self.flags, children=latest.children)
            raise RestartDump
        self.suspects = changed

    def problems(self) -> list[str]:
        """Return a sentence about the tables whose rows may be missing, if there are any."""
        if not self.suspects:
            return []
        first, *others = self.suspects
        tables = f"Table {first} and {len(others)} more" if others else f"Table {first}"
        return [
            f"{tables} may be empty in the dump: a statement such as TRUNCATE, ALTER TABLE or VACUUM FULL "
            f"ran while pg_dump was starting, on all {MAX_RESTARTS + 1} attempts. Try again when no such "
            "statement runs, or exclude the rows with `--exclude-table-data`."
        ]

    def _read_state(self) -> TableState | None:
        """Read the tables' state over a new connection. Return None if the server refuses it."""
        if not self.may_connect:
            log.warning("%s: no check for rewritten tables: no connection is free", self.application_name)
            return None
        conninfo = self.source.conninfo

        def read() -> TableState:
            with (
                SessionDeadline(READ_SECONDS) as limit,
                SourceConnection(conninfo, self.folder, self.application_name).take(limit) as session,
            ):
                flags = replace(self.flags, children=find_children(session, self.flags))
                return TableState(read_table_files(session, flags), flags.children)

        try:
            return self.control.run_interruptibly(read)
        except (PgToolsError, psycopg.Error) as error:
            reason = masked_reason(error, conninfo.secrets)
            log.warning("%s: no check for rewritten tables: %s", self.application_name, reason)
            return None
