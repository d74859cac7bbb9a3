"""Sending and receiving PostgreSQL notifications (NOTIFY and LISTEN).

Notifications only reduce latency. Payloads contain ids and never free text, because a payload over 8000 bytes
would abort the statement that sends it.
"""

from __future__ import annotations

import logging
import selectors
import threading
import time
from collections.abc import Callable
from typing import Any
from uuid import UUID

import psycopg
from django.conf import settings
from django.db import connection
from psycopg.conninfo import conninfo_to_dict

from jobs.metadata.connections import session_settings
from jobs.metadata.sql import execute
from jobs.queue import sql
from pgbr.database.base import BoundedConnection, is_read_only
from pgbr.util.backoff import backoff_delay

WAKE = "pgbr_jobs"  # payload: the queue's name
CANCEL = "pgbr_cancel"  # payload: the job's id
EVENTS = "pgbr_events"  # payload: {"queue", "event", "id", "user"}, and "unfinished" if true

PROBE_SECONDS = 10.0
# Connection parameters that the direct connection inherits. Without the timeouts, a probe of an unreachable
# server blocks until TCP gives up, which takes about 15 minutes.
INHERITED_PARAMETERS = (
    "connect_timeout", "keepalives_idle", "keepalives_interval", "keepalives_count", "tcp_user_timeout",
    "application_name",
)  # fmt: skip

log = logging.getLogger(__name__)


def wake(queue: str) -> None:
    """Wake the workers that serve `queue`."""
    execute(sql.NOTIFY, {"channel": WAKE, "payload": queue})


def send_cancel(job_id: UUID) -> None:
    """Notify the workers that cancellation of a job was requested."""
    execute(sql.NOTIFY, {"channel": CANCEL, "payload": str(job_id)})


def send_event(name: str, job_id: UUID) -> None:
    """Send a live update to the job's current owner when the transaction commits.

    `name` is "progress", "completed" or "failed".
    """
    execute(sql.NOTIFY_OWNER, {"channel": EVENTS, "event": name, "id": job_id})


def _connect() -> BoundedConnection:
    parameters = connection.get_connection_params()
    if settings.DATABASE_DIRECT_URL:
        inherited = {name: parameters[name] for name in INHERITED_PARAMETERS if name in parameters}
        direct: dict[str, Any] = conninfo_to_dict(settings.DATABASE_DIRECT_URL)
        return BoundedConnection.connect(**(inherited | direct), autocommit=True)
    django_only = {"cursor_factory", "context", "server_side_binding"}
    options = {key: value for key, value in parameters.items() if key not in django_only}
    return BoundedConnection.connect(**options, autocommit=True)


def _require_primary(session: BoundedConnection) -> None:
    """Raise `psycopg.Error` if the server is a standby or read-only.

    A former primary keeps the session open but sends no notifications.
    """
    if is_read_only(session):
        raise psycopg.OperationalError("the metadata database is a standby or is read-only")


class Listener:
    """A dedicated LISTEN connection in its own thread, so that its owner never waits for it.

    The thread starts at the first `poll`, and calls `wake` whenever `poll` has something to return. A probe
    every 10 s detects a broken or silent connection or a read-only server, and the listener reconnects with
    backoff. After each new connection, `poll` reports that notifications may have been missed.
    """

    def __init__(self, *channels: str, wake: Callable[[], None] = lambda: None) -> None:
        self._channels = channels
        self._wake = wake
        self._lock = threading.Lock()
        self._connection: BoundedConnection | None = None
        self._arrived: list[tuple[str, str]] = []
        self._missed = False
        self._failures = 0
        self._closed = threading.Event()
        self._thread = threading.Thread(target=self._run, name="listener", daemon=True)

    def poll(self) -> tuple[list[tuple[str, str]], bool]:
        """Return the received (channel, payload) pairs, and whether any may have been missed."""
        if self._thread.ident is None:
            self._thread.start()
        with self._lock:
            arrived, self._arrived = self._arrived, []
            missed, self._missed = self._missed, False
        return arrived, missed

    def close(self) -> None:
        """Stop listening, without waiting for the thread."""
        # Imported late, because commands import this module only to send notifications.
        from pgbr.postgres.client.connection.deadline import disconnect_session

        with self._lock:
            self._closed.set()
            if self._connection is not None:
                disconnect_session(self._connection)

    def _run(self) -> None:
        while not self._closed.is_set():
            try:
                self._connection = _connect()
                self._listen(self._connection)
            except Exception as error:  # noqa: BLE001  # Nothing would restart this thread.
                if self._failures == 0 and not self._closed.is_set():
                    reason = str(error).strip()
                    log.warning("lost the LISTEN connection, polling until it is back: %s", reason)
            with self._lock:
                if self._connection is not None:
                    self._connection.close()
                    self._connection = None
            self._failures += 1
            self._closed.wait(backoff_delay(self._failures))

    def _listen(self, session: BoundedConnection) -> None:
        """Collect the session's notifications until it fails or the listener is closed."""
        session.execute(session_settings(session.info.server_version).encode())
        _require_primary(session)
        for channel in self._channels:
            session.execute(f'LISTEN "{channel}"'.encode())
        self._failures = 0
        self._deliver([], missed=True)
        next_probe = time.monotonic() + PROBE_SECONDS
        with selectors.DefaultSelector() as selector:
            selector.register(session, selectors.EVENT_READ)
            while not self._closed.is_set():
                if arrived := [(note.channel, note.payload) for note in session.notifies(timeout=0)]:
                    self._deliver(arrived)
                if time.monotonic() < next_probe:
                    selector.select(next_probe - time.monotonic())
                else:
                    _require_primary(session)
                    next_probe = time.monotonic() + PROBE_SECONDS

    def _deliver(self, arrived: list[tuple[str, str]], *, missed: bool = False) -> None:
        with self._lock:
            self._arrived += arrived
            self._missed |= missed
        self._wake()
