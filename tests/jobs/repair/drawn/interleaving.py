"""Runs overlapping transactions in two sessions, of which some form the set to revert."""

from __future__ import annotations

from collections import defaultdict
from dataclasses import dataclass, replace
from functools import partial

import psycopg

from tests.jobs.repair.drawn import tables
from tests.jobs.repair.drawn.model import Change, RowId, Snapshot, difference
from tests.jobs.repair.drawn.statements import Statements
from tests.jobs.repair.drawn.writer import Writer
from tests.jobs.repair.streamed import current_xid

SELECTED, OTHER, ABORTED = "selected", "other", "aborted"


@dataclass
class Open:
    """An open transaction, with the versions and rows that it saw first and the number of statements left."""

    session: psycopg.Connection
    role: str
    versions: set[tuple[str, str, int, str]]
    before: Snapshot
    remaining: int

    def written(self) -> set[RowId]:
        return {(table, uid) for table, uid, *_ in self.versions ^ tables.versions(self.session)}


class Interleaving:
    """If it is `calm`, the set and the other transactions mostly keep away from each other's rows."""

    def __init__(self, writer: Writer, *, calm: bool) -> None:
        self.writer, self.random, self.is_calm = writer, writer.random, calm
        self.xids: list[int] = []
        self.writers: dict[RowId, list[bool]] = defaultdict(list)
        self.changes: list[Change] = []
        self.open: dict[str, Open] = {}

    def run(self) -> list[Change]:
        """Commit the set, whose IDs are then in `xids`, and return its changes."""
        self._interleave()
        return self.changes

    def _interleave(self) -> None:
        sessions = {"A": self.writer.session, "B": self.writer.bystander}
        size = self.random.choice([2, 3, 5, 8])
        try:
            while len(self.xids) < size:
                name = self.random.choice("AAAB")
                if name not in self.open:
                    self._begin(name, sessions[name])
                elif self.open[name].remaining:
                    self._write(name)
                else:
                    self._end(name)
            # This one wrote between the commits, but its rows count as later writes.
            for name, transaction in self.open.items():
                self._execute(
                    name, transaction.session, "COMMIT" if transaction.role == OTHER else "ROLLBACK"
                )
        finally:
            for session in sessions.values():
                session.rollback()

    def _begin(self, name: str, session: psycopg.Connection) -> None:
        if self.random.random() < 0.4:  # Later row versions then reuse the positions of dead ones.
            names = ", ".join(map(tables.quote, tables.SCHEMA))
            session.execute(f"VACUUM (TRUNCATE off, INDEX_CLEANUP on) {names}")
            self.writer.log.append("VACUUM")
        (role,) = self.random.choices([SELECTED, OTHER, ABORTED], [3, 3, 1])
        # Its snapshots must not show what the other session commits meanwhile.
        self._execute(name, session, f"BEGIN ISOLATION LEVEL REPEATABLE READ /* {role} */")
        self.open[name] = Open(
            session, role, tables.versions(session), tables.snapshot(session), self.random.choice([1, 2, 4])
        )

    def _write(self, name: str) -> None:
        transaction = self.open[name]
        statements = Statements(
            self.random, tables.snapshot(transaction.session), counting=self.writer.counting
        )
        self.writer.log.append(f"-- in {name}")
        self.writer.write(transaction.session, statements.draw(), partial(self._accept, transaction))
        transaction.remaining -= 1

    def _accept(self, transaction: Open, _: Snapshot) -> bool:
        if transaction.role == ABORTED:
            return True
        written = transaction.written()
        if transaction.role == OTHER and any(table == "visits" for table, _ in written):
            return False  # The model cannot tell which of several duplicates was written.
        if not self.is_calm:
            return True
        opposite = transaction.role != SELECTED
        return not any(opposite in self.writers.get(row_id, ()) for row_id in written)

    def _end(self, name: str) -> None:
        transaction = self.open.pop(name)
        session, role, written = transaction.session, transaction.role, transaction.written()
        if role == ABORTED or not written:
            self._execute(name, session, "ROLLBACK")
            return
        if role == SELECTED:
            self.xids.append(current_xid(session))
            for change in difference(transaction.before, tables.snapshot(session)):
                self.changes.append(replace(change, commit=len(self.xids)))
        self._execute(name, session, "COMMIT")
        for row_id in sorted(written) if self.xids else ():
            self.writers[row_id].append(role == SELECTED)

    def _execute(self, name: str, session: psycopg.Connection, statement: str) -> None:
        session.execute(statement)
        self.writer.log.append(f"{statement} -- in {name}")
