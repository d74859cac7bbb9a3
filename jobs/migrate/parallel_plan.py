"""Decide whether a migration runs in parallel, and divide its tables and archive entries among the steps."""

from __future__ import annotations

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field

from jobs.restore.plan import RestorePlan
from pgbr.postgres.client.connection.session import decode_name
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.progress import MIN_WEIGHT
from pgbr.postgres.dumpfiles.archive.entry import Entry
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.restore.flags import RestoreFlags

# Below this size, starting more tools costs more than it saves. `--jobs` overrides it.
MIN_BYTES = 64 << 20
MAX_MOVED_TABLES = 256  # Each is named in the arguments of two pg_dump commands.
BUILT_IN_PARALLEL = frozenset({"INDEX", "INDEX ATTACH", "CONSTRAINT", "CHECK CONSTRAINT", "FK CONSTRAINT"})
PRIVILEGES = frozenset({"ACL", "ACL LANGUAGE", "DEFAULT ACL"})
GET_NO_OWNER = frozenset({"DATABASE", "DATABASE PROPERTIES", "COMMENT"})  # pgbr creates the database.
REFRESH = "MATERIALIZED VIEW DATA"


class UseSinglePipe(Exception):
    """The migration cannot run in parallel, and nothing was loaded yet. The message completes "because"."""


@dataclass(frozen=True)
class SourceTable:
    """A table to be dumped. The names are UTF-8, or the stored bytes in a SQL_ASCII database.

    `movable` is true if its rows are dumped and any stream may carry them. The tables of extensions are not
    movable, because pg_dump orders their rows to satisfy foreign keys that already exist.
    """

    oid: int
    schema: bytes
    name: bytes
    movable: bool

    @property
    def key(self) -> RelationKey:
        return decode_name(self.schema), decode_name(self.name)

    @property
    def label(self) -> str:
        """Return the table's key in `SourceDatabase.weights`."""
        return ".".join(self.key)

    @property
    def sql(self) -> bytes:
        """Return the quoted name, which is also a pg_dump pattern that matches only this table."""
        return quote_name(self.schema) + b"." + quote_name(self.name)

    def weight(self, weights: Mapping[str, int]) -> int:
        return max(weights.get(self.label, 0), MIN_WEIGHT)


@dataclass
class Steps:
    """The dump ids of the main archive, by the step that restores them. The steps run in this order.

    - `definitions`: what precedes the rows.
    - `rows`: the remaining tables' rows, large objects and sequence values.
    - `indexes`: indexes and constraints, which are built in parallel.
    - `rest`: triggers, policies, privileges, event triggers and the like, in pg_restore's usual order.
    - `refreshes`: materialized views, if they can be refreshed in parallel. Otherwise they are in `rest`.
    """

    definitions: list[int] = field(default_factory=list)
    rows: list[int] = field(default_factory=list)
    indexes: list[int] = field(default_factory=list)
    rest: list[int] = field(default_factory=list)
    refreshes: list[int] = field(default_factory=list)


def quote_name(name: bytes) -> bytes:
    return b'"%b"' % name.replace(b'"', b'""')


def require_parallel_options(dump: DumpFlags, restore: RestoreFlags, plan: RestorePlan) -> None:
    """Raise `UseSinglePipe` if the mode or the options rule out a parallel migration."""
    if plan.single_transaction:
        raise UseSinglePipe("the target is loaded in one transaction")
    if not plan.via_swap:
        raise UseSinglePipe("the target is loaded directly, without a temporary database")
    if plan.extensions.needs_script:
        raise UseSinglePipe("an extension must be restored with one job")
    if plan.via_sql:
        raise UseSinglePipe("the target server is too old for the statements of this pg_restore")
    if not restore.stops_at_errors:
        raise UseSinglePipe("the migration continues after errors")
    if dump.data_only or dump.schema_only or dump.section or not restore.restores_all_sections:
        raise UseSinglePipe("only some sections are migrated")
    if dump.serializable_deferrable or dump.statistics:
        raise UseSinglePipe("the dump options need a single pg_dump")


def assign_tables(
    tables: Sequence[SourceTable], weights: Mapping[str, int], streams: int, *, utf8: bool
) -> list[list[SourceTable]]:
    """Divide the largest tables among `streams` of about equal size, and return those of the extra streams.

    The main stream has everything else. `utf8` tells whether pg_dump reads its patterns as UTF-8.
    """
    movable = (table for table in tables if table.movable and (utf8 or table.sql.isascii()))
    largest = sorted(movable, key=lambda table: table.weight(weights), reverse=True)[:MAX_MOVED_TABLES]
    loads = [0] * streams
    loads[-1] = max(sum(weights.values()) - sum(weights.get(table.label, 0) for table in largest), 0)
    return [group for group in balance(largest, weights, loads)[:-1] if group]


