"""Create and drop databases, with their encoding, locale, owner and tablespace."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import psycopg
from psycopg import sql

from jobs.runtime.errors import first_line
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session, fetch_value
from pgbr.postgres.introspect.server import PROVIDERS
from pgbr.util.text import quote_identifier

BUILTIN_SINCE, ICU_RULES_SINCE, PROVIDER_SINCE = 17, 16, 15
LOCALE_EFFECT = "The sort order and the results of upper() and lower() may change."
OWNER = "SELECT pg_catalog.pg_get_userbyid(datdba) FROM pg_catalog.pg_database WHERE datname = %s"
HALF_DROPPED = "SELECT datconnlimit = -2 FROM pg_catalog.pg_database WHERE datname = %s"
HAS_OWNER_PRIVILEGES = (
    "SELECT pg_catalog.pg_has_role(datdba, 'USAGE') FROM pg_catalog.pg_database WHERE datname = %s"
)
# to_jsonb reads the columns that only newer versions have.
PROPERTIES = """
SELECT pg_catalog.pg_encoding_to_char(encoding)::text, pg_catalog.to_jsonb(d)
FROM pg_catalog.pg_database d WHERE datname = %s
"""
TABLESPACE = """
SELECT t.spcname FROM pg_catalog.pg_database d JOIN pg_catalog.pg_tablespace t ON t.oid = d.dattablespace
WHERE d.datname = %s AND t.spcname <> 'pg_default' AND pg_catalog.has_tablespace_privilege(t.oid, 'CREATE')
"""


@dataclass(frozen=True)
class DatabaseProperties:
    """The encoding and locale of a new database. An empty string means the server's default.

    Unless they are `required`, a server that lacks the locale uses another. The script loader reports that.
    """

    encoding: str = ""
    locale_provider: str = ""  # libc, icu or builtin
    collate: str = ""
    ctype: str = ""
    locale: str = ""  # only for the icu and builtin providers
    icu_rules: str = ""
    required: bool = True

    @classmethod
    def from_manifest(cls, values: Mapping[str, Any]) -> DatabaseProperties:
        """Build the properties from the "database" section of a manifest."""
        names = [name for name in cls.__dataclass_fields__ if name != "required"]
        known: dict[str, Any] = {name: values[name] for name in names if isinstance(values.get(name), str)}
        return cls(**known)

    def changes_from(self, old: DatabaseProperties) -> str:
        """Return the differences, as in "encoding UTF8 instead of LATIN1". A default counts as none."""
        pairs = {
            "encoding": (self.encoding, old.encoding),
            "locale provider": (self.locale_provider, old.locale_provider),
            "locale": (self.locale or self.collate, old.locale or old.collate),
            "LC_CTYPE": (self.ctype, old.ctype),
        }
        changes = []
        for label, (after, before) in pairs.items():
            if after and normalize_locale(after) != normalize_locale(before):
                changes.append(f"{label} {after} instead of {before}")
        return ", ".join(changes)


def normalize_locale(name: str) -> str:
    """Return the same text for all spellings of a locale or encoding, such as C.utf8 and C.UTF-8."""
    return re.sub(r"[-_]", "", str(name)).lower().replace("posix", "c")


def create_database(
    session: Session,
    name: str,
    properties: DatabaseProperties,
    owner: str,
    tablespace: str = "",
    *,
    closed: bool = False,
) -> list[str]:
    """Create an empty database and return warnings for the job's history.

    The connecting role keeps the database if `owner` is "" or cannot be made its owner. The owner is set
    before the restore, because only the owner's privileges allow it to own objects in the schema public.
    A `closed` database accepts no connections. Raises `JobFailed` with the server's reason.
    """
    if not properties.required:
        for attempt in (replace(properties, required=True), DatabaseProperties(properties.encoding)):
            with suppress(JobFailed):
                return create_database(session, name, attempt, owner, tablespace, closed=closed)
        properties = DatabaseProperties(properties.encoding, "libc", "C", "C")  # fits every encoding
    statement = sql.SQL("CREATE DATABASE {} TEMPLATE template0{}").format(
        sql.Identifier(name), _locale_clauses(properties, session.info.server_version // 10000)
    )
    if closed:
        statement += sql.SQL(" ALLOW_CONNECTIONS false")
    if tablespace:
        statement += sql.SQL(" TABLESPACE {}").format(sql.Identifier(tablespace))
    try:
        session.execute(statement)
    except psycopg.errors.OperationalError:
        raise
    except psycopg.Error as error:
        reason = first_line(error)
        raise JobFailed(
            "Could not create a database with the required encoding "
            f"({properties.encoding or 'server default'}) and locale "
            f"({properties.locale or properties.collate or 'server default'}) on {session.info.host}: "
            f"{reason}. Create an empty database manually and restore into it with "
            "`--mode empty --single-transaction`."
        ) from error
    refusal = _change_owner(session, name, owner) if owner else ""
    return [refusal] if refusal else []


def _change_owner(session: Session, name: str, owner: str) -> str:
    """Change the owner of a database. Return "" on success, otherwise the reason.

    The change is rolled back if the connecting role could no longer rename or drop the database.
    """
    statement = sql.SQL("ALTER DATABASE {} OWNER TO {}").format(sql.Identifier(name), sql.Identifier(owner))
    owns = False
    try:
        with session.transaction():
            session.execute(statement)
            owns = bool(fetch_value(session, HAS_OWNER_PRIVILEGES, name))
            if not owns:
                raise psycopg.Rollback
    except psycopg.errors.OperationalError:
        raise
    except psycopg.Error as error:
        return (
            f'The database was not assigned to "{owner}": {first_line(error)}. As a member of that role, '
            f"run: ALTER DATABASE ... OWNER TO {quote_identifier(owner)};"
        )
    return (
        ""
        if owns
        else (
            f'The database was not assigned to "{owner}", because the connecting role does not inherit the '
            "privileges of that role."
        )
    )


def owner_of(session: Session, name: str) -> str:
    """Return the owner of a database, or "" if the database does not exist."""
    row = session.execute(OWNER, [name]).fetchone()
    return str(row[0]) if row else ""


def properties_of(session: Session, name: str) -> DatabaseProperties:
    """Return the encoding and locale of a database, or the server's defaults if it does not exist."""
    row = session.execute(PROPERTIES, [name]).fetchone()
    if row is None:
        return DatabaseProperties()
    encoding, columns = row
    return DatabaseProperties(
        encoding=encoding,
        locale_provider=PROVIDERS.get(columns.get("datlocprovider"), "unknown"),
        collate=columns["datcollate"],
        ctype=columns["datctype"],
        locale=columns.get("datlocale") or columns.get("daticulocale") or "",
        icu_rules=columns.get("daticurules") or "",
    )


