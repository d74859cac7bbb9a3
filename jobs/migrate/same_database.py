"""Refuse a migration whose source and target are the same database."""

from __future__ import annotations

from pathlib import Path

from jobs.databases.source import SourceDatabase
from jobs.runtime.interface import JobFailed
from jobs.target.lock import DATABASE_OID, TargetLock
from jobs.target.same_database import is_same_database
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.introspect.server import system_identifier


def is_source_database(source: SourceDatabase, target: Session | None, directory: Path) -> bool:
    """Return whether a migration's source is the same database as its target, or a replica of it.

    `target` is a session in the target database, or None if that database does not exist.
    """
    if target is None:
        return False
    identifier = system_identifier(target)
    if identifier and source.facts.system_identifier:
        row = target.execute(DATABASE_OID, [target.info.dbname]).fetchone()
        if row is None or (identifier, row[0]) != (source.facts.system_identifier, source.facts.oid):
            return False
    return (source.facts.in_recovery and bool(identifier)) or is_same_database(
        source.conninfo, target, directory
    )


def require_distinct_target(source: SourceDatabase, lock: TargetLock) -> None:
    """Raise `JobFailed` if the source and the target are the same database."""
    if is_source_database(source, lock.inside, lock.folder):
        raise JobFailed(
            f'Source and target are the same database, "{source.facts.dbname}" at '
            f"{lock.conninfo.host_label}. Nothing was changed. To copy it on the same server, specify "
            "a different target database name."
        )
