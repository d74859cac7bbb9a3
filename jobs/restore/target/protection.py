"""Detect whether a restore target is a database that is marked as protected."""

from __future__ import annotations

import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from jobs.crypto.fernet import CannotDecrypt
from jobs.databases.conninfo import conninfo_for
from jobs.databases.metadata_database import QueryRunner
from jobs.models import Database
from jobs.pgtools.connection.conninfo import Conninfo
from jobs.pgtools.errors import ConnectionFailed, InvalidConninfo
from jobs.restore.target.same_database import is_same_database
from jobs.restore.target.sessions import Session

MAX_CHECK_SECONDS = 30.0  # total time for checking servers that may host the protected database


@dataclass(frozen=True)
class _ProtectedDatabase:
    """A protected database. `seen` is its server's last known system identifier, or ""."""

    conninfo: Conninfo
    seen: str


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
    known, unknown = _find_candidates(protected, name, system_identifier)
    deadline = time.monotonic() + MAX_CHECK_SECONDS
    # A server with the same system identifier that cannot be checked counts as protected, to be safe. Servers
    # with an unknown identifier do not: any user could register some to block everyone's restores.
    if any(
        time.monotonic() > deadline or _matches_target(other, inside, folder, when_silent=True)
        for other in known
    ):
        return _protected_message(name)
    if any(
        time.monotonic() < deadline and _matches_target(other, inside, folder, when_silent=False)
        for other in unknown
    ):
        return _protected_message(name)
    return None


def _load_protected() -> list[_ProtectedDatabase]:
    """Return the protected databases whose connection settings can be decrypted and parsed."""
    found = []
    for row in Database.objects.filter(protected=True).select_related("user"):
        try:
            found.append(_ProtectedDatabase(conninfo_for(row), _last_identifier(row)))
        except (CannotDecrypt, InvalidConninfo):
            continue
    return found


def _match_address(protected: list[_ProtectedDatabase], conninfo: Conninfo, name: str) -> str | None:
    here = (conninfo.host_label, name)
    found = any((one.conninfo.host_label, one.conninfo.dbname) == here for one in protected)
    return _protected_message(name) if found else None


def _find_candidates(
    protected: list[_ProtectedDatabase], name: str, system_identifier: str
) -> tuple[list[Conninfo], list[Conninfo]]:
    """Return two lists of connections to protected databases with this name.

    The first holds those whose server had this system identifier. The second holds those for which the
    identifiers cannot be compared.
    """
    same_name = [one for one in protected if one.conninfo.dbname == name]
    known = [one.conninfo for one in same_name if one.seen and one.seen == system_identifier]
    return known, [one.conninfo for one in same_name if not (one.seen and system_identifier)]


def _protected_message(name: str) -> str:
    return f'"{name}" is protected: take that off in its registration first, if it is what you want.'


def _last_identifier(row: Database) -> str:
    facts: dict[str, Any] = row.facts if isinstance(row.facts, dict) else {}
    return str(facts.get("system_identifier") or "")


def _matches_target(other: Conninfo, inside: Session, folder: Path, *, when_silent: bool) -> bool:
    try:
        return is_same_database(other, inside, folder)
    except ConnectionFailed:
        return when_silent
