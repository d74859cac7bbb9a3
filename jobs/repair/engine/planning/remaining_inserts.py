"""The inserted rows that remain beside the deleted ones that a repair puts back.

An application may save a row by deleting and inserting it, and two states show an update in that way if the
table has no key or the key has changed. Putting back only the deleted half then doubles the row.
"""

from __future__ import annotations

from collections.abc import Iterator

from jobs.repair.engine.model.report import MAX_SAMPLES
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.planning.likeness import MAX_ROWS, Likeness
from jobs.repair.engine.staging.staged import Loader, Staged, number_list
from jobs.repair.engine.staging.summary import decode_values, sample_values
from jobs.repair.engine.tables.catalog import column_list
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import pluralize

# ruff: noqa: S608  names are quoted, and no statement contains a value


def load(session: Session, staged: Staged, loader: Loader) -> None:
    """Load the rows that the source has left out."""
    _create(session, staged)
    loader(staged.index, "staying", staged.remaining, staged.names)


def add(session: Session, staged: Staged, numbers: str) -> None:
    """Add the inserted rows whose numbers the query returns."""
    if staged.has_inserts and staged.has_deletes:
        _create(session, staged)
        rows = f"""SELECT pgbr_n, {column_list(staged.names)}
            FROM {staged.new} WHERE pgbr_n IN ({numbers}) LIMIT {MAX_ROWS}"""
        session.execute(staged.remaining.insert(staged.names, rows))


def find_similar(session: Session, staged: Staged) -> None:
    """Record which remaining rows resemble which deleted ones. Call this before the lock."""
    if staged.has_remaining and staged.has_inserts:
        likeness = Likeness(session, staged.live, staged.names)
        if remaining := likeness.read(str(staged.remaining), "pgbr_n"):
            staged.similar = list(likeness.matches(likeness.read(str(staged.plan), "pgbr_n"), remaining))


def risks(session: Session, staged: Staged, *, is_allowed: bool) -> Iterator[FoundRisk]:
    """Mark the rows that resemble one that the finished plan inserts, and yield a risk for them."""
    if not staged.similar:
        return
    deleted = number_list(set().union(*(gone for gone, _ in staged.similar)))
    query = f"SELECT pgbr_n FROM {staged.planned('insert')} p WHERE pgbr_n IN ({deleted})"
    returning = {number for (number,) in session.execute(query)}
    similar: set[int] = set()
    for gone, later in staged.similar:
        if not returning.isdisjoint(gone):
            similar.update(later)
    if similar:
        session.execute(f"""UPDATE {staged.remaining.table} r SET pgbr_replaces = true
            WHERE {staged.remaining.owns("r")} AND pgbr_n IN ({number_list(similar)})""")
        message = (
            f"Likely duplicates in {staged.live.name}: the rows that come back resemble "
            f"{pluralize(len(similar), 'inserted row')} that the repair leaves in place."
        )
        yield FoundRisk("likely-duplicates", message, [staged.live.name], len(similar), accepted=is_allowed)


def samples(session: Session, staged: Staged) -> Iterator[Sample]:
    """Yield the first rows, starting with the likely duplicates."""
    if not staged.has_remaining:
        return
    for (values,) in session.execute(f"""
        SELECT {sample_values("r", staged.names)} FROM {staged.remaining} r
        ORDER BY pgbr_replaces DESC, pgbr_n LIMIT {MAX_SAMPLES}"""):
        yield Sample(staged.live.name, "none", staged.names, None, decode_values(values), staged.live.key)


def _create(session: Session, staged: Staged) -> None:
    staged.remaining.create_like(session, staged.new)
    staged.has_remaining = True
