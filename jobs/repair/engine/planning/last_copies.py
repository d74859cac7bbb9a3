"""Keep a repair from deleting an original row in the place of its duplicate, in a table without a key.

Suppose that an import ran twice, and that someone has removed the duplicates since. The remaining rows look
just like those of the second import, so reverting that would empty the table.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from jobs.repair.engine.staging.staged import Loader, Staged, number_list
from jobs.repair.engine.tables.catalog import as_text
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import pluralize

# ruff: noqa: S608  names are quoted, and the only values are numbers


def applies_to(staged: Staged) -> bool:
    return staged.has_deletes and not staged.live.key


def load(session: Session, staged: Staged, loader: Loader) -> None:
    """Create `staged.doubled`, with the inserted rows that the source shows beside an identical old one."""
    staged.doubled.create(session)
    loader(staged.index, "doubled", staged.doubled, ())


def add(session: Session, staged: Staged, numbers: Collection[int]) -> None:
    """Add the inserted rows of which a copy has been removed since."""
    session.execute(staged.doubled.insert((), number_list(numbers)))


def risks(
    session: Session, staged: Staged, xids: Collection[int], first_xid: int | None
) -> Iterator[FoundRisk]:
    """Yield a risk if the finished plan deletes every copy of a row that may have had an original.

    `xids` wrote the inserted rows. If they are unknown, only a row from before `first_xid` is another's.
    """
    is_original = "false"
    if xids:
        is_original = f"l.xmin::text::bigint NOT IN ({number_list(xids)})"
    elif first_xid is not None:
        is_original = f"age(l.xmin) > age('{first_xid}'::xid)"
    deletes = staged.planned("delete")
    text = as_text("l", staged.names)
    ((rows,),) = session.execute(f"""
        SELECT count(*) FROM (
            SELECT FROM {staged.live.source} l
            LEFT JOIN {deletes} p ON (p.pgbr_leaf, p.pgbr_tid) = (l.tableoid, l.ctid)
            LEFT JOIN (SELECT DISTINCT pgbr_n FROM {staged.doubled}) d USING (pgbr_n)
            WHERE {text} IN (SELECT {text} FROM {deletes} l) GROUP BY {text}
            HAVING count(p.pgbr_n) = count(*) AND bool_or(d.pgbr_n IS NOT NULL OR {is_original})) AS lost""")
    if rows:
        name = staged.live.name
        message = (
            f"{name} has no key, and no copy of {pluralize(rows, 'row')} would remain. Those may be the "
            "originals, whose duplicates someone has already removed."
        )
        yield FoundRisk("last-copies", message, [name], rows)
