"""Find the extensions that a backup needs, and create those that a drill's loading role cannot."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from typing import Any

import psycopg
from psycopg import sql

from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.sql_tokens import extension_schema
from pgbr.postgres.fingerprint import Fingerprint

# Their versions do not follow PostgreSQL's, so the source can have a newer one than the drill.
ADD_ONS = frozenset(
    {
        "address_standardizer", "address_standardizer_data_us", "postgis", "postgis_sfcgal",
        "postgis_tiger_geocoder", "postgis_topology", "vector",
    }
)  # fmt: skip
# Extensions that only a superuser may create, but that give no access to files or other servers.
SAFE_EXTENSIONS = ADD_ONS | {
    "amcheck", "autoinc", "bloom", "earthdistance", "insert_username", "intagg", "moddatetime",
    "pageinspect", "pg_buffercache", "pg_freespacemap", "pg_prewarm", "pg_stat_statements",
    "pg_visibility", "pgrowlocks", "pgstattuple", "refint", "sslinfo",
}  # fmt: skip
# Creating this extension ends the session unless the server preloads it, which a temporary server never does.
NEEDS_PRELOADING = "timescaledb"
AVAILABLE_EXTENSIONS = """
SELECT v.name::text, v.version, v.superuser AND NOT v.trusted, v.trusted, COALESCE(v.requires::text[], '{}')
FROM pg_catalog.pg_available_extension_versions v
JOIN pg_catalog.pg_available_extensions e ON e.name = v.name AND e.default_version = v.version
"""
IS_SUPERUSER = "SELECT rolsuper FROM pg_catalog.pg_roles WHERE rolname = current_user"
# A dump has rows for the configuration tables of extensions, such as spatial_ref_sys. A function that runs
# as its owner would run as the superuser.
OPENING_STATEMENTS = """
SELECT pg_catalog.format('GRANT %%s ON %%s TO %%I',
    CASE c.relkind WHEN 'S' THEN 'SELECT, UPDATE' ELSE 'SELECT, INSERT, REFERENCES' END,
    c.oid::regclass, %s::text)
FROM pg_catalog.pg_extension e JOIN pg_catalog.pg_class c ON c.oid = ANY (e.extconfig)
UNION ALL SELECT pg_catalog.format('ALTER ROUTINE %%s SECURITY INVOKER', oid::regprocedure)
FROM pg_catalog.pg_proc WHERE prosecdef
"""


@dataclass(frozen=True)
class NeededExtensions:
    """The extensions of a backup's source, each mapped to its schema.

    `dumped` are in the backup. `outside` are not, because it has only some of the database. `versions` are
    the source's.
    """

    dumped: dict[str, str]
    outside: dict[str, str] = field(default_factory=dict)
    versions: Mapping[str, Any] = field(default_factory=dict)

    @property
    def schemas(self) -> dict[str, str]:
        return self.outside | self.dumped


@dataclass(frozen=True)
class _Available:
    version: str
    needs_superuser: bool
    trusted: bool
    requires: list[str]


def source_extensions(
    contents: Contents, database: Mapping[str, Any], recorded: Fingerprint | None, *, selective: bool
) -> NeededExtensions:
    """Return the extensions of a backup. `database` is a section of its manifest.

    Plain SQL has no table of contents, so its extensions are those that were recorded with it.
    """
    versions = _get_section(database, "extensions")
    schemas = _get_section(database, "extension_schemas")
    known = {name: str(schemas.get(name, "public")) for name in versions.keys() - {"plpgsql"}}
    if contents.toc is not None:
        listed = [entry for entry in contents.toc.entries if entry.kind == "EXTENSION"]
        dumped = {entry.name: extension_schema(entry.definition) or "public" for entry in listed}
    elif selective:
        dumped = _recorded_extensions(known, recorded)
    else:
        dumped = known
    outside: dict[str, str] = {}
    if selective:
        for name, schema in known.items():
            if name not in dumped:
                outside[name] = schema
    return NeededExtensions(dumped, outside, versions)


def _recorded_extensions(known: Mapping[str, str], recorded: Fingerprint | None) -> dict[str, str]:
    """Return those of the `known` extensions that the backup's fingerprint lists."""
    if not recorded or "extension" not in recorded.kinds:
        return {}
    names = recorded.kinds["extension"].named
    return {name: schema for name, schema in known.items() if name in names}


