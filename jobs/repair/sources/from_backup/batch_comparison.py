"""The queries that compare one batch of old rows with the live table, and add to the files of `Changes`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import IO

import psycopg

from jobs.repair.engine.keys.reused_keys import MAX_PAIRS_READ, doubts
from jobs.repair.engine.model.changes import Part, rows_file
from jobs.repair.engine.model.report import MAX_SAMPLES
from jobs.repair.engine.model.samples import Sample
from jobs.repair.engine.staging.summary import decode_values, sample_values
from jobs.repair.engine.tables import live_table
from jobs.repair.engine.tables.catalog import as_text, column_list, qualified, same_text
from jobs.repair.selections.compared_table import ComparedTable
from jobs.repair.selections.staged_rows import StagedRows
from pgbr.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and no query contains a value

DIFFERENT = "pgbr_different"  # the temporary table with one batch's rows to write
# For example, an enum's label was renamed.
UNREADABLE = (psycopg.DataError, psycopg.IntegrityError)


@dataclass
class Counts:
    """One table's selected old rows so far. `matched` ones have a live key, and may be `different`.

    If an old value `is_unreadable`, `different` is too high.
    """

    missing: int = 0
    matched: int = 0
    different: int = 0
    written: int = 0
    without_partition: int = 0
    is_unreadable: bool = False


@dataclass
class BatchComparison:
    """`selected` has the rows of `batch` that `--where` selects. `index` is as in `Changes.tables`."""

    table: ComparedTable
    batch: StagedRows
    selected: StagedRows
    counts: Counts
    folder: Path
    index: int

    def __post_init__(self) -> None:
        self.session = self.batch.session
        self.live = self.table.live
        self.old = self.selected.typed(self.table)
        self.all_old = self.batch.typed(self.table)
        self.names = [column.name for column in self.table.changes.columns]
        self.dropped = [column.name for column in self.table.changes.dropped]
        self.with_live = f"LEFT JOIN {live_table.row_with_key(self.live, 'old')} AS live ON true"
        self.joined = f"{self.old} AS old {self.with_live}"

    def count(self, keys: IO[bytes]) -> tuple[int, int]:
        """Return how many rows are missing and how many may differ. Add a line for each row to `keys`."""
        try:
            with self.session.transaction():
                missing, matched, different = self._count(self.differs(), keys)
        except UNREADABLE:
            self.counts.is_unreadable = True
            missing, matched, different = self._count("live.ctid IS NOT NULL", keys)
        self.counts.missing += missing
        self.counts.matched += matched
        self.counts.different += different
        return missing, different

    def _count(self, differs: str, keys: IO[bytes]) -> tuple[int, int, int]:
        # Equal keys may be spelled differently, so the live one stands for all of them.
        key = f"""CASE WHEN live.ctid IS NULL THEN {as_text("old", self.live.key)}
            ELSE {as_text("live", self.live.key)} END"""
        line = rf"replace({key}, E'\n', '\n') || E'\n'"
        query = f"""SELECT count(*), count(live.ctid), count(*) FILTER (WHERE {differs}),
            convert_to(string_agg({line}, ''), getdatabaseencoding()) FROM {self.joined}"""
        ((rows, matched, different, lines),) = self.session.execute(query.encode(), binary=True)
        keys.write(lines or b"")
        return rows - matched, matched, different

    def differs(self) -> str:
        """Return the condition that the row `live` exists, and has other values than the row `old`."""
        return f"live.ctid IS NOT NULL AND NOT ({self._has_old_values()})"

    def write_rows(self, condition: str) -> int:
        """Write the rows that meet a condition on `old` and `live` as deleted ones. Return their number."""
        columns = ", ".join(qualified("old", self.names))
        with self._collected(f"SELECT {columns} FROM {self.joined} WHERE {condition}") as found:
            skipped = live_table.delete_rows_without_partition(self.session, self.live, DIFFERENT)
            self._write("old", [self._next_number(), column_list(self.names)])
        self.counts.without_partition += skipped
        self.counts.written += found - skipped
        return found

    def write_changed_values(self, condition: str) -> None:
        """Write the key and the selected columns of the live rows that differ in one and meet `condition`."""
        old: dict[str, str] = {}  # SQL expressions by alias
        new: dict[str, str] = {}
        for at, name in enumerate(self.names):
            column = quote_identifier(name)
            # The live key is kept, because an equal one may be spelled differently.
            old[f"o{at}"] = f"live.{column}" if name in self.live.key else f"old.{column}"
            new[f"n{at}"] = "NULL" if name in self.dropped else f"live.{column}"
        columns = [f"{expression} AS {alias}" for alias, expression in (old | new).items()]
        query = f"""SELECT {self._next_number()} AS number, {", ".join(columns)} FROM {self.joined}
            WHERE {self.differs()} AND {condition}"""
        with self._collected(query) as found:
            self._write("old", ["number", *old])
            self._write("new", ["number", *new])
        self.counts.written += found

    def write_displaced_rows(self) -> None:
        """Write the old rows that are gone or changed, but not selected."""
        query = f"""SELECT {", ".join(qualified("old", self.names))}
            FROM {self.all_old} AS old {self.with_live}
            WHERE NOT EXISTS (SELECT FROM {self.old} AS kept WHERE {self.live.same_key("kept", "old")})
            AND (live.ctid IS NULL OR {self.differs()})"""
        with self._collected(query):
            self._write("displaced", ["0", "*"])

    def unchanged_samples(self, *, restores_columns: bool) -> list[Sample]:
        """Return the first old rows that the repair leaves alone, with all their columns."""
        present = [column.name for column in self.live.columns]
        names = list(dict.fromkeys([*self.table.types, *present]))
        values = f"{sample_values('old', list(self.table.types))}, {sample_values('live', present)}"
        unchanged = (
            f"live.ctid IS NULL OR {self._has_old_values()}" if restores_columns else "live.ctid IS NOT NULL"
        )
        query = (
            f"SELECT live.ctid IS NOT NULL, {values} FROM {self.joined} WHERE {unchanged} "
            f"ORDER BY {', '.join(qualified('old', self.live.key))} LIMIT {MAX_SAMPLES}"
        )
        samples = []
        for exists, before, now in self.session.execute(query.encode()):
            old = _in_order(names, self.table.types, before)
            current = _in_order(names, present, now) if exists else None
            samples.append(Sample(self.live.name, "none", names, old, current, self.live.key))
        return samples

    def doubts(self) -> tuple[int, list[str]]:
        """Return a number of pairs, and a warning if their live rows do not look like their old ones."""
        pairs = f"{self.all_old} AS o, {live_table.row_with_key(self.live, 'o')} AS n"
        query = f"SELECT count(*) FROM (SELECT FROM {pairs} LIMIT {MAX_PAIRS_READ}) AS pairs"
        names = [name for name, column in self.table.types.items() if column.number]
        # The old values of a column that is not restored need not be valid any longer.
        with suppress(*UNREADABLE), self.session.transaction():
            ((count,),) = self.session.execute(query.encode())
            return count, list(doubts(self.session, self.live, pairs, names))
        return 0, []

    def _has_old_values(self) -> str:
        kept = [name for name in self.names if name not in (*self.live.key, *self.dropped)]
        unset = [f"num_nulls({column}) = 1" for column in qualified("old", self.dropped)]
        is_same = same_text("old", "live", kept)
        live_types = {column.name: column.type for column in self.live.columns}
        if kept and all(self.table.types[name].type == live_types[name] for name in kept):
            # Most rows have the same bytes, which is much quicker to test.
            old, live = (", ".join(qualified(alias, kept)) for alias in ("old", "live"))
            is_same = f"(record_image_eq(ROW({old}), ROW({live})) OR {is_same})"
        return " AND ".join([is_same, *unset])

    def _next_number(self) -> str:
        return f"{self.counts.written} + row_number() OVER ()"

    @contextmanager
    def _collected(self, query: str) -> Iterator[int]:
        """Put a query's rows into `DIFFERENT`, and yield their number.

        The old values must be read before the settings for writing take effect, which the rollback resets.
        """
        with self.session.transaction(force_rollback=True):
            yield self.session.execute(f"CREATE TEMPORARY TABLE {DIFFERENT} AS {query}".encode()).rowcount

    def _write(self, side: Part, columns: list[str]) -> None:
        path = rows_file(self.folder, self.index, side)
        live_table.write_changes(self.session, f"SELECT {', '.join(columns)} FROM {DIFFERENT}", path)


def _in_order(names: list[str], columns: Iterable[str], values: list[bytes | None]) -> list[str | None]:
    """Return the values of `columns` in the order of `names`, with None for a column that the row lacks."""
    by_name = dict(zip(columns, decode_values(values), strict=True))
    return [by_name.get(name) for name in names]
