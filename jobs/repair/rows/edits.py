"""The rows of a set of transactions that other transactions edited in between.

They start as mixed, and so as conflicts. The table `Staged.edits` has those whose columns are known. Its
`contested` are the columns in which the revert would lose an edit: those that both changed in an updated
row, and all edited ones in a deleted row. A row is no longer mixed once the user's choices leave none.
`unshared` are the columns of an updated row that only the others changed.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator

from psycopg import sql

from jobs.repair.rows import reasons
from jobs.repair.rows.staging import Loader, Staged, describe_changes
from jobs.restore.target_server.sessions import Session
from pgbr.util.text import format_names, pluralize, quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value


def load_edits(session: Session, staged: Staged, load: Loader) -> None:
    """Create `staged.edits`, and leave in each updated row only what the selected transactions changed."""
    session.execute(f"""
        CREATE TEMPORARY TABLE {staged.edits} (
            pgbr_n bigint, selected int[], others int[], is_deleted bool, unshared text[], contested text[]
        ) ON COMMIT DROP""")
    load(staged.index, "edits", f"{staged.edits} (pgbr_n, selected, others)")
    key = [one.number for one in staged.live.columns if one.name in staged.live.key]
    key += [one.number for one in staged.changes.columns if one.name in staged.live.key]
    # The old rows lack a column that was added between the commits, so its changes cannot be reverted.
    added = [one.number for one in staged.later_columns]
    replacement = f"SELECT FROM {staged.new} n WHERE {staged.live.same_key('n', 'p')}"
    edited = f"SELECT name FROM {_numbered_columns(staged)} WHERE number = ANY (others)"
    session.execute(f"""
        ANALYZE {staged.edits};
        UPDATE {staged.edits} SET is_deleted = true, contested = ARRAY({edited})
        WHERE pgbr_n IN (SELECT pgbr_n FROM {staged.plan} p WHERE NOT EXISTS ({replacement}));
        UPDATE {staged.edits} SET is_deleted = false, contested = ARRAY({edited} AND number = ANY (selected)),
            unshared = ARRAY({edited} AND number <> ALL (selected))
        WHERE pgbr_n IN (SELECT pgbr_n FROM {staged.old}) AND NOT selected && ARRAY{added}::int[];
        DELETE FROM {staged.edits} WHERE is_deleted IS NULL OR others && ARRAY{key}::int[];
        CREATE TEMPORARY TABLE {staged.unedited} ON COMMIT DROP AS
        SELECT * FROM {staged.old} WHERE pgbr_n IN (SELECT pgbr_n FROM {staged.edits});
        ANALYZE {staged.edits}, {staged.unedited}""")
    staged.has_edits = True
    _mask(session, staged, staged.changed, "unshared")


def keep_selected(session: Session, staged: Staged, columns: Collection[str], whole: str) -> None:
    """Note that only these columns are reverted in the updated rows that are not in the query `whole`."""
    narrowed = session.execute(f"""
        UPDATE {staged.edits} e SET contested = {_contested_among(columns)}
        WHERE NOT is_deleted AND NOT contested <@ {_as_array(columns)}
        AND NOT EXISTS (SELECT FROM ({whole}) w WHERE w.pgbr_n = e.pgbr_n)""")
    staged.is_cut |= bool(narrowed.rowcount)


def resolve(
    session: Session, staged: Staged, keep_columns: Collection[str], discarded: Collection[str]
) -> None:
    """Apply these choices after the selections. A row without a contested column stops being mixed."""
    # The difference of a contested counter includes the other's write, so it must not be adjusted by that.
    kept = set(keep_columns).difference(staged.adjusted)
    _mask(session, staged, kept, "contested")
    names = {column.name for column in staged.stored}
    names -= {name for name, unfit in staged.fit.unfit.items() if unfit.is_dropped or not unfit.refusal}
    session.execute(f"""
        UPDATE {staged.edits} SET contested = CASE WHEN is_deleted THEN {_contested_among(names)}
            ELSE {_contested_among(names - kept)} END;
        DELETE FROM {staged.mixed} m USING {staged.edits} e WHERE e.pgbr_n = m.pgbr_n
        AND (contested = '{{}}' OR is_deleted AND contested <@ {_as_array(discarded)})""")


def name_columns(session: Session, staged: Staged) -> None:
    """Add the contested columns to the plan's conflicts."""
    updated, deleted = (text.format("%s") for text in (reasons.BOTH_CHANGED, reasons.EDITED_AND_DELETED))
    session.execute(f"""
        UPDATE {staged.plan} p SET pgbr_columns = CASE WHEN NOT is_deleted THEN contested END,
            pgbr_conflict = format(
                CASE WHEN is_deleted THEN '{deleted}' ELSE '{updated}' END, array_to_string(contested, ', '))
        FROM {staged.edits} e WHERE e.pgbr_n = p.pgbr_n AND pgbr_conflict = '{reasons.MIXED}'""")


def blocking_columns(session: Session, staged: Staged) -> list[str]:
    """Return the columns whose edits keep deleted rows from coming back."""
    return _deleted_rows(session, staged, f"pgbr_n IN (TABLE {staged.mixed})")[1]


def loss_warnings(session: Session, staged: Staged) -> Iterator[str]:
    rows, names = _deleted_rows(session, staged, "pgbr_conflict IS NULL")
    if rows:
        yield (
            f"In {pluralize(rows, 'returning row')} of {staged.live.name}, the edits that other transactions "
            f"made to {format_names(names)} after the first selected commit are lost."
        )


def _deleted_rows(session: Session, staged: Staged, condition: str) -> tuple[int, list[str]]:
    """Return how many edited rows to insert meet a condition, and their edited columns."""
    ((rows, names),) = session.execute(f"""
        SELECT count(DISTINCT e.pgbr_n), array_agg(DISTINCT name)
        FROM {staged.edits} e, unnest(contested) AS name
        WHERE pgbr_n IN (SELECT pgbr_n FROM {staged.plan} WHERE pgbr_action = 'insert' AND {condition})""")
    return rows, names or []


def _mask(session: Session, staged: Staged, names: Collection[str], array: str) -> None:
    """Give each old row its new value in those of `names` that are in an array of its edits."""
    assignments = []
    for name in staged.changed:
        if name in names:
            column, is_listed = quote_identifier(name), f"{sql.quote(name)} = ANY (e.{array})"
            assignments.append(f"{column} = CASE WHEN {is_listed} THEN n.{column} ELSE o.{column} END")
    if assignments:
        session.execute(f"""
            UPDATE {staged.old} o SET {", ".join(assignments)}
            FROM {staged.new} n JOIN {staged.edits} e USING (pgbr_n) WHERE n.pgbr_n = o.pgbr_n""")
        describe_changes(session, staged)


def _numbered_columns(staged: Staged) -> str:
    """Return a FROM item with the live name of each column that is not generated, by its number."""
    names = {one.number: one.name for one in staged.live.columns if not one.generated}
    names |= {one.number: one.name for one in staged.changes.columns}
    return f"unnest(ARRAY{list(names)}::int[], {_as_array(names.values())}) AS columns (number, name)"


def _contested_among(names: Collection[str]) -> str:
    return f"ARRAY(SELECT name FROM unnest(contested) AS name WHERE name = ANY ({_as_array(names)}))"


def _as_array(names: Collection[str]) -> str:
    return f"ARRAY[{', '.join(map(sql.quote, names))}]::text[]"
