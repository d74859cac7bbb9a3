"""Carrying out the plans in one statement, and keeping the affected rows for Undo."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from typing import NamedTuple

from jobs.repair.engine.model.changes import SIDES, ChangedColumn, Part, Side, TableChanges
from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.model.table_counts import TableReport
from jobs.repair.engine.staging.pools import Rows
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.catalog import (
    CASCADE,
    LiveColumn,
    Reference,
    column_list,
    quoted,
    same_text,
)
from jobs.repair.engine.tables.column_mapping import rename_columns
from jobs.repair.engine.writing import row_locks
from jobs.repair.engine.writing.statements import SAME_ROW, assignments, by_position
from jobs.repair.engine.writing.unlocked import RowsChanged, Watcher
from jobs.restore.tables.row_exchange import RULES, TRIGGERS, suspended
from jobs.runtime.interface import JobFailed
from jobs.target.tables import foreign_keys, kept_access, queries
from jobs.target.tables.batches import run_together
from jobs.target.tables.journal import Journal
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value


class _Step(NamedTuple):
    """A WITH query of the statement that writes the rows, and the number of rows that it must return."""

    name: str
    statement: str
    rows: int


def undo_key(journal: Journal, index: int, side: Side, *, skipped: bool = False) -> tuple[str, str]:
    """Return the table that holds one side of the changes that the journal's generation made.

    The `skipped` ones were made earlier, and the last Undo or Redo in the other direction left them in place.
    """
    name = f"{journal.name}_{journal.generation}_{index + 1}_{side}"
    if skipped:
        name += "_skipped"
    return journal.schema, name


def write_rows(
    session: Session,
    tables: Sequence[Staged],
    references: Sequence[Reference],
    report: RepairReport,
    journal: Journal,
    watcher: Watcher | None,
) -> list[TableChanges]:
    """Make the planned changes that have no conflict, and describe the undo tables that record them.

    Foreign keys are checked, and their actions run, only after the whole statement. The order of the tables
    therefore does not matter, and cycles work. Triggers and rules can be suspended only under the lock.
    Without that, the repair has a `watcher`, and its updates come last, because writers wait for those.
    """
    # Rows that are written while a table is unlogged are not replicated, even by a publication of all tables.
    # Saving the journal then makes the undo tables survive a crash.
    published = queries.may_be_decoded(session)
    writers: list[_Writer] = []
    for index, (staged, counts) in enumerate(zip(tables, report.tables, strict=True)):
        writers.append(_Writer(staged, counts, journal, index))
    _create_undo_tables(session, writers, published)
    family = queries.with_partitions(session, [staged.live.table for staged in tables])
    watched = _watched_oids(session, family, references)
    steps: list[_Step] = []
    for writer in writers:
        steps += writer.steps()
    updates = []
    if watcher:
        updates = [(writer.staged, writer.counts.updated) for writer in writers if writer.counts.updated]
    if steps or updates:
        # The statistics also count what a foreign key's action has changed.
        planned = sum(table.updated + table.deleted for table in report.tables)
        planned += _count_harmless_cascades(session, tables, references)
        before = _changed_rows(session, watched)
        with (
            suspended(session, [] if watcher else family, TRIGGERS, RULES),
            _fetching_by_position(session, tables),
        ):
            counts_match = not steps or _run_steps(session, steps)
        if watcher and updates:
            watcher.holds_rows = True
            row_locks.update_rows(session, updates)
        changed = _changed_rows(session, watched) - before
        if not counts_match or changed > planned:
            raise JobFailed("The server would have changed other rows than the repair had planned.")
    kept = {writer.staged.live.table: writer.undo_keys + writer.skipped_keys for writer in writers}
    kept_access.share_rows(session, kept)
    return [writer.description() for writer in writers]


def _create_undo_tables(session: Session, writers: Sequence[_Writer], published: bool) -> None:
    """Save the rows that are known already. Raise `RowsChanged` if a live row is no longer as planned."""
    create = f"CREATE {'UNLOGGED' if published else ''} TABLE"
    statements = [f"{create} {writer.before} AS {writer.live_rows()}" for writer in writers]
    for writer in writers:
        statements += writer.preparations(create)
    with _fetching_by_position(session, [writer.staged for writer in writers]):
        results = run_together(session, statements)
    for writer, saved in zip(writers, results, strict=False):
        if writer.staged.is_unlocked and saved.rowcount != writer.counts.updated:
            raise RowsChanged


@contextmanager
def _fetching_by_position(session: Session, tables: Sequence[Staged]) -> Iterator[None]:
    """Make the server fetch just the planned rows, in the order of their pages.

    A hash join would read the whole table, and then return to each page once for every batch that it spills.
    """
    if any(staged.live.table.kind == "p" and (staged.changed or staged.has_deletes) for staged in tables):
        yield  # Each position would be tried in every partition.
        return
    session.execute("SET LOCAL enable_seqscan = off")
    yield
    session.execute("RESET enable_seqscan")


def _watched_oids(
    session: Session, family: list[queries.Table], references: Sequence[Reference]
) -> list[int]:
    """Return the OIDs of the repaired tables and of those that a foreign key's action could change."""
    children = queries.tables_by_oid(session, [key.child.root for key in references])
    return [table.oid for table in queries.with_partitions(session, family + children)]


