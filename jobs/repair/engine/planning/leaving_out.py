"""Leave out the transactions, tables and rows that `Policy.leave_out` names, and the rows that need them.

A row needs another if its revert would refer to a parent that does not come back, or would remove a parent to
which a remaining child refers. A row that several transactions changed is left out as a whole.
"""

from __future__ import annotations

import hashlib
import json
import secrets
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import cached_property
from itertools import chain, count

from jobs.pitr.transactions.summary import TransactionId
from jobs.repair.engine.model.changes import Changes, TableChanges
from jobs.repair.engine.model.row_list import transactions_among
from jobs.repair.engine.planning import counters, groups
from jobs.repair.engine.planning.selecting import keep_nothing, keep_rows
from jobs.repair.engine.staging import sets
from jobs.repair.engine.staging.staged import Staged, describe_changes, has_rows, number_list
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.catalog import End, Reference, column_list, qualified, same_text
from jobs.repair.engine.tables.key_columns import named_references
from jobs.risks.found import FoundRisk
from jobs.runtime.interface import JobFailed
from jobs.target.tables.batches import run_together
from pgbr.postgres.client.connection.session import Session
from pgbr.util.files import exists
from pgbr.util.text import format_names, join_names, pluralize

# ruff: noqa: S608  names are quoted, and the only values are numbers

LEFT_OUT = "pg_temp.pgbr_left_out"  # Round 0 has the user's rows, and each further one those that need them.
NUMBERING_FILE = "numbering"
NEEDING = "These rows are left out too, because they need those that you left out: {}."


def table_id(changes: Changes, table: TableChanges) -> str:
    """Return the ID of a table, with which the IDs of its rows start.

    The WAL gives a row the same number each time. A comparison may not, so its IDs fit only that one reading.
    """
    numbering = ""
    if table.is_compared:
        path = changes.folder / NUMBERING_FILE
        if not exists(path):
            path.write_text(secrets.token_hex(), encoding="ascii")
        numbering = path.read_text(encoding="ascii")
    return hashlib.sha256(json.dumps([table.key, numbering]).encode()).hexdigest()[:8]


