"""Keep a child from joining another parent that has taken over a natural key.

Suppose that the category 'A' got the code 'OLD' after its product was deleted, and a new category got 'A'.
Only the WAL shows that. It is read only if the parent and all its children were written after the mistake.
"""

from __future__ import annotations

from collections.abc import Sequence

from jobs.repair.engine.model import reasons
from jobs.repair.engine.model.later_writes import TextKey, key_digest
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.bounded import BoundedQueries
from jobs.repair.engine.tables.catalog import Reference, column_list, qualified, same_text
from pgbr.postgres.client.connection.session import Session

# ruff: noqa: S608  names are quoted, and the only value is a number

# A column of text in a table's file, with the length and alignment of all its columns.
TEXT_KEYS = """
SELECT relfilenode::bigint, k.attnum - 1, array_agg(a.attlen ORDER BY a.attnum),
    array_agg(CASE a.attalign WHEN 'c' THEN 1 WHEN 's' THEN 2 WHEN 'i' THEN 4 ELSE 8 END ORDER BY a.attnum)
FROM pg_class c JOIN pg_attribute k ON k.attrelid = c.oid JOIN pg_type t ON t.oid = k.atttypid
JOIN pg_attribute a ON a.attrelid = c.oid AND a.attnum > 0
WHERE COALESCE(pg_partition_root(c.oid), c.oid) = %s::oid AND relkind = 'r' AND k.attname = %s
AND typcategory = 'S' AND k.attlen = -1 GROUP BY 1, 2
"""


def find(session: Session, tables: Sequence[Staged], policy: Policy) -> None:
    """Add to the tables' `early_conflicts`. Call this before the lock."""
    children = {staged.live.table.oid: staged for staged in tables}
    queries = BoundedQueries(session)
    for reference in catalog.references(session, [staged.live.table for staged in tables]):
        child = children.get(reference.child.root)
        if child is None or not _may_get_parent(child, reference):
            continue
        keys = _text_keys(session, reference)
        rows = queries.fetch(_suspects_query(child, reference, policy.first_xid)) if keys else None
        if not rows:
            continue
        given_up = policy.read_later((), keys).given_up_keys
        for number, text in rows:
            if any(key_digest(key.filenode, text) in given_up for key in keys):
                reason = reasons.PARENT_REUSED.format(reference.parent.name)
                child.early_conflicts.setdefault(reason, []).append(number)


def _may_get_parent(child: Staged, reference: Reference) -> bool:
    column, *others = reference.child.columns
    is_text = not others and column in child.names and column in child.texts
    return is_text and (child.has_inserts or column in child.changed)


def _text_keys(session: Session, reference: Reference) -> list[TextKey]:
    rows = session.execute(TEXT_KEYS, [reference.parent.root, reference.parent.columns[0]])
    return [
        TextKey(filenode, place, list(zip(lengths, alignments, strict=True)))
        for filenode, place, lengths, alignments in rows
    ]


def _suspects_query(child: Staged, reference: Reference, first_xid: int | None) -> str:
    """Return a query for the numbers of the rows whose parent may be another one, with its key's bytes."""
    columns = reference.child.columns
    (key,) = qualified("p", reference.parent.columns)
    mistake = f"age('{first_xid}'::xid)"
    return f"""SELECT pgbr_n, convert_to({key}::text, getdatabaseencoding()) FROM (
            SELECT pgbr_n, {column_list(columns)} FROM {child.plan}
            UNION ALL SELECT pgbr_n, {", ".join(qualified("o", columns))} FROM {child.pairs}
            WHERE NOT {same_text("o", "n", columns)}
        ) c JOIN {reference.parent.source} p ON {reference.matches("p", "c")}
        WHERE age(p.xmin) < {mistake} AND NOT EXISTS (
            SELECT FROM {reference.child.source} s
            WHERE {reference.matches("p", "s")} AND age(s.xmin) >= {mistake})"""
