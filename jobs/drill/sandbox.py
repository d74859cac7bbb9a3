"""Prepare a temporary server for a drill: a login role, the source's roles and its extensions.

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


@dataclass(frozen=True)
class Sandbox:
    """The server and role that a drill restores with.

    `properties` is None to use the source's encoding and locale. `lacking` lists the unavailable extensions,
    and is None if they have not been checked yet. `locale_gap` describes the source's locale if the database
    is created with another one.
    """

    login: Conninfo
    properties: DatabaseProperties | None = None
    lacking: list[str] | None = None
    locale_gap: str = ""


def source_extensions(contents: Contents, database: Mapping[str, Any]) -> dict[str, str]:
    """Map each extension in a backup to its schema, or to "" if that is a custom schema.

    Plain SQL has no table of contents, so its extensions come from `database`, a section of the manifest.
    """
    if contents.toc is None:
        known, places = _get_section(database, "extensions"), _get_section(database, "extension_schemas")
        schemas = {name: places.get(name, "public") for name in known.keys() - {"plpgsql"}}
        return {name: schema if schema in DEFAULT_SCHEMAS else "" for name, schema in schemas.items()}
    listed = [entry for entry in contents.toc.entries if entry.kind == "EXTENSION"]
    found = {entry.name: IN_SCHEMA.search(entry.definition) for entry in listed}
    return {name: schema[1] if schema else "" for name, schema in found.items()}


def _get_section(database: Mapping[str, Any], name: str) -> dict[str, Any]:
    found = database.get(name)
    return found if isinstance(found, dict) else {}


def unavailable_extensions(session: Session, needed: Mapping[str, str]) -> list[str]:
    """Return the backup's extensions that the drill's role cannot create on a user-chosen server."""
    (is_superuser,) = session.execute(IS_SUPERUSER).fetchone() or (False,)
    there = _available_extensions(session)
    return sorted(name for name in needed if there.get(name, True) and not (is_superuser and name in there))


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
        _create_login(session, login)
        _create_roles(session, roles)
        properties, locale_gap = _supported_properties(session, requested)
        lacking, ours = _classify_extensions(session, extensions)
        if ours:
            session.execute("ALTER DATABASE template0 ALLOW_CONNECTIONS true")
    if ours:
        with superuser.replace_database("template0").connect(folder, "pgbr drill") as session:
            for name, schema in ours.items():
                order = sql.SQL("CREATE EXTENSION {} SCHEMA {} CASCADE")
                session.execute(order.format(sql.Identifier(name), sql.Identifier(schema)))
    return Sandbox(login, properties, lacking, locale_gap)


def _create_login(session: Session, login: Conninfo) -> None:
    """Create the drill's role. It needs BYPASSRLS, or row security would hide rows from the comparison."""
    session.execute(
        sql.SQL("CREATE ROLE {} LOGIN CREATEDB BYPASSRLS PASSWORD {}").format(
            sql.Identifier(login.user), sql.Literal(login.password)
        )
    )


def _create_roles(session: Session, names: Iterable[str]) -> None:
    """Create roles without login or privileges. They only exist so that policies can refer to them."""
    for name in sorted(names):
        try:
            session.execute(sql.SQL("CREATE ROLE {}").format(sql.Identifier(name)))
        except (psycopg.errors.DuplicateObject, psycopg.errors.ReservedName):
            continue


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
            "was restored with the C locale. To test it with its own locale, run the drill with --at on a "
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
    there = {name: listed[name] for name in allowed if _can_load(session, name)}
    others = {name: schema for name, schema in needed.items() if there.get(name, True)}
    ours = {
        name: schema
        for name, schema in others.items()
        if schema and name in SAFE_EXTENSIONS and name in there
    }
    ours = {
        name: schema
        for name, schema in ours.items()
        if needed.get(EXTENSION_DEPENDENCIES.get(name, name)) == schema
    }
    return sorted(others.keys() - ours.keys()), ours


def _can_load(session: Session, extension: str) -> bool:
    """Return whether an extension loads. A server also lists those that need a missing library."""
    order = sql.SQL("CREATE EXTENSION IF NOT EXISTS {} CASCADE").format(sql.Identifier(extension))
    session.execute("BEGIN")
    try:
        session.execute(order)
    # Which error is raised depends on the errno that dlopen() left.
    except (psycopg.errors.UndefinedFile, psycopg.errors.InternalError_):
        return False
    finally:
        session.execute("ROLLBACK")
    return True


def _available_extensions(session: Session) -> dict[str, bool]:
    """Map each available extension to whether creating it requires a superuser."""
    return {str(name): bool(takes) for name, takes in session.execute(AVAILABLE_EXTENSIONS).fetchall()}


POLL_SECONDS = 2.0
REMEDY = "Raise DRILL_MAX_BYTES, or free space there."


def require_disk_space(folder: Path, needed: int, max_bytes: int) -> None:
    """Raise `DrillInconclusive` if `needed` bytes exceed the free space or the limit `max_bytes`."""
    free = shutil.disk_usage(folder).free - RESERVE_BYTES
    if needed > min(free, max_bytes):
        raise DrillInconclusive(
            f"The database takes {format_bytes(needed)}, and a drill may use "
            f"{format_bytes(max(0, min(free, max_bytes)))} "
            f"of {folder.parent}. {REMEDY}"
        )


@contextmanager
def limit_disk_usage(
    folder: Path, max_bytes: int, end: Callable[[], object], is_alive: Callable[[], bool]
) -> Iterator[None]:
    """Watch the disk usage of a server that writes to `folder` while the block runs.

    `end` is called to stop the server if it uses more than `max_bytes` or the disk is nearly full. An error
    caused by that, or by the server exiting on its own, is raised as `DrillInconclusive`.
    """
    done, full = threading.Event(), threading.Event()

    def watch() -> None:
        while not (_disk_usage(folder) > max_bytes or shutil.disk_usage(folder).free < RESERVE_BYTES):
            if done.wait(POLL_SECONDS):
                return
        full.set()
        end()

    thread = threading.Thread(target=watch, daemon=True)
    thread.start()
    try:
        yield
    except Exception as error:
        if full.is_set():
            raise DrillInconclusive(
                f"The drill took more room than the {format_bytes(max_bytes)} it may. {REMEDY}"
            ) from error
        if not is_alive():
            raise DrillInconclusive(
                "The scratch server ended in the middle of the drill. Is memory short?"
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
