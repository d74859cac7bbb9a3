"""Pre-flight checks for objects that work in the source, but that pg_restore cannot load on its own.

The remedy is always to restore the definitions first, and to run statements before and after the rest.
"""

from __future__ import annotations

import json
import re
import shlex
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from jobs.runtime.finding import Finding, PossibleFailure, Shortfall
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.function_calls import (
    FunctionCalls,
    prerequisites,
    referenced_names,
    schema_of,
)
from pgbr.postgres.dumpfiles.archive.relations import RelationKey, Relations
from pgbr.postgres.dumpfiles.archive.select import describe_entry
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.introspect.target import TargetFacts
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names, pluralize, quote_identifier

RUNS_FUNCTIONS = frozenset({"TABLE", "INDEX", "MATERIALIZED VIEW"})
# From this version on, PostgreSQL itself builds indexes and refreshes views with a restricted search_path.
RESTRICTED_SINCE = 17
NAME_OR_LITERAL = re.compile(r""""[^"]*"|'((?:[^']|'')*)'""")


@dataclass(frozen=True)
class Obstacle:
    """Objects that will not load, the reason, and the statements to run before and after the rows."""

    objects: Sequence[str]
    reason: str
    before: Sequence[str]
    after: Sequence[str] = ()


def check_manual_steps(toc: Toc, flags: RestoreFlags, facts: TargetFacts, mode: str) -> Iterator[Finding]:
    """Check the selected entries. These are only warnings, because function bodies are not really parsed."""
    if not flags.restores_all_sections:
        return
    calls = FunctionCalls(toc)
    obstacles = [*_unaccent(toc), *_search_path(toc, calls, facts.major), *_lookups(toc, calls)]
    mappings = [one for one in toc.entries if _is_mapping_without_login(one)]
    if mappings:
        statements = [_alter(one, "OPTIONS (ADD user 'USER', ADD password 'PASSWORD')") for one in mappings]
        yield Shortfall(
            "warn",
            f"The dump has {pluralize(len(mappings), 'user mapping')} without a user or password",
            "pg_dump omits them unless its role is a PostgreSQL superuser or the mapped role, so foreign "
            "tables may be unable to connect.",
            f"Fill in the remote login, and run in the restored database: {' '.join(statements)}",
        )
        views = [one for one in toc.entries if _is_filled_remotely(toc, one)]
        if views:
            reason = "Refreshing a materialized view connects to its foreign tables."
            obstacles.append(Obstacle([*map(describe_entry, views)], reason, statements))
    if not obstacles:
        return
    if flags.for_mode(mode).clean:
        # `--clean` of the definitions alone cannot drop a table that a foreign key refers to.
        yield _finding(obstacles, "new", "NAME")
    else:
        yield _finding(obstacles, mode, shlex.quote(facts.name))


def _finding(obstacles: Sequence[Obstacle], mode: str, database: str) -> Finding:
    """Return the advice. Each step names the database, because it would default to the registered one."""
    objects: set[str] = set()
    before: list[str] = []
    after: list[str] = []
    for obstacle in obstacles:
        objects.update(obstacle.objects)
        before += obstacle.before
        after += obstacle.after
    remedy = (
        "Restore in two steps, between which the tables have no rows. "
        f"First use `--mode {mode} --as {database} --section pre-data`, "
        f"and run in the restored database: {' '.join(before)} "
        "Then load the rest from the same source, and not from a newer backup or time, with "
        f"`--mode existing --as {database} --section data --section post-data`."
    )
    if after:
        remedy += f" Finally, run: {' '.join(after)}"
    reasons = " ".join(obstacle.reason for obstacle in obstacles)
    title = f"The restore will probably fail on {format_names(objects)}"
    return PossibleFailure("warn", title, reasons, remedy)