def _get_section(database: Mapping[str, Any], name: str) -> dict[str, Any]:
    found = database.get(name)
    return found if isinstance(found, dict) else {}


def unavailable_extensions(session: Session, names: Collection[str]) -> list[str]:
    """Return the extensions that the drill's role cannot create on a user-chosen server."""
    (superuser,) = session.execute(IS_SUPERUSER).fetchone() or (False,)
    usable = {name for name, one in _available(session).items() if superuser or not one.needs_superuser}
    return sorted(set(names) - usable)


def create_extensions(session: Session, needed: NeededExtensions, loader: str) -> dict[str, bool]:
    """Create the extensions that the role `loader` will not, in the superuser's session in the template.

    These are the safe ones that need a superuser, those outside the backup, and what they require. Return
    the backup's extensions that the drill lacks, each with whether a temporary server never allows it.
    """
    available, schemas = _available(session), needed.schemas
    outcomes: dict[str, bool] = {"plpgsql": True, NEEDS_PRELOADING: False}

    def create(name: str) -> bool:
        if name not in outcomes:
            outcomes[name] = False
            found = available.get(name)
            if found and name in schemas and (found.trusted or name in SAFE_EXTENSIONS):
                outcomes[name] = all(map(create, found.requires)) and _create(session, name, schemas[name])
        return outcomes[name]

    for name in sorted(schemas):
        if name in SAFE_EXTENSIONS or name in needed.outside:
            create(name)
    for (statement,) in session.execute(OPENING_STATEMENTS, [loader]).fetchall():
        session.execute(statement)

    def is_usable(name: str) -> bool:
        if name in outcomes:
            return outcomes[name]
        return name in available and not available[name].needs_superuser and _can_load(session, name)

    def is_unsafe(name: str) -> bool:
        needs_superuser = name in available and available[name].needs_superuser
        return name == NEEDS_PRELOADING or (needs_superuser and name not in SAFE_EXTENSIONS)

    return {name: is_unsafe(name) for name in sorted(needed.dumped) if not is_usable(name)}


def _create(session: Session, name: str, schema: str) -> bool:
    """Create an extension and its schema. Return False if its library does not load or a name is invalid."""
    names = {"name": sql.Identifier(name), "schema": sql.Identifier(schema)}
    try:
        with session.transaction():
            if schema != "pg_catalog":
                session.execute(sql.SQL("CREATE SCHEMA IF NOT EXISTS {schema}").format(**names))
            session.execute(sql.SQL("CREATE EXTENSION {name} SCHEMA {schema}").format(**names))
    except psycopg.Error, UnicodeError:
        if session.closed:
            raise
        return False
    return True


def _can_load(session: Session, extension: str) -> bool:
    """Return whether an extension loads. A server also lists those that need a missing library."""
    statement = sql.SQL("CREATE EXTENSION IF NOT EXISTS {} CASCADE").format(sql.Identifier(extension))
    try:
        with session.transaction(force_rollback=True):
            session.execute(statement)
    except psycopg.Error:
        if session.closed:
            raise
        return False
    return True


def outdated_extensions(session: Session, needed: NeededExtensions) -> dict[str, str]:
    """Map each add-on of which the server has an older release than the source to the source's version."""
    available = _available(session)
    versions = {name: str(needed.versions.get(name, "")) for name in ADD_ONS & needed.dumped.keys()}
    return {
        name: version
        for name, version in sorted(versions.items())
        if name in available and _release(available[name].version) < _release(version)
    }


def _release(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"[0-9]{1,9}", version)[:2]]


def _available(session: Session) -> dict[str, _Available]:
    return {str(name): _Available(*rest) for name, *rest in session.execute(AVAILABLE_EXTENSIONS).fetchall()}
