"""Loading changes into temporary tables in the target, which blocks no writer."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, field, replace

from psycopg import DataError, IntegrityError, ProgrammingError, sql

from jobs.repair.rows import catalog, sets
from jobs.repair.rows.catalog import Description, LiveColumn, column_list, same_text
from jobs.repair.rows.changes import OWN_PARTS, SIDES, Changes, DroppedColumn, Part, TableChanges, rows_file
from jobs.repair.rows.column_types import is_number
from jobs.repair.rows.errors import without_values
from jobs.repair.rows.fit import (
    Fit,
    Hints,
    Unfit,
    find_table,
    fit_columns,
    refuse_reserved_names,
    unreadable_columns,
    value_refusal,
)
from jobs.restore.target_server.sessions import Session
from jobs.runtime.interface import JobFailed
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

COPY_BYTES = 1 << 18
NO_CONFLICT = 2**31 - 1
REPLACES = ", pgbr_replaces bool DEFAULT false"
PLAN_COLUMNS = f"""pgbr_action text DEFAULT 'insert', pgbr_leaf oid, pgbr_tid tid, pgbr_conflict text,
    pgbr_columns text[], pgbr_round int DEFAULT {NO_CONFLICT}"""

# Loads one part of the table at an index of `Changes.tables` into a table, given with its column list.
Loader = Callable[[int, Part, str], None]


@dataclass
class Staged:
    """One table's changes in three temporary tables, which have all its columns and the number `pgbr_n`.

    `new` has the rows that are to be deleted or updated, as they are expected to be, and `old` has the
    earlier form of the updated ones. `plan` has a row for each change, in the form that it is to get, with:

    - `pgbr_action`: insert, update, delete or none.
    - `pgbr_leaf` and `pgbr_tid`: the position of the live row.
    - `pgbr_conflict` and `pgbr_round`: the reason why it is skipped, and the round of checks that found it.
    - `pgbr_columns`: the columns of an update in which a later write conflicts.

    Columns have their live names. Until `require_fit`, they include the old ones in `fit.unfit`.

    `missing` are the dropped columns to create, and `changed` the columns in which `old` and `new` differ.
    `adjusted` are the counters. The table `mixed` has the numbers of a set's conflicts that no selection
    removes. The table `groups` exists if there are `group_ids`, which has the ID for each of its numbers.

    In `new`, `pgbr_replaces` marks an inserted row that was paired with a deleted one by its key. `is_cut`
    says that a selection has left changes out. The table `staying` exists if it `has_staying` rows. If it
    `distrusts_keys`, the table `displaced` has the old rows whose keys may have been reused.
    `counters.remember_rows` creates the table `unselected`. If it `is_set`, `sets` creates `commits` and
    `ends`. `selected_columns` are those that were `changed` before a set's changes were combined.
    `strangers` has, for this table and its parents, the conditions of the module of that name.
    """

    index: int
    changes: TableChanges
    live: Description
    missing: list[DroppedColumn]
    fit: Fit = field(default_factory=Fit)
    changed: list[str] = field(default_factory=list)
    selected_columns: list[str] = field(default_factory=list)
    has_inserts: bool = False
    has_deletes: bool = False
    adjusted: list[str] = field(default_factory=list)
    group_ids: dict[int, str] = field(default_factory=dict)
    is_cut: bool = False
    has_staying: bool = False
    has_unselected: bool = False
    has_doubted_keys: bool = False
    distrusts_keys: bool = False
    strangers: dict[int, str] = field(default_factory=dict)

    @property
    def old(self) -> str:
        return f"pg_temp.pgbr_old_{self.index}"

    @property
    def new(self) -> str:
        return f"pg_temp.pgbr_new_{self.index}"

    @property
    def plan(self) -> str:
        return f"pg_temp.pgbr_plan_{self.index}"

    @property
    def mixed(self) -> str:
        return f"pg_temp.pgbr_mixed_{self.index}"

    @property
    def is_set(self) -> bool:
        return self.fit.hints.is_set

    @property
    def commits(self) -> str:
        return f"pg_temp.pgbr_commits_{self.index}"

    @property
    def ends(self) -> str:
        return f"pg_temp.pgbr_ends_{self.index}"

    @property
    def groups(self) -> str:
        return f"pg_temp.pgbr_groups_{self.index}"

    @property
    def staying(self) -> str:
        return f"pg_temp.pgbr_staying_{self.index}"

    @property
    def unselected(self) -> str:
        return f"pg_temp.pgbr_unselected_{self.index}"

    @property
    def displaced(self) -> str:
        return f"pg_temp.pgbr_displaced_{self.index}"

    @property
    def pairs(self) -> str:
        """The join of the updated rows' old form (o) with their new form (n)."""
        return f"{self.old} o JOIN {self.new} n USING (pgbr_n)"

    @property
    def names(self) -> list[str]:
        """The columns for which the changes have values."""
        return [column.name for column in self.changes.columns]

    @property
    def columns(self) -> list[LiveColumn]:
        added = (
            LiveColumn(one.name, one.type, collate=one.collation and f" COLLATE {one.collation}")
            for one in self.missing
        )
        if not self.fit.unfit:
            return [*self.live.columns, *added]
        columns = [LiveColumn(name, one.column.type) for name, one in self.fit.unfit.items()]
        for column in (*self.live.columns, *added):
            must_wait = column.generated and column.name not in self.live.key  # It may read an unfit one.
            if column.name not in self.fit.unfit and not must_wait:
                columns.append(column)
        return columns

    @property
    def stored(self) -> list[LiveColumn]:
        return [column for column in self.columns if not column.generated]

    @property
    def numbers(self) -> list[str]:
        """The numeric columns of the changes, without the key."""
        names = set(self.names) - set(self.live.key)
        return [one.name for one in self.stored if one.name in names and is_number(one.base_type)]

    @property
    def later_columns(self) -> list[LiveColumn]:
        """The columns that were added after the changes' whole rows were read."""
        if not self.changes.whole_rows:
            return []
        return [column for column in self.stored if column.name not in self.names]

    @property
    def rows(self) -> str:
        """A subquery for the live rows with their positions. The missing columns are NULL."""
        columns = [quote_identifier(column.name) for column in self.live.columns]
        columns += [f"NULL::{one.type} AS {quote_identifier(one.name)}" for one in self.missing]
        return (
            f"(SELECT tableoid AS pgbr_leaf, ctid AS pgbr_tid, {', '.join(columns)} FROM {self.live.source})"
        )

    def with_commits(self, rows: str) -> str:
        """Return a subquery that adds `pgbr_commit` to numbered rows. Outside a set, all have the same."""
        if not self.is_set:
            return f"(SELECT r.*, 0::bigint AS pgbr_commit FROM {rows} r)"
        # OFFSET lets a join on the key and the commit use both. One key may have thousands of changes.
        return f"(SELECT r.*, c.pgbr_commit FROM {rows} r JOIN {self.commits} c USING (pgbr_n) OFFSET 0)"

    def updates_any(self, names: Iterable[str]) -> bool:
        """Return whether an update may change one of these columns."""
        generated = [column.name for column in self.columns if column.generated and self.changed]
        return not {*self.changed, *generated}.isdisjoint(names)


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
    table = find_table(session, changes)
    # This keeps the columns as they are until the transaction ends.
    session.execute(sql.SQL("LOCK TABLE ONLY {} IN ACCESS SHARE MODE").format(table.identifier))
    live = catalog.describe(session, table)
    refuse_reserved_names(live)
    existing = {column.name for column in live.columns}
    staged = Staged(index, changes, live, [one for one in changes.dropped if one.name not in existing])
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
    if _exists(session, staged.new):
        _analyze(session, staged)
        with sets.hashed_joins(session):
            _separate_updates(session, staged, column_list(["pgbr_n", *staged.names]))
    describe_changes(session, staged)
    return staged


