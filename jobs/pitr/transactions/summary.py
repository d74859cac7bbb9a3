"""A committed transaction's ID, and what it changed, as names and counts. WAL has no SQL and no user name."""

from __future__ import annotations

import re
from dataclasses import asdict, dataclass
from datetime import datetime, timedelta
from typing import Any

from jobs.errors import ServiceError
from jobs.models.pitr import LargeTransaction, PitrServer
from pgbr.invocation import command
from pgbr.util.text import format_names, join_names, pluralize

PUBLIC_ID = re.compile(r"(\d{1,9})-([0-9A-F]{1,15})-(\d{1,10})", re.ASCII | re.IGNORECASE)
VERBS = {"deleted": "from", "updated": "in", "inserted": "into"}
MAX_STORED_TABLES = 2000  # with counts, of one transaction
NAMED_TABLES = 3  # for each verb of a summary
REWRITE_REMEDY = "If a column's new type lost data, change the type back, then repair the column"
DEFINITIONS_STAY = "A revert takes back only drops and changes to rows. Other definitions stay as they are."


@dataclass(frozen=True)
class TransactionId:
    """The ID that users see. `commit_lsn` is the start of the commit record."""

    timeline: int
    commit_lsn: int
    xid: int

    def __str__(self) -> str:
        return f"{self.timeline}-{self.commit_lsn:X}-{self.xid}"

    @classmethod
    def parse(cls, text: str) -> TransactionId:
        """Return the ID that `str` formats as `text`, or raise `ServiceError`."""
        if not (found := PUBLIC_ID.fullmatch(text.strip())):
            raise ServiceError(
                f"{text[:50]!r} is not a transaction ID, which looks like 1-3000A28-741. "
                f"`{command('pitr transactions')}` lists the IDs."
            )
        return cls(int(found[1]), int(found[2], 16), int(found[3]))


@dataclass(frozen=True)
class TableCounts:
    """The row versions that a transaction wrote in a table and its partitions.

    `most` says that it deleted or updated more than half of the table's estimated rows.
    """

    schema: str
    table: str
    inserted: int = 0
    updated: int = 0
    deleted: int = 0
    most: bool = False

    @property
    def name(self) -> str:
        return qualified_name(self.schema, self.table)

    @property
    def rows(self) -> int:
        return self.inserted + self.updated + self.deleted


@dataclass(frozen=True)
class DroppedColumn:
    """`column` is empty if the column was dropped before pgbr could read its name."""

    schema: str
    table: str
    column: str

    @property
    def table_name(self) -> str:
        return qualified_name(self.schema, self.table)

    def __str__(self) -> str:
        table = _short_name(self)
        return f"column {self.column} of {table}" if self.column else f"a column of {table}"


