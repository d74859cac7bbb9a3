"""Find what the suspended triggers would have written, and whether the repair covers that.

PostgreSQL does not record what a function writes, so this reads its source and that of the functions that it
calls. It misses a name that is put together at run time, and functions in compiled languages.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import NamedTuple

from jobs.repair.engine.model.conventions import bookkeeping_of
from jobs.repair.engine.model.report import RepairReport, TableReport
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.catalog import ROOT
from jobs.repair.engine.tables.column_names import name_argument
from jobs.restore.tables import queries
from jobs.restore.tables.batches import fetch_each
from jobs.restore.tables.queries import Table
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names

# ruff: noqa: S608  the queries are built from constants

ON_INSERT, ON_DELETE, ON_UPDATE = 4, 8, 16  # in pg_trigger.tgtype
SOURCE = "COALESCE(pg_get_function_sqlbody({0}.oid), {0}.prosrc)"
SOURCES = f"""(WITH RECURSIVE called (oid) AS (
        SELECT tgfoid UNION SELECT p.oid FROM called JOIN pg_proc f USING (oid) JOIN pg_proc p
        ON p.oid >= 16384 AND p.provolatile = 'v'
        AND strpos(lower({SOURCE.format("f")}), lower(p.proname) || '(') > 0)
    SELECT string_agg({SOURCE.format("f")}, E'\\n;') FROM called JOIN pg_proc f USING (oid))"""
# Unlike pg_trigger, pg_depend keeps its xmin when a repair suspends the trigger.
TRIGGERS = f"""
SELECT {name_bytes("tgname")}, tgtype, {name_bytes(SOURCES)}, tgargs,
    ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = tgrelid AND attnum = ANY (tgattr)),
    EXISTS (SELECT FROM pg_depend d WHERE (classid, objid) = ('pg_trigger'::regclass, t.oid)
        AND age(d.xmin) < age(%s::text::xid))
