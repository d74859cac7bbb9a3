"""Short sessions for work that concerns a whole server, and the choice of the database that they enter.

Any database may be dropped or closed to the role, and the server logs every refused login. pgbr therefore
remembers where it was admitted and where it was refused, in the server's row.
"""

from __future__ import annotations

import hashlib
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, nullcontext
from pathlib import Path
from typing import TypedDict

import psycopg
from django.db import transaction

from jobs.models.pitr import CatalogNames, PitrServer
from jobs.runtime import scratch
from jobs.runtime.errors import masked_reason
from pgbr.postgres.client.connection.conninfo import CONNECT_SECONDS, Conninfo
from pgbr.postgres.client.connection.deadline import SessionDeadline
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.connection.settings import pin_settings
from pgbr.postgres.client.errors import ConnectionFailed, LoginRefused, QueryFailed
from pgbr.postgres.wal.replication import is_physical, physical

APPLICATION_NAME = "pgbr"
SESSION_SECONDS = 30.0
MAINTENANCE, TEMPLATE = "postgres", "template1"
MAX_OTHERS = 5
# While no database admits the role, the usual one is tried again after a delay that doubles.
FIRST_RETRY_SECONDS, LAST_RETRY_SECONDS = 15, 900
OTHER_RETRY_SECONDS = 86400
# The server also loads its configuration just before it starts.
SINCE_RELOAD = """
SELECT extract(epoch FROM clock_timestamp() - pg_conf_load_time())::float8
WHERE pg_conf_load_time() > pg_postmaster_start_time()
"""


class Refusal(TypedDict):
    """`at` is the last attempt in seconds since the epoch, and `url` tells when the URL has changed since."""

    rule: str
    count: int
    at: float
    url: str


class SessionEnded(QueryFailed):
    """The server ended a session, as it does when the session's database is replaced or dropped by force."""


class Logins:
    """The results of a role's logins on one server. Only `load` and `save` use the metadata database."""

    def __init__(self, server: PitrServer | None = None) -> None:
        self._server = server
        self._remembered = server.session_database if server else ""
        self._refusals: dict[str, Refusal] = dict(server.refused_databases) if server else {}
        self._others: list[str] = []
        self._url = _url_digest(server)
        self._chosen = ""
        self._changes: dict[str, Refusal | None] = {}

    def load(self) -> None:
        """Learn what other threads and workers have saved."""
        if self._server is None:
            return
        self.save()
        server = PitrServer.objects.select_related("database").filter(pk=self._server.pk).first()
        if server is None:
            return
        self._remembered, self._refusals = server.session_database, dict(server.refused_databases)
        self._url = _url_digest(server)
        entered = CatalogNames.objects.filter(server=server).exclude(read_at=None).order_by("database_oid")
        self._others = list(entered.values_list("database_name", flat=True)[:MAX_OTHERS])

    def save(self) -> None:
        if self._server is None or not (self._chosen or self._changes):
            return
        row = PitrServer.objects.filter(pk=self._server.pk)
        with transaction.atomic():
            stored = row.select_for_update(no_key=True).values_list("refused_databases", flat=True).first()
            refusals = {name: one for name, one in ((stored or {}) | self._changes).items() if one}
            row.update(
                refused_databases=refusals, **{"session_database": self._chosen} if self._chosen else {}
            )
        self._chosen, self._changes = "", {}

    def enter[Result](self, conninfo: Conninfo, attempt: Callable[[Conninfo], Result]) -> Result:
        """Call `attempt` for one database after another, until one does not raise `LoginRefused`.

        The URL's database comes before "postgres", because it is known to have admitted the role.
        """
        first: LoginRefused | None = None
        for name in self._candidates(conninfo.dbname):
            try:
                result = attempt(conninfo.replace_database(name))
            except LoginRefused as error:
                if first is None and not error.concerns_database:
                    raise
                first = first or error
                self.refused(name, error)
            else:
                self.admitted(name)
                self._remember(name)
                return result
        raise first or LoginRefused(f'No database on {conninfo.host_label} admits "{conninfo.user}".')

    def connect(self, conninfo: Conninfo, folder: Path, application_name: str = APPLICATION_NAME) -> Session:
        """Open a session in any database, or raise `ConnectionFailed`. Call `prepare` next."""
        return self.enter(conninfo, lambda each: each.connect(folder, application_name))

    def admitted(self, name: str) -> None:
        """Record a login. "postgres" is preferred from then on, because it is rarely dropped or replaced."""
        if self._refusals.pop(name, None):
            self._changes[name] = None
        if name == MAINTENANCE or self._remembered == TEMPLATE:
            self._remember(name)

    def refused(self, name: str, error: LoginRefused) -> None:
        count = earlier["count"] if (earlier := self._refusal(name)) else 0
        refusal = Refusal(rule=error.rule, count=count + 1, at=time.time(), url=self._url)
        self._refusals[name] = self._changes[name] = refusal

    def is_closed(self, name: str) -> bool:
        """Return whether the server's rules for logins are known to keep the role out of a database."""
        refusal = self._refusal(name)
        return refusal is not None and refusal["rule"] != "" and not self._is_due(name, is_usual=False)

    def notice_reload(self, conn: Session) -> None:
        """Forget the refusals from before the server last reloaded pg_hba.conf."""
        if any(one["rule"] for one in self._refusals.values()) and (
            row := conn.execute(SINCE_RELOAD).fetchone()
        ):
            for name, refusal in list(self._refusals.items()):
                if refusal["rule"] and refusal["at"] < time.time() - row[0]:
                    del self._refusals[name]
                    self._changes[name] = None

    def _candidates(self, registered: str) -> list[str]:
        usual = (self._remembered, registered)
        names = dict.fromkeys(filter(None, (*usual, MAINTENANCE, *self._others, TEMPLATE)))
        return [name for name in names if self._is_due(name, is_usual=name in usual)]

    def _is_due(self, name: str, *, is_usual: bool) -> bool:
        if (refusal := self._refusal(name)) is None:
            return True
        waited = time.time() - refusal["at"]
        if is_usual:
            return waited > min(FIRST_RETRY_SECONDS << min(refusal["count"] - 1, 10), LAST_RETRY_SECONDS)
        return refusal["rule"] != LoginRefused.HBA and waited > OTHER_RETRY_SECONDS

    def _refusal(self, name: str) -> Refusal | None:
        refusal = self._refusals.get(name)
        return refusal if refusal and refusal["url"] == self._url else None

    def _remember(self, name: str) -> None:
        if name != self._remembered:
            self._remembered = self._chosen = name