@dataclass(frozen=True)
class Transaction:
    """A committed transaction. Unless `is_exact`, it may have changed more than `tables` says.

    `by_pgbr` says that it was a repair, a table restore or an Undo, which all write to an undo table.
    `rewritten` has the tables that ALTER TABLE copied, as it does to change a column's type. They have no
    counts, which tells them from the others in a stored row's `tables`. `truncated` and `dropped_tables` are
    not stored, because the recovery points have them.
    """

    id: TransactionId
    time: datetime
    database_oid: int
    database_name: str
    tables: tuple[TableCounts, ...] = ()
    dropped_columns: tuple[DroppedColumn, ...] = ()
    is_exact: bool = True
    by_pgbr: bool = False
    rewritten: tuple[TableCounts, ...] = ()
    truncated: tuple[TableCounts, ...] = ()
    dropped_tables: tuple[TableCounts, ...] = ()

    @classmethod
    def from_row(cls, row: LargeTransaction) -> Transaction:
        tables = [TableCounts(**each) for each in row.tables]
        return cls(
            TransactionId(row.timeline, row.commit_lsn, row.xid),
            row.time,
            row.database_oid,
            row.database_name,
            tuple(each for each in tables if each.rows),
            tuple(DroppedColumn(**each) for each in row.dropped_columns),
            row.is_exact,
            row.by_pgbr,
            tuple(each for each in tables if not each.rows),
        )

    def to_row(self, server: PitrServer) -> LargeTransaction:
        kept = set(sorted(self.tables, key=lambda each: (each.most, each.rows))[-MAX_STORED_TABLES:])
        tables = [each for each in self.tables if each in kept]
        return LargeTransaction(
            server=server,
            **asdict(self.id),
            time=self.time,
            database_oid=self.database_oid,
            database_name=self.database_name,
            tables=[asdict(each) for each in (*tables, *self.rewritten)],
            dropped_columns=[asdict(each) for each in self.dropped_columns],
            is_exact=self.is_exact and len(tables) == len(self.tables),
            by_pgbr=self.by_pgbr,
            rows=self.rows,
            lost_rows=sum(each.updated + each.deleted for each in self.tables),
            is_drastic=bool(self.dropped_columns) or self.changed_most,
        )

    @property
    def rows(self) -> int:
        return sum(each.rows for each in self.tables)

    @property
    def altered_tables(self) -> list[TableCounts | DroppedColumn]:
        """The changes that have no row counts: drops, and rewritten or truncated tables."""
        return [*self.dropped_tables, *self.dropped_columns, *self.rewritten, *self.truncated]

    @property
    def changed_most(self) -> bool:
        return any(each.most for each in self.tables)

    @property
    def just_before(self) -> datetime:
        """The latest time whose recovery lacks this transaction. Commit times have microseconds."""
        return self.time - timedelta(microseconds=1)

    @property
    def summary(self) -> str:
        """A phrase such as "deleted 1,204 rows from orders and 3,310 from order_items"."""
        phrases = []
        if self.dropped_tables:
            phrases.append(f"dropped {format_names(map(_short_name, self.dropped_tables))}")
        if self.dropped_columns:
            phrases.append(f"dropped {format_names(map(str, self.dropped_columns))}")
        if self.rewritten:
            phrases.append(f"rewrote {format_names(map(_short_name, self.rewritten))} with ALTER TABLE")
        if self.truncated:
            phrases.append(f"truncated {format_names(map(_short_name, self.truncated))}")
        for verb in VERBS:
            phrase = self._phrase(verb)
            if phrase:
                phrases.append(phrase)
        text = "; ".join(phrases) or "changed no rows of a known table"
        return f"a pgbr job {text}" if self.by_pgbr else text

    def _phrase(self, verb: str) -> str:
        counts = self._counts(verb)
        if not counts:
            return ""
        parts: list[str] = []
        for rows, name in counts:
            amount = f"{rows:,}" if parts else pluralize(rows, "row")  # Only the first has the unit.
            parts.append(f"{amount} {VERBS[verb]} {name}")
        if self.is_exact:
            return f"{verb} {join_names(parts)}"
        return f"{verb} at least {join_names(parts)}"

    def _counts(self, verb: str) -> list[tuple[int, str]]:
        """Return the rows and the name of each table with such changes. The last of many are added up."""
        counts: list[tuple[int, str]] = []
        for table in self.tables:
            rows = getattr(table, verb)
            if rows:
                counts.append((rows, _short_name(table)))
        named, rest = counts[:NAMED_TABLES], counts[NAMED_TABLES:]
        if len(rest) <= 1:
            return counts
        other_rows = sum(rows for rows, _ in rest)
        return [*named, (other_rows, f"{len(rest):,} other tables")]

    def as_dict(self) -> dict[str, Any]:
        """Return it as JSON. Names that are unknown are null."""
        tables = [
            {"name": each.name, "inserted": each.inserted, "updated": each.updated, "deleted": each.deleted}
            for each in self.tables
        ]
        columns = [
            {"table": each.table_name, "column": each.column or None, "at": self.just_before.isoformat()}
            for each in self.dropped_columns
        ]
        optional = {
            "dropped_columns": columns,
            "rewritten_tables": [
                {"table": each.name, "at": self.just_before.isoformat()} for each in self.rewritten
            ],
            "truncated_tables": [each.name for each in self.truncated],
        }
        return {
            "id": str(self.id),
            "time": self.time.isoformat(),
            "database": self.database_name or None,
            "tables": tables,
            "exact": self.is_exact,
            "by_pgbr": self.by_pgbr,
            **{key: value for key, value in optional.items() if value},
        }


def qualified_name(schema: str, table: str) -> str:
    return f"{schema}.{table}" if schema else table


def _short_name(each: TableCounts | DroppedColumn) -> str:
    return each.table if each.schema == "public" else qualified_name(each.schema, each.table)
