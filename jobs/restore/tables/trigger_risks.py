"""The risks of restoring tables while their triggers and rules do not fire."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from jobs.risks.found import FoundRisk
from jobs.target.tables import queries
from jobs.target.tables.queries import Table
from jobs.target.tables.trigger_writes import Trigger, read_triggers
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names

NOT_COVERED = "{} keeps its rows consistent with {}, but does not fire for restored rows."
TAKEN_BACK = "{} updates {}. The restore would take those updates back, but not the rows that caused them."
SELECT_TOO = "Select those tables too (`--table PATTERN`), unless they already match the backup."


def trigger_risks(
    session: Session, replaced: Sequence[Table], family: Sequence[Table]
) -> Iterator[FoundRisk]:
    """Yield the risks of triggers that tie the `replaced` tables to others.

    `family` has the restored tables with their partitions and ancestors.
    """
    if not replaced:
        return
    changed = {table.oid for table in queries.with_ancestors(session, replaced)}
    restored = {table.oid for table in family}
    sentences = []
    missed: set[str] = set()
    views: set[str] = set()
    for trigger in read_triggers(session, changed):
        if trigger.table.oid in changed:
            views.update(view.name for view in trigger.views)
        for name, sentence in _ties(trigger, changed, restored):
            missed.add(name)
            sentences.append(sentence)
    if sentences:
        yield FoundRisk("skipped-triggers", " ".join(sentences), sorted(missed), remedy=SELECT_TOO)
    if views:
        message = f"Triggers refresh {format_names(views)}, but do not fire for restored rows."
        yield FoundRisk("stale-views", message, sorted(views))


def _ties(trigger: Trigger, changed: set[int], restored: set[int]) -> Iterator[tuple[str, str]]:
    """Yield the name of each other table that would no longer agree with a changed one, and the reason."""
    if trigger.table.oid in changed:
        for table in dict.fromkeys([*trigger.totals, *trigger.checked]):
            if table.oid not in restored:
                yield table.name, NOT_COVERED.format(trigger, table.name)
    elif trigger.table.oid not in restored:
        for table in trigger.totals:
            if table.oid in changed:
                yield trigger.table.name, TAKEN_BACK.format(trigger, table.name)
