"""The risks of restoring tables while their triggers and rules do not fire."""

from __future__ import annotations

from collections.abc import Iterator, Sequence

from jobs.restore.tables import queries
from jobs.restore.tables.queries import Table
from jobs.restore.tables.trigger_writes import read_triggers
from jobs.risks.found import FoundRisk
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names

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
    sentences, missed, views = [], set(), set()
    for trigger in read_triggers(session):
        if trigger.table.oid in changed:
            views.update(view.name for view in trigger.views)
            tied = [*trigger.totals, *trigger.checked]
            if names := {table.name for table in tied if table.oid not in restored}:
                missed.update(names)
                sentences.append(
                    f"{trigger} does not fire for restored rows. It keeps them consistent with "
                    f"{format_names(names)}, which this restore does not cover."
                )
        elif trigger.table.oid not in restored:
            if names := {table.name for table in trigger.totals if table.oid in changed}:
                missed.add(trigger.table.name)
                sentences.append(
                    f"{trigger} updates {format_names(names)}. The restore would take those updates back, "
                    "but not the rows that caused them."
                )
    if sentences:
        yield FoundRisk("skipped-triggers", " ".join(sentences), sorted(missed), remedy=SELECT_TOO)
    if views:
        message = f"Triggers refresh {format_names(views)}, but do not fire for restored rows."
        yield FoundRisk("stale-views", message, sorted(views))
