"""Proposals that recover to before a burst, and the choice between that and a repair after a reset.

A reset empties tables and restarts their sequences. Once new rows have taken the old keys, a repair can bring
back neither the old rows with those keys nor their children, which may be nearly everything.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, replace

from django.contrib.auth.models import User
from django.utils import timezone

from jobs.alarms.incidents import Incident
from jobs.connections.conninfo import conninfo_for
from jobs.databases.registration import interactive_session
from jobs.errors import ServiceError
from jobs.guide.counts import read_live_counts
from jobs.guide.evidence import Evidence
from jobs.guide.proposal import REPLACES, Proposal, clock
from jobs.guide.steps import WAL_ERRORS, Steps, commits_between, read_steps
from jobs.models import Database
from jobs.models.pitr import PointKind
from jobs.pitr.transactions.naming import Namer
from jobs.repair.engine.staging.staged import has_rows
from jobs.repair.engine.tables import catalog
from jobs.repair.engine.tables.key_columns import numbered_key
from jobs.repair.engine.tables.links import read_links
from jobs.target.tables import queries
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.undo_names import is_undo_table
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.util.text import join_first, join_names, pluralize

# ruff: noqa: S608  names are quoted, and no statement contains a value

MAX_NAMES = 4
AFTERWARDS = (
    "Sequences are advanced. Afterwards, you can bring back the later rows whose keys are free, and download "
    "the others."
)


def whole_database(evidence: Evidence, steps: Steps) -> Proposal:
    until = steps.just_before
    return Proposal(
        "recovery",
        f"The whole database as it was before {clock(until)}",
        REPLACES,
        f"Everything that was written after {clock(until)}, in all tables.{evidence.unlogged_loss(until)}",
        until,
        steps.warnings,
        time=until.isoformat(),
        mode="replace",
        steps=steps.steps,
    )


def remaining_parts(incident: Incident, steps: Steps) -> list[Incident]:
    """Return the parts of a burst that a recovery of its lost tables does not take back."""
    return [part for part in incident.parts if not steps.lost or set(part.tables) - set(steps.lost)]


def lost_tables(incident: Incident, steps: Steps) -> Proposal:
    tables = list(steps.lost)
    title = str(incident)
    warnings = list(steps.warnings)
    staying = steps.altered | steps.migrations.difference(tables)
    for part in remaining_parts(incident, steps):
        if part.transaction:
            title = incident.statements
            staying.difference_update(part.tables)
            warnings.append(
                f"The same burst also {part.transaction.summary}. Afterwards, click Restore again to take "
                "that back."
            )
    if steps.takes_back_record:
        tables += sorted(staying)
    elif staying:
        warnings.append(
            f"The same burst changed {_names(staying)}. Those changes stay. You can revert changed rows "
            "afterwards, but only a recovery of the whole database takes back other definitions."
        )
    until = steps.tables_time
    return Proposal(
        "recovery",
        title,
        f"Recover {_names(tables)} to before their first change. Other tables keep their present rows.",
        f"Any rows that were written to these tables after {clock(until)}.",
        until,
        warnings,
        time=until.isoformat(),
        mode="existing",
        tables=[name_pattern(*table) for table in tables],
        steps=steps.steps,
    )


def recovery_before(database: Database, point_id: str, *, by: User) -> Proposal | None:
    """Return the recovery of all tables that a recovery point's burst has lost, unless they are back."""
    evidence = Evidence(database, by)
    for incident in evidence.recoverable(point_id, joined=True):
        if incident.has_id(point_id) and not incident.restored_at:
            with suppress(*WAL_ERRORS):
                evidence.live = read_live_counts(database, count=False)
            steps = read_steps(evidence, incident)
            return lost_tables(incident, steps) if steps.lost else None
    return None


@dataclass(frozen=True)
class Reset:
    """The recovery to before a reset whose keys were taken again, and if it `loses_less` than a repair."""

    proposal: Proposal
    loses_less: bool


def find_reset(evidence: Evidence, incident: Incident, steps: Steps) -> Reset | None:
    # A partitioned table has no count. One that was empty has lost no keys.
    filled = {(one.schema_name, one.table_name): one.rows or 0 for one in incident.points if one.rows != 0}
    if not any(".".join(table) in (evidence.live or ()) for table in filled):
        return None
    try:
        with interactive_session(conninfo_for(evidence.database)) as session, read_only_transaction(session):
            live = queries.find_tables(session, filled)
            reused = [table for table in live if _has_old_key(session, table, filled[table.key])]
            if not reused:
                return None
            is_whole = _recreates_database(evidence, incident) or _is_referred_to(session, reused, steps.lost)
    except WAL_ERRORS as error:
        evidence.notes.append(f"pgbr could not check whether new rows have taken old keys. {error}")
        return None
    proposal = whole_database(evidence, steps) if is_whole else lost_tables(incident, steps)
    if not is_whole and len(steps.lost) == len(proposal.tables) and starts_alone(incident, steps):
        proposal = replace(proposal, point=incident.point, time="")
    reason = f"New rows have taken old keys of {_names([table.key for table in reused])}."
    method = f"{reason} {proposal.method} {AFTERWARDS}"
    proposal = replace(proposal, title=f"Go back to before: {incident}", method=method, may_reuse_keys=True)
    return _weighed(evidence, incident, steps, proposal)


