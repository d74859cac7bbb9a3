"""Find the columns that a user names as COLUMN or TABLE.COLUMN, and write such names for a shell."""

from __future__ import annotations

import re
import shlex
from collections.abc import Collection, Mapping

from jobs.target.tables.queries import Table
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.patterns import NamePattern, name_pattern
from pgbr.util.text import unquote_identifier

QUALIFIED = re.compile(r'(.+)\.((?:"[^"]*+")++|[^".]++)', re.DOTALL)

Columns = Mapping[Table, Collection[str]]


def name_argument(*parts: str) -> str:
    """Return `name_pattern` as it is typed in a shell."""
    return shlex.quote(name_pattern(*parts))


def find_column(text: str, names: Collection[str]) -> str | None:
    """Return the name that a user means: `text` itself, or else what it stands for in SQL."""
    return next((name for name in (text, unquote_identifier(text)) if name in names), None)


def find_in_table(text: str, table: RelationKey, names: Collection[str]) -> str | None:
    """Return the name that COLUMN or TABLE.COLUMN means in one table. Raises `InvalidFlags`."""
    found, qualified = find_column(text, names), QUALIFIED.fullmatch(text)
    if found or not qualified:
        return found
    found = find_column(qualified[2], names)
    return found if found and NamePattern(qualified[1], 1).matches(*table) else None


def names_in_table(texts: Collection[str], table: RelationKey, names: Collection[str]) -> list[str]:
    """Return those of a table's `names` that one of the texts means."""
    meant = {find_in_table(text, table, names) for text in texts}
    return [name for name in names if name in meant]


def tables_with(text: str, columns: Columns) -> dict[Table, str]:
    """Return the tables that have the column `text`, with its name."""
    found = {}
    for table, names in columns.items():
        if name := find_column(text, names):
            found[table] = name
    return found


def find_qualified(text: str, columns: Columns) -> dict[Table, str]:
    """Return the tables that COLUMN or TABLE.COLUMN means, with the column's name. Raises `InvalidFlags`."""
    found, qualified = tables_with(text, columns), QUALIFIED.fullmatch(text)
    if found or not qualified:
        return found
    pattern = NamePattern(qualified[1], 1)
    return tables_with(
        qualified[2], {one: names for one, names in columns.items() if pattern.matches(*one.key)}
    )
