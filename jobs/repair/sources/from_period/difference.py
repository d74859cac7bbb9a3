"""Pair one table's rows that differ between two states, and write the selected ones to files."""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path

from jobs.repair.engine.keys import reissued_keys
from jobs.repair.engine.keys.reused_keys import can_be_reused, doubts
from jobs.repair.engine.model.changes import Changes, rows_file
from jobs.repair.engine.planning.likeness import MAX_ROWS
from jobs.repair.engine.staging.staged import has_rows
from jobs.repair.engine.tables import live_table
from jobs.repair.engine.tables.catalog import as_text, qualified, same_text
from jobs.repair.engine.tables.key_columns import numbered_key
from jobs.repair.keys.verdict import lost_most_rows
from jobs.repair.selections.compared_table import ComparedTable
from jobs.repair.selections.staged_rows import temporary_name
from jobs.repair.sources.rekeyed_rows import RekeyedRows
from jobs.risks.found import FoundRisk
from jobs.target.tables.queries import PARTITIONS
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import join_names, pluralize, quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

UNPAIRED = 2**60  # The numbers of the later state's rows start here, unless they have an earlier form.

HAS_UNLOGGED_ROWS = f"SELECT FROM pg_class c WHERE relpersistence = 'u' AND {PARTITIONS}"


