"""TimescaleDB's restore protocol, and the background workers that a restore or a rename stops.

The dump is loaded through one session, and only that session has timescaledb.restoring on. In any other, the
setting would make inserts bypass the chunks, and it must not outlast a worker that is killed.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

import psycopg

from jobs.restore.extensions.usage import Extension
from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from jobs.runtime.steps_left import StepLeft
from jobs.target.lock import TargetLock
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import PgToolsError

TIMESCALEDB = Extension("timescaledb", "_timescaledb_catalog", "hypertable")
CREATION, LOADING = TIMESCALEDB.creation, TIMESCALEDB.loading
NAMES_VERSION = re.compile(rb"\bVERSION\b", re.IGNORECASE)
# A function's message may quote a row, and is hidden. This one has only the version that the user needs.
VERSION_MISMATCH = re.compile(r'catalog version mismatch, expected "[\w.-]+" seen "[\w.-]+"')

# The preloaded library defines this setting, and every role may read it.
IS_PRELOADED = "SELECT pg_catalog.current_setting('timescaledb.max_background_workers', true) IS NOT NULL"
# The schemas of these functions vary, and a function of the same name outside the extension must not run.
CALL = """
FOR routine IN
    SELECT p.oid::pg_catalog.regproc FROM pg_catalog.pg_extension e
    JOIN pg_catalog.pg_depend d ON (d.refclassid, d.refobjid, d.deptype) = (e.tableoid, e.oid, 'e')
    JOIN pg_catalog.pg_proc p ON (p.tableoid, p.oid) = (d.classid, d.objid)
    WHERE e.extname = 'timescaledb' AND p.proname = '{}' ORDER BY p.oid LIMIT 1
LOOP EXECUTE pg_catalog.format('SELECT %s()', routine); END LOOP;
"""
RESET_RESTORING = """
IF EXISTS (
    SELECT FROM pg_catalog.pg_db_role_setting s, pg_catalog.pg_database d, pg_catalog.unnest(s.setconfig) c
    WHERE s.setdatabase = d.oid AND d.datname = pg_catalog.current_database() AND s.setrole = 0
    AND pg_catalog.starts_with(c, 'timescaledb.restoring=')
) THEN
    EXECUTE pg_catalog.format('ALTER DATABASE %I RESET timescaledb.restoring', pg_catalog.current_database());
END IF;
"""


def _block(*steps: str) -> bytes:
    return f"DO $$ DECLARE routine pg_catalog.regproc; BEGIN {''.join(steps)} END $$".encode()


PRE_RESTORE = _block(CALL.format("timescaledb_pre_restore"), RESET_RESTORING)
# The workers stay stopped until the job ends. A retention policy could drop chunks before they are verified.
POST_RESTORE = _block(CALL.format("timescaledb_post_restore"), CALL.format("stop_background_workers"))
START_WORKERS = _block(CALL.format("start_background_workers"))

SAME_VERSION = (
    "Create a database, run CREATE EXTENSION timescaledb VERSION '...' in it with the source's version, and "
    "restore into it with `--mode empty`."
)
PRIVILEGE_ADVICE = "Connect as a superuser, or as the administrative role of a TimescaleDB service."


@dataclass(frozen=True)
class TimescalePlan:
    """`version` is the one to create, or "" for the default. `installed` means that it is already there."""

    version: str = ""
    installed: bool = False


class TimescaleScript:
    """Follows the protocol in the session that loads a script, from where the script needs it."""

    def __init__(self, plan: TimescalePlan, session: Session) -> None:
        self._plan, self._session = plan, session
        self._due = plan.installed
        self.started = False

    def before_statement(self, text: bytes) -> bytes:
        """Run timescaledb_pre_restore() once the extension exists, and return the statement to send."""
        if self._due or (not self.started and LOADING.match(text)):
            self._due, self.started = False, True
            self._run(PRE_RESTORE, "timescaledb_pre_restore()")
        if creation := CREATION.match(text):
            self._due = True
            if self._plan.version and not NAMES_VERSION.search(creation[0]):
                return b"%b VERSION '%b'%b" % (
                    creation[0],
                    self._plan.version.encode(),
                    text[creation.end() :],
                )
        return text

    def before_commit(self) -> None:
        if self.started:
            self._session.execute("RESET SESSION AUTHORIZATION; RESET ROLE")
            self._run(POST_RESTORE, "timescaledb_post_restore()")

    def _run(self, block: bytes, label: str) -> None:
        try:
            self._session.execute(block)
        except psycopg.errors.InsufficientPrivilege as error:
            reason = f"{first_line(error)}. {PRIVILEGE_ADVICE}"
        except psycopg.errors.RaiseException as error:  # The only one is about the catalog's version.
            mismatch = VERSION_MISMATCH.fullmatch(error.diag.message_primary or "")
            reason = f"{mismatch[0] if mismatch else first_line(error)}. {SAME_VERSION}"
        else:
            return
        raise JobFailed(f"{label} failed: {reason}")  # A chained error would add general advice.


def forget_restoring(lock: TargetLock, name: str) -> None:
    """Remove timescaledb.restoring from a restored database, in case its source had that setting."""
    with lock.open_session(name) as session:
        session.execute("SET default_transaction_read_only = off")
        session.execute(_block(RESET_RESTORING))


def start_workers(lock: TargetLock, *, interrupted: bool = False) -> list[str]:
    """Start TimescaleDB's background workers in the target, if it has any. Return warnings.

    They do not return by themselves after a restore or a rename. If a load into the target was `interrupted`,
    also run the timescaledb_post_restore() that it missed.
    """
    try:
        if lock.any_session.execute(IS_PRELOADED).fetchone() != (True,) or not lock.has_database(lock.name):
            return []
    except psycopg.Error, JobFailed:  # The job reports the lost connection.
        return []
    try:
        with lock.open_session(lock.name) as session:
            try:
                if interrupted:
                    session.execute(POST_RESTORE)
            finally:
                session.execute(START_WORKERS)
    except (psycopg.Error, PgToolsError) as error:
        reason = first_line(error).rstrip(".")
        return [
            StepLeft(
                f'The background jobs of TimescaleDB may be stopped in "{lock.name}": {reason}. '
                "To start them, have a PostgreSQL superuser run there: SELECT timescaledb_post_restore();"
            )
        ]
    return []