def _count_harmless_cascades(
    session: Session, tables: Sequence[Staged], references: Sequence[Reference]
) -> int:
    """Return how often ON UPDATE CASCADE will give a written row the values that it has already.

    That happens if the repair gives a key another spelling in both the parent and the child.
    """
    by_oid = {staged.live.table.oid: staged for staged in tables}
    counts = []
    for key in references:
        parent, child = by_oid.get(key.parent.root), by_oid.get(key.child.root)
        if key.on_update == CASCADE and parent and child and parent.updates_any(key.parent.columns):
            counts.append(f"""
                SELECT count(*) FROM {parent.planned("update")} p JOIN {key.parent.source} t ON {SAME_ROW}
                JOIN (SELECT * FROM {child.planned("insert", "update")} c WHERE {key.child.scope}) c
                    ON {key.matches("t", "c")}
                WHERE {key.same_key("p", "t")} AND NOT {same_text("p", "t", key.parent.columns)}""")
    return sum(result.rows[0][0] for result in run_together(session, counts))


def _run_steps(session: Session, steps: Sequence[_Step]) -> bool:
    """Run all steps as one statement, and return whether each affected the planned number of rows."""
    definitions = ", ".join(f"{step.name} AS ({step.statement})" for step in steps)
    counts = ", ".join(f"(SELECT count(*) FROM {step.name})" for step in steps)
    ((done,),) = session.execute(f"WITH {definitions} SELECT ARRAY[{counts}]")
    planned = [step.rows for step in steps]
    return bool(done == planned)


def load_undo_rows(
    session: Session,
    journal: Journal,
    tables: Sequence[TableChanges],
    existing: Collection[RelationKey],
    index: int,
    side: Part,
    rows: Rows,
    names: Sequence[str],
) -> None:
    """Load one side of the changes that an Undo or Redo takes back. This is a `staged.Loader`.

    `existing` are the journal's tables.
    """
    if side not in SIDES:
        return
    typed = "".join(f", {quote_identifier(one.name)}::{one.type}" for one in tables[index].columns)
    made = {each: quoted(undo_key(journal, index, each)) for each in SIDES}
    session.execute(rows.insert(names, f"SELECT pgbr_n{typed} FROM {made[side]}"))
    skipped = undo_key(journal, index, side, skipped=True)
    if skipped in existing:
        last = ", ".join(f"(SELECT max(pgbr_n) FROM {table})" for table in made.values())
        session.execute(
            rows.insert(names, f"SELECT pgbr_n + greatest(0, {last}){typed} FROM {quoted(skipped)}")
        )


def rename_skipped_columns(session: Session, journal: Journal, staged: Staged) -> None:
    """Give the live column names to the skipped rows that wait for the journal's generation."""
    if not staged.fit.renamed:
        return
    keys = [undo_key(journal, staged.index, side, skipped=True) for side in SIDES]
    for table in queries.find_tables(session, keys):
        rename_columns(session, quoted(table.key), staged.fit.renamed)


def _changed_rows(session: Session, oids: list[int]) -> int:
    return sum(count for (count,) in session.execute(foreign_keys.CHANGED_ROWS, [oids]))


