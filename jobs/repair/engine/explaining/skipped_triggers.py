"""Find what the suspended triggers would have written, and whether the repair covers that."""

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
from jobs.restore.tables.batches import fetch_each
from jobs.restore.tables.trigger_writes import NAME, SOURCES, clean_source, unquoted, written_tables
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session, decode_name, name_bytes
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.util.text import format_names

# ruff: noqa: S608  the queries are built from constants

ON_INSERT, ON_DELETE, ON_UPDATE = 4, 8, 16  # in pg_trigger.tgtype
# Unlike pg_trigger, pg_depend keeps its xmin when a repair suspends the trigger.
TRIGGERS = f"""
SELECT {name_bytes("tgname")}, tgtype, {name_bytes(SOURCES)}, tgargs,
    ARRAY(SELECT attname::text FROM pg_attribute WHERE attrelid = tgrelid AND attnum = ANY (tgattr)),
    EXISTS (SELECT FROM pg_depend d WHERE (classid, objid) = ('pg_trigger'::regclass, t.oid)
        AND age(d.xmin) < age(%s::text::xid))
FROM pg_trigger t WHERE {ROOT.format("tgrelid")} = %s::oid AND tgparentid = 0 AND NOT tgisinternal
AND tgenabled IN ('O', 'A') AND tgname <> 'repack_trigger'
"""
ASSIGNMENT = re.compile(
    rf"(?:;|\b(?:BEGIN|THEN|ELSE|LOOP))\s*NEW\.({NAME})\s*:?=|\bINTO\s+NEW\.({NAME})", re.IGNORECASE
)
ADD_TABLES = (
    "Add {} to the repair. To take back its updated rows from a backup or a time, add `--until now` too. "
    "That also takes back what the trigger wrote for later rows, so check those in the preview. If it is "
    "only a log, accept the risk."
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
            source = clean_source(source)
            trigger = _Trigger(
                decode_name(name), events, source, decode_name(arguments).split("\0"), columns, is_new
            )
            if not trigger.fires(staged, counts):
                continue
            is_included = policy.includes_trigger_writes and not is_new
            missed = []
            for table in written_tables(session, trigger.source, staged.live.table.schema):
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


def _covers(written: Staged | None, trigger: _Trigger, policy: Policy) -> bool:
    """Return whether the repair takes back a table's changes. Missing rows alone do not correct a total."""
    if written is None:
        return False
    if written.changed or (policy.compares_updates and not written.is_cut):
        return True
    return bool(written.kinds) and not re.search(r"(?<!')\bUPDATE\b", trigger.source, re.IGNORECASE)


def _stale_columns(staged: Staged, trigger: _Trigger) -> list[str]:
    """Return the columns that the trigger derives from updated ones, unless the repair restores them."""
    derived = {unquoted(first or second) for first, second in ASSIGNMENT.findall(trigger.source)}
    words = {*map(unquoted, re.findall(NAME, trigger.source)), *trigger.arguments}
    if trigger.source.startswith("tsvector_update_trigger"):
        derived.add(trigger.arguments[0])
    if words.isdisjoint(set(staged.changed) - derived):
        return []
    restored = staged.changed if staged.is_cut else staged.names
    stale = [name for name in sorted(derived) if name not in restored and not bookkeeping_of(name)]
    return [f"{staged.live.name}.{name}" for name in stale]
