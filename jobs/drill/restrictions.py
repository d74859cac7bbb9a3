"""Prepare a drill's temporary server, and limit its disk usage.

A dump can execute arbitrary code as the role that loads it, and its source may be untrusted. It is therefore
loaded by a role that may only create databases. A superuser would have access to this host's operating system
account, and through it to keys and backups. Extensions that require a superuser are created in advance, from
a list of safe ones.
"""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from jobs.drill import extensions, locales, stand_ins
from jobs.drill.extensions import NeededExtensions
from jobs.drill.failures import DrillInconclusive
from jobs.drill.locales import NeededLocales
from jobs.runtime.drill_server import DrillServer
from jobs.runtime.scratch import RESERVE_BYTES, free_bytes, limit_note
from jobs.target.create import DatabaseProperties
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.server_errors import facts_of, quoted_names
from pgbr.postgres.servers.locales import advice as locale_advice
from pgbr.util.disk import used_bytes
from pgbr.util.text import format_bytes, format_limit
from pgbr.util.threads import run_alongside

TEMPLATE_OBJECTS = """
SELECT 'schema', nspname::text FROM pg_catalog.pg_namespace
WHERE NOT pg_catalog.starts_with(nspname, 'pg_') AND nspname <> 'information_schema'
UNION ALL SELECT 'extension', extname::text FROM pg_catalog.pg_extension WHERE extname <> 'plpgsql'
"""
DUPLICATE_SCHEMA = "42P06"
SCHEMA_EXISTS = re.compile(r'^SCHEMA .*: (schema ".*" already exists)')

UNSAFE_ADVICE = (
    "A temporary server does not allow this extension. To test it, run the drill with `--at` on a server "
    "where the role can create it."
)

POLL_SECONDS = 2.0
DISK_ADVICE = "Increase DRILL_MAX_BYTES or free up disk space."


@dataclass(frozen=True)
class Sandbox:
    """The server and role that a drill restores with. Only `login` is set for a server that the user chose.

    - `properties`: None to use the source's encoding and locale.
    - `locale_gap`: a warning if the database gets another locale than the source.
    - `collation_gaps`: a sentence for each locale that the server lacks for the backup's collations.
    - `missing_extensions`: the advice for each extension that the drill cannot create.
    - `outdated_extensions`: the same for each "name version" that is newer than the server's.
    - `prepared`: the kinds and names of the schemas and extensions that a new database already has.
    """

    login: Conninfo
    temporary: bool = False
    properties: DatabaseProperties | None = None
    locale_gap: str = ""
    collation_gaps: tuple[str, ...] = ()
    missing_extensions: Mapping[str, str] = field(default_factory=dict)
    outdated_extensions: Mapping[str, str] = field(default_factory=dict)
    prepared: frozenset[tuple[str, str]] = frozenset()

    def is_harmless(self, error: str) -> bool:
        """Return whether a statement only failed to create a schema that was prepared for an extension."""
        facts = facts_of(error)
        message = ""
        if facts.sqlstate == DUPLICATE_SCHEMA:
            message = facts.message
        elif found := SCHEMA_EXISTS.match(error):
            message = found[1]
        return any(("schema", name) in self.prepared for name in quoted_names(message))


def prepare_sandbox(
    server: DrillServer,
    roles: Iterable[str],
    public_owner: str,
    needed_extensions: NeededExtensions,
    needed_locales: NeededLocales,
    folder: Path,
) -> Sandbox:
    """Create the loading role and the stand-ins, and prepare the template of the drill's database.

    The superuser does not connect again afterwards. Raises `ConnectionFailed` or `psycopg.Error`.
    """
    superuser, advice = server.superuser, server.programs.advice
    with superuser.connect(folder, "pgbr drill") as session:
        login = stand_ins.create_loader(session, superuser)
        created = stand_ins.create_stand_ins(session, roles, login.user)
        properties, locale_gap = locales.supported_properties(session, needed_locales.properties)
        session.execute("ALTER DATABASE template0 ALLOW_CONNECTIONS true")
    with superuser.replace_database("template0").connect(folder, "pgbr drill") as session:
        locales.import_collations(session, needed_locales.imported)
        missing = extensions.create_extensions(session, needed_extensions, login.user)
        outdated = extensions.outdated_extensions(session, needed_extensions)
        prepared = frozenset((str(kind), str(name)) for kind, name in session.execute(TEMPLATE_OBJECTS))
        schemas = [name for kind, name in prepared if kind == "schema"]
        if public_owner not in created:
            public_owner = ""
        stand_ins.open_schemas(session, schemas, login.user, public_owner)
    return Sandbox(
        login,
        temporary=True,
        properties=properties,
        locale_gap=locale_gap,
        collation_gaps=_describe_collation_gaps(server, needed_locales),
        missing_extensions=_advise_on_missing(missing, advice),
        outdated_extensions={f"{name} {version}": advice(name) for name, version in outdated.items()},
        prepared=prepared,
    )


def _describe_collation_gaps(server: DrillServer, needed: NeededLocales) -> tuple[str, ...]:
    """Return a sentence for each locale that the server lacks for the backup's collations."""
    lacking = server.missing_locales.intersection(needed.of_collations)
    return tuple(
        f"The temporary server lacks the locale {name} of a collation. {locale_advice(name)}"
        for name in sorted(lacking)
    )


def _advise_on_missing(missing: Mapping[str, bool], install_advice: Callable[[str], str]) -> dict[str, str]:
    """Return the advice for each extension that `create_extensions` reported as missing."""
    advice: dict[str, str] = {}
    for name, is_unsafe in missing.items():
        advice[name] = UNSAFE_ADVICE if is_unsafe else install_advice(name)
    return advice


def require_disk_space(folder: Path, needed: int, max_bytes: int) -> None:
    """Raise `DrillInconclusive` if `needed` bytes exceed the free space or the limit `max_bytes`."""
    free = free_bytes(folder) - RESERVE_BYTES
    if needed > min(free, max_bytes):
        usable = format_bytes(max(0, free)) if free < max_bytes else format_limit(max_bytes)
        raise DrillInconclusive(
            f"The database needs {format_bytes(needed)}, but a drill can use only {usable} "
            f"in {folder.parent}. {DISK_ADVICE}{limit_note()}"
        )


@contextmanager
def limit_disk_usage(
    folder: Path, max_bytes: int, stop: Callable[[], object], is_alive: Callable[[], bool]
) -> Iterator[None]:
    """Watch the disk usage of a server that writes to `folder` while the block runs.

    `stop` is called to stop the server if it uses more than `max_bytes` or the disk is nearly full. An error
    caused by that, or by the server exiting on its own, is raised as `DrillInconclusive`.
    """
    full = threading.Event()

    def watch(done: threading.Event) -> None:
        while not (used_bytes(folder) > max_bytes or free_bytes(folder) < RESERVE_BYTES):
            if done.wait(POLL_SECONDS):
                return
        full.set()
        stop()

    with run_alongside(watch):
        try:
            yield
        except Exception as error:
            if full.is_set():
                raise DrillInconclusive(
                    f"The drill ran out of disk space (limit: {format_limit(max_bytes)}). {DISK_ADVICE}"
                    f"{limit_note()}"
                ) from error
            if not is_alive():
                raise DrillInconclusive(
                    "The temporary server stopped during the drill. Check whether the host ran out of memory."
                ) from error
            raise
