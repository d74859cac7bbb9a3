"""Decide how the conditions of `--where` narrow each selected table."""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from jobs.pgtools.inventory import qualified_name
from jobs.pgtools.patterns import NamePattern
from jobs.processors.base import JobFailed
from jobs.repair.backup.selection import find_column
from jobs.restore.rows.catalog import Reference
from jobs.restore.tables.queries import Table

QUALIFIED = re.compile(r'(.+)\.((?:"[^"]*+")++|[^".]++)', re.DOTALL)

Columns = Mapping[Table, Collection[str]]


@dataclass(frozen=True)
class Narrowing:
    """The rows of a table that are kept.

    Each column in `values` must have one of its values. For each list in `references`, the row must refer to
    a row that was kept through one of those foreign keys.
    """

    table: Table
    values: dict[str, list[str]] = field(repr=False)
    references: list[list[Reference]]


def plan_narrowing(
    where: Sequence[tuple[str, str]], columns: Columns, references: Sequence[Reference]
) -> list[Narrowing]:
    """Return how to narrow each table, parents first, or [] without conditions.

    `columns` are those with values in the source. Raises `JobFailed` or `InvalidFlags`.
    """
    if not where:
        return []
    owners = {text: _owners(text, columns) for text in dict(where)}
    general = {text for text in owners if _having(text, columns)}
    own = {table.oid: {text for text in owners if table in owners[text]} for table in columns}
    links = _usable_links(columns, references)
    covered: dict[int, set[str]] = {}  # the conditions that narrow each table that is done

    def reached(table: Table) -> set[str]:
        return own[table.oid].union(*(covered.get(link.parent.root, ()) for link in links[table.oid]))

    def readiness(table: Table) -> tuple[bool, ...]:
        parents_done = all(link.parent.root in covered for link in links[table.oid])
        texts = reached(table)
        return bool(texts) and parents_done, len(texts) == len(owners), bool(texts)

    found, pending = [], list(columns)
    while pending:
        table = max(pending, key=readiness)
        pending.remove(table)
        texts = reached(table)
        # A condition that names a table says how the user wants that table and its children narrowed.
        if not texts or texts < general:
            raise JobFailed(_not_narrowed(table, min((general or owners.keys()) - texts)))
        values: dict[str, list[str]] = {}
        for text, value in where:
            if text in own[table.oid]:
                values.setdefault(owners[text][table], []).append(value)
        groups = [
            [link for link in links[table.oid] if text in covered.get(link.parent.root, ())]
            for text in sorted(texts - own[table.oid])
        ]
        found.append(
            Narrowing(table, values, [one for at, one in enumerate(groups) if one not in groups[:at]])
        )
        covered[table.oid] = texts
    return found


def _having(text: str, columns: Columns) -> dict[Table, str]:
    return {table: name for table, names in columns.items() if (name := find_column(text, names))}


def _owners(text: str, columns: Columns) -> dict[Table, str]:
    """Return the tables to which a condition on COLUMN or TABLE.COLUMN applies, with the column's name."""
    found = _having(text, columns)
    if not found and (match := QUALIFIED.fullmatch(text)):
        pattern = NamePattern(match[1], 1)
        found = _having(match[2], {one: names for one, names in columns.items() if pattern.matches(*one.key)})
    if not found:
        raise JobFailed(
            f"`--where` names {text!r}, but the source has no such column in a selected table. Generated "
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


def _not_narrowed(table: Table, text: str) -> str:
    return (
        f"`--where` cannot narrow {qualified_name(table.key)}, which has no column {text!r} and no foreign "
        "key to a selected table with it. Add a condition of the form TABLE.COLUMN=VALUE for this table, or "
        "leave the table out."
    )
