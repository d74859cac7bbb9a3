"""Stand-ins for the source's roles, which let a drill restore owners and privileges without gaining rights.

A stand-in cannot log in and has no special attributes. The loading role is a member of each, so that it can
assign objects to them. It joins only roles that are created here, and never an existing one.
"""

from __future__ import annotations

import secrets
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import replace

import psycopg
from psycopg import sql

from jobs.catalog import artifact
from jobs.restore.processor import RestoreSource
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.fingerprint import Fingerprint
from pgbr.postgres.fingerprint.definitions import STAND_IN_GROUP
from pgbr.postgres.restore.saved_roles import saved_role_names

GROUP = sql.Identifier(STAND_IN_GROUP)
# From this version on, the schema public belongs to pg_database_owner, and a dump names any other owner.
PUBLIC_OWNER_DUMPED_SINCE = 15


def source_roles(source: RestoreSource, recorded: Fingerprint | None) -> set[str]:
    """Return the roles that a backup's owners, privileges and policies may name."""
    toc, listed = source.contents.toc, source.stored.database.get("roles")
    if toc is not None:
        names = toc.owners() | toc.grantees()
    elif isinstance(listed, list):
        names = {name for name in listed if isinstance(name, str)}
    else:
        names = saved_role_names(artifact.read_globals(source.found)) if source.stored.has_globals else set()
    return names | ({recorded.bootstrap_role, recorded.public_owner} if recorded else set())


def create_loader(session: Session, superuser: Conninfo) -> Conninfo:
    """Create the role that loads the dump, and return its login. No role of the source has its name."""
    login = replace(superuser, user=f"pgbr_drill_{secrets.token_hex(8)}", password=secrets.token_urlsafe(24))
    # Without BYPASSRLS, row security would hide rows from the comparison.
    statement = sql.SQL("CREATE ROLE {} LOGIN CREATEDB BYPASSRLS PASSWORD {}")
    session.execute(statement.format(sql.Identifier(login.user), sql.Literal(login.password)))
    session.execute(sql.SQL("CREATE ROLE {} ROLE {}").format(GROUP, sql.Identifier(login.user)))
    return login


def create_stand_ins(session: Session, names: Iterable[str], loader: str) -> set[str]:
    """Create a stand-in for each name that is valid and free, and return those names."""
    statement = sql.SQL("CREATE ROLE {} IN ROLE {} ROLE {}")
    created = set()
    for name in sorted(name for name in names if name and "\0" not in name):
        with suppress(psycopg.errors.DuplicateObject, psycopg.errors.ReservedName, UnicodeError):
            session.execute(statement.format(sql.Identifier(name), GROUP, sql.Identifier(loader)))
            created.add(name)
    return created


def open_schemas(session: Session, schemas: Iterable[str], loader: str, public_owner: str) -> None:
    """Let every stand-in use the template's `schemas` and those that `loader` will create.

    Only a superuser can assign an object to a role that may not create it in its schema, and a dump grants
    that right later or never. `public_owner` is a stand-in, or "" for the database's owner.
    """
    for name in schemas:
        owner = (public_owner or "pg_database_owner") if name == "public" else loader
        schema = sql.Identifier(name)
        session.execute(sql.SQL("ALTER SCHEMA {} OWNER TO {}").format(schema, sql.Identifier(owner)))
        session.execute(sql.SQL("GRANT ALL ON SCHEMA {} TO {}").format(schema, GROUP))
    statement = sql.SQL("ALTER DEFAULT PRIVILEGES FOR ROLE {} GRANT ALL ON SCHEMAS TO {}")
    session.execute(statement.format(sql.Identifier(loader), GROUP))


def assumed_public_owner(recorded: Fingerprint | None, *, selects_schemas: bool) -> str:
    """Return the source's owner of the schema public if a restore does not set it, and otherwise ""."""
    if recorded is None or (recorded.major >= PUBLIC_OWNER_DUMPED_SINCE and not selects_schemas):
        return ""
    return recorded.public_owner
