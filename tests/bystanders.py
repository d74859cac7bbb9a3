"""Judge what a job does to everything around it, with PostgreSQL's own programs and catalogs.

Whatever the application could do before must still work: inserts with default keys, its own ALTER TABLE, and
its own pg_dump. No session or replication slot may be left that pgbr does not show.
"""

from __future__ import annotations

import subprocess
import time
from collections.abc import Collection, Iterator, Sequence

import psycopg
from psycopg import sql

from jobs.models import PitrServer
from tests.setups.judges import Place

TABLES = """
    SELECT oid, oid::regclass AS name, relowner::regrole AS owner FROM pg_class
    WHERE oid >= 16384 AND relkind IN ('r', 'p') AND relpersistence <> 't' AND NOT relispartition
"""
# A change of type fails if a view or a stored row depends on the column, even if the type stays the same.
ALTERATIONS = f"""
    SELECT format('SET LOCAL ROLE %s; ALTER TABLE %s %s', owner, name, action) FROM ({TABLES}) t, LATERAL (
        SELECT 'ADD bystander int DEFAULT 1' UNION ALL
        SELECT format('ALTER %I TYPE %s', attname, format_type(atttypid, atttypmod))
        FROM pg_attribute WHERE attrelid = t.oid AND attnum > 0 AND NOT attisdropped) a (action)
"""
# One insert may hit a gap in the keys, so these statements fail if any later default key is taken.
KEY_CHECKS = f"""
    SELECT format('DO $$ BEGIN ASSERT nextval(%L) > (SELECT COALESCE(max(%I), 0) FROM %s); END $$',
        sequence, attname, name)
    FROM ({TABLES}) t JOIN pg_attribute ON attrelid = t.oid AND attnum > 0 AND NOT attisdropped,
        pg_get_serial_sequence(name::text, attname) sequence
    WHERE sequence IS NOT NULL
"""
SEQUENCES = "SELECT oid::regclass::text FROM pg_class WHERE relkind = 'S' AND relpersistence <> 't'"
OWNER = "SELECT pg_get_userbyid(datdba) FROM pg_database WHERE datname = current_database()"
LEFTOVERS = """
    SELECT concat('session ', application_name, ' is left in ', datname) FROM pg_stat_activity
    WHERE backend_type IN ('client backend', 'walsender') AND pid <> ALL (%s::int[] || pg_backend_pid())
    UNION ALL
    SELECT concat('slot ', slot_name, ' is left') FROM pg_replication_slots
    WHERE slot_name <> ALL (%s::name[])
"""


class Bystanders:
    """Records what works in a database now, and later lists what no longer does.

    `inserts` are the application's roles and statements. The dumps are those of the database's owner and of
    `reader`. Nothing that this class tries changes the database.
    """

    def __init__(
        self, place: Place, inserts: Sequence[tuple[str, str]], reader: str = "pg_read_all_data"
    ) -> None:
        self.place = place
        actions = [("insert", f'SET LOCAL ROLE "{role}"; {text}') for role, text in inserts]
        with place.connect() as session:
            for kind, query in (("key", KEY_CHECKS), ("alter", ALTERATIONS), ("dump", OWNER)):
                actions += [(kind, str(text)) for (text,) in session.execute(query.encode())]
        actions.append(("dump", reader))
        self.actions = [action for action, error in self._attempt(actions, 10).items() if not error]

    def faults(self, own_pids: Collection[int] = (), patience: float = 10) -> list[str]:
        """Return a line for each fault, starting with "session", "slot", "insert", "key", "alter" or "dump".

        `own_pids` are the test's sessions. `patience` is the longest wait for a lock or session, in seconds.
        """
        found = leftovers(self.place, own_pids, patience)
        for (kind, text), error in self._attempt(self.actions, patience).items():
            if error:
                found.append(f"{kind} fails: {text}: {error}")
        return found

    def _attempt(self, actions: Sequence[tuple[str, str]], patience: float) -> dict[tuple[str, str], str]:
        """Return the error of each action, or "" if it works."""
        errors, timeout = {}, round(patience * 1000)
        with self.place.connect() as session:
            session.execute(sql.SQL("SET lock_timeout = {}").format(timeout))
            positions = list(_positions(session))
            for kind, text in dict.fromkeys(actions):
                errors[kind, text] = self._dump(text, timeout) if kind == "dump" else _error(session, text)
                if kind in ("insert", "key"):  # A rollback does not move sequences back.
                    session.cursor().executemany("SELECT setval(%s, %s, %s)", positions)
        return errors

    def _dump(self, role: str, timeout: int) -> str:
        program, url = self.place.programs / "pg_dump", self.place.server.superuser_url(self.place.name)
        command = [str(program), f"--role={role}", f"--lock-wait-timeout={timeout}", url]
        done = subprocess.run(command, capture_output=True, timeout=120, check=False)
        return f"status {done.returncode}, {done.stderr.decode()}" if done.returncode else ""


def leftovers(place: Place, own_pids: Collection[int] = (), patience: float = 10) -> list[str]:
    """Return the sessions and unknown slots of a private server. A closed session takes a moment to end."""
    known = [list(own_pids), list(PitrServer.objects.values_list("slot_name", flat=True))]
    deadline = time.monotonic() + patience
    with place.connect() as session:
        while True:
            found = [str(line) for (line,) in session.execute(LEFTOVERS, known)]
            if not found or time.monotonic() > deadline:
                return found
            time.sleep(0.02)


def _positions(session: psycopg.Connection[tuple[object, ...]]) -> Iterator[tuple[object, ...]]:
    for (name,) in session.execute(SEQUENCES).fetchall():
        yield name, *session.execute(f"SELECT last_value, is_called FROM {name}".encode()).fetchall()[0]


def _error(session: psycopg.Connection[tuple[object, ...]], statements: str) -> str:
    try:
        with session.transaction(force_rollback=True):
            session.execute(statements.encode())
    except psycopg.Error as error:
        return repr(error)
    return ""
