"""Compare the old rows with the live ones by key, and write those that differ as `Changes`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field, replace
from pathlib import Path

import psycopg

from jobs.repair.from_backup import live_table
from jobs.repair.from_backup.dropped_columns import not_null_advice
from jobs.repair.from_backup.dumped_tables import DumpedTables
from jobs.repair.from_backup.plan import ComparedTable, RepairPlan
from jobs.repair.from_backup.referring import add_referring
from jobs.repair.from_backup.row_filter import RowFilter
from jobs.repair.from_backup.staged_rows import StagedRows
from jobs.repair.key_history import KeyHistory, lost_most_rows, went_back
from jobs.repair.rows import staying, strangers
from jobs.repair.rows.catalog import qualified, same_text
from jobs.repair.rows.changes import Changes, ReissuedKeys, Side, rows_file
from jobs.repair.rows.errors import without_values
from jobs.repair.rows.key_columns import numbered_key
from jobs.repair.rows.report import MAX_SAMPLES, Sample
from jobs.repair.rows.reused_keys import can_be_reused, doubts
from jobs.repair.rows.summary import decode_values, sample_values
from jobs.restore.tables import queries, sequences
from jobs.restore.tables.in_place_restore import ScriptSource
from jobs.restore.tables.transaction import Transaction
from jobs.restore.target_server.sessions import Session
from pgbr.util.text import pluralize, quote_identifier

# ruff: noqa: S608  names are quoted, and no query contains a value

DIFFERENT = "pgbr_different"  # the temporary table with one table's rows to change


@dataclass(frozen=True)
class Comparison:
    """The rows to change. With a filter, `samples` has some of the matching rows that need no change."""

    changes: Changes
    samples: list[Sample] = field(default_factory=list, repr=False)


def compare(
    transaction: Transaction,
    plan: RepairPlan,
    scripts: ScriptSource,
    folder: Path,
    history: KeyHistory,
) -> Comparison:
    """Write the files of rows into the new directory `folder`. The caller saves the changes, and rolls back.

    The transaction must read money as the dump wrote it.
    """
    session = transaction.session
    session.execute("SET LOCAL jit = off")
    # An invalid condition is reported before the slow part.
    where = RowFilter(session, plan.tables, plan.narrowings, "--where")
    where_new = RowFilter(session, plan.tables, plan.new_narrowings, "--where-new")
    everything = StagedRows(session, plan.tables)
    for table in plan.tables:
        everything.load(transaction, plan.dump.toc, table, table.data, scripts)
    warnings, samples = list(plan.warnings), []
    if not plan.exact_values:
        warnings += where.check_values(everything) + where_new.check_values(everything)
    old = where.apply(everything)
    old.require_unique()
    positions = plan.dump.sequences()
    set_back = went_back(positions, sequences.current_positions(session, positions))
    tables = [table.changes for table in plan.tables]
    changes = Changes(
        folder, tables, live_table.encoding(session), positions, warnings, source=history.source
    )
    where.explain_times(changes.notes, warnings)
    where_new.explain_times(changes.notes, warnings)
    folder.mkdir()
    for index, table in enumerate(plan.tables):
        comparer = _Comparer(
            session, table, old.typed(table), everything.typed(table), changes, index, plan.dump
        )
        with _naming_unreadable(old, table), session.transaction(force_rollback=True):
            warnings += live_table.lift_row_security(session, table.live)
            if plan.narrowings:
                samples += comparer.unchanged_samples(restores_columns=plan.restores_columns)
                if old.is_empty(table):
                    warnings.append(f"No row of {table.live.name} in the source matches `--where`.")
            was_reset = history.was_reset(
                session,
                table.live,
                table.parts,
                everything.typed(table),
                set_back,
                only_ids=plan.restores_columns,
            )
            if reissued := history.reissued(session, table.live, positions, everything.typed(table)):
                comparer.write_digests(reissued)
            if plan.restores_columns:
                comparer.write_changed_values(where_new.condition(table, "live"), was_reset=was_reset)
            else:
                selected = [one.live.table.oid for one in plan.tables]
                comparer.write_missing_rows(selected, was_reset=was_reset, is_narrowed=bool(plan.narrowings))
    return Comparison(changes, samples)


@contextmanager
def _naming_unreadable(old: StagedRows, table: ComparedTable) -> Iterator[None]:
    """Report a server's error, with the column if one of its old values caused that."""
    with without_values(f"Comparing {table.live.name}"):
        try:
            yield
        except psycopg.DataError:
            old.set_unreadable_aside(table)
            raise