def balance(
    tables: Sequence[SourceTable], weights: Mapping[str, int], loads: list[int]
) -> list[list[SourceTable]]:
    """Add each table in turn to the lightest of the `loads`, and return the tables of each."""
    groups: list[list[SourceTable]] = [[] for _ in loads]
    for table in tables:
        lightest = loads.index(min(loads))
        groups[lightest].append(table)
        loads[lightest] += table.weight(weights)
    return groups


def require_rows_once(
    tables: Sequence[SourceTable],
    groups: Sequence[Sequence[SourceTable]],
    main: Toc,
    extra: Sequence[Toc],
    binary: Sequence[SourceTable],
) -> None:
    """Raise `UseSinglePipe` unless the archives hold each table's rows once, and all tables are locked.

    The rows of the `binary` tables must be in no archive.
    """
    moved = {table.key for group in (*groups, binary) for table in group}
    in_main, defined = _keys(main, "TABLE DATA"), _keys(main, "TABLE")
    wrong = (moved & in_main) | (moved - defined) | (in_main - {table.key for table in tables})
    wrong |= {table.key for table in tables if table.movable} - moved - in_main
    for group, toc in zip(groups, extra, strict=True):
        wrong |= {table.key for table in group} ^ _keys(toc, "TABLE DATA")
    if wrong:
        raise UseSinglePipe(f"pg_dump did not select the table {'.'.join(min(wrong))} as expected")


def split_entries(toc: Toc, listed: Collection[int]) -> Steps:
    """Divide the entries with the dump ids `listed` among the steps of a parallel migration."""
    steps, section = Steps(), "pre-data"
    late: set[int] = set()
    parallel_refresh = _refreshes_are_independent(toc)
    for entry in toc.entries:
        # As for pg_restore --section, a comment or label belongs to the section of the preceding entry.
        section = section if entry.section == "none" else entry.section
        if entry.dump_id not in listed:
            continue
        if entry.kind in PRIVILEGES:  # Revoked privileges could keep the owner from loading its tables.
            step = steps.rest
        elif section != "post-data":
            step = steps.definitions if section == "pre-data" else steps.rows
        elif entry.kind in BUILT_IN_PARALLEL and late.isdisjoint(entry.depends_on):
            step = steps.indexes
        else:
            step = steps.refreshes if entry.kind == REFRESH and parallel_refresh else steps.rest
            late.add(entry.dump_id)
        step.extend(toc.unfold([entry.dump_id]))
    return steps


def are_owned_by(toc: Toc, ids: Collection[int], role: str) -> bool:
    """Return whether the objects of these entries have their owners as soon as `role` has created them."""
    chosen = set(ids)
    for entry in toc.entries:
        if entry.dump_id not in chosen or entry.kind in GET_NO_OWNER:
            continue
        already_exists = (entry.kind, entry.name) == ("SCHEMA", "public")
        if already_exists or entry.folded or entry.owner not in ("", role):
            return False
    return True


def created_tables(main: Toc, listed: Collection[int]) -> set[RelationKey]:
    return {_key(entry) for entry in main.entries if entry.kind == "TABLE" and entry.dump_id in listed}


def rows_to_load(toc: Toc, main: Toc, listed: Collection[int]) -> list[int]:
    """Return the dump ids of an extra stream's rows, for the tables that are `listed` in the main archive."""
    created = created_tables(main, listed)
    return [entry.dump_id for entry in toc.entries if entry.kind == "TABLE DATA" and _key(entry) in created]


def _refreshes_are_independent(toc: Toc) -> bool:
    """Return whether the archive's dependencies suffice to order the refreshes of materialized views.

    They do not cover what functions read, or what event triggers write.
    """
    views = [entry.name.lower() for entry in toc.entries if entry.kind == REFRESH]
    if len(views) < 2 or any(entry.kind == "EVENT TRIGGER" for entry in toc.entries):
        return False
    views += [entry.name.lower() for entry in toc.entries if entry.kind == "VIEW"]
    bodies = "\n".join(entry.definition for entry in toc.entries if entry.kind == "FUNCTION").lower()
    return not any(view in bodies for view in views)


def _key(entry: Entry) -> RelationKey:
    return entry.schema, entry.name


def _keys(toc: Toc, kind: str) -> set[RelationKey]:
    return {_key(entry) for entry in toc.entries if entry.kind == kind}
