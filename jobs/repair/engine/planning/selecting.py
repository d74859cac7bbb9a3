"""Leave rows and columns out of a table's staged changes."""

from __future__ import annotations

from collections.abc import Collection, Sequence
from dataclasses import replace
from typing import Protocol

from jobs.repair.engine.model.changes import TableChanges
from jobs.repair.engine.model.report import KINDS
from jobs.repair.engine.planning import remaining_inserts
from jobs.repair.engine.staging import sets
from jobs.repair.engine.staging.staged import Staged, describe_changes
from jobs.repair.engine.tables.catalog import column_list, qualified, same_text
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value

NO_ROWS = "SELECT 0::bigint AS pgbr_n WHERE false"
MAX_DEAD_ROWS = 1000


class Selector(Protocol):
    """A user's selections. Applying them adds `warnings` and `notes`. The methods raise `JobFailed`."""

    warnings: list[str]
    notes: list[str]

    def tables(self, session: Session, tables: Sequence[TableChanges]) -> list[TableChanges]:
        """Return the tables that are selected."""

    def apply(self, session: Session, tables: Sequence[Staged]) -> None:
        """Leave out the other rows and columns of those tables."""


def numbers_of(staged: Staged, kind: str) -> str:
    """Return a query for the numbers of the rows with one of `KINDS`, before they are matched."""
    if kind == "inserted":
        return f"(SELECT pgbr_n FROM {staged.new} EXCEPT SELECT pgbr_n FROM {staged.old})"
    return f"(SELECT pgbr_n FROM {staged.plan if kind == 'deleted' else staged.old})"


def keep_rows(session: Session, staged: Staged, numbers: str) -> None:
    """Leave out the rows whose numbers the query does not return. A set's conflicts stay."""
    known = " UNION ALL ".join(numbers_of(staged, kind) for kind in KINDS)
    # One table serves all calls, because each new one takes slots in the server's lock table.
    session.execute("CREATE TEMPORARY TABLE IF NOT EXISTS pgbr_unwanted (pgbr_n bigint)")
    unwanted = session.execute(f"""INSERT INTO pgbr_unwanted
        ({known}) EXCEPT ({numbers}) EXCEPT SELECT pgbr_n FROM {staged.interleaved}""")
    session.execute("ANALYZE pgbr_unwanted")
    remaining_inserts.add(session, staged, f"TABLE pgbr_unwanted INTERSECT {numbers_of(staged, 'inserted')}")
    for table in (staged.plan, staged.new, staged.old):
        deleted = session.execute(table.delete("TABLE pgbr_unwanted")).rowcount
        if deleted and table != staged.old:  # That also has the updates which changed nothing.
            staged.is_cut = True
    session.execute("TRUNCATE pgbr_unwanted")
    if unwanted.rowcount > MAX_DEAD_ROWS and not staged.plan.is_shared:
        _compact(session, staged)
    describe_changes(session, staged)


def keep_parts(
    session: Session, staged: Staged, kinds: Collection[str], columns: Collection[str], whole: str = NO_ROWS
) -> None:
    """Keep the rows of these kinds or in the query `whole`, and of other updates only these columns."""
    whole = " UNION ALL ".join([whole, *(numbers_of(staged, kind) for kind in kinds)])
    kept, names = [whole], sorted(columns)
    if set(kinds) != set(KINDS):
        sets.doubt_unread(session, staged)
    if names:
        _mask_other_columns(session, staged, names, whole)
        kept.append(f"SELECT pgbr_n FROM {staged.pairs} WHERE NOT {same_text('o', 'n', names)}")
    keep_rows(session, staged, " UNION ALL ".join(kept))
    if "updated" not in kinds:
        _forget_dropped_columns(staged, {*names, *staged.changed})


def keep_nothing(session: Session, staged: Staged) -> None:
    session.execute(staged.interleaved.clear())
    keep_rows(session, staged, NO_ROWS)
    _forget_dropped_columns(staged, ())


def _compact(session: Session, staged: Staged) -> None:
    """Free the pages of deleted rows. A join may read a nearly empty table once for each row of another."""
    columns = column_list(["pgbr_n", *staged.names])
    for table, more in ((staged.plan, ""), (staged.old, ""), (staged.new, ", pgbr_replaces")):
        session.execute(f"""
            CREATE TEMPORARY TABLE pgbr_wanted AS SELECT {columns}{more} FROM {table};
            TRUNCATE {table.table};
            INSERT INTO {table.table} ({columns}{more}) TABLE pgbr_wanted;
            DROP TABLE pgbr_wanted""")


def _mask_other_columns(session: Session, staged: Staged, columns: Collection[str], whole: str) -> None:
    """Give the other columns their new values in the old rows too, so that they count as unchanged."""
    others = [name for name in staged.changed if name not in columns]
    if not others:
        return
    masked = session.execute(f"""
        UPDATE {staged.old.table} o SET ({column_list(others)}) = ROW({", ".join(qualified("n", others))})
        FROM {staged.new} n WHERE {staged.old.owns("o")} AND n.pgbr_n = o.pgbr_n
        AND NOT {same_text("o", "n", others)}
        AND NOT EXISTS (SELECT FROM ({whole}) w WHERE w.pgbr_n = o.pgbr_n)""")
    staged.is_cut |= bool(masked.rowcount)


def _forget_dropped_columns(staged: Staged, selected: Collection[str]) -> None:
    """Keep a dropped column that is not selected from being created without its values."""
    unwanted = {column.name for column in staged.missing}.difference(selected)
    staged.missing = [column for column in staged.missing if column.name not in unwanted]
    staged.changes = replace(
        staged.changes,
        columns=[column for column in staged.changes.columns if column.name not in unwanted],
        dropped=[column for column in staged.changes.dropped if column.name not in unwanted],
    )