@dataclass
class _Comparer:
    """The comparison of one table. The subquery `old` returns the selected rows among `all_old`."""

    session: Session
    table: ComparedTable
    old: str
    all_old: str
    changes: Changes
    index: int
    dump: DumpedTables

    def __post_init__(self) -> None:
        self.live, self.warnings = self.table.live, self.changes.warnings
        self.names = [column.name for column in self.table.changes.columns]
        self.dropped = [column.name for column in self.table.changes.dropped]
        self.same_key = self.live.same_key("old", "live")
        self.pairs = f"{self.old} AS old JOIN {self.live.source} AS live ON {self.same_key}"
        self.is_stranger = ""

    def write_digests(self, reissued: ReissuedKeys) -> None:
        """Record the keys that were issued again, with digests of their old rows if possible."""
        key = numbered_key(self.session, self.live)
        assert key is not None  # noqa: S101  # Only such a key is issued.
        names = [name for name, column in self.table.types.items() if column.number]
        is_reissued = f"{key.number('old')} > {reissued.after}"
        self.is_stranger = is_reissued
        with (
            suppress(psycopg.DataError, psycopg.IntegrityError),
            self.session.transaction(force_rollback=True),
        ):
            groups = strangers.identifying_columns(self.session, self.live, key, self.all_old, names)
            digests = strangers.digests(self.live, groups, "old")
            # The old values must be read before the settings for writing them take effect.
            self._run(f"""CREATE TEMPORARY TABLE pgbr_reissued AS
                SELECT * FROM {self.all_old} old WHERE {is_reissued}""")
            query = f"SELECT {key.number('old')}, {digests} FROM pgbr_reissued old"
            live_table.write_changes(self.session, query, reissued.path(self.changes.folder))
            reissued = replace(reissued, groups=groups)
            self.is_stranger += f" AND NOT {digests} && {strangers.digests(self.live, groups, 'live')}"
        self.changes.reissued.append(reissued)

    def write_missing_rows(self, selected: list[int], *, was_reset: bool, is_narrowed: bool) -> None:
        """Write the old rows whose key is missing, and those whose key another row may have taken."""
        select = f"SELECT {', '.join(qualified('old', self.names))} FROM"
        missing = self._run(
            f"CREATE TEMPORARY TABLE {DIFFERENT} AS {select} {self.old} AS old "
            f"WHERE NOT EXISTS (SELECT FROM {self.live.source} AS live WHERE {self.same_key})"
        )
        same, different = self._count_pairs()
        # A filter selects too few rows to show what happened to the table.
        is_replaced = not is_narrowed and lost_most_rows(missing, same, different)
        if (was_reset or is_replaced) and can_be_reused(self.live):
            if different:
                self._run(
                    f"INSERT INTO {DIFFERENT} {select} {self.pairs} WHERE NOT ({self._has_old_values()})"
                )
            self.changes.emptied.append(self.table.changes.key)
            self._write_displaced_rows()
            different = 0
        elif different and self.is_stranger:
            different -= self._run(f"INSERT INTO {DIFFERENT} {select} {self.pairs} WHERE {self.is_stranger}")
        if different > 0:
            self.warnings.append(
                f"{self.live.name} has {pluralize(different, 'row')} with other values than in the source, "
                "which the repair leaves alone. If they were changed by mistake, `--column` or `--only "
                "updated` restores their old values."
            )
            if different > same:
                self._warn_of_strangers()
        self.warnings += live_table.skip_rows_without_partition(self.session, self.live, DIFFERENT)
        if self._count(DIFFERENT):
            add_referring(
                self.session,
                self.live,
                selected,
                self.changes,
                self.dump,
                needs_keys=True,
                is_narrowed=is_narrowed,
                has_updates=False,
            )
            self._write_staying_rows()
        self._write("old", ["row_number() OVER ()", *map(quote_identifier, self.names)])

    def write_changed_values(self, condition: str, *, was_reset: bool) -> None:
        """Write the key and the selected columns of the live rows that differ in one and meet `condition`."""
        old: dict[str, str] = {}  # SQL expressions by alias
        new: dict[str, str] = {}
        for at, name in enumerate(self.names):
            column = quote_identifier(name)
            # The live key is kept, because an equal one may be spelled differently.
            old[f"o{at}"] = f"live.{column}" if name in self.live.key else f"old.{column}"
            new[f"n{at}"] = "NULL" if name in self.dropped else f"live.{column}"
        columns = [f"{expression} AS {alias}" for alias, expression in (old | new).items()]
        different = self._run(
            f"CREATE TEMPORARY TABLE {DIFFERENT} AS SELECT row_number() OVER () AS number, "
            f"{', '.join(columns)} FROM {self.pairs} WHERE NOT ({self._has_old_values()}) AND {condition}"
        )
        if different and was_reset:
            self.changes.emptied.append(self.table.changes.key)
        elif different:
            self._warn_of_strangers()
        self._count_unmatched()
        self._write("old", ["number", *old])
        self._write("new", ["number", *new])

    def unchanged_samples(self, *, restores_columns: bool) -> list[Sample]:
        """Return the first old rows that the repair leaves alone, with all their columns."""
        present = [column.name for column in self.live.columns]
        names = list(dict.fromkeys([*self.table.types, *present]))
        values = f"{sample_values('old', list(self.table.types))}, {sample_values('live', present)}"
        unchanged = (
            f"live.ctid IS NULL OR {self._has_old_values()}" if restores_columns else "live.ctid IS NOT NULL"
        )
        query = (
            f"SELECT live.ctid IS NOT NULL, {values} FROM {self.old} AS old "
            f"LEFT JOIN {self.live.source} AS live ON {self.same_key} WHERE {unchanged} "
            f"ORDER BY {', '.join(qualified('old', self.live.key))} LIMIT {MAX_SAMPLES}"
        )
        samples = []
        for exists, before, now in self.session.execute(query.encode()):
            old = _in_order(names, self.table.types, before)
            current = _in_order(names, present, now) if exists else None
            samples.append(Sample(self.live.name, "none", names, old, current, self.live.key))
        return samples

    def _write_displaced_rows(self) -> None:
        # The old values must be read before the settings for writing them take effect.
        with self.session.transaction(force_rollback=True):
            self._run(f"""
                CREATE TEMPORARY TABLE pgbr_unselected AS
                SELECT 0 AS pgbr_n, {", ".join(qualified("a", self.names))} FROM {self.all_old} AS a
                WHERE NOT EXISTS (SELECT FROM {self.old} AS old WHERE {self.live.same_key("old", "a")})""")
            path = rows_file(self.changes.folder, self.index, "displaced")
            live_table.write_changes(self.session, "TABLE pgbr_unselected", path)

    def _write_staying_rows(self) -> None:
        selected = queries.with_partitions(
            self.session, queries.find_tables(self.session, self.dump.selected)
        )
        oids = ", ".join(str(table.oid) for table in selected)  # The other partitions were not compared.
        query = f"""SELECT row_number() OVER (), {", ".join(qualified("live", self.names))}
            FROM {self.live.source} AS live
            WHERE NOT EXISTS (SELECT FROM {self.all_old} AS old WHERE {self.same_key})
            AND live.tableoid = ANY (ARRAY[{oids}]::oid[]) LIMIT {staying.MAX_ROWS}"""
        live_table.write_changes(self.session, query, rows_file(self.changes.folder, self.index, "staying"))

    def _warn_of_strangers(self) -> None:
        """Warn if the live rows do not look like the old rows with their keys."""
        pairs = f"{self.all_old} AS o JOIN {self.live.source} AS n ON {self.live.same_key('o', 'n')}"
        names = [name for name, column in self.table.types.items() if column.number]
        # The old values of a column that is not restored need not be valid any longer.
        with suppress(psycopg.DataError, psycopg.IntegrityError), self.session.transaction():
            self.warnings += doubts(self.session, self.live, pairs, names)

    def _has_old_values(self) -> str:
        kept = [name for name in self.names if name not in (*self.live.key, *self.dropped)]
        unset = [f"num_nulls({column}) = 1" for column in qualified("old", self.dropped)]
        return " AND ".join([same_text("old", "live", kept), *unset])

    def _count_pairs(self) -> tuple[int, int]:
        """Return how many old rows with a live key have the live row's values, and how many do not."""
        query = f"SELECT count(*), count(*) FILTER (WHERE NOT ({self._has_old_values()})) FROM {self.pairs}"
        try:
            with self.session.transaction():
                ((matched, different),) = self.session.execute(query.encode())
        except (psycopg.DataError, psycopg.IntegrityError):  # For example, an enum's label was renamed.
            self.warnings.append(f"Existing rows of {self.live.name} are left alone, and were not compared.")
            return 0, 0
        return matched - different, different

    def _count_unmatched(self) -> None:
        matched = self._count(self.pairs)
        if missing := self._count(f"{self.old} AS old") - matched:
            self.warnings.append(
                f"{self.live.name} lacks {pluralize(missing, 'row')} of the source. A repair without "
                "`--column` inserts missing rows."
            )
        if self.dropped and (others := self._count(self.live.source) - matched) > 0:
            advice = (not_null_advice(self.live.quoted, column) for column in self.table.changes.dropped)
            self.warnings.append(
                f"In {pluralize(others, 'row')} of {self.live.name} that the source or the selection does "
                f"not include, a recreated column is NULL. {' '.join(filter(None, advice))}".rstrip()
            )

    def _write(self, side: Side, columns: list[str]) -> None:
        path = rows_file(self.changes.folder, self.index, side)
        live_table.write_changes(self.session, f"SELECT {', '.join(columns)} FROM {DIFFERENT}", path)

    def _count(self, source: str) -> int:
        ((found,),) = self.session.execute(f"SELECT count(*) FROM {source}".encode())
        return int(found)

    def _run(self, statement: str) -> int:
        return self.session.execute(statement.encode()).rowcount


def _in_order(names: list[str], columns: Iterable[str], values: list[bytes | None]) -> list[str | None]:
    """Return the values of `columns` in the order of `names`, with None for a column that the row lacks."""
    by_name = dict(zip(columns, decode_values(values), strict=True))
    return [by_name.get(name) for name in names]