class _Writer:
    def __init__(self, staged: Staged, counts: TableReport, journal: Journal, index: int) -> None:
        self.staged = staged
        self.counts = counts
        # A table that Undo drops gets another OID from Redo.
        self.is_recreated = staged.is_created or (journal.generation > 1 and staged.changes.is_compared)
        self.undo_keys = [undo_key(journal, index, side) for side in SIDES]
        self.before, self.after = map(quoted, self.undo_keys)
        self.skipped_keys: list[tuple[str, str]] = []
        wanted = {*staged.live.key, *staged.changed, *(column.name for column in staged.changes.dropped)}
        wanted |= staged.trigger_inputs  # An Undo must see whether these have changed.
        has_generated_key = any(one.generated and one.name in wanted for one in staged.columns)
        has_stored_key = bool(staged.live.key) and not has_generated_key
        self.whole_rows = bool(counts.inserted or counts.deleted or staged.is_created) or not has_stored_key
        if journal.generation > 1:  # The columns stay the same, so that skipped rows fit a later generation.
            wanted = set(staged.names)
            self.whole_rows = staged.changes.whole_rows
            if counts.conflicts:
                later = replace(journal, generation=journal.generation + 1)
                self.skipped_keys = [undo_key(later, index, side, skipped=True) for side in SIDES]
        self.kept = [column for column in staged.stored if self.whole_rows or column.name in wanted]

    def live_rows(self) -> str:
        """Return a query for the rows to update or delete, as they are before that."""
        staged = self.staged
        planned = staged.planned("update", "delete")
        if not staged.is_unlocked:
            rows = f"{by_position(planned)} JOIN {staged.live.source} t ON {SAME_ROW}"
            return f"SELECT p.pgbr_n, {self._saved('t')} FROM {rows}"
        # Others may still write the remaining columns, which must be equal in both undo tables.
        names = [column.name for column in self.kept if column.name not in staged.changed]
        columns = [self._value("p" if column.name in names else "t", column) for column in self.kept]
        rows = by_position(planned, dict.fromkeys(["pgbr_found", *staged.live.key, *names]))
        return f"""SELECT p.pgbr_n, {", ".join(columns)} FROM {rows} JOIN {staged.live.source} t
            ON {staged.live.same_key("t", "p")} AND {row_locks.is_as_found(staged)}"""

    def preparations(self, create: str) -> Iterator[str]:
        """Yield the statements that create the other undo tables, each starting with `create`."""
        updates = self.staged.planned("update")
        yield f"{create} {self.after} AS SELECT p.pgbr_n, {self._saved('p')} FROM {updates} p"
        if self.skipped_keys:
            staged = self.staged
            old, new = map(quoted, self.skipped_keys)
            rows = f"""SELECT p.pgbr_n, {self._saved("p")} FROM"""
            skipped = f"pgbr_n IN (SELECT pgbr_n FROM {staged.plan} WHERE pgbr_conflict IS NOT NULL)"
            yield f"""{create} {old} AS {rows} {staged.old} p WHERE {skipped}
                UNION ALL {rows} {staged.plan} p WHERE pgbr_conflict IS NOT NULL AND pgbr_action = 'insert'"""
            yield f"{create} {new} AS {rows} {staged.new} p WHERE {skipped}"

    def steps(self) -> Iterator[_Step]:
        """Yield the steps that change this table. Each waits for the one before it."""
        staged, counts, live = self.staged, self.counts, self.staged.live
        prefix = f"step_{staged.index}"
        ready = "true"  # Reading the result of an earlier step makes the server finish that first.
        if counts.deleted:
            statement = f"DELETE FROM {live.source} t USING {by_position(staged.planned('delete'))}"
            statement += f" WHERE {SAME_ROW}"
            yield _Step(f"{prefix}_d", f"{statement} RETURNING 1", counts.deleted)
            ready += f" AND (SELECT count(*) FROM {prefix}_d) > 0"
        if counts.updated and not staged.is_unlocked:
            rows = by_position(staged.planned("update"), staged.changed)
            statement = f"UPDATE {live.source} t SET {assignments(staged)} FROM {rows}"
            statement += f" WHERE {SAME_ROW} AND {ready}"
            yield _Step(f"{prefix}_u", f"{statement} RETURNING 1", counts.updated)
            ready += f" AND (SELECT count(*) FROM {prefix}_u) > 0"
        if counts.inserted:
            columns = column_list(staged.names)
            statement = f"""INSERT INTO {live.quoted} AS t ({columns}) OVERRIDING SYSTEM VALUE
                SELECT {columns} FROM {staged.planned("insert")} p WHERE {ready}
                RETURNING {self._saved("t")}"""
            yield _Step(f"{prefix}_i", statement, counts.inserted)
            # Only the server knows the defaults that the rows got. Their new numbers pair with no old row.
            number = f"(SELECT max(pgbr_n) FROM {staged.plan}) + row_number() OVER ()"
            statement = f"INSERT INTO {self.after} SELECT {number}, * FROM {prefix}_i"
            yield _Step(f"{prefix}_s", f"{statement} RETURNING 1", counts.inserted)

    def description(self) -> TableChanges:
        table = self.staged.live.table
        # A column that Undo drops gets another number from Redo.
        recreated = {column.name for column in self.staged.changes.dropped}
        if self.is_recreated:
            recreated = {column.name for column in self.kept}
        columns = [
            ChangedColumn(one.name, one.type, 0 if one.name in recreated else one.number) for one in self.kept
        ]
        oid = 0 if self.is_recreated else table.oid
        return TableChanges(table.key, columns, self.whole_rows, oid, dropped=self.staged.missing)

    def _saved(self, alias: str) -> str:
        """Return the columns of an undo table."""
        return ", ".join(self._value(alias, column) for column in self.kept)

    def _value(self, alias: str, column: LiveColumn) -> str:
        """Types that are not built in become text, so that they can still be dropped."""
        return f"{alias}.{quote_identifier(column.name)}{'' if column.built_in else '::text'}"
