"""Refuse the selected changes that do not fit the live table, and warn of those that may not."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace

from jobs.repair.engine.model.changes import ChangedColumn
from jobs.repair.engine.staging.fit import refuse_swapped, type_refusal
from jobs.repair.engine.staging.staged import Staged, column_definition, describe_changes, has_rows
from jobs.repair.engine.staging.summary import decode_values, sample_values
from jobs.repair.engine.tables.catalog import same_text
from jobs.repair.engine.tables.column_types import is_same_type
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names, quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

SAMPLE_VALUES = 3
MAX_ROWS_READ = 1000  # for those samples, while writers may be waiting


def require_fit(session: Session, staged: Staged) -> None:
    """Raise `JobFailed` unless the staged rows fit the live table. Call this once they have been selected.

    Afterwards, `staged` has only live columns.
    """
    if staged.kinds:
        refuse_swapped(session, staged.changes, staged.live, staged.fit.hints)
        _require_columns(staged)
        _require_key_for_missing(staged)
    if staged.fit.unfit:
        _forget_unfit(session, staged)
    _require_lengths(session, staged)
    _require_defaults(staged)


def fit_warnings(staged: Staged) -> Iterator[str]:
    table = staged.live.name
    yield from staged.remarks
    for old, new in staged.fit.renamed.items():
        if new in _written(staged):
            yield f'The earlier values of "{old}" go into the column "{new}" of {table}.'
    for column, new_type in _retyped(staged):
        yield (
            f'The column "{column.name}" of {table} has changed from {column.type} to {new_type}. If that '
            "converted its values, such as to another unit, the earlier ones return without that conversion."
        )


def type_notes(session: Session, staged: Staged) -> Iterator[str]:
    """Yield a sentence with earlier and live values for each written column whose type has changed."""
    for column, _ in _retyped(staged):
        name = column.name
        old = _some_values(session, _returning(staged, name), name)
        live = _some_values(session, staged.live.source, name)
        yield f'Earlier values of "{name}" in {staged.live.name}: {old}. Live values: {live}.'


def _require_columns(staged: Staged) -> None:
    """Refuse an unfit column that is needed. An update needs only the key and the columns that it changed."""
    for name, unfit in staged.fit.unfit.items():
        # Without a key, all columns identify a row. A row is deleted only if none has been written since.
        is_compared = not staged.live.key or (staged.has_deletes and not unfit.is_dropped)
        if unfit.refusal and (is_compared or name in _written(staged)):
            raise JobFailed(unfit.refusal)


def _require_key_for_missing(staged: Staged) -> None:
    if staged.missing and not staged.live.key:
        names = format_names(column.name for column in staged.missing)
        raise JobFailed(
            f"{staged.live.name} has no primary key, so pgbr cannot tell which row gets which value of "
            f"{names}. Recover the table, or leave it out with `--keep-table`."
        )


def _forget_unfit(session: Session, staged: Staged) -> None:
    """Give the temporary tables the live columns that the unfit ones have kept out."""
    unfit, present = staged.fit.unfit, staged.columns
    staged.fit = replace(staged.fit, unfit={})
    fitting = [column for column in staged.changes.columns if column.name not in unfit]
    staged.changes = replace(staged.changes, columns=fitting)
    absent = [column for column in staged.columns if column not in present]
    tables = [staged.old, staged.new, staged.plan]
    if staged.distrusts_keys:
        tables.append(staged.displaced)
    for column in sorted(absent, key=lambda column: bool(column.generated)):
        for table in tables:
            session.execute(
                f"ALTER TABLE {table.table} DROP IF EXISTS {quote_identifier(column.name)}, "
                f"ADD {column_definition(staged, column)}"
            )
    describe_changes(session, staged)


def _require_lengths(session: Session, staged: Staged) -> None:
    for column, new_type in _retyped(staged):
        if length := staged.fit.lengths.get(column.name):
            rows, name = _returning(staged, column.name), quote_identifier(column.name)
            if has_rows(session, f"{rows} r WHERE length(r.{name}) > {length}"):
                raise JobFailed(type_refusal(staged.live, column, new_type))


def _require_defaults(staged: Staged) -> None:
    required = [column.name for column in staged.later_columns if column.not_null and not column.has_default]
    if required and staged.has_inserts:
        raise JobFailed(
            f"{staged.live.name} has gained NOT NULL columns without a default: {format_names(required)}. "
            "Give them a default, and repeat the repair."
        )


def _written(staged: Staged) -> list[str]:
    return staged.names if staged.has_inserts else staged.changed


def _retyped(staged: Staged) -> Iterator[tuple[ChangedColumn, str]]:
    """Yield each written column whose type has changed, with its live type."""
    types, written = {column.name: column.type for column in staged.columns}, _written(staged)
    for column in staged.changes.columns:
        if column.name in written and not is_same_type(types[column.name], column.type):
            yield column, types[column.name]


def _returning(staged: Staged, name: str) -> str:
    """Return a subquery for the earlier values that a column is to get."""
    column = quote_identifier(name)
    return f"""(SELECT p.{column} FROM {staged.plan} p WHERE pgbr_action = 'insert' UNION ALL
        SELECT o.{column} FROM {staged.pairs} WHERE NOT {same_text("o", "n", [name])})"""


def _some_values(session: Session, rows: str, name: str) -> str:
    column = f"r.{quote_identifier(name)}"
    found = session.execute(f"""
        SELECT {sample_values("r", [name])} FROM (SELECT {column} FROM {rows} r LIMIT {MAX_ROWS_READ}) r
        WHERE {column} IS NOT NULL LIMIT {SAMPLE_VALUES}""")
    return ", ".join(str(decode_values(values)[0]) for (values,) in found) or "none"
