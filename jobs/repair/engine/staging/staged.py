"""The temporary tables in the target that hold one table's changes."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field

from psycopg import sql

from jobs.repair.engine.model.changes import DroppedColumn, DroppedObject, Part, TableChanges
from jobs.repair.engine.model.conventions import holds_secret, title_columns
from jobs.repair.engine.model.later_writes import LaterWrites
from jobs.repair.engine.staging.fit import Fit
from jobs.repair.engine.staging.pools import Pool, Rows
from jobs.repair.engine.tables.catalog import Description, LiveColumn, Reference, same_text
from jobs.repair.engine.tables.column_types import is_number
from jobs.target.tables.trigger_writes import Trigger
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

ADDRESS_TYPES = ("cidr", "inet", "macaddr")
COPY_BYTES = 1 << 18
NO_CONFLICT = 2**31 - 1
POSITION_IN_ROWS = "{0}.pgbr_leaf, {0}.pgbr_tid"  # of a row of `Staged.rows`
# Equal values of these types are identical, unlike the numerics 1.0 and 1.00.
EXACT_TYPES = frozenset({
    "smallint", "integer", "bigint", "boolean", "uuid", "date",
    "timestamp with time zone", "timestamp without time zone",
})  # fmt: skip

# Loads one part of the table at an index of `Changes.tables` into some columns of a temporary table.
Loader = Callable[[int, Part, Rows, Sequence[str]], None]


@dataclass
class Merges:
    """The findings of `merging.rows`. It has merged values of the `columns` in the updates numbered `rows`.

    In the `partly` mergeable columns, some keys of a value clash, and others could be reverted.
    `still_wrong` has, by column, the rows whose kept later value has the mistake.
    """

    rows: set[int] = field(default_factory=set)
    columns: set[str] = field(default_factory=set)
    partly: set[str] = field(default_factory=set)
    still_wrong: dict[str, set[int]] = field(default_factory=dict)

    @property
    def condition(self) -> str:
        """SQL for whether the row p is among the `rows`."""
        return f"p.pgbr_n = ANY ('{{{','.join(map(str, self.rows))}}}'::bigint[])"


@dataclass(eq=False)
class Staged:
    """One table's changes, in temporary tables that have its live column names and the number `pgbr_n`.

    The changes pass through these phases. An Undo skips the second and the fourth.

    1. Loading. `loading.stage` fills four tables. `new` has the rows to delete or update, as they are
       expected to be, `old` the earlier form of the updated ones, and `plan` the rows to insert.
       `interleaved` has the numbers of a set's conflicts that no selection removes. For a set,
       `sets.load_own_changes` adds `commits` and `ends`. In `new`, `pgbr_replaces` marks an inserted row that
       was paired with a deleted one by its key. There are none unless it `has_replacements`.
    2. Selecting. `choices.stage_chosen` removes the changes that the user has left out, which sets `is_cut`.
       These tables keep what later phases need to know about them:

       - `displaced`, from `reused_keys`, if it `distrusts_keys`: old rows whose keys may have been reused.
       - `unselected`, from `counters`, if it `has_unselected`: all inserted and deleted rows.
       - `remaining`, from `remaining_inserts`, if it `has_remaining`: inserted rows that are not reverted.
       - `groups`, from `groups`, if there are `group_ids`: the number of each change's group.
    3. Fitting. `fit_check.require_fit` removes the old columns in `fit.unfit`, or refuses the repair.
    4. Combining. `combining.combine_changes` leaves one change for each row of a set. `selected_columns`
       are those that were `changed` before that. `remaining_inserts.find_similar` then lists in `similar`
       the numbers of deleted rows, with those of the `remaining` rows that resemble them.
    5. Planning, for which writers wait. `matching` adds the updates and deletes to `plan`, and `conflicts`
       checks them. `plan` then has a row for each change, in the form that it is to get, with:

       - `pgbr_action`: insert, update, delete or none.
       - `pgbr_leaf` and `pgbr_tid`: the position of the live row.
       - `pgbr_conflict` and `pgbr_round`: why it is skipped, and the round of checks that found that.
       - `pgbr_columns`: the columns of an update in which a later write conflicts.
       - `pgbr_found`: the live values of the `changed` columns as text, if the plan `is_unlocked`.

       For exclusion constraints, `written` is an indexed copy of the rows to insert or update.
    6. Writing. `writing.rows.write_rows` carries out the plan.

    `dropped` has already `created` the objects that the plan needs, and the others are `pending`. It also
    finds the `future_references` among those, and adds `remarks`, which are warnings. A created table that
    `is_unwanted` is only planned with. `loosened` are the added columns that an Undo has had to keep.

    `missing` are the dropped columns to create, `changed` the columns in which `old` and `new` differ, and
    `adjusted` the counters. `reused_key_conditions` are from `reissued_keys`, by the OID of each table.
    `linked_columns` are in the key or in a foreign key. Later writes to the `kept` columns are no conflict.
    `column_roles` finds the changed columns that hold `times`, `bookkeeping` or `row_ids`, and those that are
    `structured` as JSON or as lines. If it `can_merge` those, `merging.rows` changes them in `old` and `new`.
    `parent_titles` has SQL for the titles of the parents of a row p. These fields are set just before the
    planning:

    - `named_references` are those from or to this table, if the parent's keys may have been reused.
    - `first_values` has SQL for the values that a later column has until it is edited, if those are known.
    - `unknown_columns` get their values only from the INSERT, as from nextval().
    - It `has_repeated_keys` if its rows are older than the key, and some of them share one.
    - `triggers` are its own and those that update it. Its own compute values from the `trigger_inputs`.
    - `evidence` sets `later`, and `early_conflicts`, which has numbers of rows to write by their reason.
    - `last_copies` creates `doubled`.
    """

    index: int
    changes: TableChanges
    live: Description
    missing: list[DroppedColumn]
    created: list[DroppedObject] = field(default_factory=list)
    pending: list[DroppedObject] = field(default_factory=list)
    future_references: list[Reference] = field(default_factory=list)
    remarks: list[str] = field(default_factory=list)
    is_unwanted: bool = False
    is_unlocked: bool = False
    loosened: list[str] = field(default_factory=list)
    fit: Fit = field(default_factory=Fit)
    changed: list[str] = field(default_factory=list)
    selected_columns: list[str] = field(default_factory=list)
    has_inserts: bool = False
    has_deletes: bool = False
    has_replacements: bool = False
    adjusted: list[str] = field(default_factory=list)
    kept: list[str] = field(default_factory=list)
    times: list[str] = field(default_factory=list)
    bookkeeping: list[str] = field(default_factory=list)
    row_ids: list[str] = field(default_factory=list)
    structured: list[str] = field(default_factory=list)
    can_merge: bool = False
    merges: Merges = field(default_factory=Merges)
    parent_titles: list[str] = field(default_factory=list)
    may_overlap: bool = False
    group_ids: dict[int, str] = field(default_factory=dict)
    is_cut: bool = False
    has_remaining: bool = False
    similar: list[tuple[list[int], list[int]]] = field(default_factory=list)
    has_unselected: bool = False
    has_doubted_keys: bool = False
    distrusts_keys: bool = False
    reused_key_conditions: dict[int, str] = field(default_factory=dict)
    named_references: list[Reference] = field(default_factory=list)
    linked_columns: set[str] = field(default_factory=set)
    first_values: dict[str, list[str]] = field(default_factory=dict)
    unknown_columns: set[str] = field(default_factory=set)
    has_repeated_keys: bool = False
    later: LaterWrites = field(default_factory=LaterWrites)
    triggers: list[Trigger] = field(default_factory=list)
    trigger_inputs: set[str] = field(default_factory=set)
    early_conflicts: dict[str, list[int]] = field(default_factory=dict)

    def __post_init__(self) -> None:
        self.written = f"pg_temp.pgbr_written_{self.index}"

    def join(self, pool: Pool) -> None:
        """Keep the rows in a pool's temporary tables. Call this before anything is loaded."""
        self.old = Rows(pool, "old", self.index)
        self.new = Rows(pool, "new", self.index)
        self.plan = Rows(pool, "plan", self.index)
        self.interleaved = Rows(pool, "interleaved", self.index)
        self.commits = Rows(pool, "commits", self.index)
        self.ends = Rows(pool, "ends", self.index)
        self.groups = Rows(pool, "groups", self.index)
        self.remaining = Rows(pool, "remaining", self.index)
        self.unselected = Rows(pool, "unselected", self.index)
        self.displaced = Rows(pool, "displaced", self.index)
        self.doubled = Rows(pool, "doubled", self.index)

    @property
    def definitions(self) -> dict[str, str]:
        """The definitions that the columns have in the temporary tables, by name."""
        return {column.name: column_definition(self, column) for column in self.columns}

    def scratch(self, kind: str) -> str:
        """Return the name of a table for `pools.refill`, which tables with equal columns use in turn."""
        shape = repr((self.names, self.definitions)).encode()
        return f"pg_temp.pgbr_{kind}_{hashlib.sha256(shape).hexdigest()[:16]}"

    @property
    def is_set(self) -> bool:
        return self.fit.hints.is_set

    @property
    def is_created(self) -> bool:
        return not self.is_unwanted and any(one.kind == "TABLE" for one in self.created)

    @property
    def kinds(self) -> set[str]:
        """The kinds of change that the mistake made to the staged rows. A deleted row is one to insert."""
        present = {"deleted": self.has_inserts, "updated": self.changed, "inserted": self.has_deletes}
        return {kind for kind, is_present in present.items() if is_present}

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
    def unlinked(self) -> list[LiveColumn]:
        """The generated columns that only rows to write need. The temporary tables do not generate them."""
        return [one for one in self.columns if one.generated and one.name not in self.linked_columns]

    @property
    def regenerated(self) -> list[LiveColumn]:
        """The `unlinked` columns that an update may change."""
        return [column for column in self.unlinked if column.is_generated_from(self.changed)]

    @property
    def numbers(self) -> list[str]:
        """The numeric columns of the changes, without the key."""
        names = set(self.names) - set(self.live.key)
        return [one.name for one in self.stored if one.name in names and is_number(one.base_type)]

    @property
    def texts(self) -> list[str]:
        return [column.name for column in self.columns if column.is_text]

    @property
    def titles(self) -> list[str]:
        """The columns by which people may know a row: a title by its name, a unique text, or an address."""
        if named := title_columns(tuple(self.texts)):
            return named
        titles = []
        for column in self.columns:
            is_unique_text = column.is_text and column.name in self.live.other_keys
            if (is_unique_text or column.base_type in ADDRESS_TYPES) and column.name in self.names:
                titles.append(column.name)
        return [name for name in titles if not holds_secret(self.live.table.name, name)]

    @property
    def later_columns(self) -> list[LiveColumn]:
        """The columns that were added after the changes' whole rows were read."""
        if not self.changes.whole_rows:
            return []
        names = set(self.names)
        return [column for column in self.stored if column.name not in names]

    @property
    def rows(self) -> str:
        """A subquery for the live rows with their positions. The missing columns are NULL."""
        columns = [quote_identifier(column.name) for column in self.live.columns]
        columns += [f"NULL::{one.type} AS {quote_identifier(one.name)}" for one in self.missing]
        return (
            f"(SELECT tableoid AS pgbr_leaf, ctid AS pgbr_tid, {', '.join(columns)} FROM {self.live.source})"
        )

    def planned(self, *actions: str) -> str:
        """Return a subquery for the plan's rows that have one of these actions, and no conflict."""
        listed = ", ".join(map(sql.quote, actions))
        return self.plan.where(f"pgbr_conflict IS NULL AND pgbr_action IN ({listed})")

    def is_row(self, planned: str, live: str, position: str = "{0}.tableoid, {0}.ctid") -> str:
        """Return the condition that a row of the plan is about a live row, which has this `position`.

        Without the lock, a write to any column moves a row, but the planned updates never change a key.
        """
        if self.is_unlocked and self.changed:
            return f"{planned}.pgbr_tid IS NOT NULL AND {self.live.same_key(planned, live)}"
        return f"({planned}.pgbr_leaf, {planned}.pgbr_tid) = ({position.format(live)})"

    def with_commits(self, rows: Rows | str) -> str:
        """Return a subquery that adds `pgbr_commit` to numbered rows. Outside a set, all have the same."""
        if not self.is_set:
            return f"(SELECT r.*, 0::bigint AS pgbr_commit FROM {rows} r)"
        # OFFSET lets a join on the key and the commit use both. One key may have thousands of changes.
        return f"(SELECT r.*, c.pgbr_commit FROM {rows} r JOIN {self.commits} c USING (pgbr_n) OFFSET 0)"

    def updates_any(self, names: Iterable[str]) -> bool:
        """Return whether an update may change one of these columns."""
        generated = [column.name for column in self.columns if column.is_generated_from(self.changed)]
        return not {*self.changed, *generated}.isdisjoint(names)


