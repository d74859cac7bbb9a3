"""The changes of several transactions, from their loading until `combining` leaves one for each row.

Each row must end as if the transactions were reverted one at a time, newest first, with the same options. So
each transaction's change of a row is staged and selected by itself. `Staged.commits` describes these changes:

- `pgbr_history`, `pgbr_commit`, `pgbr_interleaved` and `pgbr_origin` are from the file "commits". The
  changes of one row's successive versions have the same `pgbr_history`.
- `pgbr_reason` and `pgbr_columns` are those of a conflict that is known before the plan is made.
- `pgbr_row` is the number of the combined change that it has become a part of.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager

from psycopg import sql

from jobs.repair.engine.model import reasons
from jobs.repair.engine.staging import edits
from jobs.repair.engine.staging.pools import refill
from jobs.repair.engine.staging.staged import Loader, Staged
from jobs.repair.engine.tables.catalog import column_list, qualified, same_text
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and no statement contains a value

COMMIT_COLUMNS = """pgbr_history bigint, pgbr_commit bigint, pgbr_interleaved bool, pgbr_origin text,
    pgbr_reason text, pgbr_columns text[], pgbr_row bigint, pgbr_edited text[]"""
LINKS = "pg_temp.pgbr_links"
# What happens to a key within one commit, in this order.
GIVEN_UP, FREE_AFTER_DELETE, FREE_BEFORE_INSERT, TAKEN = range(4)


@contextmanager
def hashed_joins(session: Session) -> Iterator[None]:
    """Avoid nested loops, which are quadratic on tables without indexes whose rows are underestimated."""
    session.execute("SET LOCAL enable_nestloop = off")
    yield
    session.execute("SET LOCAL enable_nestloop = on")


def load_own_changes(session: Session, staged: Staged, load: Loader, discarded: Collection[str]) -> None:
    """Replace the first and the last form of each row with the changes in between, if those are known.

    The plan must still have all old rows. The replaced forms stay in `staged.ends`.
    """
    columns = column_list(["pgbr_n", *staged.names])
    commits, plan, new = staged.commits, staged.plan, staged.new
    load(staged.index, "commits", commits, ["pgbr_history", "pgbr_commit", "pgbr_interleaved", "pgbr_origin"])
    split = f"SELECT pgbr_history FROM {commits} WHERE pgbr_origin = 'wal'"
    ends = f"""SELECT {columns}, false FROM {plan} WHERE pgbr_n IN ({split})
        UNION ALL SELECT {columns}, true FROM {new} WHERE pgbr_n IN ({split})"""
    session.execute(f"""
        ANALYZE {commits.table}, {plan.table} (pgbr_n), {new.table} (pgbr_n);
        {staged.ends.insert([*staged.names, "pgbr_is_last"], ends)};
        {plan.delete(split)}; {new.delete(split)}; {staged.interleaved.delete(split)};
        UPDATE {commits.table} c SET pgbr_reason = {sql.quote(reasons.INTERLEAVED)}
        WHERE {commits.owns("c")} AND pgbr_n IN (SELECT pgbr_n FROM {staged.interleaved})""")
    load(staged.index, "own_old", plan, staged.names)
    load(staged.index, "own_new", new, staged.names)
    session.execute(f"ANALYZE {staged.ends.table}, {plan.table} (pgbr_n), {new.table} (pgbr_n)")
    edits.find_edits(session, staged)
    edits.discard(session, staged, discarded)


def doubt_unread(session: Session, staged: Staged) -> None:
    """Make conflicts of the rows whose single changes are unknown, because a selection may split those."""
    if staged.is_set:
        session.execute(f"""
            WITH doubted AS (
                UPDATE {staged.commits.table} c SET pgbr_reason = {sql.quote(reasons.UNREAD)}
                WHERE {staged.commits.owns("c")} AND pgbr_origin = 'unread' AND pgbr_reason IS NULL
                RETURNING pgbr_n
            )
            {staged.interleaved.insert((), "TABLE doubted")}""")


def link_changes(session: Session, staged: Staged) -> None:
    """Fill `LINKS`, which orders the changes of each row.

    A revert finds a row by its key, so a change continues the one that last left or deleted a row with that
    key. Without a key, it continues the row's versions in the WAL. For each change, `pgbr_earlier` is the one
    that it continues, and `pgbr_row` is the row's newest. `pgbr_displaced` says that another row was given
    its key next.
    """
    key = staged.live.key or ["pgbr_history"]
    old_key = ", ".join(qualified("o" if staged.live.key else "c", key))
    new_key = ", ".join(qualified("n" if staged.live.key else "c", key))
    # `pgbr_ends` marks the state in which a change leaves a key, as opposed to the one in which it finds it.
    events = f"""
        SELECT pgbr_n, pgbr_commit, {GIVEN_UP} AS pgbr_order, false AS pgbr_ends, {old_key}
        FROM {staged.pairs} JOIN {staged.commits} c USING (pgbr_n)
        UNION ALL SELECT pgbr_n, pgbr_commit, pgbr_order, pgbr_order = {FREE_AFTER_DELETE}, {old_key}
        FROM {staged.plan} o JOIN {staged.commits} c USING (pgbr_n),
            unnest(ARRAY[{GIVEN_UP}, {FREE_AFTER_DELETE}]) AS pgbr_order
        UNION ALL SELECT pgbr_n, pgbr_commit, {FREE_BEFORE_INSERT}, false, {new_key}
        FROM {staged.new} n JOIN {staged.commits} c USING (pgbr_n)
        WHERE NOT EXISTS (SELECT FROM {staged.old} o WHERE o.pgbr_n = n.pgbr_n)
        UNION ALL SELECT pgbr_n, pgbr_commit, {TAKEN}, true, {new_key}
        FROM {staged.new} n JOIN {staged.commits} c USING (pgbr_n)"""
    links = f"""
        SELECT pgbr_n, pgbr_n AS pgbr_row, max(earlier) AS pgbr_earlier,
            bool_or(is_displaced) AS pgbr_displaced
        FROM (
            SELECT pgbr_n,
                CASE WHEN NOT pgbr_ends AND lag(pgbr_ends) OVER w AND lag(pgbr_commit) OVER w < pgbr_commit
                    THEN lag(pgbr_n) OVER w END AS earlier,
                pgbr_ends AND (lead(pgbr_ends) OVER w OR lead(pgbr_commit) OVER w = pgbr_commit) IS TRUE
                    AS is_displaced
            FROM ({events}) AS events
            WINDOW w AS (PARTITION BY {column_list(key)} ORDER BY pgbr_commit, pgbr_order)
        ) AS neighbours GROUP BY pgbr_n"""
    refill(session, LINKS, links, key="pgbr_n")
    session.execute(f"ANALYZE {LINKS}")
    # A join would read all links for each change of a long history. The subquery uses the index.
    session.execute(f"""
        WITH RECURSIVE members (newest, member) AS (
            SELECT pgbr_n, pgbr_earlier FROM {LINKS} k WHERE pgbr_earlier IS NOT NULL
            AND NOT EXISTS (SELECT FROM {LINKS} later WHERE later.pgbr_earlier = k.pgbr_n)
            UNION ALL SELECT newest, (SELECT pgbr_earlier FROM {LINKS} WHERE pgbr_n = member)
            FROM members WHERE member IS NOT NULL
        )
        UPDATE {LINKS} SET pgbr_row = newest FROM members WHERE pgbr_n = member;
        ANALYZE {LINKS}""")


def mark_ambiguous(session: Session, staged: Staged, by_old: Sequence[str], by_new: Sequence[str]) -> str:
    """Mark the rows whose combined update meets the conditions, although one of its changes does not.

    The queries return the changes that meet each `--where` and each `--where-new`. Return a query for the
    marked changes. They must be kept, and make their row a conflict unless another selection leaves them out.
    """
    link_changes(session, staged)
    has_old = f"SELECT pgbr_n FROM {staged.plan} UNION ALL SELECT pgbr_n FROM {staged.old}"
    has_new = f"SELECT pgbr_n FROM {staged.new}"
    session.execute(f"""
        WITH unmatched AS (
            SELECT pgbr_n FROM {LINKS} EXCEPT ({_intersection([*by_old, *by_new])})
        ), ambiguous AS (
            SELECT pgbr_row FROM {LINKS}
            WHERE pgbr_earlier IS NULL AND pgbr_n IN ({_intersection([has_old, *by_old])})
            AND pgbr_row IN ({_intersection([has_new, *by_new])})
            INTERSECT SELECT pgbr_row FROM {LINKS} JOIN unmatched USING (pgbr_n)
        )
        UPDATE {staged.commits.table} c SET pgbr_reason = {sql.quote(reasons.AMBIGUOUS)}
        FROM {LINKS} k JOIN ambiguous USING (pgbr_row)
        WHERE {staged.commits.owns("c")} AND k.pgbr_n = c.pgbr_n AND pgbr_reason IS NULL
        -- An insert is marked too, because `--where-new` leaves out the delete that came before it.
        AND c.pgbr_n IN (TABLE unmatched UNION ({has_new} EXCEPT ({has_old})))""")
    return f"SELECT pgbr_n FROM {staged.commits} WHERE pgbr_reason = {sql.quote(reasons.AMBIGUOUS)}"


def mark_reloaded(session: Session, staged: Staged, columns: Sequence[str]) -> None:
    """Make a conflict of a delete and a later insert that together changed one of the selected columns.

    Neither is an update, so selecting only updates would silently leave the row wrong.
    """
    if not (staged.is_set and staged.has_inserts and staged.has_deletes):
        return
    with hashed_joins(session):
        link_changes(session, staged)
        unknown = f"TABLE marked EXCEPT SELECT pgbr_n FROM {staged.interleaved}"
        session.execute(f"""
            WITH marked AS (
                UPDATE {staged.commits.table} c SET pgbr_reason = {sql.quote(reasons.RELOADED)}
                FROM {LINKS} k JOIN {staged.new} n USING (pgbr_n)
                JOIN {staged.plan} p ON p.pgbr_n = k.pgbr_earlier
                WHERE {staged.commits.owns("c")} AND c.pgbr_n = n.pgbr_n
                AND NOT {same_text("p", "n", columns)}
                AND NOT EXISTS (SELECT FROM {staged.old} o WHERE o.pgbr_n = n.pgbr_n) RETURNING c.pgbr_n
            )
            {staged.interleaved.insert((), unknown)}""")


def _intersection(queries: Sequence[str]) -> str:
    return " INTERSECT ".join(f"({query})" for query in queries)
