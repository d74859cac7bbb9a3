"""Choose the restore mode when the user gave none.

`replace` is the default only for a complete restore of a full source. In every other case a default is chosen
only if it cannot lose or duplicate data. Otherwise the restore is refused with advice.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass

from jobs.restore.preflight.losses import RowProbe
from jobs.runtime.finding import Finding
from pgbr.postgres.dump import scope
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import Inventory, qualified_name
from pgbr.postgres.introspect.live_tables import LiveTable
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.util.text import format_names

NO_TABLES = "no_tables"
# A dump does not record whether it was made with --table or --schema.
FEWER_TABLES = "fewer_tables"
REASONS = {
    scope.SCHEMA_ONLY: "The source contains table definitions but no rows",
    scope.DATA_ONLY: "The source contains rows but no table definitions",
    scope.SELECTED: "The source contains only selected objects",
    NO_TABLES: "The source creates no tables",
    FEWER_TABLES: "The file lacks at least half of the target's tables, so it may be a partial dump",
}
NEW_DATABASE = 'To leave "{name}" unchanged, restore into a new database (`--mode new --as NAME`).'
TABLES_IN_PLACE = "To restore tables in place with their rows, select them with `--table PATTERN`."
APPEND = (
    "To add the rows to the existing tables, use `--mode existing{option}`. Rows that already exist are "
    "then duplicated or rejected."
)
RUN_SCRIPT = 'To run the file in "{name}" as it is, use `--mode existing`.'
RECREATE = "To drop and recreate the restored objects without Undo, use `--mode existing --clean`."
ADD_OBJECTS = 'To add the objects to "{name}", which has none of the tables, use `--mode existing --clean`.'
EMPTY_DATABASE = 'To leave "{name}" unchanged, have an empty database created and restore into it.'
COMPLETE_DUMP = "If the file is a complete dump, set `--mode` explicitly."


@dataclass(frozen=True)
class Comparison:
    """The facts about a dump and a non-empty target from which the default restore mode is chosen.

    `kind` is a scope or a key of REASONS. `restored` is the part of the source that the options select.
    `in_place` is True if the source supports an in-place table restore, and `script` if it is plain SQL.
    `may_create_database` is False if the target's role cannot use the mode "new".
    """

    kind: str
    restored: Inventory
    target: Mapping[RelationKey, LiveTable]
    probe: RowProbe
    in_place: bool
    script: bool
    may_create_database: bool = True


def source_kind(recorded: str, inventory: Inventory, target: Mapping[RelationKey, LiveTable]) -> str:
    """Classify a dump as full, schema-only, data-only, partial or without tables.

    Return a scope or a key of REASONS. `recorded` is the scope of a backup or migration, and "" for an
    upload.
    """
    if recorded not in ("", scope.FULL):
        return recorded
    if not inventory.tables and inventory.tables_complete:
        if recorded and not target:
            return recorded
        return scope.DATA_ONLY if inventory.rows else NO_TABLES
    if recorded:
        return recorded
    if not inventory.rows and inventory.complete:
        return scope.SCHEMA_ONLY
    # An older complete dump lacks a few tables, which the check lists. A selection lacks most of them.
    own = {key for key, table in target.items() if not (table.extension or table.ancestors)}
    is_selection = inventory.tables & target.keys() and len(own & inventory.tables) * 2 <= len(own)
    return FEWER_TABLES if is_selection else scope.FULL


def default_mode(
    flags: RestoreFlags, *, exists: bool = True, empty: bool = False, full: bool = True, fits: bool = False
) -> str:
    """Return the mode of a restore, migration or recovery for which none was given, or "" if none is safe.

    `exists` and `empty` describe the target, and `full` the source. `fits` says that the mode `existing`
    neither loses nor duplicates data.
    """
    if not exists:
        return "new"
    if not empty and full and flags.restores_everything and not flags.clean:
        return "replace"
    if fits:
        return "existing"
    return "empty" if empty else ""


def fits_existing(comparison: Comparison, flags: RestoreFlags) -> bool:
    """Return whether the mode `existing` restores tables with their rows, or only adds what is missing."""
    in_place = restores_in_place(comparison, flags) and not _tables_without_data(comparison)
    return in_place or _only_adds(comparison, flags)


def restores_in_place(comparison: Comparison, flags: RestoreFlags) -> bool:
    """Return whether the mode `existing` is an in-place table restore with these options."""
    return comparison.in_place and flags.restores_tables_in_place and comparison.kind != scope.DATA_ONLY


def _tables_without_data(comparison: Comparison) -> list[str]:
    """Return the selected tables of the target whose rows were not dumped."""
    restored, target = comparison.restored, comparison.target
    keys = (restored.tables & target.keys()) - restored.rows.keys()
    return [qualified_name(key) for key in keys if not target[key].partitioned]


def _has_tables_and_rows(kind: str) -> bool:
    return kind in (scope.FULL, scope.SELECTED, FEWER_TABLES)


def _only_adds(comparison: Comparison, flags: RestoreFlags) -> bool:
    """Return whether the restore only creates missing tables or only fills empty ones."""
    restored, target = comparison.restored, comparison.target
    if comparison.script or flags.clean or not restored.complete:
        return False
    if restored.tables:
        return flags.selects and not restored.tables & target.keys()
    if flags.restores_definitions and not comparison.in_place:
        return False  # a migration loads rows into existing tables only with the option data_only
    if not restored.rows or not restored.rows.keys() <= target.keys():
        return False
    return all(rows is False for rows in comparison.probe(target[key] for key in restored.rows).values())


def no_default_finding(comparison: Comparison, flags: RestoreFlags, name: str) -> Finding:
    """Return the pre-flight blocker that says why no restore mode is a safe default, and what works."""
    if comparison.restored.blank and comparison.restored.complete:
        return Finding(
            "stop",
            "The file contains no SQL statements, so there is nothing to restore",
            "The export that wrote it probably failed.",
            "Create the dump again, or select another file.",
        )
    if restores_in_place(comparison, flags):
        reason = f"The source does not include the rows of {format_names(_tables_without_data(comparison))}"
        advice = [_elsewhere(comparison)]
    else:
        reason, advice = _reason(comparison.kind, flags), _advice(comparison, flags)
    return Finding(
        "stop",
        f'{reason}, and "{name}" contains data',
        "No restore mode was selected, and a default could lose or duplicate data.",
        " ".join(advice).format(name=name, option="" if comparison.script else " --data-only"),
    )


def _reason(kind: str, flags: RestoreFlags) -> str:
    if kind not in (scope.FULL, FEWER_TABLES):
        return REASONS[kind]
    if not flags.restores_rows:
        return "The options restore no rows"
    if not flags.restores_definitions:
        return "The options restore no table definitions"
    if flags.selects or flags.section:
        return "The options select only part of the source"
    return "The option `--clean` drops objects" if flags.clean else REASONS[kind]


def _is_new_to_target(comparison: Comparison) -> bool:
    """Return whether the dump is a selection, and the target has no tables in its schemas."""
    restored = comparison.restored
    shared = {schema for schema, _ in restored.tables} & {schema for schema, _ in comparison.target}
    return comparison.kind == scope.SELECTED and restored.tables_complete and not shared


def _elsewhere(comparison: Comparison) -> str:
    return NEW_DATABASE if comparison.may_create_database else EMPTY_DATABASE


def _advice(comparison: Comparison, flags: RestoreFlags) -> list[str]:
    kind = comparison.kind
    if kind == NO_TABLES:
        return [RUN_SCRIPT] if comparison.script else [_elsewhere(comparison)]
    in_place = comparison.in_place and _has_tables_and_rows(kind)
    advice = []
    if in_place:
        advice.append(TABLES_IN_PLACE)
        advice += (
            [] if flags.restores_all_sections else ["Omit `--schema-only`, `--data-only` and `--section`."]
        )
        if not flags.stops_at_errors or flags.single_transaction is False:
            advice.append("Omit `--continue-on-error`, `--no-exit-on-error` and `--no-single-transaction`.")
    if kind == scope.DATA_ONLY or not flags.restores_definitions:
        # Appending is the last resort: it is the only advice that can duplicate rows.
        return advice or [APPEND]
    if flags.restores_all_sections and _is_new_to_target(comparison):
        # The dump may need what the target holds, such as a provider's schemas, so this comes first.
        return [RUN_SCRIPT if comparison.script else ADD_OBJECTS, _elsewhere(comparison)]
    advice.append(_elsewhere(comparison))
    if _has_tables_and_rows(kind) and flags.restores_rows and (flags.selects or flags.clean):
        if not (comparison.script or (in_place and flags.tables)):
            advice.append(RECREATE)
    elif kind == FEWER_TABLES and flags.restores_rows:
        advice.append(COMPLETE_DUMP)
    return advice
