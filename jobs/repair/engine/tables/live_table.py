"""Queries on a live table that all comparisons share. Most of the generators yield warnings."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from pathlib import Path

from jobs.repair.engine.model.changes import TEXT_SETTINGS
from jobs.repair.engine.tables.catalog import Description, references
from jobs.repair.engine.tables.errors import ROLE_ADVICE
from jobs.risks.found import FoundRisk
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import pluralize

# ruff: noqa: S608  names are quoted, and no query contains a value

# The constraint of a default partition without siblings is NULL.
PARTITIONS = """
SELECT COALESCE(pg_get_partition_constraintdef(relid), 'true') FROM pg_partition_tree(%s::oid) WHERE isleaf
"""
SIZE = """
SELECT COALESCE(sum(greatest(c.relpages, 0)::bigint + COALESCE(t.relpages, 0)), 0)
    * current_setting('block_size')::int
FROM pg_class c LEFT JOIN pg_class t ON t.oid = c.reltoastrelid WHERE c.oid = ANY (%s::oid[])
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


def row_with_key(live: Description, alias: str) -> str:
    """Return a lateral subquery for the live row, with its ctid, that has the key of the row `alias`.

    OFFSET keeps the planner from making it a join, which could read the whole table or spill it to disk.
    """
    return f"LATERAL (SELECT ctid, * FROM {live.source} AS l WHERE {live.same_key(alias, 'l')} OFFSET 0)"


def size(session: Session, table: Table) -> int:
    """Return the bytes of a table and its partitions as of the last ANALYZE. Measuring would need a lock."""
    oids = [part.oid for part in queries.with_partitions(session, [table])]
    ((found,),) = session.execute(SIZE, [oids])
    return int(found)


def parents_among(session: Session, tables: Sequence[Table]) -> set[int]:
    """Return the OIDs of the tables that one of `tables` refers to."""
    oids = {table.oid for table in tables}
    return oids & {key.parent.root for key in references(session, tables) if key.child.root in oids}


def delete_rows_without_partition(session: Session, live: Description, rows: str) -> int:
    """Delete from the temporary table `rows` those that could not be inserted, and return their number."""
    if live.table.kind != "p":
        return 0
    bounds = [f"({text})" for (text,) in session.execute(PARTITIONS, [live.table.oid])]
    statement = f"DELETE FROM {rows} WHERE ({' OR '.join(bounds) or 'false'}) IS NOT TRUE"
    return session.execute(statement.encode()).rowcount


def partition_risks(live: Description, skipped: int) -> Iterator[FoundRisk]:
    if skipped:
        rows = pluralize(skipped, "missing row")
        message = f"{live.name} has no partition for {rows}, which the repair skips."
        yield FoundRisk("missing-partition", message, [live.name], skipped)


def write_changes(session: Session, query: str, path: Path) -> None:
    """Add to one of the files of `Changes`. Old money values can no longer be read after this."""
    session.execute(TEXT_SETTINGS)
    with path.open("ab") as file:
        file.writelines(copy_out(session, query, encoding(session)))


def copy_out(session: Session, query: str, text_encoding: str) -> Iterator[bytes]:
    statement = f"COPY ({query}) TO STDOUT (ENCODING '{text_encoding}')"
    with session.cursor() as cursor, cursor.copy(statement.encode()) as copy:
        yield from map(bytes, copy)
