"""Detect whether a restore target is a database that is marked as protected."""

from __future__ import annotations

import logging
import time
from dataclasses import dataclass
from pathlib import Path

from jobs.databases.conninfo import conninfo_for
from jobs.databases.metadata_database import QueryRunner
from jobs.models import Database
from jobs.restore.target_server.same_database import is_same_database
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import ConnectionFailed, InvalidConninfo

MAX_CHECK_SECONDS = 30.0  # total time for checking servers that may host the protected database

log = logging.getLogger(__name__)


@dataclass(frozen=True)
class _ProtectedDatabase:
    """A protected database.

    `identifier` is its server's last known system identifier, or "". `conninfo` is None if its URL cannot be
    decrypted or parsed.
    """

    host: str
    name: str
    identifier: str
    conninfo: Conninfo | None


def protected_by_address(conninfo: Conninfo, name: str) -> str | None:
    """Return the reason why the database `name` is protected, or None if none is known.

    Only addresses are compared, so no connection to the server is needed.
    """
    return _match_address(_load_protected(), conninfo, name)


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
    protected = read(_load_protected)
    if reason := _match_address(protected, conninfo, name):
        return reason
    if inside is None:
        return None
    known: list[Conninfo | None] = []
    unknown: list[Conninfo | None] = []
    for one in protected:
        if one.name != name:
            continue
        if not one.identifier or not system_identifier:
            unknown.append(one.conninfo)
        elif one.identifier == system_identifier:
            known.append(one.conninfo)
    deadline = time.monotonic() + MAX_CHECK_SECONDS
    # A server with the same system identifier that cannot be checked counts as protected, to be safe. Servers
    # with an unknown identifier do not: any user could register some to block everyone's restores.
    for other in known:
        if time.monotonic() > deadline or _matches_target(other, inside, folder, default=True):
            return _protected_message(name)
    for other in unknown:
        if time.monotonic() < deadline and _matches_target(other, inside, folder, default=False):
            return _protected_message(name)
    return None


def _load_protected() -> list[_ProtectedDatabase]:
    """Return the protected databases, identifying those with an unusable URL by their saved server facts."""
    found = []
    for row in Database.objects.filter(protected=True).select_related("user"):
        facts = row.facts if isinstance(row.facts, dict) else {}
        try:
            conninfo = conninfo_for(row)
            host, name = conninfo.host_label, conninfo.dbname
        except (CannotDecrypt, InvalidConninfo) as error:
            conninfo, host, name = None, facts.get("host", ""), facts.get("dbname", "")
            if not name:
                log.warning("the protection of the database %r cannot be enforced: %s", row.name, error)
        found.append(_ProtectedDatabase(host, name, str(facts.get("system_identifier") or ""), conninfo))
    return found


def _match_address(protected: list[_ProtectedDatabase], conninfo: Conninfo, name: str) -> str | None:
    found = any((one.host, one.name) == (conninfo.host_label, name) for one in protected)
    return _protected_message(name) if found else None


def _protected_message(name: str) -> str:
    return f'"{name}" is protected. To write to it, first disable the protection on the database\'s page.'


def _matches_target(other: Conninfo | None, inside: Session, folder: Path, *, default: bool) -> bool:
    """Return whether `other` leads to the database of `inside`, or `default` if it cannot be reached."""
    try:
        return is_same_database(other, inside, folder) if other else default
    except ConnectionFailed:
        return default