class LeftOut:
    """The values of `Policy.leave_out`, by what they name. `parts` are IDs as in `groups`.

    `leave_rows` fills `warnings`, `risks` and `row_ids`, which has every change that it has left out.
    """

    def __init__(
        self, session: Session, changes: Changes, tables: Sequence[Staged], ids: Sequence[str]
    ) -> None:
        """Call this before any selection. Raises `JobFailed` for an ID that names nothing."""
        self.warnings: list[str] = []
        self.risks: list[FoundRisk] = []
        self.row_ids: set[str] = set()
        self._changes = changes
        self._session = session
        self._tables = tables
        self.transactions = set(transactions_among(ids))
        self.commits = [TransactionId.parse(one).commit_lsn for one in self.transactions]
        self._whole: set[str] = set()
        self._numbers: dict[str, list[int]] = defaultdict(list)
        self.parts: set[str] = set()
        for one in set(ids).difference(self.transactions):
            table, _, number = one.partition("-")
            if table not in self.table_ids:
                self.parts.add(one)
            elif number:
                self._numbers[table].append(int(number))
            else:
                self._whole.add(table)
        if unknown := self._unknown_ids():
            raise JobFailed(
                f"`--leave-out` names nothing in this repair: {format_names(unknown)}. Take the IDs from the "
                "list of this preview's rows."
            )

    @cached_property
    def table_ids(self) -> list[str]:
        return [table_id(self._changes, table) for table in self._changes.tables]

    def _unknown_ids(self) -> set[str]:
        unknown = set(self.parts)
        for staged in self._tables if self.parts or self._numbers else ():
            unknown -= groups.part_ids(staged)
            table = self.table_ids[staged.index]
            if table in self._numbers and staged.kinds:
                known = f"SELECT pgbr_n FROM {staged.commits}" if staged.is_set else _all_numbers(staged)
                missing = self._session.execute(f"{number_list(self._numbers[table])} EXCEPT ({known})")
                unknown.update(f"{table}-{number}" for (number,) in missing)
        return unknown

    @property
    def is_of_transactions(self) -> str:
        """The condition for a change that one of the left-out transactions made."""
        return f"pgbr_commit IN ({number_list(self.commits)})"

    def leave_transactions(self, staged: Staged) -> None:
        """Make their changes those of the application. That splits no transaction, so no table is cut."""
        sets.doubt_unread(self._session, staged)
        own = f"FROM {staged.commits} WHERE {self.is_of_transactions} AND pgbr_origin <> 'unread'"
        is_shared = f"pgbr_history IN (SELECT pgbr_history {own})"
        self._session.execute(f"""UPDATE {staged.commits.table} c SET pgbr_interleaved = true
            WHERE {staged.commits.owns("c")} AND {is_shared}""")
        tables = [staged.plan, staged.old, staged.new, staged.interleaved]
        if staged.has_unselected:
            tables.append(staged.unselected)
        run_together(self._session, [one.delete(f"SELECT pgbr_n {own}") for one in tables])
        describe_changes(self._session, staged)

    def leave_rows(self) -> None:
        """Leave out the rows and tables. Call this after a set's changes are combined."""
        if not (self._whole or self._numbers):
            return
        session = self._session
        session.execute(f"CREATE TEMPORARY TABLE {LEFT_OUT} (pgbr_table int, pgbr_n bigint, pgbr_round int)")
        for staged in self._tables:
            session.execute(_adding(staged, self._named_rows(staged), 0))
        links = list(self._links())
        with sets.hashed_joins(session):
            for number in count(1):
                session.execute(f"ANALYZE {LEFT_OUT}")
                rules = chain.from_iterable(_rules(*link, number) for link in links)
                if not any(result.rowcount for result in run_together(session, rules)):
                    break
            for link in links:
                self.risks += _split_totals(session, *link)
        needing = [phrase for staged in self._tables if (phrase := self._remove(staged))]
        if needing:
            self.warnings.append(NEEDING.format(join_names(needing, len(needing))))
        session.execute(f"DROP TABLE {LEFT_OUT}")

    def _named_rows(self, staged: Staged) -> str:
        table = self.table_ids[staged.index]
        if table in self._whole:
            return _all_numbers(staged)
        numbers = number_list(self._numbers.get(table, ()))
        if staged.is_set:
            numbers = f"""SELECT COALESCE(pgbr_row, pgbr_n) FROM {staged.commits} WHERE pgbr_history IN (
                SELECT pgbr_history FROM {staged.commits} WHERE pgbr_n IN ({numbers}))"""
        return f"({numbers}) INTERSECT ({_all_numbers(staged)})"

    def _links(self) -> Iterator[tuple[Reference, Staged, Staged]]:
        """Yield the references between the tables, each with its parent and its child."""
        by_oid = {staged.live.table.oid: staged for staged in self._tables}
        declared = catalog.references(self._session, [staged.live.table for staged in self._tables])
        for key in (*declared, *named_references(self._session, list(by_oid))):
            if key.parent.root in by_oid and key.child.root in by_oid:
                yield key, by_oid[key.parent.root], by_oid[key.child.root]

    def _remove(self, staged: Staged) -> str:
        """Remove a table's rows. Return a phrase that counts those which the user has not named, or ""."""
        session = self._session
        table = self.table_ids[staged.index]
        own = f"{LEFT_OUT} WHERE pgbr_table = {staged.index}"
        if not (has_rows(session, own) or table in self._whole):
            return ""
        ((needing,),) = session.execute(f"SELECT count(*) FROM {own} AND pgbr_round > 0")
        numbers = changes = _left_out(staged)
        if staged.is_set:  # Without `pgbr_row`, a change no longer counts for its group.
            changes = f"""UPDATE {staged.commits.table} c SET pgbr_row = NULL
                WHERE {staged.commits.owns("c")}
                AND COALESCE(pgbr_row, pgbr_n) IN ({numbers}) RETURNING pgbr_n"""
        self.row_ids.update(f"{table}-{number}" for (number,) in session.execute(changes))
        session.execute(staged.interleaved.delete(numbers))
        if table in self._whole:
            keep_nothing(session, staged)
        else:
            keep_rows(session, staged, f"({_all_numbers(staged)}) EXCEPT {numbers}")
        staged.is_cut = True
        return f"{pluralize(needing, 'row')} of {staged.live.name}" if needing else ""


