"""Find a parent's column such as num_issues, if it will not count its children after the changes."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from jobs.repair.engine.model.conventions import COUNT, words_of
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.bounded import BoundedQueries
from jobs.repair.engine.tables.catalog import column_list, qualified, same_text
from jobs.repair.engine.tables.links import Key, LinkedTable, Links, read_linked_tables
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names, pluralize, quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

UNCHECKED = (
    "This repair does not change {}, which may count the repaired rows. If the application has counted them "
    "since the mistake, let it count again."
)


def find(session: Session, tables: Sequence[Staged], links: Links) -> tuple[list[FoundRisk], list[str]]:
    """Return the risks, and a note if some counts could not be checked. Call this before the lock."""
    staged = {one.live.table.oid: one for one in tables}
    references = [pair for pair in links.references if _changes_parents(staged.get(pair[0].table), pair[0])]
    parents = read_linked_tables(session, {parent.table for _, parent in references})
    queries = BoundedQueries(session)
    risks = []
    unchecked = []
    for child_key, parent_key in references:
        child = staged[child_key.table]
        parent = staged.get(parent_key.table)
        table = parents.get(parent_key.table)
        if table is None:
            continue
        for name in _unrepaired_counts(child, table, parent):
            query = _miscounted_query(child, child_key, table, parent_key, name)
            if parent and parent.has_deletes:
                is_same = parent.live.same_key("n", "p")
                query += f" AND NOT EXISTS (SELECT FROM {parent.new} n WHERE {is_same})"
            # With a sender and a recipient, it is unknown by which of them the column counts.
            is_ambiguous = _count_links(references, child_key, parent_key) > 1
            rows = None if is_ambiguous else queries.fetch(query)
            if rows is None:
                unchecked.append(f"{table.name}.{name}")
            elif wrong := rows[0][0]:
                message = (
                    f"This repair does not change {table.name}.{name} in {pluralize(wrong, 'row')}, which "
                    f"then disagrees with the rows of {child.live.name}."
                )
                risks.append(FoundRisk("stale-counts", message, [table.name], wrong))
    return risks, [UNCHECKED.format(format_names(set(unchecked)))] if unchecked else []


def _count_links(references: Sequence[tuple[Key, Key]], child: Key, parent: Key) -> int:
    return sum((one.table, other.table) == (child.table, parent.table) for one, other in references)


def _changes_parents(child: Staged | None, key: Key) -> bool:
    if child is None or not set(key.columns) <= set(child.names):
        return False
    return child.has_inserts or child.has_deletes or child.updates_any(key.columns)


def _unrepaired_counts(child: Staged, table: LinkedTable, parent: Staged | None) -> Iterator[str]:
    for name in table.types:
        counted = words_of(name) - {"n", "num", "count"}
        is_repaired = parent is not None and (parent.has_inserts or name in parent.changed)
        counts_child = bool(counted) and counted <= words_of(child.live.table.name)
        if (COUNT.fullmatch(name) or name.startswith("n_")) and counts_child and not is_repaired:
            yield name


def _miscounted_query(staged: Staged, child: Key, table: LinkedTable, parent: Key, name: str) -> str:
    """Return a query for the number of parents p that count their children now, and gain or lose some."""
    pairs = zip(qualified("c", child.columns), qualified("p", parent.columns), strict=True)
    refers = " AND ".join(f"{left} = {right}" for left, right in pairs)
    live = staged.live
    has_key = live.same_key("l", "n") if live.key else "true"
    pending = f"""{staged.new} n LEFT JOIN {staged.old} o USING (pgbr_n)
        WHERE EXISTS (SELECT FROM {live.source} l WHERE {has_key} AND {same_text("l", "n", child.columns)})"""
    columns = column_list(child.columns)
    steps = f"""SELECT {columns}, 1 AS pgbr_step FROM {staged.plan} c
            WHERE NOT EXISTS (SELECT FROM {live.source} l WHERE {live.same_key("l", "c")})
        UNION ALL SELECT {", ".join(qualified("n", child.columns))}, -1 FROM {pending}
        UNION ALL SELECT {", ".join(qualified("o", child.columns))}, 1 FROM {pending}"""
    gains = f"SELECT {columns}, sum(pgbr_step) AS pgbr_gain FROM ({steps}) AS steps GROUP BY {columns}"
    present = f"SELECT count(*) FROM {live.source} c WHERE {refers}"
    return f"""SELECT count(*) FROM {table.source} p JOIN ({gains}) c ON {refers}
        WHERE pgbr_gain <> 0 AND p.{quote_identifier(name)} = ({present})"""
