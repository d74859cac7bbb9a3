"""Prepare the roles and extensions of a drill's temporary server, and limit its disk usage.

A dump can execute arbitrary code as the role that loads it, and its source may be untrusted. It is therefore
loaded by a role that may only create databases. A superuser would have access to this host's operating system
account, and through it to keys and backups. Extensions that require a superuser are created in advance, from
a list of safe ones.
"""

from __future__ import annotations

import os
import re
import secrets
import shutil
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import psycopg
from psycopg import sql

from jobs.drill.failures import DrillInconclusive
from jobs.host.scratch import RESERVE_BYTES
from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.connection.conninfo import Conninfo
from jobs.processors.base import JobFailed
from jobs.restore.target import create
from jobs.restore.target.create import DatabaseProperties
from jobs.restore.target.sessions import Session
from jobs.util.text import format_bytes

DRILL_ROLE = "pgbr_drill"
# Extensions that only a superuser may create, but that give no access to files or other servers.
SAFE_EXTENSIONS = frozenset(
    {
        "amcheck", "autoinc", "bloom", "earthdistance", "insert_username", "intagg", "moddatetime",
        "pageinspect", "pg_buffercache", "pg_freespacemap", "pg_prewarm", "pg_stat_statements",
        "pg_visibility", "pgrowlocks", "pgstattuple", "refint", "sslinfo",
    }
)  # fmt: skip
# Each available extension, and whether creating it requires a superuser.
AVAILABLE_EXTENSIONS = """
SELECT name, bool_or(superuser AND NOT trusted) FROM pg_catalog.pg_available_extension_versions GROUP BY name
"""
DEFAULT_SCHEMAS = ("public", "pg_catalog")  # schemas that exist in every database
IN_SCHEMA = re.compile(rf"""WITH SCHEMA "?({"|".join(DEFAULT_SCHEMAS)})"?;""")
EXTENSION_DEPENDENCIES = {"earthdistance": "cube"}  # CASCADE creates the dependency in the same schema.
IS_SUPERUSER = "SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user"
PROBE_DATABASE = "pgbr_probe"

POLL_SECONDS = 2.0
DISK_ADVICE = "Increase DRILL_MAX_BYTES or free up disk space."


@dataclass(frozen=True)
class Sandbox:
    """The server and role that a drill restores with.

    `properties` is None to use the source's encoding and locale. `missing_extensions` is None if the server
    has not been checked yet. `locale_gap` is a warning if the database gets another locale than the source.
    """

    login: Conninfo
    properties: DatabaseProperties | None = None
    missing_extensions: list[str] | None = None
    locale_gap: str = ""


def source_extensions(contents: Contents, database: Mapping[str, Any]) -> dict[str, str]:
    """Map each extension in a backup to its schema, or to "" if that is a custom schema.

    Plain SQL has no table of contents, so its extensions come from `database`, a section of the manifest.
    """
    if contents.toc is None:
        known, recorded = _get_section(database, "extensions"), _get_section(database, "extension_schemas")
        schemas = {name: recorded.get(name, "public") for name in known.keys() - {"plpgsql"}}
        return {name: schema if schema in DEFAULT_SCHEMAS else "" for name, schema in schemas.items()}
    listed = [entry for entry in contents.toc.entries if entry.kind == "EXTENSION"]
    found = {entry.name: IN_SCHEMA.search(entry.definition) for entry in listed}
    return {name: schema[1] if schema else "" for name, schema in found.items()}


def _get_section(database: Mapping[str, Any], name: str) -> dict[str, Any]:
    found = database.get(name)
    return found if isinstance(found, dict) else {}


def unavailable_extensions(session: Session, needed: Mapping[str, str]) -> list[str]:
    """Return the backup's extensions that the drill's role cannot create on a user-chosen server."""
    (superuser,) = session.execute(IS_SUPERUSER).fetchone() or (False,)
    usable = _available_extensions(session)
    return sorted(name for name in needed if usable.get(name, True) and not (superuser and name in usable))


def prepare_sandbox(
    superuser: Conninfo,
    roles: Iterable[str],
    extensions: Mapping[str, str],
    requested: DatabaseProperties,
    folder: Path,
) -> Sandbox:
    """Create the drill's login role, the source's roles and the safe extensions on the server.

    Raises `ConnectionFailed` or `psycopg.Error`.
    """
    login = replace(superuser, user=DRILL_ROLE, password=secrets.token_urlsafe(24))
    with superuser.connect(folder, "pgbr drill") as session:
        # Without BYPASSRLS, row security would hide rows from the comparison.
        statement = sql.SQL("CREATE ROLE {} LOGIN CREATEDB BYPASSRLS PASSWORD {}")
        session.execute(statement.format(sql.Identifier(login.user), sql.Literal(login.password)))
        _create_roles(session, roles)
        properties, locale_gap = _supported_properties(session, requested)
        missing_extensions, precreated = _classify_extensions(session, extensions)
        if precreated:
            session.execute("ALTER DATABASE template0 ALLOW_CONNECTIONS true")
    if precreated:
        with superuser.replace_database("template0").connect(folder, "pgbr drill") as session:
            for name, schema in precreated.items():
                statement = sql.SQL("CREATE EXTENSION {} SCHEMA {} CASCADE")
                session.execute(statement.format(sql.Identifier(name), sql.Identifier(schema)))
    return Sandbox(login, properties, missing_extensions, locale_gap)


