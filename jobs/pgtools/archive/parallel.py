"""Detect archives that a parallel pg_restore can load incorrectly.

pg_restore creates a table's triggers and NOT VALID constraints after that table's own rows. It does not wait
for the rows of its partitions or child tables, although these objects apply to them too. A trigger can then
silently change the restored rows, and a constraint can reject them.
"""

from __future__ import annotations

from jobs.pgtools.archive.relations import CONSTRAINTS, RelationKey, Relations
from jobs.pgtools.archive.toc import Toc


def tables_unsafe_in_parallel(toc: Toc) -> list[RelationKey]:
    """Return the parent tables that a parallel pg_restore could load incorrectly.

    Their triggers or constraints could be created before the rows of their partitions or child tables are
    loaded.
    """
    late = [
        entry
        for entry in toc.entries
        if entry.kind == "TRIGGER" or (entry.kind in CONSTRAINTS and "NOT VALID" in entry.definition)
    ]
    if not late:
        return []
    relations = Relations(toc)
    partitioned = set(relations.parent.values())
    tables = [entry for entry in toc.entries if entry.kind == "TABLE"]
    depended_on = {dump_id for table in tables for dump_id in table.depends_on}
    parents = partitioned | {(one.schema, one.name) for one in tables if one.dump_id in depended_on}
    return sorted(
        {
            key
            for entry in late
            if (key := relations.of.get(entry.dump_id))
            and key in (partitioned if entry.kind == "TRIGGER" else parents)
        }
    )
