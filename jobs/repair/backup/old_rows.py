"""The source's rows of the selected tables, as text in temporary tables of the target."""

from __future__ import annotations

from itertools import count

import psycopg

from jobs.processors.base import JobFailed
from jobs.repair.backup.narrowing import Narrowing
from jobs.repair.backup.plan import AS_TABLE_ADVICE, ComparedTable, RepairPlan
from jobs.restore.rows.catalog import Reference, qualified
from jobs.restore.rows.errors import without_values
from jobs.restore.tables.in_place_restore import ScriptSource, create_staging_table, load_rows
from jobs.restore.tables.transaction import Transaction
from jobs.util.text import quote_identifier

# ruff: noqa: S608  names are quoted, and values are sent with COPY

INVALID_VALUE = (psycopg.DataError, psycopg.IntegrityError, UnicodeEncodeError)


class OldRows:
    """The old rows that meet the plan's conditions. They are gone when the transaction is rolled back."""

    def __init__(self, transaction: Transaction, plan: RepairPlan, scripts: ScriptSource) -> None:
        self._session = transaction.session
        self._tables = {table.live.table.oid: table for table in plan.tables}
        self._names = (f"pgbr_old_{number}" for number in count(1))
        self._staged = {oid: next(self._names) for oid in self._tables}
        # An invalid condition is reported before the slow part.
        conditions = {one.table.oid: self._value_conditions(one) for one in plan.narrowings}
        for oid, table in self._tables.items():
            with without_values(f"Loading the old rows of {table.live.name}"):
                staged = "pg_temp", self._staged[oid]
                create_staging_table(self._session, staged, table.old)
                load_rows(transaction, plan.dump.toc, table.data, staged, scripts)
        for narrowing in plan.narrowings:
            self._narrow(narrowing, conditions[narrowing.table.oid])
        for table in plan.tables:
            self._require_unique(table)

    def typed(self, table: ComparedTable, *, located: bool = False) -> str:
        """Return a subquery with a table's old rows. A value is converted only if a query uses it."""
        collations = {column.name: column.collate for column in table.live.columns}
        columns = [
            f"{(name := quote_identifier(one.name))}::{one.type}"
            f"{collations[one.name] if one.number else ''} AS {name}"
            for one in table.types.values()
        ]
        staged = self._staged[table.live.table.oid]
        return f"(SELECT {'ctid, ' if located else ''}{', '.join(columns)} FROM {staged})"

    def is_empty(self, table: ComparedTable) -> bool:
        return not self._run(f"SELECT FROM {self._staged[table.live.table.oid]} LIMIT 1")

    def _run(self, statement: str) -> int:
        return self._session.execute(statement.encode()).rowcount

    def _value_conditions(self, narrowing: Narrowing) -> list[str]:
        """Store the wanted values of each column in a table, and return the conditions that use them."""
        table, conditions = self._tables[narrowing.table.oid], []
        for column, values in narrowing.values.items():
            name, declared = next(self._names), table.types[column].type
            # A length or a scale would round the value, which could then match other rows.
            ((unlimited,),) = self._session.execute("SELECT format_type(%s::regtype, -1)", [declared])
            self._run(f"CREATE TEMPORARY TABLE {name} (value {unlimited})")
            # Arrays use the equality of their element type, wherever its operator is defined.
            condition = f"ARRAY[old.{quote_identifier(column)}] IN (SELECT ARRAY[value] FROM {name})"
            subject = f'the column "{column}" of {table.live.name}, whose type is {declared}'
            try:
                with self._session.cursor() as cursor, cursor.copy(f"COPY {name} FROM STDIN") as copy:
                    for value in values:
                        copy.write_row([value])
                self._run(f"SELECT ARRAY[value] = ARRAY[value] FROM {name}")
            except INVALID_VALUE:
                raise JobFailed(f"A value of `--where` is not valid for {subject}.") from None
            except psycopg.errors.UndefinedFunction:
                raise JobFailed(f"`--where` cannot compare {subject}. Use another column.") from None
            conditions.append(condition)
        return conditions

    def _narrow(self, narrowing: Narrowing, conditions: list[str]) -> None:
        table, name = self._tables[narrowing.table.oid], next(self._names)
        staged, old = self._staged[narrowing.table.oid], self.typed(table, located=True)
        # A union of joins is much faster than conditions joined by OR.
        selections = [f"SELECT old.ctid FROM {old} AS old WHERE {' AND '.join(conditions)}"] * bool(
            conditions
        )
        selections += [
            " UNION ALL ".join(self._referring(old, link) for link in links) for links in narrowing.references
        ]
        kept = " AND ".join(f"ctid IN ({selection})" for selection in selections)
        with without_values(f"Applying `--where` to {table.live.name}"):
            self._run(f"CREATE TEMPORARY TABLE {name} AS SELECT * FROM {staged} WHERE {kept}")
            self._run(f"DROP TABLE {staged}")
        self._staged[narrowing.table.oid] = name

    def _referring(self, old: str, link: Reference) -> str:
        parent = self.typed(self._tables[link.parent.root])
        return f"SELECT old.ctid FROM {old} AS old JOIN {parent} AS parent ON {link.matches('parent', 'old')}"

    def _require_unique(self, table: ComparedTable) -> None:
        """Refuse a key that was added after the source's time, and did not identify the rows then."""
        key = ", ".join(qualified("old", table.live.key))
        groups = f"SELECT FROM {self.typed(table)} AS old GROUP BY {key}"
        with without_values(f"Reading the old keys of {table.live.name}"):
            if self._run(f"{groups} HAVING count(*) > 1 OR num_nulls({key}) > 0 LIMIT 1"):
                raise JobFailed(
                    f"The key of {table.live.name} is NULL or not unique in the source, so its rows cannot "
                    f"be matched. {AS_TABLE_ADVICE}"
                )