def tablespace_of(session: Session, name: str) -> str:
    """Return the database's tablespace, or "" if it is the default one or this role may not use it."""
    row = session.execute(TABLESPACE, [name]).fetchone()
    return str(row[0]) if row else ""


def is_half_dropped(session: Session, name: str) -> bool:
    """Return whether an interrupted DROP DATABASE has left the database invalid.

    An invalid database can only be dropped. See DATCONNLIMIT_INVALID_DB in PostgreSQL's
    catalog/pg_database.h.
    """
    return bool(fetch_value(session, HALF_DROPPED, name))


def drop_database(session: Session, name: str) -> None:
    """Drop a database if it exists, terminating any connections to it."""
    try:
        _force_drop(session, name)
    except psycopg.errors.WrongObjectType:  # The database is a template.
        session.execute(sql.SQL("ALTER DATABASE {} IS_TEMPLATE false").format(sql.Identifier(name)))
        _force_drop(session, name)


def _force_drop(session: Session, name: str) -> None:
    """Drop a database, working around autovacuum workers that this role may not terminate.

    FORCE terminates all connections, but needs a superuser to terminate an autovacuum worker. Without FORCE,
    the server terminates autovacuum workers and nothing else.
    """
    statement = sql.SQL("DROP DATABASE IF EXISTS {}").format(sql.Identifier(name))
    forced = sql.SQL("{} WITH (FORCE)").format(statement)
    try:
        session.execute(forced)
    except psycopg.errors.InsufficientPrivilege:
        with suppress(psycopg.errors.ObjectInUse):
            session.execute(statement)
            return
        session.execute(forced)


def _locale_clauses(properties: DatabaseProperties, major: int) -> sql.Composable:
    provider = properties.locale_provider or "libc"
    if provider != "libc" and major < (BUILTIN_SINCE if provider == "builtin" else PROVIDER_SINCE):
        raise JobFailed(
            f"The source uses the locale provider {provider}, which PostgreSQL {major} does not support. "
            "Create an empty database manually and restore into it."
        )
    given = {"ENCODING": properties.encoding} if properties.encoding else {}
    if provider != "libc":
        given["LOCALE_PROVIDER"] = provider
        given["ICU_LOCALE" if provider == "icu" else "BUILTIN_LOCALE"] = properties.locale
    elif properties.locale_provider and major >= PROVIDER_SINCE:
        given["LOCALE_PROVIDER"] = provider  # The server's default may be another one.
    if provider == "icu" and properties.icu_rules and major >= ICU_RULES_SINCE:
        given["ICU_RULES"] = properties.icu_rules
    if properties.collate:
        given["LC_COLLATE"] = properties.collate
    if properties.ctype:
        given["LC_CTYPE"] = properties.ctype
    parts = [sql.SQL(" {} {}").format(sql.SQL(name), sql.Literal(value)) for name, value in given.items()]
    return sql.SQL("").join(parts)
