"""Refuse a condition such as id=42 where that key means another thing in each table."""

from __future__ import annotations

from collections.abc import Sequence

from jobs.repair.from_backup.selection import RepairSelection
from jobs.repair.rows.catalog import Description, Reference
from jobs.repair.rows.column_names import find_column, name_pattern
from jobs.restore.target_server.sessions import Session
from jobs.runtime.interface import JobFailed

INHERITANCE = """
SELECT inhrelid::bigint, inhparent::bigint FROM pg_inherits JOIN pg_class c ON c.oid = inhrelid
WHERE NOT c.relispartition
"""

Column = tuple[int, str]  # A table's OID and the column's name.


def refuse_unrelated_keys(
    session: Session,
    selection: RepairSelection,
    tables: Sequence[Description],
    references: Sequence[Reference],
) -> None:
    """Raise `JobFailed` if a condition names the own key of two tables, and nothing joins those keys."""
    for flag, conditions in (("--where", selection.where), ("--where-new", selection.where_new)):
        for text in dict.fromkeys(condition.column for condition in conditions):
            owners = {key: table for table in tables if (key := _own_key(table, text))}
            if len(owners) < 2:
                continue
            first, *others = owners
            joined = _joined_columns(first, _links(session, first[1], references))
            for other in others:
                if other not in joined:
                    raise JobFailed(_refusal(flag, first[1], owners[first], owners[other]))


def _own_key(table: Description, text: str) -> Column | None:
    """Return the column if it identifies the table's rows. Of a key such as (tenant_id, id), only id does."""
    name = find_column(text, table.key)
    return (table.table.oid, name) if name and (len(table.key) == 1 or name.lower() == "id") else None


def _links(session: Session, name: str, references: Sequence[Reference]) -> list[set[Column]]:
    """Return the pairs of columns that hold the same keys. Tables that inherit share the column `name`."""
    links = [{(child, name), (parent, name)} for child, parent in session.execute(INHERITANCE)]
    for key in references:
        for child, parent in zip(key.child.columns, key.parent.columns, strict=True):
            links.append({(key.child.root, child), (key.parent.root, parent)})
    return links


def _joined_columns(start: Column, links: list[set[Column]]) -> set[Column]:
    joined = {start}
    while more := [link for link in links if link & joined and not link <= joined]:
        joined.update(*more)
    return joined


def _refusal(flag: str, column: str, first: Description, second: Description) -> str:
    example = name_pattern(first.table.name, column)
    return (
        f"`{flag}` names {column}, which is the key of both {first.name} and {second.name}, so it would "
        f"select unrelated rows. Name the table, as in {example}=VALUE. That also selects the rows that "
        "refer to the matching ones."
    )
