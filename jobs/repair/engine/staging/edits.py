"""The option `--discard-edit`, for the rows that other transactions edited before a set deleted them.

Such a row normally comes back as it was when it was deleted. If the option names all edited columns, it
instead comes back as it was before the first commit. `pgbr_edited` in `Staged.commits` has those columns.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from psycopg import sql

from jobs.repair.engine.model import reasons
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.catalog import column_list, differing_names, text_array
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names, pluralize

# ruff: noqa: S608  names are quoted, and no statement contains a value


def find_edits(session: Session, staged: Staged) -> None:
    """Set `pgbr_edited` of each such delete, unless the key was edited. The plan must have all old rows."""
    columns = column_list(staged.names)
    # The edits are the differences between the row that a change found (o), and the last known one (n).
    # A row's first form gets a negative number, because its first change may have the same.
    session.execute(f"""
        WITH ordered AS (
            SELECT pgbr_n, pgbr_history, lag(pgbr_n, 1, -pgbr_history)
                OVER (PARTITION BY pgbr_history ORDER BY pgbr_commit) AS pgbr_earlier
            FROM {staged.commits} WHERE pgbr_interleaved AND pgbr_history IN (
                SELECT pgbr_n FROM {staged.ends} GROUP BY pgbr_n HAVING NOT bool_or(pgbr_is_last))
        ), known AS (
            SELECT -pgbr_n AS pgbr_n, {columns} FROM {staged.ends}
            UNION ALL SELECT pgbr_n, {columns} FROM {staged.new}
        ), edited AS (
            SELECT pgbr_history, array_agg(DISTINCT pgbr_name) AS names
            FROM ordered JOIN {staged.plan} o USING (pgbr_n) JOIN known n ON n.pgbr_n = pgbr_earlier,
                unnest({differing_names("o", "n", staged.names)}) AS pgbr_name
            GROUP BY pgbr_history
        )
        UPDATE {staged.commits.table} c SET pgbr_edited = e.names FROM edited e
        WHERE {staged.commits.owns("c")} AND e.pgbr_history = c.pgbr_history
        AND NOT e.names && {text_array(staged.live.key)}
        AND NOT EXISTS (SELECT FROM {staged.new} n WHERE n.pgbr_n = c.pgbr_n)""")
    # With an insert of the same key, the delete is half of an update.
    session.execute(f"""
        UPDATE {staged.commits.table} c SET pgbr_edited = NULL FROM {staged.plan} o
        WHERE {staged.commits.owns("c")} AND o.pgbr_n = c.pgbr_n AND pgbr_edited IS NOT NULL AND EXISTS (
            SELECT FROM {staged.new} n JOIN {staged.commits} x USING (pgbr_n)
            WHERE {staged.live.same_key("n", "o")} AND x.pgbr_commit >= c.pgbr_commit)""")


def discard(session: Session, staged: Staged, names: Collection[str]) -> None:
    """Replace the changes of each row whose edits are all in `names` with the delete of its first form."""
    if not names:
        return
    columns = column_list(staged.names)
    deletes = f"(SELECT * FROM {staged.commits} WHERE pgbr_origin = 'discarded') d"
    replaced = f"SELECT c.pgbr_n FROM {staged.commits} c JOIN {deletes} USING (pgbr_history)"
    first_forms = (
        f"SELECT d.pgbr_n, {columns} FROM {deletes} JOIN {staged.ends} e ON e.pgbr_n = d.pgbr_history"
    )
    session.execute(f"""
        UPDATE {staged.commits.table} c SET pgbr_origin = 'discarded'
        WHERE {staged.commits.owns("c")} AND pgbr_edited <@ {text_array(names)};
        ANALYZE {staged.commits.table};
        {staged.plan.delete(replaced)}; {staged.new.delete(replaced)};
        {staged.plan.insert(staged.names, first_forms)}""")


def blocking_columns(session: Session, staged: Staged) -> list[str]:
    """Return the columns whose edits keep deleted rows from coming back."""
    return _deleted_rows(
        session, staged, f"pgbr_conflict ^@ {sql.quote(reasons.EDITED_AND_DELETED.format(''))}"
    )[1]


def loss_warnings(session: Session, staged: Staged) -> Iterator[str]:
    rows, names = _deleted_rows(session, staged, "pgbr_origin = 'discarded' AND pgbr_conflict IS NULL")
    if rows:
        yield (
            f"In {pluralize(rows, 'returning row')} of {staged.live.name}, the edits that other transactions "
            f"made to {format_names(names)} after the first selected commit are lost."
        )


def _deleted_rows(session: Session, staged: Staged, condition: str) -> tuple[int, list[str]]:
    """Return how many edited rows to insert meet a condition, and their edited columns."""
    ((rows, names),) = session.execute(f"""
        SELECT count(DISTINCT pgbr_n), array_agg(DISTINCT pgbr_name)
        FROM {staged.commits} JOIN {staged.plan} USING (pgbr_n), unnest(pgbr_edited) AS pgbr_name
        WHERE pgbr_action = 'insert' AND {condition}""")
    return rows, names or []
