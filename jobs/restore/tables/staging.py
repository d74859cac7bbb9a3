"""Read the selected rows and definitions from the archive before any live table is locked."""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Generator, Iterable
from contextlib import closing
from dataclasses import replace
from functools import partial

from psycopg import sql

from jobs.pgtools.archive.columns import columns_of
from jobs.pgtools.archive.entry import Entry
from jobs.pgtools.archive.relations import RelationKey
from jobs.pgtools.archive.toc import Toc
from jobs.pgtools.script.policy import quote_ascii_identifier
from jobs.processors.base import JobFailed
from jobs.restore.tables.journal import Journal, Step, create_schema
from jobs.restore.tables.plan import TablePlan
from jobs.restore.tables.transaction import Transaction

IDENTIFIER = rb'(?:"[^"]*+(?:""[^"]*+)*+"|[^\s".(]++)'
LOAD_STATEMENT = re.compile(rb"(COPY|INSERT INTO) (?:%s\.)?%s (\()?" % (IDENTIFIER, IDENTIFIER))
SETTING = re.compile(rb"SET |SELECT pg_catalog\.set_config\(")

# Returns the SQL that pg_restore writes for the given entries.
ScriptSource = Callable[[Iterable[Entry]], Generator[bytes, None, None]]


def stage_tables(
    transaction: Transaction, plan: TablePlan, toc: Toc, name: str, scripts: ScriptSource
) -> Journal:
    """Load the backup's rows into staging tables, and return the restore's complete journal.

    The staging tables are the undo tables of generation 0. The live tables are not changed.
    """

    def step(planned: Step, entries: list[Entry]) -> Step:
        return replace(planned, script=b"".join(scripts(entries))) if entries else planned

    journal = replace(
        plan.journal,
        schema=plan.journal.schema or name,
        name=name,
        before_rows=step(plan.journal.before_rows, plan.recreation.before_rows),
        after_rows=step(plan.journal.after_rows, plan.recreation.after_rows),
    )
    create_schema(transaction.session, journal)
    for table in journal.tables:
        staged = journal.undo_table(table)
        columns = (sql.SQL("{} text").format(sql.Identifier(column.name)) for column in table.columns)
        create = sql.SQL("CREATE UNLOGGED TABLE {} ({})")
        transaction.session.execute(create.format(sql.Identifier(*staged), sql.SQL(", ").join(columns)))
        # A partition may have its columns in another order, which INSERT statements rely on.
        by_order: dict[tuple[str, ...], list[Entry]] = defaultdict(list)
        for definition, data in plan.data[table.key]:
            by_order[tuple(column.name for column in columns_of(toc, definition))].append(data)
        for order, entries in by_order.items():
            with closing(scripts(entries)) as script:
                transaction.run(
                    script, partial(_redirect_load, _identifiers(staged, b"."), _identifiers(order, b", "))
                )
    return journal


def _redirect_load(table: bytes, columns: bytes, statement: bytes) -> bytes:
    """Make a COPY or INSERT statement load `table` instead of the live table."""
    if match := LOAD_STATEMENT.match(statement):
        return b"%s %s (%s%s" % (
            match[1],
            table,
            b"" if match[2] else columns + b") ",
            statement[match.end() :],
        )
    if SETTING.match(statement):
        return statement
    raise JobFailed("The table's data contains a statement that does not load rows.")


def _identifiers(names: RelationKey | tuple[str, ...], separator: bytes) -> bytes:
    return separator.join(map(quote_ascii_identifier, names))
