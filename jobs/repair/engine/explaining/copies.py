"""Look for the mistake's wrong values in the rows to which the application may have copied them.

Finding nothing proves nothing, because a copy can be anywhere and in any form. So pgbr never says that.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from itertools import islice
from typing import NamedTuple

from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.model.conventions import bookkeeping_of, names_writer, title_columns, words_of
from jobs.repair.engine.model.report import short_title
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.staging.summary import decode_values, sample_values
from jobs.repair.engine.tables.bounded import BoundedQueries
from jobs.repair.engine.tables.catalog import qualified, same_text
from jobs.repair.engine.tables.column_types import is_number
from jobs.repair.engine.tables.links import Key, Links, read_linked_tables
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.util.groups import group_by
from pgbr.util.text import format_names, join_names, pluralize, quote_identifier

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_ROWS = 10_000  # that one query returns
MAX_NAMED = 3
MAX_OPEN_XIDS = 1_000_000  # A transaction that began even earlier is taken to have ended before the mistake.
MIN_DISTINCTIVE = 100  # A smaller whole number, such as a quantity, is often equal by chance.

# A join that leads from the first columns to the second.
Step = tuple[Key, Key]


class _Copy(NamedTuple):
    """A column of the table at the end of a path, which may hold a copy of the changed column `original`."""

    original: str
    column: str


class _Found(NamedTuple):
    """A row of the table `oid` with a wrong value. It `is_later` if its writer began after the mistake.

    It `may_be_chance` if the value is a round number in a column with an unrelated name.
    """

    oid: int
    column: str
    position: str
    label: list[bytes | None]
    xid: int
    is_later: bool
    may_be_chance: bool


def add_copies(
    session: Session, tables: Sequence[Staged], links: Links, changes: Changes, policy: Policy
) -> None:
    """Add the risk of copies to the changes, and notes that name some of the rows.

    This reads other live tables, so call it before the lock.
    """
    search = _Search(session, tables, links, policy.first_xid)
    found = search.find_copies(changes)
    if not all(row.is_later for row in found):  # Its transaction may have been open during the mistake.
        open_xids = policy.read_later((), ()).open_xids
        found = [row for row in found if row.is_later or row.xid in open_xids]
    per_column = Counter((row.oid, row.column) for row in found)
    found = [row for row in found if not row.may_be_chance or per_column[row.oid, row.column] > 1]
    if found:
        search.describe(changes, found)


class _Search:
    def __init__(
        self, session: Session, tables: Sequence[Staged], links: Links, first_xid: int | None
    ) -> None:
        self._staged = {staged.live.table.oid: staged for staged in tables}
        self._links = links
        self._first_xid = first_xid
        self._children: dict[int, list[Step]] = defaultdict(list)
        self._referring: dict[int, set[str]] = defaultdict(set)
        for child, parent in links.references:
            if child.table != parent.table and not names_writer(child.columns[0]):
                self._children[parent.table].append((parent, child))
            self._referring[child.table].update(child.columns)
        self._to_parents = group_by(links.among(self._staged), lambda step: step[0].table)
        self._paths: list[tuple[Staged, list[Step]]] = []
        for staged in tables:
            if _originals(staged):
                self._paths += [(staged, path) for path in self._paths_from(staged)]
        self._paths.sort(key=lambda pair: len(pair[1]))  # The likeliest come first, in case time runs out.
        oids: set[int] = set()
        for _, path in self._paths:
            oids.update(end.table for _, end in path)
        self._tables = read_linked_tables(session, oids)
        self._queries = BoundedQueries(session)

    def _paths_from(self, staged: Staged) -> Iterator[list[Step]]:
        """Yield the ways to a table's children and grandchildren.

        A table without children, such as a product's prices, belongs to the parents that changed with it.
        """
        oid = staged.live.table.oid
        starts: list[list[Step]] = [[]]
        if not self._children[oid]:
            starts = [[step] for step in self._to_parents[oid]]
        for start in starts:
            for first in self._children[start[0][1].table if start else oid]:
                if first[1].table != oid:
                    yield [*start, first]
                    for second in self._children[first[1].table]:
                        if second[1].table != oid:
                            yield [*start, first, second]

    def find_copies(self, changes: Changes) -> list[_Found]:
        rows = []
        unchecked = set()
        for staged, path in self._paths:
            oid = path[-1][1].table
            is_known = all(end.table in self._tables for _, end in path)
            if not is_known or (self._queries.is_out_of_time and len(path) > 1):
                continue
            for original in _originals(staged):
                copies = list(self._possible_copies(staged, original, oid))
                found = self._queries.fetch(self._copies_query(staged, path, copies)) if copies else []
                for number, position, label, xid, is_later, is_round in found or ():
                    may_be_chance = is_round and not _is_similar(*copies[number])
                    rows.append(
                        _Found(oid, copies[number].column, position, label, xid, is_later, may_be_chance)
                    )
                is_namesake = _Copy(original, original) in copies and original in staged.numbers
                if found is None and len(path) == 1 and is_namesake:
                    unchecked.add(f"{self._tables[oid].name}.{original}")
        if unchecked:
            changes.unchecked.append(
                f"pgbr could not check all rows of {format_names(unchecked)}. Wrong values that were copied "
                "there after the mistake are not repaired."
            )
        return rows

    def describe(self, changes: Changes, copies: list[_Found]) -> None:
        rows: dict[int, dict[str, list[bytes | None]]] = defaultdict(dict)
        columns: dict[int, set[str]] = defaultdict(set)
        for copy in copies:
            rows[copy.oid][copy.position] = copy.label
            columns[copy.oid].add(copy.column)
        places = []
        for oid, found in rows.items():
            name = self._tables[oid].name
            count = f"{'at least ' if len(found) >= MAX_ROWS else ''}{pluralize(len(found), 'row')}"
            places.append(f"{count} of {name} ({format_names(columns[oid])})")
            labels = [self._label(oid, values) for values in islice(found.values(), MAX_NAMED)]
            if any(labels):
                changes.notes.append(f"Examples in {name}: {'; '.join(labels)}.")
        later = "" if self._first_xid is None else ", written after the mistake"
        message = f"The mistake's wrong values are also in {join_names(places)}{later}."
        names = [self._tables[oid].name for oid in rows]
        changes.risks.append(FoundRisk("copied-values", message, names, sum(map(len, rows.values()))))

    def _label_columns(self, oid: int) -> list[str]:
        return [*self._key_columns(oid), *title_columns(tuple(self._tables[oid].texts))[:1]]

    def _label(self, oid: int, values: list[bytes | None]) -> str:
        pairs = zip(self._label_columns(oid), decode_values(values), strict=True)
        return ", ".join(f"{name} {short_title(value)}" for name, value in pairs if value)

    def _key_columns(self, oid: int) -> Sequence[str]:
        return self._links.keys[oid].columns if oid in self._links.keys else ()

    def _possible_copies(self, staged: Staged, original: str, oid: int) -> Iterator[_Copy]:
        """A number may be copied to any number, and a text to a column with a similar name."""
        table = self._tables[oid]
        identifying = self._referring[oid].union(self._key_columns(oid))
        is_numeric = original in staged.numbers
        for name, base_type in table.types.items():
            if name in identifying or bookkeeping_of(name):
                continue
            if is_numeric:
                fits = is_number(base_type)
            else:
                fits = name in table.texts and _is_similar(name, original)
            if fits:
                yield _Copy(original, name)

    def _copies_query(self, staged: Staged, path: list[Step], copies: list[_Copy]) -> str:
        """Return a query for the rows with a wrong value: their copies' indexes, and facts for `_Found`."""
        joins = ""
        alias = "n"
        for number, (start, end) in enumerate(path):
            pairs = zip(qualified(alias, start.columns), qualified(f"t{number}", end.columns), strict=True)
            alias = f"t{number}"
            equal = " AND ".join(f"{left} = {right}" for left, right in pairs)
            joins += f" JOIN {self._tables[end.table].source} {alias} ON {equal}"
        oid = path[-1][1].table
        cases = [f"WHEN {_holds_copy(staged, alias, copy)} THEN {at}" for at, copy in enumerate(copies)]
        which = f"CASE {' '.join(cases)} END"
        conditions = [f"{which} IS NOT NULL", f"NOT {same_text('o', 'n', [copies[0].original])}"]
        is_later = "true"
        if self._first_xid is not None:
            is_later = f"age({alias}.xmin) < age('{self._first_xid}'::xid)"
            conditions.append(f"age({alias}.xmin) - age('{self._first_xid}'::xid)::bigint < {MAX_OPEN_XIDS}")
        if own := self._staged.get(oid):  # What the mistake itself wrote there is repaired.
            conditions.append(f"NOT EXISTS (SELECT FROM {own.new} w WHERE {own.live.same_key('w', alias)})")
        original = copies[0].original
        is_round = "false"
        if original in staged.numbers:
            is_round = f"n.{quote_identifier(original)}::numeric % 10 = 0"
        position = f"({alias}.tableoid, {alias}.ctid)::text"
        return f"""SELECT {which}, {position}, {sample_values(alias, self._label_columns(oid))}::bytea[],
                {alias}.xmin::text::bigint, {is_later}, {is_round}
            FROM {staged.pairs} {joins} WHERE {" AND ".join(conditions)} LIMIT {MAX_ROWS}"""


def _originals(staged: Staged) -> list[str]:
    """Return the changed columns whose values are worth copying, unlike references and bookkeeping."""
    left_out = {*staged.bookkeeping, *staged.times, *staged.row_ids, *staged.live.key}
    return [name for name in (*staged.numbers, *staged.texts) if name in set(staged.changed) - left_out]


def _is_similar(one: str, other: str) -> bool:
    return not words_of(one).isdisjoint(words_of(other))


def _holds_copy(staged: Staged, alias: str, copy: _Copy) -> str:
    wrong = f"n.{quote_identifier(copy.original)}"
    held = f"{alias}.{quote_identifier(copy.column)}"
    if copy.original not in staged.numbers:
        return f"""{held}::text = {wrong}::text COLLATE "C" AND {wrong}::text <> ''"""
    condition = f"{held}::numeric = {wrong}::numeric"
    if not _is_similar(*copy):
        condition += f" AND (abs({wrong}::numeric) >= {MIN_DISTINCTIVE} OR {wrong}::numeric % 1 <> 0)"
    return condition
