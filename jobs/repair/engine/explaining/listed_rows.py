"""Read the `RowList` of a preview from its staged changes. Limits keep a large preview from growing."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from jobs.repair.engine.model.row_list import MAX_LISTED_ROWS, ListedRow
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.staging.summary import (
    choose_title,
    decode_values,
    differing,
    sample_values,
    title_values,
)
from jobs.repair.engine.tables.catalog import column_list
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_VALUES = 200_000  # Fewer rows of a wide table are listed.


class RowLister:
    """Collects `rows`. `table_ids` are by the index of each table, and `transactions` by commit LSN."""

    def __init__(self, session: Session, table_ids: Sequence[str], transactions: Mapping[int, str]) -> None:
        self.rows: list[ListedRow] = []
        self.unlisted = 0
        self._session = session
        self._table_ids = table_ids
        self._transactions = transactions

    def add(self, tables: Sequence[Staged], condition: str = "true") -> None:
        """Add the changes whose `pgbr_commit` meets a condition. Call this before a set's are combined."""
        numbers = [_numbers(staged, condition) for staged in tables]
        results = run_together(self._session, [f"SELECT count(*) FROM ({query}) n" for query in numbers])
        counts = [result.rows[0][0] for result in results]
        queries = map(_rows_query, tables, numbers, _limits(tables, counts), strict=True)
        for staged, count, result in zip(tables, counts, run_together(self._session, queries), strict=True):
            self.rows += self._listed(staged, result.rows)
            self.unlisted += count - len(result.rows)

    def _listed(self, staged: Staged, rows: list[Any]) -> Iterator[ListedRow]:
        names = staged.names
        for number, commit, kind, values, new_values, differs, titles in rows:
            written = {}
            if kind == "updated" and staged.changed:
                for name, value, differ in zip(
                    staged.changed, decode_values(new_values), differs, strict=True
                ):
                    if differ:
                        written[name] = value
            yield ListedRow(
                f"{self._table_ids[staged.index]}-{number}",
                staged.live.name,
                kind,
                staged.live.key,
                dict(zip(names, decode_values(values), strict=True)),
                written,
                choose_title(staged, titles)[1],
                self._transactions.get(commit, ""),
            )


def _limits(tables: Sequence[Staged], counts: Sequence[int]) -> list[int]:
    """Share the room among the tables. What a small one does not need goes to the larger ones."""
    limits = [0] * len(tables)
    rows = MAX_LISTED_ROWS
    values = MAX_VALUES
    for done, place in enumerate(sorted(range(len(tables)), key=counts.__getitem__)):
        width = max(1, len(tables[place].names))
        limits[place] = min(counts[place], min(rows, values // width) // (len(tables) - done))
        rows -= limits[place]
        values -= limits[place] * width
    return limits


def _numbers(staged: Staged, condition: str) -> str:
    changes = f"(SELECT pgbr_n FROM {staged.plan} UNION ALL SELECT pgbr_n FROM {staged.new})"
    return f"SELECT pgbr_n, pgbr_commit FROM {staged.with_commits(changes)} c WHERE {condition}"


def _rows_query(staged: Staged, numbers: str, limit: int) -> str:
    """Return the query for the first rows. The form p is the old one, unless the row was inserted.

    The forms become arrays before they are joined and sorted, where a row can have only 1,664 columns.
    """
    columns = column_list(["pgbr_n", *(column.name for column in staged.columns)])
    is_listed = "pgbr_n IN (SELECT pgbr_n FROM listed)"
    return f"""
        WITH listed AS MATERIALIZED ({numbers} ORDER BY pgbr_n LIMIT {limit}),
        o AS MATERIALIZED (SELECT {columns} FROM {staged.old} WHERE {is_listed}),
        n AS MATERIALIZED (SELECT {columns} FROM {staged.new} WHERE {is_listed}),
        p AS (
            SELECT 'deleted' AS pgbr_action, {columns} FROM {staged.plan} WHERE {is_listed}
            UNION ALL SELECT 'updated', * FROM o WHERE EXISTS (SELECT FROM n WHERE n.pgbr_n = o.pgbr_n)
            UNION ALL SELECT 'inserted', * FROM n WHERE NOT EXISTS (SELECT FROM o WHERE o.pgbr_n = n.pgbr_n)),
        shown AS MATERIALIZED (
            SELECT pgbr_n, p.pgbr_action, {sample_values("p", staged.names)}::bytea[] AS old_values,
                {title_values(staged)} AS titles
            FROM p LEFT JOIN o USING (pgbr_n)),
        written AS MATERIALIZED (
            SELECT pgbr_n, {sample_values("n", staged.changed)}::bytea[] AS new_values,
                ARRAY[{differing(staged)}]::bool[] AS differs
            FROM o JOIN n USING (pgbr_n))
        SELECT pgbr_n, pgbr_commit, pgbr_action, old_values, new_values, differs, titles
        FROM shown JOIN listed USING (pgbr_n) LEFT JOIN written USING (pgbr_n) ORDER BY pgbr_n"""
