"""The numbers that may be totals of other rows, and that must not be corrected twice."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from psycopg import sql

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.planning.selecting import numbers_of
from jobs.repair.engine.staging.staged import POSITION_IN_ROWS, Staged, set_conflict
from jobs.repair.engine.tables.catalog import Reference, column_list, qualified, same_text
from jobs.repair.engine.tables.column_types import FLOATS
from jobs.target.tables.batches import fetch_each, run_together
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names, pluralize, quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_DIFFERENCES = 5
# Type 19 is BEFORE UPDATE FOR EACH ROW. Such a trigger sets a column like updated_at, and keeps no total.
TOTALLING_TRIGGERS = """
SELECT oid FROM pg_trigger WHERE COALESCE(pg_partition_root(tgrelid), tgrelid) = %s::oid
AND NOT tgisinternal AND tgenabled <> 'D' AND tgtype <> 19
"""


def changed_counters(staged: Staged, references: Sequence[Reference]) -> list[str]:
    """Return the changed columns that could be totals: the numbers that identify no row."""
    referring = set()
    for key in references:
        if key.child.root == staged.live.table.oid:
            referring.update(key.child.columns)
    return [name for name in staged.numbers if name in staged.changed and name not in referring]


def possible_totals(staged: Staged, references: Sequence[Reference]) -> list[str]:
    """Return the changed counters to mention, which hold neither a time, nor an ID, nor bookkeeping."""
    others = {*staged.times, *staged.row_ids, *staged.bookkeeping}
    return [name for name in changed_counters(staged, references) if name not in others]


def remember_rows(session: Session, staged: Staged) -> None:
    """Copy the inserted and deleted rows before a selection. Those that it leaves out may be back too."""
    if staged.live.key and (staged.has_inserts or staged.has_deletes):
        names = [column.name for column in staged.columns]
        columns = column_list(["pgbr_n", *names])
        rows = f"""SELECT {columns}, false FROM {staged.plan} UNION ALL
            SELECT {columns}, true FROM {staged.new} WHERE pgbr_n IN {numbers_of(staged, "inserted")}"""
        staged.unselected.create_like(session, staged.old, "pgbr_inserted bool")
        session.execute(staged.unselected.insert([*names, "pgbr_inserted"], rows))
        session.execute(f"ANALYZE {staged.unselected.table}")
        staged.has_unselected = True


def mark_partly_back(session: Session, tables: Sequence[Staged], references: Sequence[Reference]) -> None:
    """Mark the updates of counters in the rows that are related to one that is already back.

    Whoever deleted a wrong charge has probably refunded it, manually or through a trigger. The same goes for
    the totals of those totals.
    """
    totals = {one.live.table.oid: one for one in tables if changed_counters(one, references)}
    if not totals:
        return
    rows_back = run_together(
        session, [f"SELECT 1 FROM {one.plan} WHERE pgbr_action = 'none' LIMIT 1" for one in tables]
    )
    triggers = fetch_each(session, TOTALLING_TRIGGERS, [[one.live.table.oid] for one in tables])
    pending = []
    for staged, back, own_triggers in zip(tables, rows_back, triggers, strict=True):
        if staged.has_unselected or back.rows:
            pending.append((staged, bool(own_triggers)))
    while pending:
        child, has_triggers = pending.pop()
        for total, related in _related(child, totals, references):
            # Only a trigger or the user's word shows that a number is a total.
            names = changed_counters(total, references) if has_triggers else total.adjusted
            if not names:
                continue
            marked = session.execute(f"""
                UPDATE {total.plan.table} p SET {set_conflict(reasons.PARTLY_BACK)}
                FROM {total.rows} l WHERE {total.is_row("p", "l", POSITION_IN_ROWS)}
                AND p.pgbr_action = 'update' AND p.pgbr_conflict IS NULL AND EXISTS ({related})
                AND {total.plan.owns("p")} AND NOT {same_text("p", "l", names)}""")
            if marked.rowcount:
                pending.append((total, has_triggers))


def _related(
    child: Staged, totals: dict[int, Staged], references: Sequence[Reference]
) -> Iterator[tuple[Staged, str]]:
    """Yield tables of `totals`, each with a query for the children of its row l that are back."""
    for key in references:
        if key.child.root != child.live.table.oid:
            continue
        back = f"SELECT FROM ({_rows_back(child, key.child.columns)}) c"
        if key.parent.root in totals:
            yield totals[key.parent.root], f"{back} WHERE {key.matches('l', 'c')}"
        for other in references:  # A table such as balances has one row for each parent.
            sibling = totals.get(other.child.root)
            if sibling and other.parent == key.parent and set(other.child.columns) == set(sibling.live.key):
                parents = f"JOIN {key.parent.source} x ON {key.matches('x', 'c')}"
                yield sibling, f"{back} {parents} WHERE {other.matches('x', 'l')}"


def _rows_back(staged: Staged, columns: list[str]) -> str:
    """Return a query for these columns in every form of the rows that are back, or related to such rows."""
    is_back = ["p.pgbr_tid IS NULL"]
    for name in staged.changed:  # An update also needs nothing if its later values are kept.
        is_back.append(f"{same_text('p', 'o', [name])} AND NOT {same_text('o', 'n', [name])}")
    numbers = f"""SELECT pgbr_n FROM {staged.plan} p LEFT JOIN ({staged.pairs}) USING (pgbr_n)
        WHERE pgbr_conflict = {sql.quote(reasons.PARTLY_BACK)}
        OR pgbr_action = 'none' AND ({" OR ".join(is_back)})"""
    forms = [
        f"SELECT pgbr_n, {column_list(columns)} FROM {one}" for one in (staged.plan, staged.old, staged.new)
    ]
    query = f"SELECT * FROM ({' UNION ALL '.join(forms)}) forms WHERE pgbr_n IN ({numbers})"
    if staged.has_unselected and set(columns) <= set(staged.names):
        query += f""" UNION ALL SELECT u.pgbr_n, {", ".join(qualified("u", columns))}
            FROM {staged.unselected} u LEFT JOIN {staged.rows} r ON {staged.live.same_key("r", "u")}
            WHERE u.pgbr_inserted = (r.pgbr_tid IS NULL)
            AND NOT EXISTS (SELECT FROM {staged.plan} p WHERE p.pgbr_n = u.pgbr_n)"""
    return query


def unrelated_warnings(tables: Sequence[Staged], report: RepairReport) -> Iterator[str]:
    """Warn of rows that are back if no foreign key has led from them to an adjusted counter."""
    back = [table.name for table in report.tables if table.unchanged]
    protected = {conflict.table for conflict in report.conflicts if conflict.reason == reasons.PARTLY_BACK}
    for staged in tables:
        if back and staged.adjusted and staged.live.name not in protected:
            yield (
                f"Some rows of {format_names(back)} are already back. If {format_names(staged.adjusted)} of "
                f"{staged.live.name} was corrected for them, leave those rows out with `--where`, or it is "
                "corrected twice."
            )


def describe_differences(session: Session, staged: Staged, references: Sequence[Reference]) -> Iterator[str]:
    """Yield for each counter its most common differences, among which intended changes stand out."""
    types = {column.name: column.base_type for column in staged.stored}
    for name in possible_totals(staged, references):
        number = quote_identifier(name) + ("::text::numeric" if types[name] in FLOATS else "::numeric")
        rows = session.execute(f"""
            SELECT change, count(*), sum(sum(change)) OVER ()
            FROM (SELECT n.{number} - o.{number} AS change FROM {staged.pairs}) AS changes WHERE change <> 0
            GROUP BY 1 ORDER BY 2 DESC, abs(change) DESC, 1 LIMIT {MAX_DIFFERENCES}""").fetchall()
        if rows:
            common = "; ".join(f"{change:+,} in {pluralize(count, 'row')}" for change, count, _ in rows)
            yield (
                f"In the period, {name} of {staged.live.name} changed by {rows[0][2]:+,} in total. The most "
                f"common differences are: {common}."
            )
