"""Loading changes into temporary tables in the target, which blocks no writer."""

from __future__ import annotations

from contextlib import suppress
from dataclasses import replace

from psycopg import DataError, IntegrityError, ProgrammingError, sql

from jobs.repair.engine.model.changes import OWN_PARTS, SIDES, Changes, Part, TableChanges, rows_file
from jobs.repair.engine.staging import dropped, sets
from jobs.repair.engine.staging.fit import (
    Hints,
    Unfit,
    find_table,
    fit_columns,
    refuse_reserved_names,
    unreadable_columns,
    value_refusal,
)
from jobs.repair.engine.staging.staged import (
    COPY_BYTES,
    NO_CONFLICT,
    Loader,
    Staged,
    analyze,
    column_definition,
    describe_changes,
    has_rows,
)
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import Description, column_list, same_text
from jobs.repair.engine.tables.errors import without_values
from jobs.runtime.interface import JobFailed
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

REPLACES = ", pgbr_replaces bool DEFAULT false"
PLAN_COLUMNS = f"""pgbr_action text DEFAULT 'insert', pgbr_leaf oid, pgbr_tid tid, pgbr_conflict text,
    pgbr_columns text[], pgbr_round int DEFAULT {NO_CONFLICT}"""


def file_loader(session: Session, changes: Changes) -> Loader:
    def load(index: int, side: Part, destination: str) -> None:
        if (path := rows_file(changes.folder, index, side)).exists():
            statement = f"COPY {destination} FROM STDIN (ENCODING {sql.quote(changes.encoding)})"
            with path.open("rb") as file, session.cursor().copy(statement) as copy:
                while piece := file.read(COPY_BYTES):
                    copy.write(piece)

    return load


def stage(session: Session, index: int, changes: TableChanges, load: Loader, hints: Hints) -> Staged:
    """Load one table's changes, or raise `JobFailed`. Select among them, and then call `require_fit`."""
    created, pending = dropped.create_early(session, changes, is_redo=hints.is_undo)
    table = find_table(session, changes)
    # This keeps the columns as they are until the transaction ends.
    session.execute(sql.SQL("LOCK TABLE ONLY {} IN ACCESS SHARE MODE").format(table.identifier))
    live = catalog.describe(session, table)
    refuse_reserved_names(live)
    existing = {column.name for column in live.columns}
    missing = [one for one in changes.dropped if one.name not in existing]
    staged = Staged(index, changes, live, missing, created, pending)
    staged.linked_columns = _linked_columns(session, live)
    staged.fit = fit_columns(changes, live, staged.stored, hints)
    staged.changes = replace(changes, columns=staged.fit.columns)
    with without_values(f"Loading the earlier rows of {live.name}"):
        try:
            with session.transaction():
                _load(session, staged, load)
        except DataError:
            _set_unreadable_aside(session, staged, load)
            _load(session, staged, load)
    _restore_old_types(session, staged)
    if has_rows(session, staged.new):
        analyze(session, staged)
        with sets.hashed_joins(session):
            _separate_updates(session, staged, column_list(["pgbr_n", *staged.names]))
            dropped.keep_later_values(session, staged)
    describe_changes(session, staged)
    return staged


def _linked_columns(session: Session, live: Description) -> set[str]:
    names = set(live.key)
    for key in catalog.references(session, [live.table]):
        for end in (key.child, key.parent):
            if end.root == live.table.oid:
                names.update(end.columns)
    return names


def _load(session: Session, staged: Staged, load: Loader) -> None:
    """Create the tables, and put all old rows into the plan."""
    definitions = ", ".join(column_definition(staged, column) for column in staged.columns)
    for name, more in ((staged.old, ""), (staged.new, REPLACES), (staged.plan, f", {PLAN_COLUMNS}")):
        session.execute(f"CREATE TEMPORARY TABLE {name} (pgbr_n bigint{more}, {definitions}) ON COMMIT DROP")
    session.execute(f"CREATE TEMPORARY TABLE {staged.interleaved} (pgbr_n bigint) ON COMMIT DROP")
    columns = column_list(["pgbr_n", *staged.names])
    load(staged.index, "old", f"{staged.plan} ({columns})")
    load(staged.index, "new", f"{staged.new} ({columns})")
    load(staged.index, "mixed", staged.interleaved)
    if staged.is_set:
        with sets.hashed_joins(session):
            sets.load_own_changes(session, staged, load, staged.fit.hints.discard_edits)


def _set_unreadable_aside(session: Session, staged: Staged, load: Loader) -> None:
    """Make the columns unfit whose type refuses an earlier value. The repair may not need them."""
    texts = ", ".join(f"{quote_identifier(name)} text" for name in staged.names)
    types = {one.name: one.base_type for one in staged.stored if one.name in staged.names and one.base_type}
    with session.transaction(force_rollback=True):
        session.execute(f"CREATE TEMPORARY TABLE pgbr_texts (pgbr_n bigint, {texts})")
        for part in (*SIDES, *OWN_PARTS.values()):
            load(staged.index, part, "pgbr_texts")
        names = unreadable_columns(session, "pgbr_texts", types)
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
            for table in (staged.old, staged.new, staged.plan):
                session.execute(f"ALTER TABLE {table} ALTER {name} TYPE {old_type} USING {name}::{old_type}")


def _separate_updates(session: Session, staged: Staged, columns: str) -> None:
    """Move the updated rows from the plan, which has all old rows so far, to their own table."""
    old, new, plan = staged.old, staged.new, staged.plan
    if not has_rows(session, f"{plan} p WHERE NOT EXISTS (SELECT FROM {new} n WHERE n.pgbr_n = p.pgbr_n)"):
        # All rows move. After a DELETE, each scan under the lock would read their dead versions.
        session.execute(f"INSERT INTO {old} ({columns}) SELECT {columns} FROM {plan}; TRUNCATE {plan}")
        return
    # Deleting a row in order to insert another with its key would cascade to the children of both.
    fixed = [one.name for one in staged.stored if one.always_identity]
    session.execute(f"""
        UPDATE {new} t SET pgbr_n = p.pgbr_n, pgbr_replaces = true
        FROM {staged.with_commits(new)} n JOIN {staged.with_commits(plan)} p USING (pgbr_commit)
        WHERE t.pgbr_n = n.pgbr_n AND {staged.live.same_key("n", "p")} AND {same_text("n", "p", fixed)}
        AND NOT EXISTS (SELECT FROM {plan} x WHERE x.pgbr_n = n.pgbr_n)
        AND NOT EXISTS (SELECT FROM {new} x WHERE x.pgbr_n = p.pgbr_n)
        AND NOT EXISTS (SELECT FROM {staged.interleaved} x WHERE x.pgbr_n = n.pgbr_n)""")
    session.execute(f"""
        WITH moved AS (DELETE FROM {plan} WHERE pgbr_n IN (SELECT pgbr_n FROM {new}) RETURNING {columns})
        INSERT INTO {old} ({columns}) SELECT * FROM moved""")
