"""Decide how the conditions of `--where` or `--where-new` narrow each selected table."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from jobs.repair.engine.tables.catalog import Reference
from jobs.repair.engine.tables.column_names import Columns, find_qualified, tables_with
from jobs.repair.selections.selection import Condition
from jobs.runtime.interface import JobFailed
from jobs.target.tables.queries import Table
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dumpfiles.inventory import qualified_name


@dataclass(frozen=True)
class Narrowing:
    """The rows of a table that are kept.

    Each column must meet its `conditions`. For each list in `references`, the row must refer to a row that
    was kept through one of those foreign keys.
    """

    table: Table
    conditions: dict[str, list[Condition]]
    references: list[list[Reference]]


def plan_narrowing(
    given: Sequence[Condition], columns: Columns, references: Sequence[Reference], flag: str
) -> list[Narrowing]:
    """Return how the conditions of the option `flag` narrow each table, parents first, or [] without any.

    `columns` are those with values in the source. Raises `JobFailed` or `InvalidFlags`.
    """
    if not given:
        return []
    where = [_meant(condition, columns) for condition in given]
    planner = _Planner(where, columns, references, flag)
    found: list[Narrowing] = []
    pending = list(columns)
    while pending:
        table = max(pending, key=planner.readiness)
        pending.remove(table)
        found.append(planner.narrow(table))
    return found


def filtering_parents(narrowings: Sequence[Narrowing]) -> set[int]:
    """Return the tables through which a filter selects others. It needs their unchanged rows too."""
    return {parent for _, parent in filtering_links(narrowings)}


def filtering_links(narrowings: Sequence[Narrowing]) -> Iterator[tuple[int, int]]:
    """Yield the OID of each table with that of each parent through which it is narrowed."""
    for narrowing in narrowings:
        for links in narrowing.references:
            for link in links:
                yield narrowing.table.oid, link.parent.root


class _Planner:
    """Narrows one table after another. A "text" is the COLUMN or TABLE.COLUMN of a condition, as typed."""

    def __init__(
        self, where: list[Condition], columns: Columns, references: Sequence[Reference], flag: str
    ) -> None:
        self._where, self._flag = where, flag
        self._owners: dict[str, dict[Table, str]] = {}
        for condition in where:
            if condition.column not in self._owners:
                self._owners[condition.column] = _owners(condition.column, columns, flag)
        self._general = {text for text in self._owners if tables_with(text, columns)}
        self._own: dict[int, set[str]] = {}  # the texts that name a column of each table
        for table in columns:
            self._own[table.oid] = {text for text, owners in self._owners.items() if table in owners}
        self._links = _usable_links(columns, references)
        self._covered: dict[int, set[str]] = {}  # the texts that narrow each table that is done

    def readiness(self, table: Table) -> tuple[bool, bool, bool]:
        """Return a sort key that is highest for the table to narrow next."""
        texts = self._reached(table)
        is_reached = bool(texts)
        parents_done = all(link.parent.root in self._covered for link in self._links[table.oid])
        has_all_texts = len(texts) == len(self._owners)
        return is_reached and parents_done, has_all_texts, is_reached

    def narrow(self, table: Table) -> Narrowing:
        """Return a table's narrowing and mark the table as done, or raise `JobFailed`."""
        texts, own = self._reached(table), self._own[table.oid]
        # A condition that names a table says how the user wants that table and its children narrowed.
        if not texts or texts < self._general:
            required = self._general or set(self._owners)
            raise JobFailed(_not_narrowed(table, min(required - texts), self._flag))
        narrowing = Narrowing(table, {}, [])
        for condition in self._where:
            if condition.column in own:
                column = self._owners[condition.column][table]
                narrowing.conditions.setdefault(column, []).append(condition)
        for text in sorted(texts - own):
            through = [link for link in self._links[table.oid] if text in self._inherited(link)]
            if through not in narrowing.references:
                narrowing.references.append(through)
        self._covered[table.oid] = texts
        return narrowing

    def _reached(self, table: Table) -> set[str]:
        """Return the texts that narrow a table, directly or through a parent that is done."""
        texts = set(self._own[table.oid])
        for link in self._links[table.oid]:
            texts |= self._inherited(link)
        return texts

    def _inherited(self, link: Reference) -> set[str]:
        return self._covered.get(link.parent.root, set())


def _meant(condition: Condition, columns: Columns) -> Condition:
    """Read a text such as "a<b=1" as an equality if there is a column called "a<b"."""
    equality = condition.as_equality()
    if equality is None or equality == condition:
        return condition
    try:
        return equality if find_qualified(equality.column, columns) else condition
    except InvalidFlags:  # A part of the value was taken for a pattern.
        return condition


def _owners(text: str, columns: Columns, flag: str) -> dict[Table, str]:
    """Return the tables to which a condition on COLUMN or TABLE.COLUMN applies, with the column's name."""
    found = find_qualified(text, columns)
    if not found:
        raise JobFailed(
            f"`{flag}` names {text!r}, but the source has no such column in a selected table. Generated "
            "columns cannot be used."
        )
    return found


def _usable_links(columns: Columns, references: Sequence[Reference]) -> dict[int, list[Reference]]:
    """Return the foreign keys of each table to other selected tables, if the source has their columns."""
    names = {table.oid: set(found) for table, found in columns.items()}
    links: dict[int, list[Reference]] = {oid: [] for oid in names}
    for link in references:
        ends = link.child, link.parent
        is_known = all(set(end.columns) <= names.get(end.root, set()) for end in ends)
        if is_known and link.child.root != link.parent.root and link.child.scope == "true":
            links[link.child.root].append(link)
    return links


def _not_narrowed(table: Table, text: str, flag: str) -> str:
    return (
        f"`{flag}` cannot narrow {qualified_name(table.key)}, which has no column {text!r} and no foreign "
        "key to a selected table with it. Add a condition of the form TABLE.COLUMN=VALUE for this table, or "
        "leave the table out."
    )