def _recreates_database(evidence: Evidence, incident: Incident) -> bool:
    """Return whether most live tables were dropped and created again, perhaps with other definitions.

    A recovery of tables keeps their present definitions, and only its replay shows whether the rows fit.
    """
    dropped = {point.object_name for point in incident.points if point.kind == PointKind.DROP_TABLE}
    live = evidence.live or {}
    return 2 * len(dropped.intersection(live)) > len(live)


def _weighed(evidence: Evidence, incident: Incident, steps: Steps, proposal: Proposal) -> Reset:
    """Compare the writes that a recovery loses with the rows that it brings back."""
    is_whole = proposal.mode == "replace"
    try:
        written = _written_since(evidence, incident, steps, is_whole=is_whole)
    except WAL_ERRORS as error:
        loss = f"{proposal.loss} pgbr could not count them. {error}"
        return Reset(replace(proposal, loss=loss), loses_less=False)
    lost = sum(point.rows or 0 for point in incident.points)
    tables = join_first([f"{rows:,} in {name}" for name, rows in written.most_common()], 10)
    loss = f"{proposal.loss} So far, that is {pluralize(written.total(), 'written row')}: {tables}."
    if lost:
        loss += f" About {pluralize(lost, 'lost row')} would come back."
    is_counted = not (is_whole and evidence.unlogged_loss(steps.just_before))
    return Reset(replace(proposal, loss=loss), is_counted and written.total() < lost)


def starts_alone(incident: Incident, steps: Steps) -> bool:
    """Return whether one recovery point stands for the time and for all tables."""
    return len(incident.members) == 1 and steps.tables_time == incident.just_before


def _has_old_key(session: Session, table: queries.Table, lost_rows: int) -> bool:
    """Return whether a row has one of the first numbers of the key's sequence, which must have started again.

    Only half of the `lost_rows` count, because the estimate can be too high.
    """
    live = catalog.describe(session, table)
    key = numbered_key(session, live)
    if key is None:
        return False
    start = f"SELECT seqstart FROM pg_sequence WHERE seqrelid = {key.oid}"
    first_numbers = f"BETWEEN ({start}) AND ({start}) + {max(lost_rows // 2 - 1, 0)}"
    return has_rows(session, f"{live.source} l WHERE {key.number('l')} {first_numbers}")


def _is_referred_to(session: Session, reused: list[queries.Table], lost: list[RelationKey]) -> bool:
    """Return whether a row outside the `lost` tables refers to one of the `reused` tables' present rows."""
    parents = {table.oid: table for table in reused}
    recovered = {table.oid for table in queries.find_tables(session, lost)}
    for child, parent in read_links(session).references:
        if parent.table not in parents or child.table in recovered:
            continue
        (table,) = queries.tables_by_oid(session, [child.table])
        if is_undo_table(*table.key):
            continue
        children = catalog.describe(session, table).source
        rows = catalog.describe(session, parents[parent.table]).source
        refers = f"{catalog.as_text('c', child.columns)} = {catalog.as_text('p', parent.columns)}"
        if has_rows(session, f"{children} c JOIN {rows} p ON {refers}"):
            return True
    return False


def _written_since(evidence: Evidence, incident: Incident, steps: Steps, *, is_whole: bool) -> Counter[str]:
    """Count by table the writes that going back would lose. Raise `WAL_ERRORS`."""
    point = incident.point
    run = evidence.chains[-1].run
    if not evidence.is_caught_up or run.timeline != point.timeline or point.stop_lsn < run.start_lsn:
        raise ServiceError("The stored WAL does not lead from then until now.")
    namer = Namer(point.server, point.database_oid)
    written = Counter[str]()
    for commit in commits_between(evidence, incident, steps.just_before, run.until or timezone.now(), None):
        for table in namer.describe(point.timeline, commit).tables:
            if is_whole or (table.schema, table.table) in steps.lost:
                written[table.name] += table.rows
    return written


def _names(tables: Collection[RelationKey]) -> str:
    return join_names(sorted(".".join(table) for table in tables), MAX_NAMES)