def same_value(one: str, other: str, column: LiveColumn) -> str:
    """Return `same_text` for one column, without the slow conversion to text if its type allows."""
    name = quote_identifier(column.name)
    is_equal = f"{one}.{name} IS NOT DISTINCT FROM {other}.{name}"
    plain_type = re.sub(r"\(.*\)", "", column.base_type)  # without a length or a precision
    if plain_type in EXACT_TYPES:
        return f"({is_equal})"
    if plain_type in ("text", "character varying"):
        return f'({is_equal} COLLATE "C")'
    if plain_type == "numeric":
        return f"({is_equal} AND scale({one}.{name}) IS NOT DISTINCT FROM scale({other}.{name}))"
    return same_text(one, other, [column.name])


def describe_changes(session: Session, staged: Staged) -> None:
    """Set the fields of `staged` that depend on its rows, and drop the updates that change nothing."""
    analyze(session, staged)
    columns = {column.name: column for column in staged.columns}
    differences = ", ".join(f"NOT {same_value('o', 'n', columns[name])}" for name in staged.names)
    differs = ", ".join(f"bool_or(differs[{place}])" for place, _ in enumerate(staged.names, 1))
    # One query answers everything, because joining many rows is slow. OFFSET keeps the columns of both forms
    # from the aggregate, for which they may be too many.
    ((has_inserts, has_deletes, has_replacements, has_idle_updates, differing),) = session.execute(f"""
        SELECT EXISTS (SELECT FROM {staged.plan}), bool_or(differs IS NULL), bool_or(pgbr_replaces),
            bool_or(false = ALL (differs)), ARRAY[{differs}]::bool[]
        FROM (
            SELECT n.pgbr_replaces, CASE WHEN o.pgbr_n IS NOT NULL THEN ARRAY[{differences}]::bool[] END
            FROM {staged.new} n LEFT JOIN {staged.old} o ON o.pgbr_n = n.pgbr_n OFFSET 0
        ) AS compared (pgbr_replaces, differs)""")
    staged.changed = [name for name, differ in zip(staged.names, differing, strict=True) if differ]
    staged.has_inserts = has_inserts
    staged.has_deletes = bool(has_deletes)
    staged.has_replacements = bool(has_replacements)
    if has_idle_updates:
        idle = f"SELECT pgbr_n FROM {staged.pairs} WHERE {same_text('o', 'n', staged.changed)}"
        session.execute(staged.new.delete(idle))
        analyze(session, staged)


