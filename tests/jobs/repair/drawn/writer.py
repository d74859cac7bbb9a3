"""Runs the random transactions of a case, and the writes before and after them.

Each statement is tried first and dropped if it fails. Most random writes to so few rows would conflict, so a
"calm" writer also drops those for which the model predicts a conflict. What remains are near misses.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from random import Random

import psycopg

from tests.jobs.repair.drawn import tables
from tests.jobs.repair.drawn.model import Change, Schema, Snapshot, Task, difference
from tests.jobs.repair.drawn.prediction import predict
from tests.jobs.repair.drawn.statements import Statement, Statements
from tests.jobs.repair.drawn.tables import MEMBER_TABLES, SCHEMA, VALUES
from tests.jobs.repair.streamed import current_xid

CHECK_CONSTRAINTS = "SET CONSTRAINTS ALL IMMEDIATE; SET CONSTRAINTS ALL DEFERRED"
CLOSE_CYCLES = """
UPDATE accounts SET favorite = (SELECT min(id) FROM orders WHERE account = name) WHERE uid % 2 = 0
"""
REFUSALS = (psycopg.IntegrityError, psycopg.errors.SerializationFailure, psycopg.errors.LockNotAvailable)


@dataclass(frozen=True)
class Committed:
    xid: int
    changes: list[Change]


class Writer:
    """`bystander` is a second session, which inserts rows while the transaction is open.

    A writer that is `counting` changes many totals.
    """

    def __init__(
        self, session: psycopg.Connection, bystander: psycopg.Connection, random: Random, *, counting: bool
    ) -> None:
        self.counting = counting
        self.session, self.bystander, self.random = session, bystander, random
        self.values = dict(VALUES)
        self.log: list[str] = []
        for each in (session, bystander):
            each.execute("SET lock_timeout = '10ms'")

    def fill(self) -> None:
        tables.empty_tables(self.session)
        for name in [*VALUES, "accounts", "nodes"]:
            statements = Statements(self.random, tables.snapshot(self.session))
            for _ in range(6):
                _attempt(self.session, statements.insert(name))
        self.session.execute(CLOSE_CYCLES)

    def execute(self, statement: str) -> None:
        self.session.execute(statement)
        self.log.append(statement)

    def transaction(self, *, calm: bool, ending: str = "") -> Committed:
        """Commit a transaction that changes at least one row, and ends with the statement `ending`."""
        self.log.append("-- the transaction")
        with self.session.transaction():
            # Its snapshots must not show the bystander's rows.
            self.session.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            before = live = tables.snapshot(self.session)

            def accept(after: Snapshot) -> bool:
                return not calm or not predict(SCHEMA, Task(difference(before, after)), after).conflicts

            remaining = self.random.choice([1, 3, 10, 20, 30])
            while remaining > 0 or not predict(SCHEMA, Task(difference(before, live)), live).changes:
                statements = Statements(self.random, live, counting=self.counting)
                if self.random.random() < 0.1:
                    self._insert_meanwhile(statements, calm=calm)
                live = self.write(self.session, statements.draw(), accept)
                remaining -= 1
            if ending:
                self.session.execute(f"{CHECK_CONSTRAINTS}; {ending}")
                self.log.append(ending)
                live = tables.snapshot(self.session)
            xid = current_xid(self.session)
        return Committed(xid, difference(before, live))

    def write_later(self, schema: Schema, task: Task, *, calm: bool) -> None:
        """Commit writes to the task's rows and to others."""
        self.log.append("-- later writes")

        def accept(after: Snapshot) -> bool:
            prediction = predict(schema, task, after)
            return not prediction.is_ambiguous and not (calm and prediction.conflicts)

        live = tables.snapshot(self.session)
        for _ in range(self.random.randint(4, 10)):
            with self.session.transaction():
                statements = Statements(
                    self.random, live, task.changes, counting=self.counting, values=self.values
                )
                live = self.write(self.session, statements.draw(), accept)

    def _insert_meanwhile(self, statements: Statements, *, calm: bool) -> None:
        # A TRUNCATE would remove rows that the transaction's snapshots do not show.
        names = [name for name in VALUES if name not in MEMBER_TABLES]
        statement = statements.insert("visits" if calm else self.random.choice(names))
        if _attempt(self.bystander, statement):
            self.log.append(f"{statement.text} -- by the bystander")

    def write(
        self, session: psycopg.Connection, statement: Statement, accept: Callable[[Snapshot], bool]
    ) -> Snapshot:
        """Try a statement in a savepoint. Keep it there, repeat it outside, or leave it rolled back."""
        fate = self.random.choices(["savepoint", "repeat", "rollback"], [4, 5, 1])[0]
        try:
            with session.transaction():
                _run(session, statement)
                if not accept(tables.snapshot(session)):
                    fate = "rollback"
                if fate != "savepoint":
                    raise psycopg.Rollback
        except REFUSALS:
            fate = "rollback"
        if fate == "repeat":
            _run(session, statement)
        if fate != "rollback":
            self.log.append(f"{statement.text} {statement.rows or ''}")
        return tables.snapshot(session)


def _run(session: psycopg.Connection, statement: Statement) -> None:
    statement.run(session)
    session.execute(CHECK_CONSTRAINTS)


def _attempt(session: psycopg.Connection, statement: Statement) -> bool:
    try:
        statement.run(session)
    except REFUSALS:
        return False
    return True
