"""The trees that a table stores as nested sets, which the application numbers again after each change.

Suppose that a node with the bounds 3 and 6 was deleted, and a new one then got 3 and 4. If the old node came
back, the application would take the new one for its child. pgbr does not know how to number the tree again,
so the changes to it are conflicts. With `Policy.allow_overlaps`, the user takes care of that.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from psycopg import sql

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.conventions import Tree, tree_among
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.planning import violations
from jobs.repair.engine.staging.staged import NO_CONFLICT, Staged, has_rows
from jobs.repair.engine.tables.catalog import as_text, column_list, same_text, text_array
from jobs.repair.engine.tables.column_types import INTEGER_BITS
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names, quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value


def moved_tree(staged: Staged) -> Tree | None:
    """Return the table's nested set, if the repair gives any row a place in it."""
    types = {column.name: column.base_type for column in staged.stored}
    tree = tree_among(types)
    if tree is None or not (types[tree.left] in INTEGER_BITS and types[tree.right] in INTEGER_BITS):
        return None
    return tree if staged.has_inserts or staged.updates_any([tree.left, tree.right]) else None


def reason_for(tree: Tree) -> str:
    return reasons.OVERLAP.format(f"{tree.left} and {tree.right}")


def breaking_rows(staged: Staged, tree: Tree, is_planned: str) -> str:
    """Return a query for the numbers of all changes to the tree, if they would make a sound one overlap.

    `is_planned` selects the plan's rows without a conflict. A part of those changes would overlap too.
    """
    moves = _moves(staged, tree, is_planned)
    return f"SELECT pgbr_n FROM {moves} m WHERE EXISTS ({_broken(staged, tree, moves)})"


def include_renumbered(session: Session, staged: Staged, tree: Tree) -> None:
    """If the tree has conflicts, give their reason to the rows in which only bounds changed later."""
    reason = sql.quote(reason_for(tree))
    session.execute(f"""
        UPDATE {staged.plan.table} p SET pgbr_conflict = {reason}, pgbr_columns = NULL
        WHERE {staged.plan.owns("p")}
        AND pgbr_columns <@ {text_array([tree.left, tree.right])} AND cardinality(pgbr_columns) > 0
        AND EXISTS (SELECT FROM {staged.plan} WHERE pgbr_conflict = {reason})""")


def check_results(session: Session, tables: Sequence[Staged], report: RepairReport) -> Iterator[str]:
    """Add a risk for each tree that overlaps after the finished plans, and yield what is unchecked."""
    unchecked = []
    for staged in tables:
        tree = moved_tree(staged)
        if tree is None:
            continue
        moves = _moves(staged, tree, f"pgbr_round = {NO_CONFLICT}")
        if not has_rows(session, f"{moves} m") or not has_rows(
            session, f"{_unsound(_result(staged, tree, moves), tree)} AS scopes"
        ):
            continue
        if has_rows(session, f"({_broken(staged, tree, moves)}) AS scopes"):
            bounds = f"{tree.left} and {tree.right}"
            message = f"After this repair, rows of {staged.live.name} overlap in {bounds}."
            report.risks.append(FoundRisk("overlapping-tree", message, [staged.live.name], accepted=True))
        else:
            unchecked.append(staged.live.name)
    if unchecked:
        yield (
            f"pgbr cannot check the tree in {format_names(unchecked)}, because its nodes already seem to "
            "overlap. Let the application rebuild it after the repair."
        )


def _moves(staged: Staged, tree: Tree, is_planned: str) -> str:
    """Return a subquery for the planned changes that add, move or remove a node."""
    rows = violations.final_rows(staged, f"{is_planned} AND pgbr_action <> 'none'")
    return f"""(SELECT p.* FROM {rows} p
        LEFT JOIN {staged.rows} l ON (l.pgbr_leaf, l.pgbr_tid) = (p.pgbr_leaf, p.pgbr_tid)
        WHERE p.pgbr_action <> 'update' OR NOT {same_text("p", "l", _columns(tree))})"""


def _broken(staged: Staged, tree: Tree, moves: str) -> str:
    """Return a query for the scopes that overlap afterwards, unlike the live rows and the old ones."""
    old_rows = f"(SELECT * FROM {moves} m WHERE pgbr_action <> 'delete')"
    states = (_result(staged, tree, moves), _live(staged, tree, moves), old_rows)
    return " EXCEPT ".join(_unsound(rows, tree) for rows in states)


def _live(staged: Staged, tree: Tree, moves: str) -> str:
    """Return a subquery for the live rows of the scopes in which nodes move. It can use an index."""
    if not tree.scope:
        return staged.rows
    scope = quote_identifier(tree.scope[0])
    rows = f"SELECT * FROM {staged.rows} l WHERE {scope}"
    return f"""({rows} IN (SELECT m.{scope} FROM {moves} m)
        UNION ALL {rows} IS NULL AND EXISTS (SELECT FROM {moves} m WHERE m.{scope} IS NULL))"""


def _result(staged: Staged, tree: Tree, moves: str) -> str:
    columns = column_list(_columns(tree))
    return f"""(SELECT {columns} FROM {_live(staged, tree, moves)} l WHERE NOT EXISTS (
            SELECT FROM {moves} m WHERE (m.pgbr_leaf, m.pgbr_tid) = (l.pgbr_leaf, l.pgbr_tid))
        UNION ALL SELECT {columns} FROM {moves} m WHERE pgbr_action <> 'delete')"""


def _unsound(rows: str, tree: Tree) -> str:
    """Return a query for the scopes in which nodes share a bound or cross.

    Read in order, each left bound goes one level down, and each right bound one up. In a sound tree, every
    node ends at the level at which it began. Sorting is quicker than comparing each pair of nodes.
    """
    left = quote_identifier(tree.left)
    right = quote_identifier(tree.right)
    return f"""(SELECT DISTINCT scope FROM (
        SELECT scope, node, step, count(*) OVER (PARTITION BY scope, bound) AS sharing,
            sum(step) OVER (PARTITION BY scope ORDER BY bound) AS level
        FROM (SELECT {as_text("r", tree.scope)}, row_number() OVER (), {left}, {right} FROM {rows} r
            WHERE {left} < {right}) AS nodes (scope, node, opening, closing),
        LATERAL (VALUES (opening, 1), (closing, -1)) AS bounds (bound, step)
    ) AS levels GROUP BY scope, node HAVING max(sharing) > 1 OR sum(step * level) <> 1)"""


def _columns(tree: Tree) -> list[str]:
    return [tree.left, tree.right, *tree.scope]