def column_definition(staged: Staged, column: LiveColumn) -> str:
    """Return a column of a temporary table. A domain would refuse the NULL of a column without values."""
    generated = ""
    if column.generated and column.name in staged.linked_columns:
        generated = f" GENERATED ALWAYS AS ({column.generated}) STORED"
    stored_type = column.base_type or column.type
    if column.name in staged.fit.lengths or column.name in staged.fit.unfit:
        stored_type = "text"  # The values that do not fit may turn out not to be needed.
    return f"{quote_identifier(column.name)} {stored_type}{column.collate}{generated}"


def set_conflict(reason: str) -> str:
    """Return the assignments that give a row of the plan a conflict before the first round of checks."""
    return f"pgbr_conflict = {sql.quote(reason)}, pgbr_round = 0"


def number_list(numbers: Iterable[int]) -> str:
    """Return a query with a row for each number."""
    listed = ",".join(map(str, numbers))
    return f"SELECT unnest('{{{listed}}}'::bigint[])"


def has_rows(session: Session, rows: Rows | str) -> bool:
    return session.execute(f"SELECT EXISTS (SELECT FROM {rows})").fetchone() == (True,)


def analyze(session: Session, staged: Staged) -> None:
    tables = (staged.old, staged.new, staged.plan, staged.interleaved)
    session.execute(f"ANALYZE {', '.join(rows.table for rows in tables)}")
