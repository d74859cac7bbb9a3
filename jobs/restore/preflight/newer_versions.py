"""Pre-flight checks for the parts of an older server's dump that a newer major version rejects."""

from __future__ import annotations

import re
from collections.abc import Iterator

from jobs.runtime.finding import Finding, LevelName
from pgbr.postgres.dumpfiles.archive.columns import column_options
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import CONSTRAINTS
from pgbr.postgres.dumpfiles.archive.sql_tokens import Token, leading_tokens
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.restore import newer_versions
from pgbr.postgres.restore.newer_versions import NOT_NULL_SUFFIX
from pgbr.util.text import format_names

REJECTED_SINCE = 18
NOT_NULL = re.compile(r"NOT NULL(?: COLLATE \S+)?$")
NONSTANDARD_STRINGS = re.compile(r"^SET standard_conforming_strings = '?off\b", re.MULTILINE)
MULE_REMOVED_IN = 19
WITHOUT_SOURCE = (
    "If you have only the backup, restore it on its own major version, and use that as the source."
)


def check_rejected_text(contents: Contents, major: int) -> Iterator[Finding]:
    """Refuse a dump whose strings or encoding a target of this major version cannot read.

    Continuing after the errors is no option, because the server would misread the text.
    """
    toc, settings = contents.toc, contents.plain_head.decode("latin-1")
    if toc is not None:
        settings = "".join(entry.definition for entry in toc.entries if entry.kind == "STDSTRINGS")
    if major >= newer_versions.STANDARD_STRINGS_SINCE and NONSTANDARD_STRINGS.search(settings):
        yield Finding(
            "stop",
            f"The dump was written with standard_conforming_strings off, which PostgreSQL {major} rejects",
            remedy="Migrate the source database instead. Or turn that setting on for the role that dumps it, "
            f"and take a new backup. {WITHOUT_SOURCE}",
        )
    if major >= MULE_REMOVED_IN and toc is not None and toc.encoding == "MULE_INTERNAL":
        yield Finding(
            "stop",
            f"The dump is encoded in MULE_INTERNAL, which PostgreSQL {major} does not support",
            remedy="Back up the source in another encoding, and restore that into an empty database.",
        )


def check_rejected_definitions(toc: Toc, major: int, level: LevelName) -> Iterator[Finding]:
    """Name the objects in `toc` that a target of this major version cannot create."""
    if toc.server_major is None or not toc.server_major < REJECTED_SINCE <= major:
        return
    tables = [entry for entry in toc.entries if entry.kind == "TABLE"]
    unlogged = [f"{table.schema}.{table.name}" for table in tables if _is_unlogged_partitioned(table)]
    if unlogged:
        title = f"PostgreSQL {major} does not allow unlogged partitioned tables: {format_names(unlogged)}"
        yield Finding(level, title, remedy=f"{newer_versions.MAKE_LOGGED} {WITHOUT_SOURCE}")
    names, statements = [], []
    for entry in toc.entries:
        if name := _taken_name(toc, entry, tables):
            names.append(name)
            statements.append(newer_versions.rename_statement(entry.definition, name))
    if names:
        yield Finding(
            level,
            f"Constraints have names that PostgreSQL {major} uses itself: {format_names(names)}",
            "It gives these names to the NOT NULL constraints of the columns.",
            f"In the source, run: {' '.join(statements)} {newer_versions.NEW_DUMP} {WITHOUT_SOURCE}",
        )


def _is_unlogged_partitioned(table: Entry) -> bool:
    is_unlogged = table.definition.startswith("CREATE UNLOGGED ")
    return is_unlogged and Token("word", "PARTITION") in leading_tokens(table.definition)


def _taken_name(toc: Toc, entry: Entry, tables: list[Entry]) -> str:
    """Return the name of a constraint if creating its table is certain to take that name, or else ""."""
    if entry.kind not in CONSTRAINTS or not entry.name.endswith(NOT_NULL_SUFFIX):
        return ""
    for table in map(toc.by_id.get, entry.depends_on):
        if table is None or not entry.name.startswith(f"{table.name} {table.name}_"):
            continue
        name = entry.name.removeprefix(f"{table.name} ")
        column = name.removeprefix(f"{table.name}_").removesuffix(NOT_NULL_SUFFIX)
        # The server chooses another name if a constraint in the same schema already has this one.
        is_declared = any(other.schema == table.schema and name in other.definition for other in tables)
        if NOT_NULL.search(column_options(table, column)) and not is_declared:
            return name
    return ""