@dataclass
class Difference:
    """One table's rows in the temporary tables `old` and `new`, where two forms of a row share a `pgbr_n`.

    The table `kinds` has each number with what happened to its row.
    """

    session: Session
    table: ComparedTable
    old: str
    new: str

    def __post_init__(self) -> None:
        self.live = self.table.live
        self.kinds = temporary_name()

    def pair(self, earlier: str, later: str) -> None:
        """Fill the three tables from two that have no numbers. Without a key, only equal rows are paired."""
        names = list(self.table.types)
        copy = f"row_number() OVER (PARTITION BY {as_text('r', names)})" if not self.live.key else "1"
        is_pair = self.live.same_key("o", "n")
        if not self.live.key:
            is_pair = f"{same_text('o', 'n', names)} AND o.pgbr_copy = n.pgbr_copy"
        self._run(f"""
            CREATE TEMPORARY TABLE {self.old} AS
            SELECT row_number() OVER () AS pgbr_n, {copy} AS pgbr_copy, * FROM {earlier} r;
            ANALYZE {self.old};
            CREATE TEMPORARY TABLE {self.new} AS
            SELECT COALESCE(o.pgbr_n, {UNPAIRED} + row_number() OVER ()) AS pgbr_n, n.*
            FROM (SELECT {copy} AS pgbr_copy, * FROM {later} r) n LEFT JOIN {self.old} o ON {is_pair};
            ANALYZE {self.new};
            CREATE TEMPORARY TABLE {self.kinds} AS SELECT pgbr_n, CASE
                WHEN n.pgbr_n IS NULL THEN 'deleted' WHEN o.pgbr_n IS NULL THEN 'inserted'
                WHEN {same_text("o", "n", names)} THEN 'same' ELSE 'updated' END AS kind
            FROM {self.old} o FULL JOIN {self.new} n USING (pgbr_n);
            ANALYZE {self.kinds};
            DROP TABLE {earlier}, {later}""")

    def check_unlogged(self, equal: int, changes: Changes) -> None:
        """Report an unlogged table. If the earlier state has no rows at all, it has probably lost them."""
        if not self.session.execute(HAS_UNLOGGED_ROWS, [[self.live.table.oid]]).rowcount:
            return
        message = (
            f"{self.live.name} is unlogged, so it is empty in a clone that was recovered from WAL. Its rows "
            "can come back only from a backup of the database itself."
        )
        if equal or has_rows(self.session, self.old):
            changes.unchecked.append(message)
        else:
            changes.risks.append(FoundRisk("unlogged-changes", message, [self.live.name]))

    def check_keys(self, equal: int, kinds: Collection[str], changes: Changes, *, was_reset: bool) -> None:
        """Record whether new rows may take old keys, now or later. `equal` rows were not loaded."""
        counts = self.count()
        unchanged = equal + counts["same"]
        if not can_be_reused(self.live):
            return
        if not (was_reset or lost_most_rows(counts["deleted"], unchanged, counts["updated"])):
            if counts["updated"] > unchanged:
                pairs = f"{self.old} o JOIN {self.new} n USING (pgbr_n)"
                changes.unchecked.extend(doubts(self.session, self.live, pairs, list(self.table.types)))
            return
        replaces_rows = {"deleted", "inserted"}.issubset(kinds)
        if replaces_rows or "updated" not in kinds:
            self._split_updates()
        # After a mere DELETE, the remaining rows have their old children, which must not count as new.
        # If not one row has remained as it was, the table was most likely emptied.
        if was_reset or not replaces_rows or not unchanged:
            changes.emptied.append(self.table.changes.key)

    def split_reused_keys(self, after: int) -> None:
        """Count an old row as deleted if another has its key, so that it is reported as a conflict."""
        key = numbered_key(self.session, self.live)
        assert key is not None  # noqa: S101  # Only such a key is issued.
        groups = reissued_keys.identifying_columns(
            self.session, self.live, key, self.old, list(self.table.types)
        )
        old, new = (reissued_keys.digests(self.live, groups, alias) for alias in ("o", "n"))
        self._split_updates(f"{key.number('o')} > {after} AND NOT {old} && {new}")

    def _split_updates(self, condition: str = "true") -> None:
        """Turn each update from o to n that meets the condition into a delete and an insert."""
        updated = f"SELECT pgbr_n FROM {self.kinds} WHERE kind = 'split'"
        self._run(f"""
            UPDATE {self.kinds} k SET kind = 'split' FROM {self.old} o JOIN {self.new} n USING (pgbr_n)
            WHERE o.pgbr_n = k.pgbr_n AND k.kind = 'updated' AND {condition};
            ANALYZE {self.kinds};
            UPDATE {self.new} SET pgbr_n = pgbr_n + {2 * UNPAIRED} WHERE pgbr_n IN ({updated});
            INSERT INTO {self.kinds} SELECT pgbr_n + {2 * UNPAIRED}, 'inserted' FROM ({updated}) AS updated;
            UPDATE {self.kinds} SET kind = 'deleted' WHERE kind = 'split'""")

    def narrow(self, by_old: str, inserted: str, reverted: list[str]) -> None:
        """Keep the changes that `--where` selects, and of updates those that changed one of `reverted`.

        The table `by_old` has the selected old rows, and `inserted` the new ones, which have no old form.
        """
        self.keep_rows_in(by_old, "kind <> 'inserted'")
        self.keep_rows_in(inserted, "kind = 'inserted'")
        self._run(f"""
            DELETE FROM {self.kinds} k USING {self.old} o JOIN {self.new} n USING (pgbr_n)
            WHERE o.pgbr_n = k.pgbr_n AND {same_text("o", "n", reverted)}""")

    def keep_rows_in(self, rows: str, among: str = "true") -> None:
        """Drop the changes that meet the condition `among` and have no row in the table `rows`."""
        is_listed = f"EXISTS (SELECT FROM {rows} r WHERE r.pgbr_n = k.pgbr_n)"
        self._run(f"DELETE FROM {self.kinds} k WHERE {among} AND NOT {is_listed}")

    def keep_kinds(self, kinds: Collection[str]) -> list[str]:
        """Keep the changes of these kinds, and return warnings."""
        counts = self.count()
        warnings = []
        if others := [kind for kind in sorted(counts) if kind not in kinds]:
            rows = join_names([pluralize(counts[kind], f"{kind} row") for kind in others])
            warnings.append(f"The period also has {rows} in {self.live.name}, which only `--only` selects.")
            if not self.live.key:
                warnings[-1] += " Without a key, an updated row counts as deleted and inserted."
            self.session.execute(f"DELETE FROM {self.kinds} WHERE kind = ANY (%s)", [others])
        return warnings

    def rekeyed_risks(self, *, restores_columns: bool) -> Iterator[FoundRisk]:
        rekeyed = RekeyedRows(self.session, self.table, restores_columns=restores_columns)
        rekeyed.add_missing(
            f"(SELECT * FROM {self.old} JOIN {self.kinds} USING (pgbr_n) WHERE kind = 'deleted')"
        )
        return rekeyed.risks(f"(SELECT * FROM {self.new} WHERE pgbr_n >= {UNPAIRED})")

    def write_remaining_inserts(self, path: Path) -> None:
        """Write the inserted rows that are not selected."""
        names = [column.name for column in self.table.changes.columns]
        query = f"""SELECT pgbr_n, {", ".join(qualified("n", names))} FROM {self.new} n
            WHERE pgbr_n >= {UNPAIRED} AND NOT EXISTS (SELECT FROM {self.kinds} k WHERE k.pgbr_n = n.pgbr_n)
            LIMIT {MAX_ROWS}"""
        live_table.write_changes(self.session, query, path)

    def write_doubled_rows(self, path: Path) -> None:
        """Write the numbers of the inserted rows that are identical to an old one."""
        text = as_text("r", list(self.table.types))
        query = f"""SELECT pgbr_n FROM {self.new} r
            WHERE pgbr_n >= {UNPAIRED} AND {text} IN (SELECT {text} FROM {self.old} r)"""
        live_table.write_changes(self.session, query, path)

    def write_displaced_rows(self, path: Path) -> None:
        """Write the old rows that are gone or changed, but not selected."""
        names = [column.name for column in self.table.changes.columns]
        query = f"""SELECT 0, {", ".join(qualified("o", names))}
            FROM {self.old} o LEFT JOIN {self.new} n USING (pgbr_n) WHERE NOT {same_text("o", "n", names)}
            AND NOT EXISTS (SELECT FROM {self.kinds} k WHERE k.pgbr_n = o.pgbr_n)"""
        live_table.write_changes(self.session, query, path)

    def write(self, folder: Path, index: int, reverted: list[str]) -> None:
        """Write both files. In an update, the columns that are not `reverted` do not differ."""
        names = [column.name for column in self.table.changes.columns]
        old_values = []
        for name in names:
            column = quote_identifier(name)
            later = f"CASE k.kind WHEN 'updated' THEN n.{column} ELSE o.{column} END"
            old_values.append(f"o.{column}" if name in reverted else later)
        old = f"""SELECT pgbr_n, {", ".join(old_values)}
            FROM {self.kinds} k JOIN {self.old} o USING (pgbr_n) LEFT JOIN {self.new} n USING (pgbr_n)"""
        # An update whose old form has no partition any longer must not look like an insert.
        new = f"""SELECT pgbr_n, {", ".join(qualified("n", names))}
            FROM {self.kinds} k JOIN {self.new} n USING (pgbr_n) LEFT JOIN {self.old} o USING (pgbr_n)
            WHERE k.kind = 'inserted' OR o.pgbr_n IS NOT NULL"""
        live_table.write_changes(self.session, old, rows_file(folder, index, "old"))
        live_table.write_changes(self.session, new, rows_file(folder, index, "new"))

    def count(self) -> Counter[str]:
        return Counter(dict(self.session.execute(f"SELECT kind, count(*) FROM {self.kinds} GROUP BY kind")))

    def _run(self, statements: str) -> None:
        self.session.execute(statements.encode())