def _load(session: Session, staged: Staged, load: Loader) -> None:
    """Create the tables, and put all old rows into the plan."""
    definitions = ", ".join(column_definition(staged, column) for column in staged.columns)
    for name, more in ((staged.old, ""), (staged.new, REPLACES), (staged.plan, f", {PLAN_COLUMNS}")):
        session.execute(f"CREATE TEMPORARY TABLE {name} (pgbr_n bigint{more}, {definitions}) ON COMMIT DROP")
    session.execute(f"CREATE TEMPORARY TABLE {staged.mixed} (pgbr_n bigint) ON COMMIT DROP")
    columns = column_list(["pgbr_n", *staged.names])
    load(staged.index, "old", f"{staged.plan} ({columns})")
    load(staged.index, "new", f"{staged.new} ({columns})")
    load(staged.index, "mixed", staged.mixed)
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


def describe_changes(session: Session, staged: Staged) -> None:
    """Set the fields of `staged` that depend on its rows, and drop the updates that change nothing."""
    old, new = staged.old, staged.new
    _analyze(session, staged)
    pair = f"{old} o WHERE o.pgbr_n = n.pgbr_n"
    differences = ", ".join(f"bool_or(NOT {same_text('o', 'n', [name])})" for name in staged.names)
    differs = session.execute(f"SELECT {differences} FROM {new} n JOIN {old} o USING (pgbr_n)").fetchone()
    staged.changed = [name for name, differ in zip(staged.names, differs or (), strict=True) if differ]
    staged.has_inserts = _exists(session, staged.plan)
    staged.has_deletes = _exists(session, f"{new} n WHERE NOT EXISTS (SELECT FROM {pair})")
    if session.execute(
        f"DELETE FROM {new} n USING {pair} AND {same_text('o', 'n', staged.changed)}"
    ).rowcount:
        _analyze(session, staged)


