"""Detect whether a restore target is a guarded database, such as one that is marked as protected."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass
from pathlib import Path

from django.db.models import QuerySet

from jobs.connections.conninfo import conninfo_for
from jobs.connections.metadata_database import QueryRunner
from jobs.models import Database
from jobs.target.same_database import is_same_database
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import ConnectionFailed, InvalidConninfo

MAX_CHECK_SECONDS = 30.0  # total time for checking servers that may host the protected database

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class GuardedDatabase:
    """A database that some jobs may not write to.

    `identifier` is its server's last known system identifier, or "". `conninfo` is None if its URL cannot be
    decrypted or parsed.
    """

    row: Database
    host: str
    name: str
    identifier: str
    conninfo: Conninfo | None


def protected_by_address(conninfo: Conninfo, name: str) -> str | None:
    """Return the reason why the database `name` is protected, or None if none is known.

    Only addresses are compared, so no connection to the server is needed.
    """
    return _protected_message(name) if find_by_address(_load_protected(), conninfo, name) else None


def protection_reason(
    conninfo: Conninfo,
    name: str,
    system_identifier: str,
    inside: Session | None,
    folder: Path,
    read: QueryRunner,
) -> str | None:
    """Return why the database `name` is protected from being overwritten, or None if it is not.

    It is compared with the protected databases by address and by identity, so another address for the same
    database also matches. `inside` is a session in that database, or None if it does not exist. The metadata
    database is queried through `read`, and no connection to it is held while other servers are contacted.
    """
    found = find_target(read(_load_protected), conninfo, name, system_identifier, inside, folder)
    return _protected_message(name) if found else None


def find_target(
    guarded: list[GuardedDatabase],
    conninfo: Conninfo,
    name: str,
    system_identifier: str,
    inside: Session | None,
    folder: Path,
) -> GuardedDatabase | None:
    """Return the one among `guarded` that is the database `name`, by its address or its identity."""
    if found := find_by_address(guarded, conninfo, name):
        return found
    if inside is None:
        return None
    known: list[GuardedDatabase] = []
    unknown: list[GuardedDatabase] = []
    for one in guarded:
        if one.name != name:
            continue
        if not one.identifier or not system_identifier:
            unknown.append(one)
        elif one.identifier == system_identifier:
            known.append(one)
    deadline = time.monotonic() + MAX_CHECK_SECONDS
    # A server with the same system identifier that cannot be checked counts as guarded, to be safe. Servers
    # with an unknown identifier do not: any user could register some to block everyone's restores.
    for other in known:
        if time.monotonic() > deadline or _matches_target(other.conninfo, inside, folder, default=True):
            return other
    for other in unknown:
        if time.monotonic() < deadline and _matches_target(other.conninfo, inside, folder, default=False):
            return other
    return None


def _load_protected() -> list[GuardedDatabase]:
    return load_guarded(Database.objects.filter(protected=True))


def load_guarded(rows: QuerySet[Database]) -> list[GuardedDatabase]:
    """Return these databases, identifying those with an unusable URL by their saved server facts."""
    found = []
    for row in rows.select_related("user"):
        facts = row.facts if isinstance(row.facts, dict) else {}
        try:
            conninfo = conninfo_for(row)
            host, name = conninfo.host_label, conninfo.dbname
        except (CannotDecrypt, InvalidConninfo) as error:
            conninfo, host, name = None, facts.get("host", ""), facts.get("dbname", "")
            if not name:
                log.warning("the protection of the database %r cannot be enforced: %s", row.name, error)
        found.append(GuardedDatabase(row, host, name, str(facts.get("system_identifier") or ""), conninfo))
    return found


def find_by_address(guarded: list[GuardedDatabase], conninfo: Conninfo, name: str) -> GuardedDatabase | None:
    return next((one for one in guarded if (one.host, one.name) == (conninfo.host_label, name)), None)


def _protected_message(name: str) -> str:
    return f'"{name}" is protected. To write to it, first disable the protection on the database\'s page.'


def _matches_target(other: Conninfo | None, inside: Session, folder: Path, *, default: bool) -> bool:
    """Return whether `other` leads to the database of `inside`, or `default` if it cannot be reached."""
    try:
        return is_same_database(other, inside, folder) if other else default
    except ConnectionFailed:
        return default