def _create_roles(session: Session, names: Iterable[str]) -> None:
    """Create roles without login or privileges. They only exist so that policies can refer to them."""
    for name in sorted(names):
        with suppress(psycopg.errors.DuplicateObject, psycopg.errors.ReservedName):
            session.execute(sql.SQL("CREATE ROLE {}").format(sql.Identifier(name)))


def _supported_properties(session: Session, requested: DatabaseProperties) -> tuple[DatabaseProperties, str]:
    """Return the encoding and locale for the drill's database, and a warning or "".

    They are the source database's if the server supports them. Otherwise the C locale is used, with a
    warning.
    """
    try:
        create.create_database(session, PROBE_DATABASE, requested, "")
    except JobFailed:
        kind = "ICU locale" if requested.locale_provider == "icu" else "locale"
        gap = (
            f"The temporary server lacks the {kind} {requested.locale or requested.collate}, so the backup "
            "was restored with the C locale. To test it with its own locale, run the drill with `--at` on a "
            "server that has it."
        )
        return DatabaseProperties(requested.encoding, collate="C", ctype="C"), gap
    create.drop_database(session, PROBE_DATABASE)
    return requested, ""


def _classify_extensions(session: Session, needed: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
    """Return the backup's extensions that a drill cannot create, and those that need a superuser.

    The first is a sorted list of names. The second maps each extension to create in advance to its schema.
    """
    listed = _available_extensions(session)
    allowed = [name for name in needed if name in listed and (name in SAFE_EXTENSIONS or not listed[name])]
    usable = {name: listed[name] for name in allowed if _can_load(session, name)}
    others = {name: schema for name, schema in needed.items() if usable.get(name, True)}
    safe = SAFE_EXTENSIONS & usable.keys()
    precreated = {
        name: schema
        for name, schema in others.items()
        if schema and name in safe and needed.get(EXTENSION_DEPENDENCIES.get(name, name)) == schema
    }
    return sorted(others.keys() - precreated.keys()), precreated


def _can_load(session: Session, extension: str) -> bool:
    """Return whether an extension loads. A server also lists those that need a missing library."""
    statement = sql.SQL("CREATE EXTENSION IF NOT EXISTS {} CASCADE").format(sql.Identifier(extension))
    session.execute("BEGIN")
    try:
        session.execute(statement)
    # Which error is raised depends on the errno that dlopen() left.
    except (psycopg.errors.UndefinedFile, psycopg.errors.InternalError_):
        return False
    finally:
        session.execute("ROLLBACK")
    return True


def _available_extensions(session: Session) -> dict[str, bool]:
    """Map each available extension to whether creating it requires a superuser."""
    return {
        str(name): bool(superuser) for name, superuser in session.execute(AVAILABLE_EXTENSIONS).fetchall()
    }


def require_disk_space(folder: Path, needed: int, max_bytes: int) -> None:
    """Raise `DrillInconclusive` if `needed` bytes exceed the free space or the limit `max_bytes`."""
    free = shutil.disk_usage(folder).free - RESERVE_BYTES
    if needed > min(free, max_bytes):
        raise DrillInconclusive(
            f"The database needs {format_bytes(needed)}, but a drill can use only "
            f"{format_bytes(max(0, min(free, max_bytes)))} "
            f"in {folder.parent}. {DISK_ADVICE}"
        )


@contextmanager
def limit_disk_usage(
    folder: Path, max_bytes: int, stop: Callable[[], object], is_alive: Callable[[], bool]
) -> Iterator[None]:
    """Watch the disk usage of a server that writes to `folder` while the block runs.

    `stop` is called to stop the server if it uses more than `max_bytes` or the disk is nearly full. An error
    caused by that, or by the server exiting on its own, is raised as `DrillInconclusive`.
    """
    done, full = threading.Event(), threading.Event()

    def watch() -> None:
        while not (_disk_usage(folder) > max_bytes or shutil.disk_usage(folder).free < RESERVE_BYTES):
            if done.wait(POLL_SECONDS):
                return
        full.set()
        stop()

    thread = threading.Thread(target=watch, daemon=True)
    thread.start()
    try:
        yield
    except Exception as error:
        if full.is_set():
            raise DrillInconclusive(
                f"The drill ran out of disk space (limit: {format_bytes(max_bytes)}). {DISK_ADVICE}"
            ) from error
        if not is_alive():
            raise DrillInconclusive(
                "The temporary server stopped during the drill. Check whether the host ran out of memory."
            ) from error
        raise
    finally:
        done.set()
        thread.join()


def _disk_usage(folder: Path) -> int:
    """Return the disk usage of a directory in bytes, ignoring files that are deleted during the scan."""
    total = 0
    for directory, _, names in os.walk(folder):
        for name in names:
            with suppress(FileNotFoundError):
                total += Path(directory, name).lstat().st_blocks * 512
    return total
