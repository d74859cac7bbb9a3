"""Compare the old rows with the live ones by key, and write those that differ as `Changes`."""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from pathlib import Path

import psycopg

from jobs.pgtools.inventory import qualified_name
from jobs.processors.base import JobFailed
from jobs.repair.backup.dropped_columns import not_null_advice
from jobs.repair.backup.old_rows import OldRows
from jobs.repair.backup.plan import ComparedTable, RepairPlan
from jobs.restore.rows.catalog import ROOT, qualified, same_text
from jobs.restore.rows.changes import TEXT_SETTINGS, Changes, Side, rows_file
from jobs.restore.rows.errors import ROLE_ADVICE, without_values
from jobs.restore.rows.report import MAX_SAMPLES, Sample
from jobs.restore.rows.summary import decode_values, sample_values
from jobs.restore.tables.in_place_restore import ScriptSource
from jobs.restore.tables.transaction import Transaction
from jobs.restore.target.sessions import Session
from jobs.util.text import format_names, pluralize, quote_identifier

# ruff: noqa: S608  names are quoted, and no query contains a value

DIFFERENT = "pgbr_different"  # the temporary table with one table's rows to change
# The constraint of a default partition without siblings is NULL.
PARTITIONS = """
SELECT COALESCE(pg_get_partition_constraintdef(relid), 'true') FROM pg_partition_tree(%s::oid) WHERE isleaf
"""
# The other tables that a DELETE reaches, and whether it deletes their rows.
CASCADES = f"""
WITH RECURSIVE keys AS (
    SELECT {ROOT.format("conrelid")} AS child, {ROOT.format("confrelid")} AS parent,
        confdeltype = 'c' AS deletes
    FROM pg_constraint WHERE contype = 'f' AND confdeltype IN ('c', 'n', 'd')
), reached(id, deletes) AS (
    SELECT %(oid)s::oid, true UNION SELECT child, keys.deletes FROM reached JOIN keys ON parent = id
    WHERE reached.deletes AND child <> ALL (%(selected)s::oid[]))
SELECT nspname::text, relname::text, deletes FROM reached JOIN pg_class c ON c.oid = id
JOIN pg_namespace n ON n.oid = relnamespace WHERE id <> %(oid)s::oid ORDER BY 1, 2
"""


@dataclass(frozen=True)
class Comparison:
    """The rows to change. With a filter, `samples` has some of the matching rows that need no change."""

    changes: Changes
    samples: list[Sample] = field(default_factory=list, repr=False)


def compare(transaction: Transaction, plan: RepairPlan, scripts: ScriptSource, folder: Path) -> Comparison:
    """Write the files of rows into the new directory `folder`. The caller saves the changes, and rolls back.

    The transaction must read money as the dump wrote it.
    """
    session = transaction.session
    session.execute("SET LOCAL jit = off")
    old = OldRows(transaction, plan, scripts)
    folder.mkdir()
    warnings, samples = list(plan.warnings), []
    for index, table in enumerate(plan.tables):
        comparer = _Comparer(session, table, old.typed(table), folder, index, warnings)
        with without_values(f"Comparing {table.live.name}"), session.transaction(force_rollback=True):
            comparer.lift_row_security()
            if plan.narrowings:
                samples += comparer.unchanged_samples(restores_columns=plan.restores_columns)
                if old.is_empty(table):
                    warnings.append(f"No row of {table.live.name} in the source matches `--where`.")
            if plan.restores_columns:
                comparer.write_changed_values()
            else:
                comparer.write_missing_rows([one.live.table.oid for one in plan.tables])
    tables = [table.changes for table in plan.tables]
    return Comparison(Changes(folder, tables, _encoding(session), plan.dump.sequences(), warnings), samples)


def _encoding(session: Session) -> str:
    return session.info.parameter_status("server_encoding") or "UTF8"


