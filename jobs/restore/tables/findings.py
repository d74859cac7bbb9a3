"""The pre-flight findings of an in-place table restore."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping

from jobs.restore.tables.missing_objects import CREATED_IF_NEEDED, VIEWS, Recreation, describe
from jobs.restore.tables.row_exchange import AffectedTables
from jobs.risks.found import FoundRisk
from jobs.runtime.finding import Finding, Forecast, Shortfall, Unchecked
from jobs.target.tables.journal import Journal
from jobs.target.tables.queries import Table
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey, Relations
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names, pluralize, quote_identifier

AS_TABLE_ADVICE = "restore the table under another name (`--as-table NAME`) and copy the rows that you need"
# A byte that `TextDecoder` has escaped, as opposed to the start of a bytea literal.
ESCAPED_BYTE = re.compile(r"\\x[89a-f][0-9a-f](?![0-9a-f]*'::bytea)")


def changed_columns(changed: Mapping[RelationKey, list[str]]) -> Iterator[Finding]:
    for key, differences in changed.items():
        yield Finding(
            "stop",
            f"The columns of {qualified_name(key)} have changed since the backup",
            f"Column {'; '.join(differences)}.",
            f"Instead, {AS_TABLE_ADVICE}.",
        )


def undecodable(selected: Iterable[Entry]) -> list[Finding]:
    """Refuse tables of a SQL_ASCII archive whose definitions would change when written as UTF-8."""
    for entry in selected:
        text = entry.name + entry.copy
        if entry.kind == "TABLE":
            text += entry.definition
        if ESCAPED_BYTE.search(text):
            return [
                Finding(
                    "stop",
                    f"The definition of {entry.schema}.{entry.name} is not valid UTF-8",
                    "Such objects of a SQL_ASCII database cannot be restored in place.",
                    "Restore into a new database (`--mode new --as NAME`), and copy the rows.",
                )
            ]
    return []


def dropped_and_recreated(changed: Collection[RelationKey]) -> Finding:
    reason = (
        f"The columns of {_format_keys(changed)} have changed."
        if changed
        else "The source has no rows for them."
    )
    return Finding(
        "warn",
        "The selected tables will be dropped and recreated, and Undo will not be available",
        reason,
        f"To keep the current rows, omit `--clean` and {AS_TABLE_ADVICE}." if changed else "",
    )


def conflicts(
    taken: Collection[RelationKey], detached: Collection[RelationKey], blocked: Mapping[str, str]
) -> Iterator[Finding]:
    if taken:
        yield Finding(
            "stop",
            f"Other objects use names that the restore needs: {format_names(map(qualified_name, taken))}",
            "A table that was renamed keeps the names of its indexes and sequences.",
            f"Rename those objects, or {AS_TABLE_ADVICE}. Give a renamed partition its old name instead.",
        )
    if detached:
        yield Finding(
            "stop",
            f"Partitions in the backup are separate tables now: {_format_keys(detached)}",
            remedy="Attach them again, or leave them out with `--exclude-table PATTERN`.",
        )
    for table, reason in blocked.items():
        yield Finding(
            "stop",
            f"The {table} cannot be recreated: {reason}",
            remedy=f"Select any missing table too (`--table PATTERN`), or {AS_TABLE_ADVICE}.",
        )


def ownership(tables: Collection[Table], role: str) -> Iterator[Finding]:
    if tables:
        owners = ", ".join(sorted({quote_identifier(table.owner) for table in tables}))
        yield Finding(
            "stop",
            f'The role "{role}" does not own {format_names(qualified_name(table.key) for table in tables)}',
            "Only the owner of a table can replace its rows without firing triggers.",
            f"Connect as the owner, or have a superuser run: GRANT {owners} TO {quote_identifier(role)};",
        )


def no_undo_schema(role: str, database: str) -> Finding:
    return Finding(
        "stop",
        f'The role "{role}" cannot create the tables for Undo in "{database}"',
        remedy=f"Have its owner run: GRANT CREATE ON DATABASE {quote_identifier(database)} "
        f"TO {quote_identifier(role)};",
    )


def missing_rows(
    without_rows: Collection[RelationKey], undefined: Collection[RelationKey], *, stop: bool
) -> Iterator[Finding]:
    if without_rows or stop:
        yield Finding(
            "stop" if stop else "warn",
            f"The source does not include the rows of {_format_keys(without_rows) or 'the selected tables'}",
            "" if stop else "These tables keep their current rows, or are created empty if they are missing.",
            "Choose a backup that includes these rows.",
        )
    if undefined:
        yield Finding(
            "warn",
            f"The source has rows but no definition for {_format_keys(undefined)}",
            "These tables belong to an extension and are not restored.",
        )


def renamed_partitions(keys: Collection[RelationKey]) -> Iterator[Finding]:
    if keys:
        message = f"The restore would empty {_format_keys(keys)}, which may be an excluded partition."
        remedy = "If it was renamed, give it its old name again."
        yield Finding.of_risk(FoundRisk("rows-missing", message, [*map(qualified_name, keys)], remedy=remedy))


def created_empty(keys: Collection[RelationKey]) -> Iterator[Finding]:
    if keys:
        yield Shortfall(
            "warn",
            f"These tables return without their rows: {_format_keys(keys)}",
            remedy="If you need the rows, restore them from a backup that has them.",
        )


def unknown_children(children: Collection[RelationKey]) -> Iterator[Finding]:
    if children:
        yield Finding(
            "warn",
            "Child tables that the source lacks keep their rows: "
            f"{format_names(map(qualified_name, children))}",
            "Queries on their parents return those rows too.",
            "Empty or drop these tables afterwards if you do not want their rows.",
        )


def unselected_children(children: Collection[RelationKey]) -> Iterator[Finding]:
    if children:
        yield Finding(
            "stop",
            f"The rows of child tables are not selected: {format_names(map(qualified_name, children))}",
            "A source without definitions does not say which tables inherit from the selected ones.",
            "Select them too (`--table PATTERN`), or leave them out with `--exclude-table PATTERN`.",
        )


def wider_children(root: RelationKey, children: Collection[RelationKey]) -> Iterator[Finding]:
    if children:
        yield Finding(
            "stop",
            f"The columns of {format_names(map(qualified_name, children))} differ from "
            f"{qualified_name(root)}'s",
            "The rows of these child tables do not fit into one table with those of their parent.",
            "Leave them out with `--exclude-table PATTERN`, and restore each under a separate name.",
        )


def effects(
    replaced: Collection[RelationKey],
    recreation: Recreation,
    left_out: Collection[Entry],
    relations: Relations,
    flags: RestoreFlags,
) -> Iterator[Finding]:
    if replaced:
        kept = f"for {pluralize(flags.keep_days, 'day')}" if flags.keep_days else "until you drop them"
        yield Finding(
            "ok",
            f"The rows of {_format_keys(replaced)} will be replaced with those in the backup",
            f"The current rows are kept for Undo {kept}. Triggers do not fire. Other tables are not "
            "changed. Foreign keys are checked before the commit.",
        )
    created = recreation.relations
    if notable := [entry for entry in recreation.entries if _is_notable(entry, created, relations)]:
        yield Finding(
            "ok",
            f"{pluralize(len(notable), 'missing object')} will be recreated",
            f"{_describe_entries(notable, relations)}. Undo drops them again.",
        )
    views = [(entry.schema, entry.name) for entry in recreation.entries if entry.kind in VIEWS]
    if views:
        yield Finding(
            "warn",
            f"These views return with their definitions and privileges in the backup: {_format_keys(views)}",
            remedy="If you had dropped one on purpose, drop it again.",
        )
    for entry, reason in recreation.skipped.items():
        if entry.kind != "TABLE":
            yield Shortfall("warn", f"The {describe(entry, relations)} is not recreated: {reason}")
    if left_out:
        yield Finding(
            "warn",
            f"The target lacks {pluralize(len(left_out), 'object')} that the selected tables had in "
            "the backup",
            f"{_describe_entries(left_out, relations)}. Existing tables keep their current definitions.",
            "To recreate these objects too, add `--clean`.",
        )


def unrefreshed_views(readers: Iterable[Table]) -> Iterator[Finding]:
    if keys := [view.key for view in readers if view.kind == "m"]:
        title = f"These materialized views read restored tables, and are not refreshed: {_format_keys(keys)}"
        yield Unchecked("warn", title, remedy="If they show replaced rows, run REFRESH MATERIALIZED VIEW.")


def rest_of_schemas(
    entries: Iterable[Entry], recreation: Recreation, relations: Relations
) -> Iterator[Finding]:
    """Name what the archive's `entries` have in the dropped schemas, apart from the objects that return."""
    schemas = {entry.name for entry in recreation.entries if entry.kind == "SCHEMA"}
    returning = {entry.dump_id for entry in recreation.entries}
    kinds = CREATED_IF_NEEDED | {"TABLE"}
    rest = []
    for entry in entries:
        if entry.schema in schemas and entry.kind in kinds and entry.dump_id not in returning:
            rest.append(entry)
    if rest:
        yield Shortfall(
            "warn",
            f"The whole schema {format_names(schemas)} was dropped, and only part of it returns",
            f"The rest is {_describe_entries(rest, relations)}. The objects that used it are gone too.",
            "To bring back all of it, use `--schema` instead of `--table`.",
        )