def _unaccent(toc: Toc) -> Iterator[Obstacle]:
    """Odoo marks the extension's function as immutable, without which no index can call it."""
    extension = next((one for one in toc.entries if (one.kind, one.name) == ("EXTENSION", "unaccent")), None)
    if extension is None:
        return
    key = schema_of(extension), "unaccent"
    if _defines_function(toc, key):
        return
    indexes: list[Entry] = []
    for entry in toc.entries:
        if entry.kind != "INDEX" or "unaccent" not in entry.definition:
            continue
        if key in referenced_names(entry.definition):
            indexes.append(entry)
    if indexes:
        yield Obstacle(
            [*map(describe_entry, indexes)],
            "The source has marked the function unaccent as immutable, which needs a PostgreSQL superuser, "
            "and pg_dump does not save changes to an extension's functions.",
            [f"ALTER FUNCTION {_quote(key)}(text) IMMUTABLE;"],
        )


def _search_path(toc: Toc, calls: FunctionCalls, target_major: int) -> Iterator[Obstacle]:
    objects, functions = [], {}
    for entry in toc.entries:
        if entry.kind in RUNS_FUNCTIONS and (found := calls.needing_search_path(entry)):
            objects.append(describe_entry(entry))
            functions.update(found)
    if functions:
        ordered = sorted(functions, key=lambda one: (one.schema, one.name))
        paths = {
            one: ", ".join(map(quote_identifier, sorted({one.schema, *functions[one]}))) for one in ordered
        }
        yield Obstacle(
            objects,
            "Functions name objects without their schema, and a restore runs with an empty search_path.",
            [_alter(one, f"SET search_path = {path}") for one, path in paths.items()],
            [_alter(one, "RESET search_path") for one in ordered if target_major < RESTRICTED_SINCE],
        )


def _lookups(toc: Toc, calls: FunctionCalls) -> Iterator[Obstacle]:
    """pg_dump orders the rows of tables by schema and name, and one job loads them in that order."""
    if not (lookups := list(calls.lookups())):
        return
    relations = Relations(toc)
    early = [
        one
        for one in lookups
        if one.table not in relations.parent  # A partition inherits the constraint.
        and min(relations.with_children([one.table])) < max(relations.with_children(one.reads))
    ]
    if early:
        yield Obstacle(
            [f"table {'.'.join(one.table)}" for one in early],
            "A check constraint reads another table, whose rows are loaded later.",
            [f"ALTER TABLE {_quote(one.table)} DROP CONSTRAINT {one.name};" for one in early],
            [f"ALTER TABLE {_quote(one.table)} ADD {_escape_literals(one.clause)};" for one in early],
        )


def _escape_literals(sql: str) -> str:
    """Escape the line breaks and tabs in literals, which would not survive being printed and pasted."""

    def escape(found: re.Match[str]) -> str:
        if found[1] is None or found[1].isprintable():
            return found[0]
        escaped = json.dumps(found[1])[1:-1]  # PostgreSQL understands all of JSON's escapes.
        return f"E'{escaped}'"

    return NAME_OR_LITERAL.sub(escape, sql)


def _defines_function(toc: Toc, key: RelationKey) -> bool:
    """Return whether the archive has a function with this schema and name, whatever its arguments."""
    for entry in toc.entries:
        if entry.kind == "FUNCTION":
            name, _, _ = entry.name.partition("(")
            if (entry.schema, name) == key:
                return True
    return False


def _is_mapping_without_login(entry: Entry) -> bool:
    return entry.kind == "USER MAPPING" and "OPTIONS (" not in entry.definition


def _is_filled_remotely(toc: Toc, entry: Entry) -> bool:
    return entry.kind == "MATERIALIZED VIEW" and any(
        one.kind == "FOREIGN TABLE" for one in prerequisites(toc, entry)
    )


def _alter(entry: Entry, action: str) -> str:
    """Return an ALTER statement for an object, whose DROP statement has its name and argument types."""
    return f"ALTER {entry.drop.strip().removeprefix('DROP ').removesuffix(';')} {action};"


def _quote(key: RelationKey) -> str:
    return ".".join(map(quote_identifier, key))
