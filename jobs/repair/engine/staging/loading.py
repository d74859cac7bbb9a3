"""Loading changes into temporary tables in the target, which blocks no writer."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import cache, partial
from typing import NamedTuple

from psycopg import DataError, IntegrityError, ProgrammingError, sql

from jobs.repair.engine.model.changes import OWN_PARTS, SIDES, Changes, Part, TableChanges, rows_file
from jobs.repair.engine.staging import dropped, lock_table, sets, wide_tables
from jobs.repair.engine.staging.fit import (
    Hints,
    Unfit,
    find_tables,
    fit_columns,
    refuse_reserved_names,
    unreadable_columns,
    value_refusal,
)
from jobs.repair.engine.staging.pools import Pool, Rows, form_pools
from jobs.repair.engine.staging.staged import (
    COPY_BYTES,
    NO_CONFLICT,
    Loader,
    Staged,
    analyze,
    describe_changes,
    has_rows,
)
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import column_list, quoted, same_text
from jobs.repair.engine.tables.errors import without_values
from jobs.runtime.interface import JobFailed
from jobs.target.tables.batches import run_together
from jobs.target.tables.queries import ExistingObjects
from pgbr.postgres.client.connection.session import Session
from pgbr.util.files import exists
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

PLAN_COLUMNS = f"""pgbr_action text DEFAULT 'insert', pgbr_leaf oid, pgbr_tid tid, pgbr_conflict text,
    pgbr_columns text[], pgbr_round int DEFAULT {NO_CONFLICT}, pgbr_found text"""
WHOLE_PARTS = (*SIDES, *OWN_PARTS.values(), "staying", "displaced")  # Their files have the table's columns.


class Source(NamedTuple):
    """The changes of the table at a `place` in `Changes.tables`."""

    place: int
    changes: TableChanges
    hints: Hints


def file_loader(
    session: Session, changes: Changes, spare: Mapping[int, Sequence[int]] | None = None
) -> Loader:
    """`spare` has the result of `wide_tables.spare_places` by each table's index."""

    def load(index: int, side: Part, rows: Rows, names: Sequence[str]) -> None:
        path = rows_file(changes.folder, index, side)
        if not exists(path):
            return
        statement = (
            f"COPY {rows.destination(session, names)} FROM STDIN (ENCODING {sql.quote(changes.encoding)})"
        )
        with path.open("rb") as file, session.cursor().copy(statement) as copy:
            pieces = iter(partial(file.read, COPY_BYTES), b"")
            if spare and spare[index] and side in WHOLE_PARTS:
                pieces = wide_tables.lines_without(path, spare[index])
            for piece in pieces:
                copy.write(piece)

    return load


def stage(session: Session, sources: Sequence[Source], load: Loader) -> list[Staged]:
    """Load the tables' changes, or raise `JobFailed`. Select among them, and then call `require_fit`."""
    tables = _describe(session, sources)
    pools = form_pools({one.index: one.definitions for one in tables if _can_share(one)})
    for staged in tables:
        staged.join(pools.get(staged.index) or Pool(str(staged.index), staged.definitions))
    lock_table.require_room(session, tables)
    for staged in tables:
        _stage_rows(session, staged, load)
    return tables


def _describe(session: Session, sources: Sequence[Source]) -> list[Staged]:
    """Match the changes with their live tables."""
    existing_objects = cache(partial(ExistingObjects, session))  # Most repairs never need it.
    objects = [
        dropped.create_early(session, one.changes, existing_objects, is_redo=one.hints.is_undo)
        for one in sources
    ]
    tables = find_tables(session, [one.changes for one in sources])
    # This keeps the columns as they are until the transaction ends.
    run_together(session, [f"LOCK TABLE ONLY {quoted(table.key)} IN ACCESS SHARE MODE" for table in tables])
    described = catalog.describe_all(session, tables)
    linked = defaultdict(set)
    for key in catalog.references(session, tables):
        for end in (key.child, key.parent):
            linked[end.root].update(end.columns)
    found = []
    for (place, changes, hints), table, (created, pending) in zip(sources, tables, objects, strict=True):
        live = wide_tables.narrowed(session, described[table.oid], changes)
        refuse_reserved_names(live)
        existing = {column.name for column in live.columns}
        missing = [one for one in changes.dropped if one.name not in existing]
        staged = Staged(place, changes, live, missing, created, pending)
        staged.linked_columns = linked[table.oid].union(live.key)
        staged.fit = fit_columns(changes, live, staged.stored, hints)
        staged.changes = replace(changes, columns=staged.fit.columns)
        found.append(staged)
    return found


def _can_share(staged: Staged) -> bool:
    """Unfit columns are altered later, and a generated one would be computed for other tables' rows too."""
    generated = {column.name for column in staged.columns if column.generated}
    return not staged.fit.unfit and generated.isdisjoint(staged.linked_columns)


