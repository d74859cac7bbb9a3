"""The triggers that repairs and table restores suspend.

pg_repack copies a table, and records concurrent writes with a trigger. When it swaps in the copy, every write
that the trigger missed is lost.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from jobs.runtime.finding import Finding
from jobs.runtime.interface import JobFailed
from jobs.target.tables import queries
from jobs.target.tables.batches import fetch_each
from jobs.target.tables.queries import Table
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names, join_names

REPACKED = "SELECT tgrelid FROM pg_trigger WHERE tgname = 'repack_trigger'"
# PostgreSQL 14 marks the copy of a trigger on a partition as internal, like the triggers of constraints.
ENABLED = f"""
SELECT DISTINCT tgname || CASE tgenabled WHEN 'A' THEN ' (ALWAYS)' WHEN 'R' THEN ' (REPLICA)' ELSE '' END
FROM pg_trigger JOIN pg_class c ON c.oid = tgrelid
WHERE {queries.PARTITIONS} AND tgenabled <> 'D' AND tgname <> 'repack_trigger'
AND (NOT tgisinternal OR tgconstraint = 0) ORDER BY 1
"""  # noqa: S608


def describe_triggers(session: Session, tables: Sequence[Table]) -> dict[Table, str]:
    """Return the names of the enabled triggers of each table that has any, including its partitions'."""
    found = fetch_each(session, ENABLED, [[[table.oid]] for table in tables])
    described = {}
    for table, rows in zip(tables, found, strict=True):
        if rows:
            described[table] = join_names([name for (name,) in rows], len(rows))
    return described


def check_triggers(session: Session, tables: Iterable[Table]) -> Iterator[Finding]:
    """Name the triggers that do not fire when the rows of `tables` are replaced."""
    for table, names in describe_triggers(session, list(tables)).items():
        yield Finding("ok", f"The triggers of {qualified_name(table.key)} will not fire: {names}")


def check_repack(session: Session, oids: Iterable[int] | None = None) -> Iterator[Finding]:
    """Yield a blocker if pg_repack works on one of these tables or their partitions, by default on any."""
    repacked = {oid for (oid,) in session.execute(REPACKED)}
    if repacked and oids is not None:
        family = queries.with_partitions(session, queries.tables_by_oid(session, oids))
        repacked &= {table.oid for table in family}
    if not repacked:
        return
    tables = queries.tables_by_oid(session, repacked)
    drops = " ".join(f"DROP TRIGGER repack_trigger ON {table.identifier.as_string()};" for table in tables)
    yield Finding(
        "stop",
        f"pg_repack is rebuilding {format_names(qualified_name(table.key) for table in tables)}",
        "pgbr cannot change rows there now, because the changes would be lost when the repack ends.",
        f"Try again after it has finished. Only if no pg_repack is running any more, run: {drops}",
    )


def refuse_during_repack(session: Session, oids: Iterable[int]) -> None:
    """Raise `JobFailed` if pg_repack works on these tables. It cannot start while they are locked."""
    for blocker in check_repack(session, oids):
        raise JobFailed(blocker.text)