def _all_numbers(staged: Staged) -> str:
    tables = (staged.plan, staged.old, staged.new, staged.interleaved)
    return " UNION ".join(f"SELECT pgbr_n FROM {table}" for table in tables)


def _adding(staged: Staged, numbers: str, round_number: int) -> str:
    return f"""INSERT INTO {LEFT_OUT} SELECT {staged.index}, pgbr_n, {round_number}
        FROM (({numbers}) EXCEPT {_left_out(staged)}) n (pgbr_n)"""


def _left_out(staged: Staged) -> str:
    return f"SELECT pgbr_n FROM {LEFT_OUT} WHERE pgbr_table = {staged.index}"


def _forms(staged: Staged, end: End, side: str) -> str:
    """Return a subquery for the values of a reference that the revert writes ("old") or removes ("new")."""
    columns = column_list(["pgbr_n", *end.columns])
    own, other = map(str, (staged.old, staged.new) if side == "old" else (staged.new, staged.old))
    is_kept = f"SELECT FROM {other} b WHERE b.pgbr_n = a.pgbr_n AND {same_text('a', 'b', end.columns)}"
    if side == "old":  # That table also has the updates which changed nothing.
        own = f"(SELECT * FROM {own} WHERE pgbr_n IN (SELECT pgbr_n FROM {other}))"
    query = f"SELECT {columns} FROM {own} a WHERE {end.scope} AND NOT EXISTS ({is_kept})"
    if side == "old":
        query += f" UNION ALL SELECT {columns} FROM {staged.plan} WHERE {end.scope}"
    return f"({query})"


def _rules(key: Reference, parent: Staged, child: Staged, number: int) -> Iterator[str]:
    """Yield the statements that add the rows which need those of the previous round."""
    is_recent = f"pgbr_round = {number - 1}"
    orphans = f"""SELECT c.pgbr_n FROM {_forms(child, key.child, "old")} c
        JOIN {_forms(parent, key.parent, "old")} p ON {key.matches("p", "c")}
        WHERE p.pgbr_n IN ({_left_out(parent)} AND {is_recent})"""
    yield _adding(child, orphans, number)
    needed = f"""SELECT p.pgbr_n FROM {_forms(parent, key.parent, "new")} p
        JOIN (SELECT * FROM {child.new} WHERE {key.child.scope}) c ON {key.matches("p", "c")}
        WHERE c.pgbr_n IN ({_left_out(child)} AND {is_recent})"""
    yield _adding(parent, needed, number)


def _split_totals(session: Session, key: Reference, parent: Staged, child: Staged) -> Iterator[FoundRisk]:
    """Yield a risk for the numbers that changed with their children, if only one side is left out."""
    references = catalog.references(session, [parent.live.table, child.live.table])
    totals = counters.possible_totals(parent, references)
    if not totals or parent is child:
        return
    children = f"{_forms(child, key.child, 'old')} UNION ALL {_forms(child, key.child, 'new')}"
    if amounts := counters.possible_totals(child, references):
        columns = ", ".join(qualified("n", ["pgbr_n", *key.child.columns]))
        children += f" UNION ALL SELECT {columns} FROM {child.pairs} WHERE NOT {same_text('o', 'n', amounts)}"
    ((rows,),) = session.execute(f"""
        SELECT count(DISTINCT n.pgbr_n) FROM {parent.pairs} JOIN ({children}) c ON {key.matches("n", "c")}
        WHERE NOT {same_text("o", "n", totals)}
        AND (n.pgbr_n IN ({_left_out(parent)})) <> (c.pgbr_n IN ({_left_out(child)}))""")
    if rows:
        message = (
            f"In {pluralize(rows, 'row')} of {parent.live.name}, {format_names(totals)} changed with "
            f"rows of {child.live.name}, and only some of these changes are left out. A total is then wrong."
        )
        remedy = "Leave out a row together with all that refer to it, or let the application count again."
        yield FoundRisk("stale-counts", message, [parent.live.name], rows, remedy=remedy)