def _stage_rows(session: Session, staged: Staged, load: Loader) -> None:
    with without_values(f"Loading the earlier rows of {staged.live.name}"):
        _create_tables(session, staged)
        try:
            with session.transaction():
                _load(session, staged, load)
        except DataError:
            _set_unreadable_aside(session, staged, load)
            staged.join(Pool(f"{staged.index}_unfit", staged.definitions))
            _create_tables(session, staged)
            _load(session, staged, load)
    _restore_old_types(session, staged)
    if has_rows(session, staged.new):
        analyze(session, staged)
        with sets.hashed_joins(session):
            _separate_updates(session, staged)
            dropped.keep_later_values(session, staged)
    describe_changes(session, staged)


def _create_tables(session: Session, staged: Staged) -> None:
    columns = staged.plan.pool.columns.values()
    staged.old.create(session, *columns)
    staged.new.create(session, "pgbr_replaces bool DEFAULT false", *columns)
    staged.plan.create(session, PLAN_COLUMNS, *columns)
    staged.interleaved.create(session)
    if staged.is_set:
        staged.commits.create(session, sets.COMMIT_COLUMNS)
        staged.ends.create_like(session, staged.old, "pgbr_is_last bool")


def _load(session: Session, staged: Staged, load: Loader) -> None:
    """Put all old rows into the plan."""
    load(staged.index, "old", staged.plan, staged.names)
    load(staged.index, "new", staged.new, staged.names)
    load(staged.index, "mixed", staged.interleaved, ())
    if staged.is_set:
        with sets.hashed_joins(session):
            sets.load_own_changes(session, staged, load, staged.fit.hints.discard_edits)


def _set_unreadable_aside(session: Session, staged: Staged, load: Loader) -> None:
    """Make the columns unfit whose type refuses an earlier value. The repair may not need them."""
    texts = Rows(Pool(str(staged.index), {}), "texts", staged.index)
    types = {one.name: one.base_type for one in staged.stored if one.name in staged.names and one.base_type}
    with session.transaction(force_rollback=True):
        texts.create(session, *(f"{quote_identifier(name)} text" for name in staged.names))
        for part in (*SIDES, *OWN_PARTS.values()):
            load(staged.index, part, texts, staged.names)
        names = unreadable_columns(session, texts.table, types)
    for column in staged.changes.columns:
        if column.name in names:
            refusal = value_refusal(staged.live, column)
            if column.name in staged.live.key:
                raise JobFailed(refusal)
            staged.fit.unfit[column.name] = Unfit(column, refusal)


def _restore_old_types(session: Session, staged: Staged) -> None:
    """Let conditions compare the unfit columns as what they were. They stay text if that type is unusable."""
    for unfit in staged.fit.unfit.values():
        name, old_type = quote_identifier(unfit.column.name), unfit.column.type
        with suppress(DataError, IntegrityError, ProgrammingError), session.transaction():
            # The plan's later rows are NULL here, which a domain may refuse.
            session.execute(f"SELECT NULL::{old_type}")
            for table in (staged.old.table, staged.new.table, staged.plan.table):
                session.execute(f"ALTER TABLE {table} ALTER {name} TYPE {old_type} USING {name}::{old_type}")


def _separate_updates(session: Session, staged: Staged) -> None:
    """Move the updated rows from the plan, which has all old rows so far, to their own table."""
    old, new, plan = staged.old, staged.new, staged.plan
    columns = column_list(["pgbr_n", *staged.names])
    if not has_rows(session, f"{plan} p WHERE NOT EXISTS (SELECT FROM {new} n WHERE n.pgbr_n = p.pgbr_n)"):
        # All rows move. After a DELETE, each scan under the lock would read their dead versions.
        run_together(session, [old.insert(staged.names, f"SELECT {columns} FROM {plan}"), plan.clear()])
        return
    # Deleting a row in order to insert another with its key would cascade to the children of both.
    fixed = [one.name for one in staged.stored if one.always_identity]
    session.execute(f"""
        UPDATE {new.table} t SET pgbr_n = p.pgbr_n, pgbr_replaces = true
        FROM {staged.with_commits(new)} n JOIN {staged.with_commits(plan)} p USING (pgbr_commit)
        WHERE {new.owns("t")} AND t.pgbr_n = n.pgbr_n
        AND {staged.live.same_key("n", "p")} AND {same_text("n", "p", fixed)}
        AND NOT EXISTS (SELECT FROM {plan} x WHERE x.pgbr_n = n.pgbr_n)
        AND NOT EXISTS (SELECT FROM {new} x WHERE x.pgbr_n = p.pgbr_n)
        AND NOT EXISTS (SELECT FROM {staged.interleaved} x WHERE x.pgbr_n = n.pgbr_n)""")
    moved = f"{plan.delete(f'SELECT pgbr_n FROM {new}')} RETURNING {columns}"
    session.execute(f"WITH moved AS ({moved}) {old.insert(staged.names, 'TABLE moved')}")