def _url_digest(server: PitrServer | None) -> str:
    """Return a value that changes with the URL. It is taken from the ciphertext, so it reveals nothing."""
    sealed = server.database.sealed_url if server and server.database else ""
    return hashlib.sha256(str(sealed).encode()).hexdigest()[:12]


def prepare(conn: Session, seconds: float) -> None:
    """Pin a session's settings. If this process freezes, the server ends the session after `seconds`.

    REPLICATION is an attribute of the role that logs in, so a default role is not assumed.
    """
    pin_settings(conn, role="none", idle_session_timeout=f"{seconds * 1000:.0f}")


def connect_physical(conninfo: Conninfo, folder: Path) -> Session:
    return physical(conninfo).connect(folder, APPLICATION_NAME)


def connect_anyhow(logins: Logins, conninfo: Conninfo, folder: Path) -> Session:
    """Open a session in any database. If all refuse, open a replication connection, which runs no SQL."""
    try:
        return logins.connect(conninfo, folder)
    except LoginRefused:
        return connect_physical(conninfo, folder)


@contextmanager
def session(
    conninfo: Conninfo,
    connect: Callable[[Conninfo, Path], Session],
    seconds: float = SESSION_SECONDS,
    kept: Path | None = None,
) -> Iterator[Session]:
    """Yield a prepared connection from `connect` that is cut off after `seconds`.

    All failures, including those of the block's queries, are raised as `PgToolsError` without secrets.
    `kept` is a temporary directory to use instead of a new one, so that sessions share its SSH tunnel.
    """
    with SessionDeadline(seconds) as limit:
        try:
            with (
                nullcontext(kept) if kept else scratch.make_temporary_directory("session") as folder,
                connect(conninfo.with_connect_timeout(CONNECT_SECONDS // 2), folder) as conn,
            ):
                limit.watch(conn)
                if not is_physical(conn):
                    prepare(conn, seconds)
                yield conn
                return
        except psycopg.Error as error:
            reason = limit.reason or masked_reason(error, conninfo.secrets)
            was_ended = not limit.reason and isinstance(error, psycopg.OperationalError) and conn.broken
        except OSError as error:
            raise ConnectionFailed(scratch.error_message(error)) from error
    raise (SessionEnded if was_ended else QueryFailed)(f"A query on {conninfo.host_label} failed: {reason}")


@contextmanager
def server_session(server: PitrServer, conninfo: Conninfo) -> Iterator[Session]:
    """Yield a `session` from `connect_anyhow`, and save what it has learned about the logins."""
    logins = Logins(server)
    logins.load()
    try:
        with session(conninfo, lambda each, folder: connect_anyhow(logins, each, folder)) as conn:
            yield conn
    finally:
        logins.save()
