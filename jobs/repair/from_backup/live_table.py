"""Queries on a live table that all comparisons share. Most of the generators yield warnings."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

from jobs.repair.rows.catalog import Description
from jobs.repair.rows.changes import TEXT_SETTINGS
from jobs.repair.rows.errors import ROLE_ADVICE
from jobs.restore.target_server.sessions import Session
from jobs.runtime.interface import JobFailed
from pgbr.util.text import pluralize

# ruff: noqa: S608  names are quoted, and no query contains a value

# The constraint of a default partition without siblings is NULL.
PARTITIONS = """
SELECT COALESCE(pg_get_partition_constraintdef(relid), 'true') FROM pg_partition_tree(%s::oid) WHERE isleaf
"""


def encoding(session: Session) -> str:
    return session.info.parameter_status("server_encoding") or "UTF8"


def lift_row_security(session: Session, live: Description) -> Iterator[str]:
    """Let the owner read all rows of a table that forces row security. A hidden row is not missing."""
    ((active,),) = session.execute("SELECT row_security_active(%s::oid)", [live.table.oid])
    if not active:
        return
    if not live.table.owned:
        raise JobFailed(
            f"Row security hides rows of {live.name}. The repair needs the table's owner. {ROLE_ADVICE}"
        )
    session.execute(f"ALTER TABLE ONLY {live.quoted} NO FORCE ROW LEVEL SECURITY".encode())
    yield (
        f"{live.name} forces row security, so its readers and writers had to wait while it was compared. A "
        "role with BYPASSRLS avoids that."
    )


def skip_rows_without_partition(session: Session, live: Description, rows: str) -> Iterator[str]:
    """Delete from the temporary table `rows` those that could not be inserted."""
    if live.table.kind != "p":
        return
    bounds = [f"({text})" for (text,) in session.execute(PARTITIONS, [live.table.oid])]
    statement = f"DELETE FROM {rows} WHERE ({' OR '.join(bounds) or 'false'}) IS NOT TRUE"
    if skipped := session.execute(statement.encode()).rowcount:
        yield (
            f"{live.name} has no partition for {pluralize(skipped, 'missing row')}, which the repair skips. "
            "To bring back a dropped partition, restore it as a table."
        )


def write_changes(session: Session, query: str, path: Path) -> None:
    """Write one of the files of `Changes`. Old money values can no longer be read after this."""
    session.execute(TEXT_SETTINGS)
    with path.open("xb") as file:
        file.writelines(copy_out(session, query, encoding(session)))


def copy_out(session: Session, query: str, text_encoding: str) -> Iterator[bytes]:
    statement = f"COPY ({query}) TO STDOUT (ENCODING '{text_encoding}')"
    with session.cursor() as cursor, cursor.copy(statement.encode()) as copy:
        yield from map(bytes, copy)