def recreated_sequences(created: Iterable[Entry]) -> Iterator[Finding]:
    """Warn about the sequences among the objects that a restore creates, whose later positions are lost."""
    keys = [(entry.schema, entry.name) for entry in created if entry.kind == "SEQUENCE"]
    if not keys:
        return
    names = [".".join(map(quote_identifier, key)) for key in keys]
    statements = " ".join(f"ALTER SEQUENCE {name} RESTART WITH N;" for name in names)
    # A job does not repeat this, because it may be a recovery from just before the drop, which loses no IDs.
    yield Forecast(
        "warn",
        f"{pluralize(len(keys), 'sequence')} will go back to the backup's position: {_format_keys(keys)}",
        "The IDs of any rows that were added after the backup will be given out again.",
        "If other tables or systems still hold those IDs, choose an N beyond them, and run this after the "
        f"restore, before the application writes: {statements}",
    )


def copy_created(source: RelationKey, key: RelationKey) -> Finding:
    return Finding(
        "ok",
        f"{qualified_name(source)} will be restored as the new table {qualified_name(key)}",
        "It gets the columns and rows, but no defaults, indexes, constraints, triggers or privileges. "
        "No existing table is locked or changed. Undo drops it again.",
    )


def locks(affected: AffectedTables, linked: Iterable[RelationKey], flags: RestoreFlags) -> Iterator[Finding]:
    keys = {*(table.key for table in affected.locked), *linked}
    if not keys:
        return
    wait = f"within {flags.lock_timeout} s" if flags.lock_timeout else "at all"
    detail = f"Queries wait until the restore ends. If a lock cannot be acquired {wait}, nothing is changed."
    unchanged = keys - {table.key for table in affected.family}
    if unchanged:
        names = _format_keys(unchanged)
        detail = f"The rows of {names} do not change, but a foreign key needs the lock. {detail}"
    yield Finding("ok", f"{pluralize(len(keys), 'table')} will be locked: {_format_keys(keys)}", detail)