@dataclass
class _Comparer:
    """The comparison of one table, whose old rows the subquery `old` returns."""

    session: Session
    table: ComparedTable
    old: str
    folder: Path
    index: int
    warnings: list[str]

    def __post_init__(self) -> None:
        self.live = self.table.live
        self.names = [column.name for column in self.table.changes.columns]
        self.dropped = [column.name for column in self.table.changes.dropped]
        self.same_key = self.live.same_key("old", "live")
        self.pairs = f"{self.old} AS old JOIN {self.live.source} AS live ON {self.same_key}"

    def lift_row_security(self) -> None:
        """Let the owner read all rows of a table that forces row security. A hidden row is not missing."""
        ((active,),) = self.session.execute("SELECT row_security_active(%s::oid)", [self.live.table.oid])
        if active and not self.live.table.owned:
            raise JobFailed(
                f"Row security hides rows of {self.live.name}. The repair needs the table's owner. "
                f"{ROLE_ADVICE}"
            )
        if active:
            self._run(f"ALTER TABLE ONLY {self.live.quoted} NO FORCE ROW LEVEL SECURITY")
            self.warnings.append(
                f"{self.live.name} forces row security, so its readers and writers had to wait while it was "
                "compared. A role with BYPASSRLS avoids that."
            )

    def write_missing_rows(self, selected: list[int]) -> None:
        self._run(
            f"CREATE TEMPORARY TABLE {DIFFERENT} AS SELECT {', '.join(qualified('old', self.names))} "
            f"FROM {self.old} AS old "
            f"WHERE NOT EXISTS (SELECT FROM {self.live.source} AS live WHERE {self.same_key})"
        )
        if self.live.table.kind == "p":
            self._skip_rows_without_partition()
        self._count_other_values()
        if self._count(DIFFERENT):
            self._name_cascades(selected)
        self._write("old", ["row_number() OVER ()", *map(quote_identifier, self.names)])

    def write_changed_values(self) -> None:
        """Write the key and the selected columns of the rows in which one of those columns differs."""
        # The live key is kept, because an equal one may be spelled differently.
        old = [
            f"{'live' if name in self.live.key else 'old'}.{quote_identifier(name)}" for name in self.names
        ]
        new = ["NULL" if name in self.dropped else f"live.{quote_identifier(name)}" for name in self.names]
        columns = [
            f"{one} AS {side}{at}" for side, row in (("o", old), ("n", new)) for at, one in enumerate(row)
        ]
        self._run(
            f"CREATE TEMPORARY TABLE {DIFFERENT} AS SELECT row_number() OVER () AS number, "
            f"{', '.join(columns)} FROM {self.pairs} WHERE NOT ({self._has_old_values()})"
        )
        self._count_unmatched()
        self._write("old", ["number", *(f"o{at}" for at in range(len(old)))])
        self._write("new", ["number", *(f"n{at}" for at in range(len(new)))])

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

    def _has_old_values(self) -> str:
        kept = [name for name in self.names if name not in (*self.live.key, *self.dropped)]
        unset = [f"num_nulls({column}) = 1" for column in qualified("old", self.dropped)]
        return " AND ".join([same_text("old", "live", kept), *unset])

    def _skip_rows_without_partition(self) -> None:
        bounds = [f"({text})" for (text,) in self.session.execute(PARTITIONS, [self.live.table.oid])]
        if skipped := self._run(
            f"DELETE FROM {DIFFERENT} WHERE ({' OR '.join(bounds) or 'false'}) IS NOT TRUE"
        ):
            self.warnings.append(
                f"{self.live.name} has no partition for {pluralize(skipped, 'missing row')}, which the "
                "repair skips. To bring back a dropped partition, restore it as a table."
            )

    def _name_cascades(self, selected: list[int]) -> None:
        rows = self.session.execute(CASCADES, {"oid": self.live.table.oid, "selected": selected}).fetchall()
        for deletes, action, advice in (
            (True, "CASCADE", "Add them to `--table` to bring back their rows too."),
            (False, "SET NULL or SET DEFAULT", "Restore their references afterwards with `--column`."),
        ):
            if names := [qualified_name((schema, name)) for schema, name, kind in rows if kind == deletes]:
                self.warnings.append(
                    f"Deleting rows of {self.live.name} also changes these tables through ON DELETE "
                    f"{action}, but they are not selected: {format_names(names)}. {advice}"
                )

    def _count_other_values(self) -> None:
        try:
            with self.session.transaction():
                different = self._count(f"{self.pairs} WHERE NOT ({self._has_old_values()})")
        except (psycopg.DataError, psycopg.IntegrityError):  # For example, an enum's label was renamed.
            self.warnings.append(f"Existing rows of {self.live.name} are left alone, and were not compared.")
            return
        if different:
            self.warnings.append(
                f"{self.live.name} has {pluralize(different, 'row')} with other values than in the source, "
                "which the repair leaves alone. `--column` restores the old values of a column."
            )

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
        self.session.execute(TEXT_SETTINGS)  # Old money values can no longer be read after this.
        query = f"SELECT {', '.join(columns)} FROM {DIFFERENT}"
        statement = f"COPY ({query}) TO STDOUT (ENCODING '{_encoding(self.session)}')"
        with (
            rows_file(self.folder, self.index, side).open("xb") as file,
            self.session.cursor() as cursor,
            cursor.copy(statement.encode()) as copy,
        ):
            file.writelines(copy)

    def _count(self, source: str) -> int:
        ((found,),) = self.session.execute(f"SELECT count(*) FROM {source}".encode())
        return int(found)

    def _run(self, statement: str) -> int:
        return self.session.execute(statement.encode()).rowcount


def _in_order(names: list[str], columns: Iterable[str], values: list[bytes | None]) -> list[str | None]:
    """Return the values of `columns` in the order of `names`, with None for a column that the row lacks."""
    by_name = dict(zip(columns, decode_values(values), strict=True))
    return [by_name.get(name) for name in names]
