"""The risks of rows that return to the database, but not to everything that they belonged with."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from psycopg import sql

from jobs.repair.engine.model.report import RepairReport
from jobs.repair.engine.staging.staged import Staged
from jobs.restore.tables.large_objects import LACKING, LACKING_MESSAGE, NAMES_A_TABLE, REMEDY
from jobs.risks.found import FoundRisk
from jobs.target.tables.subscribers import subscriber_risks
from pgbr.postgres.client.connection.session import Session


def risks(session: Session, tables: Sequence[Staged], report: RepairReport) -> Iterator[FoundRisk]:
    """Yield the risks for logical subscribers, and for large objects that are gone."""
    filled = [one.live.table for one, counts in zip(tables, report.tables, strict=True) if counts.inserted]
    yield from subscriber_risks(session, filled)
    for staged in tables:
        rows = sql.SQL(staged.planned("insert", "update"))
        for column in staged.stored:
            is_written = staged.has_inserts or column.name in staged.changed
            if column.base_type != "oid" or not is_written or NAMES_A_TABLE.search(column.name):
                continue
            if session.execute(LACKING.format(table=rows, column=sql.Identifier(column.name))).rowcount:
                name = f"{staged.live.name}.{column.name}"
                yield FoundRisk("steps-left", LACKING_MESSAGE.format(name), [name], remedy=REMEDY)
