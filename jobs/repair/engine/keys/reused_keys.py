"""Keep an old row apart from a new one that has taken its key, as after TRUNCATE ... RESTART IDENTITY.

If the mistake inserted the new row, the old one can replace it while nobody has used it. If two states only
show other values under the same key, the new row may be somebody's work, and is never overwritten.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.changes import TableChanges
from jobs.repair.engine.staging.staged import Loader, Staged, set_conflict
from jobs.repair.engine.tables.catalog import Description, as_text, column_list, references, same_text
from jobs.repair.engine.tables.column_types import is_number
from jobs.repair.engine.tables.errors import without_values
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.util.text import format_names

# ruff: noqa: S608  names are quoted, and no statement contains a value

MIN_PAIRS = 3  # Ordinary edits often change all of one or two rows.
MAX_PAIRS_READ = 1000


def can_be_reused(live: Description) -> bool:
    """Return whether a new row can get an old row's key by chance, which a UUID rules out."""
    return bool(live.key) and ("uuid" not in _key_types(live) or _is_numbered(live))


def was_emptied(session: Session, table: TableChanges, emptied: Collection[RelationKey]) -> bool:
    if not emptied:
        return False
    tree = queries.with_partitions(session, queries.tables_by_oid(session, [table.oid]))
    return table.key in emptied or any(part.key in emptied for part in tree)


def remember_old_rows(session: Session, staged: Staged, load: Loader) -> None:
    """Create `staged.displaced` for an emptied table. Call this before any selection leaves rows out."""
    if not can_be_reused(staged.live):
        return
    names = [column.name for column in staged.columns]
    columns = column_list(["pgbr_n", *names])
    paired_by_key = f"SELECT pgbr_n FROM {staged.new} WHERE pgbr_replaces OR {staged.changes.is_compared}"
    rows = f"""SELECT {columns} FROM {staged.plan}
        UNION ALL SELECT {columns} FROM {staged.old} WHERE pgbr_n IN ({paired_by_key})"""
    staged.displaced.create_like(session, staged.old)
    session.execute(staged.displaced.insert(names, rows))
    with without_values(f"Loading the earlier rows of {staged.live.name}"):
        load(staged.index, "displaced", staged.displaced, staged.names)
    session.execute(f"ANALYZE {staged.displaced.table}")
    staged.distrusts_keys = True


def mark_reused(session: Session, staged: Staged) -> None:
    """Mark the updates that would blend two rows. `conflicts` has the rules for their children."""
    if not staged.distrusts_keys:
        return
    is_untouched = "false"
    if not staged.missing:
        is_whole = same_text("o", "d", staged.names)
        is_untouched = f"n.pgbr_replaces AND {is_whole} AND {same_text('l', 'n', staged.names)}"
    session.execute(f"""
        UPDATE {staged.plan.table} p SET {set_conflict(reasons.REUSED_KEY)}, pgbr_columns = NULL
        FROM {staged.pairs} JOIN {staged.displaced} d USING (pgbr_n)
        JOIN {staged.rows} l ON {staged.live.same_key("l", "n")}
        WHERE {staged.plan.owns("p")} AND p.pgbr_n = n.pgbr_n AND p.pgbr_action = 'update'
        AND NOT ({is_untouched})""")


def forget_present_rows(session: Session, staged: Staged) -> None:
    """Drop the rows that a comparison took for missing only because it did not trust their keys."""
    session.execute(f"""
        DELETE FROM {staged.plan.table} p USING {staged.rows} l
        WHERE {staged.plan.owns("p")} AND p.pgbr_action = 'insert' AND {staged.live.same_key("l", "p")}
        AND NOT EXISTS (SELECT FROM {staged.new} n WHERE {staged.live.same_key("n", "p")})""")


def replacement_warnings(session: Session, staged: Staged) -> Iterator[str]:
    """Warn of the old rows that the finished plan puts in the place of new ones."""
    if staged.changed and staged.has_replacements:
        planned = f"SELECT pgbr_n FROM {staged.planned('update')} p"
        pairs = f"{staged.pairs} WHERE n.pgbr_replaces AND pgbr_n IN ({planned})"
        yield from doubts(session, staged.live, pairs, staged.names, min_pairs=1)


def doubts(
    session: Session, live: Description, pairs: str, names: Sequence[str], min_pairs: int = MIN_PAIRS
) -> Iterator[str]:
    """Yield a warning unless some column shows that the old rows o and the new rows n are the same.

    Such a column has mostly distinct values, and has kept them. `pairs` is a FROM clause.
    """
    values = [name for name in names if name not in live.key]
    if not (values and _is_numbered(live)):
        return
    kept = [f"CASE WHEN {same_text('o', 'n', [name])} THEN {as_text('o', [name])} END" for name in values]
    query = f"""
        SELECT 2 * count(DISTINCT value) > count(*)
        FROM (SELECT ARRAY[{", ".join(kept)}] AS kept FROM {pairs} LIMIT {MAX_PAIRS_READ}) AS pairs,
            unnest(kept) WITH ORDINALITY AS columns (value, place)
        GROUP BY place HAVING count(*) >= {min_pairs}"""
    identifies = [found for (found,) in session.execute(query.encode())]
    if identifies and not any(identifies):
        keys = references(session, [live.table])
        children = {key.child.name for key in keys if key.parent.root == live.table.oid}
        yield (
            f"The old and the new rows of {live.name} have little in common besides their keys. That is "
            "expected if a column was only overwritten, or dropped and added again. But if the rows were "
            "deleted, their keys may have been reused, and this repair mixes them up: what refers to a new "
            "row then belongs to the old one, or the reverse. Compare some of them, and check "
            f"{format_names(children) or 'what refers to them'}."
        )


def _key_types(live: Description) -> list[str]:
    return [column.base_type for column in live.columns if column.name in live.key]


def _is_numbered(live: Description) -> bool:
    return any(map(is_number, _key_types(live)))
