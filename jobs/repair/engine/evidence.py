"""Collect the evidence from outside the staged changes: from other live rows, and from the later WAL.

This can be slow, so it all happens before writers are held back.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from jobs.repair.engine.choices import Chosen
from jobs.repair.engine.explaining import stale_counts, unlogged
from jobs.repair.engine.explaining.copies import add_copies
from jobs.repair.engine.keys import renamed_parents
from jobs.repair.engine.model.changes import Changes
from jobs.repair.engine.planning import edited_keys, last_copies, reinserted
from jobs.repair.engine.planning.partition_moves import find_elsewhere
from jobs.repair.engine.planning.policy import Policy
from jobs.repair.engine.staging.loading import file_loader
from jobs.repair.engine.staging.staged import Staged
from jobs.repair.engine.tables.catalog import filenodes_of
from pgbr.postgres.client.connection.session import Session
from pgbr.util.text import format_names

NOT_SEARCHED = "Deleted rows of {} that were inserted again under new keys are doubled."


def with_evidence(session: Session, chosen: Chosen, changes: Changes, policy: Policy) -> Changes:
    """Return the changes with further risks and notes, and record the findings in the staged tables."""
    changes = replace(
        changes, notes=list(changes.notes), risks=list(changes.risks), unchecked=list(changes.unchecked)
    )
    changes = replace(changes, warnings=[*changes.warnings, *chosen.warnings])
    changes.risks.extend(chosen.risks)
    add_copies(session, chosen.tables, chosen.links, changes, policy)
    miscounted, unchecked = stale_counts.find(session, chosen.tables, chosen.links)
    changes.risks.extend(miscounted)
    changes.unchecked.extend(unchecked)
    unlogged.add_findings(session, changes, policy.first_xid)
    unsearched = []
    for staged in chosen.tables:
        if not policy.allow_duplicates:
            is_searched = find_elsewhere(session, staged)
            if not (reinserted.find(session, staged, changes.xids, policy.first_xid) and is_searched):
                unsearched.append(staged.live.name)
        if last_copies.applies_to(staged):
            last_copies.load(session, staged, file_loader(session, changes))
    if unsearched:
        changes.unchecked.append(NOT_SEARCHED.format(format_names(unsearched)))
    if changes.xids:
        _follow_inserted_rows(session, chosen.tables, policy)
        if not policy.trust_keys:
            renamed_parents.find(session, chosen.tables, policy)
    return changes


def _follow_inserted_rows(session: Session, tables: Sequence[Staged], policy: Policy) -> None:
    """Read the later WAL if the live rows do not show what became of the inserted ones."""
    unclear = [one for one in tables if last_copies.applies_to(one) or edited_keys.may_miss(session, one)]
    if not unclear:
        return
    later = policy.read_later(filenodes_of(session, [staged.live.table.oid for staged in unclear]), ())
    for staged in unclear:
        if staged.live.key:
            staged.later = later
        else:
            last_copies.add(session, staged, later.updated | later.deleted)