FROM pg_trigger t WHERE {ROOT.format("tgrelid")} = %s::oid AND tgparentid = 0 AND NOT tgisinternal
AND tgenabled IN ('O', 'A') AND tgname <> 'repack_trigger'
"""
# The application's search_path is unknown, so a name without a schema is looked for beside the table first.
WRITTEN_TABLES = f"""
SELECT DISTINCT ON (schema, name) {ROOT.format("c.oid")}::bigint
FROM unnest(%s::text[], %s::text[]) AS written (schema, name)
JOIN pg_class c ON relname = name AND relkind IN ('r', 'p') AND relpersistence <> 't'
JOIN pg_namespace n ON n.oid = relnamespace AND schema IN ('', nspname)
ORDER BY schema, name, nspname <> %s, nspname <> 'public'
"""
NAME = r'(?:"[^"]+"|[\w$]+)'
COMMENT = re.compile(r"--[^\n]*|/\*.*?\*/", re.DOTALL)
WRITE = re.compile(
    rf"\b(?:(?:INSERT|MERGE)\s+INTO|UPDATE|DELETE\s+FROM)\s+(?:ONLY\s+)?(?:({NAME})\.)?({NAME})",
    re.IGNORECASE,
)
ASSIGNMENT = re.compile(
    rf"(?:;|\b(?:BEGIN|THEN|ELSE|LOOP))\s*NEW\.({NAME})\s*:?=|\bINTO\s+NEW\.({NAME})", re.IGNORECASE
)
ADD_TABLES = (
    "Add {} to the repair. To take back its updated rows from a backup or a time, add `--until now` too. If "
    "it is only a log, accept the risk."
)
ADD_COLUMNS = "Repair these columns too."


class _Trigger(NamedTuple):
    """`columns` are those of UPDATE OF. It `is_new` if it was created after the changes."""

    name: str
    events: int
    source: str
    arguments: list[str]
    columns: list[str]
    is_new: bool

    def fires_on_update(self, staged: Staged, counts: TableReport) -> bool:
        is_watched = not self.columns or staged.updates_any(self.columns)
        return bool(counts.updated and self.events & ON_UPDATE) and is_watched

    def fires(self, staged: Staged, counts: TableReport) -> bool:
        if (counts.inserted and self.events & ON_INSERT) or (counts.deleted and self.events & ON_DELETE):
            return True
        return self.fires_on_update(staged, counts)


def risks(
    session: Session, tables: Sequence[Staged], report: RepairReport, policy: Policy
) -> Iterator[FoundRisk]:
    """Yield a risk for each trigger whose writes the finished plans lack.

    A transaction includes what its triggers wrote, so only the tables that a selection leaves out count.
    """
    by_oid = {staged.live.table.oid: staged for staged in tables}
    found = fetch_each(session, TRIGGERS, [[policy.first_xid, oid] for oid in by_oid])
    for staged, counts, rows in zip(tables, report.tables, found, strict=True):
        for name, events, source, arguments, columns, is_new in rows:
            source = COMMENT.sub(" ", decode_name(source))
            trigger = _Trigger(
                decode_name(name), events, source, decode_name(arguments).split("\0"), columns, is_new
            )
            if not trigger.fires(staged, counts):
                continue
            is_included = policy.includes_trigger_writes and not is_new
            missed = []
            for table in _written_tables(session, staged, trigger):
                is_at_stake = not is_included or qualified_name(table.key) in report.left_out
                if is_at_stake and not _covers(by_oid.get(table.oid), trigger, policy):
                    missed.append(table)
            if missed:
                options = " ".join(f"`--table {name_argument(*table.key)}`" for table in missed)
                names = [qualified_name(table.key) for table in missed]
                yield _risk(staged, trigger, names, ADD_TABLES.format(options))
            if trigger.fires_on_update(staged, counts) and (staged.is_cut or not is_included):
                if names := _stale_columns(staged, trigger):
                    yield _risk(staged, trigger, names, ADD_COLUMNS)


def _risk(staged: Staged, trigger: _Trigger, names: list[str], remedy: str) -> FoundRisk:
    message = (
        f"The trigger {trigger.name} of {staged.live.name} does not fire for repaired rows. It writes to "
        f"{format_names(names)}, which this repair does not cover."
    )
    return FoundRisk("skipped-triggers", message, names, remedy=remedy)


def _written_tables(session: Session, staged: Staged, trigger: _Trigger) -> list[Table]:
    written = WRITE.findall(trigger.source)
    if not written:
        return []
    schemas = [_unquoted(schema) for schema, _ in written]
    names = [_unquoted(name) for _, name in written]
    rows = session.execute(WRITTEN_TABLES, [schemas, names, staged.live.table.schema])
    return queries.tables_by_oid(session, [oid for (oid,) in rows])


def _covers(written: Staged | None, trigger: _Trigger, policy: Policy) -> bool:
    """Return whether the repair takes back a table's changes. Missing rows alone do not correct a total."""
    if written is None:
        return False
    if written.changed or (policy.compares_updates and not written.is_cut):
        return True
    return bool(written.kinds) and not re.search(r"(?<!')\bUPDATE\b", trigger.source, re.IGNORECASE)


def _stale_columns(staged: Staged, trigger: _Trigger) -> list[str]:
    """Return the columns that the trigger derives from updated ones, unless the repair restores them."""
    derived = {_unquoted(first or second) for first, second in ASSIGNMENT.findall(trigger.source)}
    words = {*map(_unquoted, re.findall(NAME, trigger.source)), *trigger.arguments}
    if trigger.source.startswith("tsvector_update_trigger"):
        derived.add(trigger.arguments[0])
    if words.isdisjoint(set(staged.changed) - derived):
        return []
    restored = staged.changed if staged.is_cut else staged.names
    stale = [name for name in sorted(derived) if name not in restored and not bookkeeping_of(name)]
    return [f"{staged.live.name}.{name}" for name in stale]


def _unquoted(name: str) -> str:
    return name[1:-1] if name.startswith('"') else name.lower()
