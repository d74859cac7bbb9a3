"""What a scratch server is given before a backup is restored into it: a login, roles, extensions.

A dump can make whoever loads it run anything, and its source may be anybody's. So it is loaded by a login
that may create a database and nothing else: a superuser has this machine's account, and with it keys and
backups. What takes one is made beforehand, from a list of what does no harm.
"""

from __future__ import annotations

import re
import secrets
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import psycopg
from psycopg import sql

from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.conninfo import Conninfo
from jobs.processors.at_target import creation
from jobs.processors.at_target.creation import Properties
from jobs.processors.at_target.sessions import Session
from jobs.processors.base import JobFailed

LOGIN = "pgbr_drill"
# Extensions that only a superuser may create, and that reach neither files nor other servers.
HARMLESS = frozenset(
    {
        "amcheck", "autoinc", "bloom", "earthdistance", "insert_username", "intagg", "moddatetime",
        "pageinspect", "pg_buffercache", "pg_freespacemap", "pg_prewarm", "pg_stat_statements",
        "pg_visibility", "pgrowlocks", "pgstattuple", "refint", "sslinfo",
    }
)  # fmt: skip
# Those that a login without privileges may not create, and those that it may.
AVAILABLE = """
SELECT name, bool_or(superuser AND NOT trusted) FROM pg_catalog.pg_available_extension_versions GROUP BY name
"""
EVERYWHERE = ("public", "pg_catalog")  # schemas of which every database has its own already
IN_SCHEMA = re.compile(rf"""WITH SCHEMA "?({"|".join(EVERYWHERE)})"?;""")
BRINGS = {"earthdistance": "cube"}  # by CASCADE, into its own schema
IS_SUPERUSER = "SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user"
PROBE = "pgbr_probe"


@dataclass(frozen=True)
class Place:
    """Where to restore, as whom and with which properties (None: the source's). `lacking`: extensions that
    cannot be had there, None: nobody has asked; `locale_gap` describes the source's locale if the
    database is created with another one."""

    login: Conninfo
    properties: Properties | None = None
    lacking: list[str] | None = None
    locale_gap: str = ""


def extensions_of(contents: Contents, database: Mapping[str, Any]) -> dict[str, str]:
    """Name -> schema, "" for one that not every database has. Plain SQL does not list them, but the manifest
    (its `database`) does."""
    if contents.toc is None:
        known, places = _part(database, "extensions"), _part(database, "extension_schemas")
        schemas = {name: places.get(name, "public") for name in known.keys() - {"plpgsql"}}
        return {name: schema if schema in EVERYWHERE else "" for name, schema in schemas.items()}
    listed = [entry for entry in contents.toc.entries if entry.kind == "EXTENSION"]
    found = {entry.name: IN_SCHEMA.search(entry.definition) for entry in listed}
    return {name: schema[1] if schema else "" for name, schema in found.items()}


def _part(database: Mapping[str, Any], name: str) -> dict[str, Any]:
    found = database.get(name)
    return found if isinstance(found, dict) else {}


def lacking_at(session: Session, needed: Mapping[str, str]) -> list[str]:
    """Of these extensions, those that cannot be had on a server that somebody has named, as it is."""
    (is_superuser,) = session.execute(IS_SUPERUSER).fetchone() or (False,)
    there = _available(session)
    return sorted(name for name in needed if there.get(name, True) and not (is_superuser and name in there))


def made_ready(
    superuser: Conninfo,
    roles: Iterable[str],
    extensions: Mapping[str, str],
    wanted: Properties,
    folder: Path,
) -> Place:
    """Raises `ConnectionFailed`, `psycopg.Error`."""
    login = replace(superuser, user=LOGIN, password=secrets.token_urlsafe(24))
    with superuser.connect(folder, "pgbr drill") as session:
        _make_login(session, login)
        _make_roles(session, roles)
        properties, locale_gap = _possible(session, wanted)
        lacking, ours = _sorted_out(session, extensions)
        if ours:
            session.execute("ALTER DATABASE template0 ALLOW_CONNECTIONS true")
    if ours:
        with superuser.replace_database("template0").connect(folder, "pgbr drill") as session:
            for name, schema in ours.items():
                order = sql.SQL("CREATE EXTENSION {} SCHEMA {} CASCADE")
                session.execute(order.format(sql.Identifier(name), sql.Identifier(schema)))
    return Place(login, properties, lacking, locale_gap)


def _make_login(session: Session, login: Conninfo) -> None:
    """Past row security, which hides rows from those who compare them."""
    session.execute(
        sql.SQL("CREATE ROLE {} LOGIN CREATEDB BYPASSRLS PASSWORD {}").format(
            sql.Identifier(login.user), sql.Literal(login.password)
        )
    )


def _make_roles(session: Session, names: Iterable[str]) -> None:
    """By name only: policies speak of them, and nobody is to become them."""
    for name in sorted(names):
        try:
            session.execute(sql.SQL("CREATE ROLE {}").format(sql.Identifier(name)))
        except (psycopg.errors.DuplicateObject, psycopg.errors.ReservedName):
            continue


def _possible(session: Session, wanted: Properties) -> tuple[Properties, str]:
    """As the source is; where this machine lacks its locale, in an order that every machine has."""
    try:
        creation.create(session, PROBE, wanted, "")
    except JobFailed:
        kind = "ICU locale" if wanted.locale_provider == "icu" else "locale"
        gap = (
            f"The temporary server lacks the {kind} {wanted.locale or wanted.collate}, so the backup was "
            "restored with the C locale. To test it with its own locale, run the drill with --at on a server "
            "that has it."
        )
        return Properties(wanted.encoding, collate="C", ctype="C"), gap
    creation.drop(session, PROBE)
    return wanted, ""


def _sorted_out(session: Session, needed: Mapping[str, str]) -> tuple[list[str], dict[str, str]]:
    """Extensions that cannot be had here; and name -> schema of those that have to be made for the login."""
    listed = _available(session)
    allowed = [name for name in needed if name in listed and (name in HARMLESS or not listed[name])]
    there = {name: listed[name] for name in allowed if _loads(session, name)}
    others = {name: schema for name, schema in needed.items() if there.get(name, True)}
    ours = {name: schema for name, schema in others.items() if schema and name in HARMLESS and name in there}
    ours = {name: schema for name, schema in ours.items() if needed.get(BRINGS.get(name, name)) == schema}
    return sorted(others.keys() - ours.keys()), ours


def _loads(session: Session, extension: str) -> bool:
    """A server lists one whose library needs another that this machine does not have."""
    order = sql.SQL("CREATE EXTENSION IF NOT EXISTS {} CASCADE").format(sql.Identifier(extension))
    session.execute("BEGIN")
    try:
        session.execute(order)
    except (psycopg.errors.UndefinedFile, psycopg.errors.InternalError_):  # by the errno that dlopen has left
        return False
    finally:
        session.execute("ROLLBACK")
    return True


def _available(session: Session) -> dict[str, bool]:
    """Name -> whether it takes a superuser."""
    return {str(name): bool(takes) for name, takes in session.execute(AVAILABLE).fetchall()}