def column_definition(staged: Staged, column: LiveColumn) -> str:
    """Return a column of a temporary table. A domain would refuse the NULL of a column without values."""
    generated = f" GENERATED ALWAYS AS ({column.generated}) STORED" if column.generated else ""
    stored_type = column.base_type or column.type
    if column.name in staged.fit.lengths or column.name in staged.fit.unfit:
        stored_type = "text"  # The values that do not fit may turn out not to be needed.
    return f"{quote_identifier(column.name)} {stored_type}{column.collate}{generated}"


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
    # Deleting a row in order to insert another with its key would cascade to the children of both.
    fixed = [one.name for one in staged.stored if one.always_identity]
    session.execute(f"""
        UPDATE {new} t SET pgbr_n = p.pgbr_n, pgbr_replaces = true
        FROM {staged.with_commits(new)} n JOIN {staged.with_commits(plan)} p USING (pgbr_commit)
        WHERE t.pgbr_n = n.pgbr_n AND {staged.live.same_key("n", "p")} AND {same_text("n", "p", fixed)}
        AND NOT EXISTS (SELECT FROM {plan} x WHERE x.pgbr_n = n.pgbr_n)
        AND NOT EXISTS (SELECT FROM {new} x WHERE x.pgbr_n = p.pgbr_n)
        AND NOT EXISTS (SELECT FROM {staged.mixed} x WHERE x.pgbr_n = n.pgbr_n)""")
    session.execute(f"""
        WITH moved AS (DELETE FROM {plan} WHERE pgbr_n IN (SELECT pgbr_n FROM {new}) RETURNING {columns})
        INSERT INTO {old} ({columns}) SELECT * FROM moved""")


def _exists(session: Session, rows: str) -> bool:
    return session.execute(f"SELECT EXISTS (SELECT FROM {rows})").fetchone() == (True,)


def _analyze(session: Session, staged: Staged) -> None:
    session.execute(f"ANALYZE {staged.old}, {staged.new}, {staged.plan}, {staged.mixed}")
