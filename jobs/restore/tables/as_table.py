"""Restore a table's columns and rows under another name, next to the live table."""

from __future__ import annotations

import re
from dataclasses import replace

from jobs.runtime.finding import Finding
from jobs.target.names import MAX_NAME_BYTES
from jobs.target.tables.journal import Journal, RestoredTable, Step
from jobs.target.tables.queries import RELATION, ExistingObjects
from pgbr.postgres.dumpfiles.archive.columns import DeclaredColumn
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.archive.sql_tokens import tokenize
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names, quote_identifier, unquote_identifier

IDENTIFIER = r'"(?:[^"]|"")+"|[^\s".]+'
NAME = re.compile(rf"\s*(?:({IDENTIFIER})\.)?({IDENTIFIER})\s*")


def parse_new_name(
    text: str, selected: list[RelationKey], existing: ExistingObjects
) -> tuple[RelationKey, list[Finding]]:
    """Parse the new name for a restored table, and return it with the findings that block its use.

    The name is "name" or "schema.name", and is parsed as in SQL.
    """
    source = selected[0]
    if len(selected) > 1:
        title = f"Only one table can be restored under another name, but {len(selected)} are selected"
        return source, [
            Finding("stop", title, f"{format_names(map(qualified_name, selected))}.", "Select one table.")
        ]
    match = NAME.fullmatch(text)
    if match is None or len(unquote_identifier(match[2]).encode()) > MAX_NAME_BYTES:
        remedy = (
            f"Use name or schema.name, with at most {MAX_NAME_BYTES} bytes. "
            "Put names with spaces in double quotes."
        )
        return source, [Finding("stop", f"{text} is not a valid table name", remedy=remedy)]
    key = unquote_identifier(match[1]) if match[1] else source[0], unquote_identifier(match[2])
    if existing.has(RELATION, *key):
        return key, [Finding("stop", f"{qualified_name(key)} already exists", remedy="Choose another name.")]
    if not existing.has("schema", "", key[0]):
        remedy = "Put an existing schema before the name, as in public.orders_restored."
        return key, [Finding("stop", f'The schema "{key[0]}" does not exist', remedy=remedy)]
    return key, []


def usable_columns(columns: list[DeclaredColumn], existing: ExistingObjects) -> list[DeclaredColumn]:
    """Return a table's columns, using the type `text` for user-defined types that the target lacks."""
    usable = []
    for column in columns:
        parts = [token.value for token in tokenize(column.type)]
        qualified = parts[1:2] == ["."] and parts[0] != "pg_catalog"
        missing = qualified and not existing.has("type", parts[0], parts[2])
        usable.append(replace(column, type="text") if missing else column)
    return usable


def journal_for(schema: str, key: RelationKey, columns: list[DeclaredColumn], owner: str) -> Journal:
    """Return the `Journal` with the steps that create a restored table under a new name.

    The table is unlogged while it is filled, so that no publication sends its rows to a subscriber.
    """
    table = ".".join(map(quote_identifier, key))
    create = f"CREATE UNLOGGED TABLE {table} ({', '.join(map(_column_definition, columns))});\n"
    if owner:
        create += f"ALTER TABLE {table} OWNER TO {quote_identifier(owner)};\n"
    return Journal(
        schema,
        "",
        [RestoredTable(key, columns, created=True)],
        Step(create.encode(), [f"DROP TABLE {table}"]),
        Step(f"ALTER TABLE {table} SET LOGGED;\n".encode()),
        created=[key],
        reset_privileges=True,
    )


def _column_definition(column: DeclaredColumn) -> str:
    generated = f" GENERATED ALWAYS AS {column.generated} STORED" if column.generated else ""
    return f"{quote_identifier(column.name)} {column.type}{generated}"