def side_effects(
    publications: Collection[str], event_triggers: list[str], journal: Journal
) -> Iterator[Finding]:
    if publications:
        details, remedy = [], ""
        if any(not table.created for table in journal.tables):
            details.append("Subscribers receive the restore as deleted and inserted rows.")
        if journal.created:
            details.append(
                "A subscription can stop if it lacks a table that is created, or still has its rows."
            )
            remedy = _subscriber_steps(journal)
        details.append("The rows kept for Undo are not published.")
        yield Finding(
            "warn",
            f"The restore affects publications: {', '.join(sorted(publications))}",
            " ".join(details),
            remedy,
        )
    if event_triggers:
        yield Unchecked(
            "warn",
            f"Event triggers will fire: {format_names(event_triggers)}",
            "The restore runs DDL statements, and pgbr does not disable event triggers.",
        )


def _subscriber_steps(journal: Journal) -> str:
    """Return the steps that make a subscriber forget the dropped tables, and then copy the restored ones."""
    names = _format_keys(table.key for table in journal.tables if table.created)
    return (
        "Before the restore, run ALTER SUBSCRIPTION ... REFRESH PUBLICATION on each subscriber, and create "
        f"or empty {names or 'any recreated partition'} there. After the restore, refresh again to copy the "
        "rows. A Redo needs the same steps."
    )


def _is_notable(entry: Entry, created: set[RelationKey], relations: Relations) -> bool:
    """Return whether the pre-flight report lists a recreated object by name.

    Parts of a recreated table or view, such as indexes, are not listed.
    """
    if entry.kind == "TABLE" or entry.kind in VIEWS:
        return True
    is_view_body = entry.name.endswith(" _RETURN")
    return bool(entry.drop) and not is_view_body and relations.of.get(entry.dump_id) not in created


def _describe_entries(entries: Iterable[Entry], relations: Relations) -> str:
    text = ", ".join(describe(entry, relations) for entry in entries)
    return text[:1].upper() + text[1:]


def _format_keys(keys: Iterable[RelationKey]) -> str:
    return ", ".join(sorted(map(qualified_name, keys)))
