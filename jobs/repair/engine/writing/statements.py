"""The parts of the statements that write the planned rows p to the live rows t."""

from __future__ import annotations

from collections.abc import Iterable

from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.catalog import column_list, qualified

# ruff: noqa: S608  names are quoted, and no statement contains a value

SAME_ROW = "(t.tableoid, t.ctid) = (p.pgbr_leaf, p.pgbr_tid)"


def by_position(rows: str, names: Iterable[str] = ()) -> str:
    """Return some planned rows as p, in the order of their live pages, with only the columns `names`."""
    columns = column_list(["pgbr_n", "pgbr_leaf", "pgbr_tid", *names])
    return f"(SELECT {columns} FROM {rows} p ORDER BY pgbr_tid) p"


def assignments(staged: Staged) -> str:
    names = [one.name for one in staged.stored if one.name in staged.changed and not one.always_identity]
    return f"({column_list(names)}) = ROW({', '.join(qualified('p', names))})"
