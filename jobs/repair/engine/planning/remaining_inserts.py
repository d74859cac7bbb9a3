"""The inserted rows that remain beside the deleted ones that a repair puts back.

An application may save a row by deleting and inserting it, and two states show an update in that way if the
table has no key or the key has changed. Putting back only the deleted half then doubles the row.
"""

from __future__ import annotations

from collections.abc import Iterator

from jobs.repair.engine.model.report import MAX_SAMPLES, Sample
from jobs.repair.engine.staging.staged import Loader, Staged
from jobs.repair.engine.staging.summary import decode_values, sample_values
from jobs.repair.engine.tables.catalog import as_text, column_list, key_without_partitioning
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import pluralize

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_ROWS = 10_000  # on each side of the search for duplicates


def load(session: Session, staged: Staged, loader: Loader) -> None:
    """Load the rows that the source has left out."""
    loader(staged.index, "staying", _destination(session, staged))


def add(session: Session, staged: Staged, numbers: str) -> None:
    """Add the inserted rows whose numbers the query returns."""
    if staged.has_inserts and staged.has_deletes:
        session.execute(f"""
            INSERT INTO {_destination(session, staged)} SELECT pgbr_n, {column_list(staged.names)}
            FROM {staged.new} WHERE pgbr_n IN ({numbers}) LIMIT {MAX_ROWS}""")


def find_similar(session: Session, staged: Staged) -> None:
    """Record which remaining rows resemble which deleted ones. It reads no live row, so it needs no lock."""
    if not (staged.has_remaining and staged.has_inserts):
        return
    hashed = f"SELECT pgbr_n, unnest({_likenesses(session, staged)}) AS hash"
    # Each row has the numbers that share a hash, because the pairs of many equal rows would be too many.
    found = session.execute(f"""
        CREATE TEMPORARY TABLE {staged.similar} ON COMMIT DROP AS
        WITH remaining AS MATERIALIZED ({hashed} FROM {staged.remaining} r), hashes AS (
            SELECT *, true AS stays FROM remaining UNION ALL
            SELECT *, false FROM ({hashed} FROM (SELECT * FROM {staged.plan} LIMIT {MAX_ROWS}) r) AS deleted
            WHERE hash IN (SELECT hash FROM remaining)
        )
        SELECT DISTINCT array_agg(pgbr_n) FILTER (WHERE stays) AS remaining,
            array_agg(pgbr_n) FILTER (WHERE NOT stays) AS deleted
        FROM hashes GROUP BY hash HAVING NOT bool_and(stays)""")
    staged.has_similar = bool(found.rowcount)


def risks(session: Session, staged: Staged) -> Iterator[FoundRisk]:
    """Mark the rows that resemble one that the finished plan inserts, and yield a risk for them."""
    if not staged.has_similar:
        return
    returning = f"SELECT pgbr_n FROM {staged.planned('insert')} p"
    similar = session.execute(f"""
        WITH members AS (SELECT ctid AS place, unnest(deleted) AS pgbr_n FROM {staged.similar})
        UPDATE {staged.remaining} SET pgbr_replaces = true WHERE pgbr_n IN (
            SELECT unnest(remaining) FROM {staged.similar}
            WHERE ctid IN (SELECT place FROM members WHERE pgbr_n IN ({returning})))""").rowcount
    if similar:
        message = (
            f"Likely duplicates in {staged.live.name}: the rows that come back resemble "
            f"{pluralize(similar, 'inserted row')} that the repair leaves in place."
        )
        yield FoundRisk("likely-duplicates", message, [staged.live.name], similar)


def samples(session: Session, staged: Staged) -> Iterator[Sample]:
    """Yield the first rows, starting with the likely duplicates."""
    if not staged.has_remaining:
        return
    for (values,) in session.execute(f"""
        SELECT {sample_values("r", staged.names)} FROM {staged.remaining} r
        ORDER BY pgbr_replaces DESC NULLS LAST, pgbr_n LIMIT {MAX_SAMPLES}"""):
        yield Sample(staged.live.name, "none", staged.names, None, decode_values(values), staged.live.key)


def _destination(session: Session, staged: Staged) -> str:
    if not staged.has_remaining:
        session.execute(f"CREATE TEMPORARY TABLE {staged.remaining} (LIKE {staged.new}) ON COMMIT DROP")
        staged.has_remaining = True
    return f"{staged.remaining} (pgbr_n, {column_list(staged.names)})"


def _likenesses(session: Session, staged: Staged) -> str:
    """Return an array of hashes of the row r, one of which a similar row shares.

    Saving a row again changes its key, its timestamps and perhaps one other value. Moving it keeps its id.
    """
    live = staged.live
    times = {one.name for one in live.columns if one.base_type.startswith("timestamp")}
    values = [name for name in staged.names if name not in times and [name] != live.key]
    if len(values) > max(2, len(live.key)) or (len(values) > 1 and not live.key):
        # A second XOR takes a column's hash out of the row's, which leaves a hash of all other columns.
        each = ", ".join(_hash([name], seed) for seed, name in enumerate(values))
        hashes = f"ARRAY(SELECT bit_xor(h.one) OVER () # h.one FROM unnest(ARRAY[{each}]) AS h (one))"
    elif values and live.key:
        hashes = f"ARRAY[{_hash(values, 0)}]"
    else:
        hashes = "ARRAY[]::bigint[]"
    own_key = key_without_partitioning(session, live)
    if len(own_key) == 1:
        hashes += f" || {_hash(own_key, -1)}"
    return hashes


def _hash(names: list[str], seed: int) -> str:
    return f"hashtextextended({as_text('r', names)}, {seed})"
