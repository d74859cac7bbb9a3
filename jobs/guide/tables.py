"""Proposals that bring back rows or tables, and leave the rest of the database as it is."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import groupby

from jobs.alarms.incidents import Incident, refilling_transaction, without_migrations
from jobs.alarms.routine import ONE_ACCIDENT
from jobs.catalog.backup_queries import taken_at
from jobs.guide.counts import Loss
from jobs.guide.evidence import Evidence, is_plain
from jobs.guide.going_back import find_reset, lost_tables, remaining_parts, starts_alone, whole_database
from jobs.guide.proposal import Proposal, Situation, clock, situation_of
from jobs.guide.steps import Steps, read_steps
from jobs.models import BackupJob
from jobs.models.pitr import PointKind
from jobs.pitr.points.recovery_points import tables_at
from jobs.pitr.transactions.summary import Transaction, TransactionId
from jobs.pitr.wal.large_transactions import LARGE_ROWS
from jobs.repair.checks.same_transaction import row_changes_of
from jobs.repair.orders.source import NOW
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.patterns import name_pattern
from pgbr.util.text import format_names, join_first, pluralize

MAX_EACH = 4  # incidents, and backups
INSERTS = "Insert the missing rows into the live tables, which need a key. Later writes are kept."
REUSED_KEYS = "An old row whose key a new row has taken is a conflict, which the preview shows."
COMPARES = "The preview lists the changes, and you select those to revert."
INTENDED_CHANGES = "Intended changes in the period, if they are of a kind that you select."
UNTIL_PREVIEW = "Not known until the preview has run."
IF_REFUSED = "If that transaction cannot be reverted"
REVERTS_DROP = (
    "Revert this transaction in the live database. What it dropped comes back, and so do the rows that it "
    "changed. Later writes are kept."
)
WAYS = {"repair": "Repair the rows", "recovery": "Recover the tables"}
BY_HAND = "as a new database, from which you copy the data yourself."
SEARCH = Proposal(
    "search",
    "Find the transaction",
    "Enter the table and the kind of change, then revert the mistake. A search also finds changes of under "
    f"{LARGE_ROWS} rows, which are rarely proposed here.",
    f"{UNTIL_PREVIEW} It shows the rows that conflict with later writes.",
)


def for_tables(evidence: Evidence, situation: Situation, selected: str) -> Iterator[Proposal]:
    """Yield the proposals for `Situation.ROWS` or `Situation.TABLE`, the best first."""
    fitting = [each for each in evidence.recoverable(selected, joined=True) if _fits(each, situation)]
    incidents = fitting[:MAX_EACH]
    likely = [each for each in incidents if each.is_open or each.has_id(selected)]
    for each in likely:
        if each is likely[0]:
            is_one_of_several = len(likely) > 1 and not each.has_id(selected)
            for proposal in _with_distinct_titles(_for_incident(evidence, each, situation)):
                yield replace(proposal, is_one_of_several=is_one_of_several, incident=each.id)
        else:
            yield next(_for_incident(evidence, each, situation))
    if evidence.is_streamed and situation == Situation.ROWS:
        yield SEARCH
    others = incidents[len(likely) :]
    # A routine change in the WAL is still a better source for its tables than a backup.
    before_backups = _routine_with_losses(evidence, others)
    for each in before_backups:
        yield replace(next(_for_incident(evidence, each, situation)), is_guess=True)
    yield from _from_backups(evidence, situation)
    for each in others:
        if each not in before_backups:
            yield replace(next(_for_incident(evidence, each, situation)), is_guess=True)
    if evidence.server and not likely:
        yield _at_any_time(situation)


def _with_distinct_titles(proposals: Iterator[Proposal]) -> Iterator[Proposal]:
    seen = set()
    for proposal in proposals:
        if proposal.title in seen:
            way = "Revert" if proposal.transaction else WAYS[proposal.job]
            yield replace(proposal, title=f"{way}: {proposal.title}")
        else:
            yield proposal
        seen.add(proposal.title)


def _fits(incident: Incident, situation: Situation) -> bool:
    if len(incident.members) > 1:
        return any(_fits(member, situation) for member in incident.members)
    fits_both = incident.point.kind == PointKind.TRUNCATE or incident.row_changes is not None
    return fits_both or situation_of(incident) == situation


def _routine_with_losses(evidence: Evidence, incidents: list[Incident]) -> list[Incident]:
    """Return the routine incidents that changed a table which has lost rows since a backup."""
    lost = {each.table for each in evidence.losses}
    found: list[Incident] = []
    for incident in incidents:
        tables = incident.tables + (incident.row_changes.tables if incident.row_changes else [])
        names = {f"{schema}.{table}" for schema, table in tables}
        if incident.is_routine and names & lost:
            found.append(incident)
    return found


def _at_any_time(situation: Situation) -> Proposal:
    title = "Enter a time before the mistake"
    if situation == Situation.ROWS:
        method = f"Compare the tables at that time and at one after the mistake. {COMPARES}"
        return Proposal(
            "repair", title, method, f"{INTENDED_CHANGES} Edits after its end are kept.", period_end=NOW
        )
    loss = "What was written to those tables after that time."
    return Proposal("recovery", title, "Recover the tables that you name.", loss, mode="existing")


def _for_incident(evidence: Evidence, incident: Incident, situation: Situation) -> Iterator[Proposal]:
    """Yield at least one way to take back an incident, or a part of it, the best first."""
    if len(incident.members) == 1 and not incident.may_reuse_keys:
        yield from _for_member(evidence, incident, situation)
        if incident.changes_tables:
            yield whole_database(evidence, read_steps(evidence, incident))
        return
    steps = read_steps(evidence, incident)
    proposals = list(_for_burst(evidence, incident, steps, situation))
    if revert := _revert_of_drop(evidence, incident, steps):
        # Only the revert takes back the rest of the transaction in the same job.
        is_needed = incident.row_changes or (steps.changes_rows and not steps.takes_back_record)
        proposals.insert(0 if is_needed else len(proposals), revert)
    # A revert of a transaction that emptied and refilled a table removes the rows that took the keys.
    may_be_reset = not (incident.is_settled or proposals[0].transaction)
    if may_be_reset and (reset := find_reset(evidence, incident, steps)):
        proposals = [each for each in proposals if each.job != "recovery"]
        proposals.insert(0 if reset.loses_less else 1, reset.proposal)
    yield from proposals
    if not any(each.mode == "replace" for each in proposals):
        yield whole_database(evidence, steps)


def _revert_of_drop(evidence: Evidence, incident: Incident, steps: Steps) -> Proposal | None:
    """Return the revert of a transaction that dropped tables, if it is all that happened to them."""
    point = incident.point
    if not (point.kind == PointKind.DROP_TABLE and point.xid and starts_alone(incident, steps)):
        return None
    if not incident.row_changes and any(".".join(table) in (evidence.live or ()) for table in steps.lost):
        return None  # New rows may have taken their keys, which the other proposals weigh.
    warnings = [*_incident_warnings(evidence, incident), *steps.warnings]
    repair = Proposal("repair", str(incident), "", "", incident.just_before, warnings, may_reuse_keys=True)
    revert = _revert(TransactionId(point.timeline, point.stop_lsn, point.xid), repair)
    return replace(revert, method=REVERTS_DROP)


def _for_burst(
    evidence: Evidence, incident: Incident, steps: Steps, situation: Situation
) -> Iterator[Proposal]:
    all_exist = all(".".join(table) in (evidence.live or ()) for table in steps.lost)
    if starts_alone(incident, steps) and (all_exist or not steps.migrations):
        for proposal in _for_member(evidence, incident, situation):
            yield replace(proposal, warnings=[*proposal.warnings, *steps.warnings])
        return
    if steps.lost:
        recovery = lost_tables(incident, steps)
        warnings = [*_incident_warnings(evidence, incident), *recovery.warnings]
        recovery = replace(recovery, warnings=warnings, may_reuse_keys=True)
        if all_exist:
            loss = f"Rows that were added during the burst, and that it then removed. {REUSED_KEYS}"
            yield _of_tables(replace(recovery, job="repair", mode="", method=INSERTS, loss=loss), steps.lost)
        yield recovery
    for part in remaining_parts(incident, steps)[:MAX_EACH]:
        yield replace(next(_for_member(evidence, part, situation)), is_part=bool(steps.lost))


def _for_member(evidence: Evidence, incident: Incident, situation: Situation) -> Iterator[Proposal]:
    """Yield the ways to take back one transaction."""
    rows, point = incident.row_changes, incident.point
    if rows is None or rows.transaction is None:
        proposals = list(_from_wal(evidence, incident))
        refill = refilling_transaction(incident)
        if refill and proposals[0].job == "repair":  # Only a revert also removes the rows that it wrote.
            yield replace(_revert(refill.id, proposals[0]), warnings=_incident_warnings(evidence, incident))
        elif point.kind == PointKind.TRUNCATE and point.xid and proposals[0].job == "repair":
            revert = _revert(TransactionId(point.timeline, point.stop_lsn, point.xid), proposals[0])
            proposals.insert(1, replace(revert, warnings=_incident_warnings(evidence, incident)))
        yield from proposals
        return
    statements, changes = incident.statements, rows.transaction.summary
    of_tables = [_as_part(each, statements, changes) for each in _from_wal(evidence, incident)]
    revert = next(_from_wal(evidence, rows))
    if revert.transaction:  # Reverting the transaction also brings back the rows that it truncated.
        yield from (replace(revert, title=str(incident), may_reuse_keys=True), *of_tables)
        return
    of_rows = [_as_part(each, str(rows), statements) for each in _from_wal(evidence, rows)]
    yield from of_rows + of_tables if situation == Situation.ROWS else of_tables + of_rows


def _as_part(proposal: Proposal, title: str, rest: str) -> Proposal:
    warning = f"The same transaction also did this: {rest}. Afterwards, click Restore again to take it back."
    return replace(proposal, title=title, warnings=[warning, *proposal.warnings])


def _from_wal(evidence: Evidence, incident: Incident) -> Iterator[Proposal]:
    """Yield at least one way to take back an incident without its `row_changes`, the best first."""
    warnings = _incident_warnings(evidence, incident)
    tables = incident.tables if incident.transaction else tables_at(incident.point)
    repair = Proposal(
        "repair",
        str(incident),
        INSERTS,
        f"{UNTIL_PREVIEW} {REUSED_KEYS}",
        incident.just_before,
        warnings,
        time=incident.just_before.isoformat(),
        tables=[name_pattern(*each) for each in tables],
        may_reuse_keys=incident.may_reuse_keys,
    )
    if incident.transaction:
        yield from _for_transaction(incident, incident.transaction, repair)
        return
    recovery = replace(repair, job="recovery", point=incident.point, time="", mode="existing")
    if not tables:
        method = f"pgbr never saw the table's name. Recover the database {BY_HAND}"
        yield replace(recovery, method=method, loss="Any rows that you do not copy.", mode="new")
        return
    exist = [".".join(each) in (evidence.live or ()) for each in tables]
    if all(exist):
        yield _of_tables(repair, tables)
    loss = "Writes that failed while the tables were missing. They come back as they were before the drop."
    if any(exist) or evidence.live is None:
        loss = f"Any rows that were written to these tables after {clock(incident.just_before)}."
    method = "Recover the tables as they were just before this statement. Other tables are not changed."
    yield replace(recovery, method=method, loss=loss)


def _incident_warnings(evidence: Evidence, incident: Incident) -> list[str]:
    warnings: list[str] = []
    if incident.is_routine:
        warnings.append("This change is routine, so it may be intended.")
    if incident.restored_at:
        warnings.append(f"A job already brought back this data at {clock(incident.restored_at)}.")
    near = [each for each in evidence.incidents if abs(each.time - incident.time) <= ONE_ACCIDENT]
    own = {member.position for member in incident.members}
    others = [each for each in near if each.is_open and each.position not in own]
    if others:
        earliest = others[-1]
        warnings.append(
            f"This does not take back {pluralize(len(others), 'other change')} of about the same time, "
            f"from {clock(earliest.time)}: {earliest}. Return here afterwards, or use an earlier time."
        )
    return warnings


def _of_tables(repair: Proposal, tables: list[RelationKey]) -> Proposal:
    """Return the repair of these tables without the records of migrations, which a warning names."""
    wanted, warnings = without_migrations(tables), list(repair.warnings)
    left_out = [".".join(each) for each in tables if each not in wanted]
    if left_out:
        warnings.append(
            f"The record of migrations in {format_names(left_out)} is left out. Repair it too only if it no "
            "longer lists the migrations that have run."
        )
    return replace(repair, tables=[name_pattern(*each) for each in wanted], warnings=warnings)


def _revert(transaction: TransactionId, repair: Proposal) -> Proposal:
    method = "Revert this transaction's rows in the live database. Later writes and definitions are kept."
    return replace(repair, method=method, loss=SEARCH.loss, transaction=str(transaction), time="", tables=())


def _for_columns(transaction: Transaction, repair: Proposal) -> Iterator[Proposal]:
    by_table = groupby(transaction.dropped_columns, lambda each: name_pattern(each.schema, each.table))
    for table, columns in by_table:
        names = [each.column for each in columns]
        method = f"Bring back the dropped columns of {table}, with their old values."
        if not all(names):
            method += " pgbr never saw their names, so enter them under Columns."
        loss = "Newer rows get NULL. If a column was added again, only its empty values are filled."
        yield replace(repair, method=method, loss=loss, tables=[table], columns=names)


def _of_one_commit(period: Proposal, transaction: Transaction) -> Proposal:
    method = f"Compare the tables just before and after this transaction. {COMPARES}"
    return replace(period, method=method, loss=SEARCH.loss, period_end=transaction.time)


def _for_transaction(incident: Incident, transaction: Transaction, repair: Proposal) -> Iterator[Proposal]:
    if transaction.dropped_columns:
        if not incident.drops_table:
            yield replace(_revert(transaction.id, repair), method=REVERTS_DROP)
            repair = replace(repair, title=IF_REFUSED)
        rest = row_changes_of(transaction)
        if rest is None:
            yield from _for_columns(transaction, repair)
            return
        for proposal in _for_columns(transaction, repair):
            yield _as_part(proposal, proposal.title, rest.summary)
        period = _of_tables(repair, [(each.schema, each.table) for each in rest.tables])
        period = replace(period, title=f"The same transaction {rest.summary}", is_part=True)
        yield _of_one_commit(period, transaction)
        return
    period = _of_tables(repair, incident.tables)
    if incident.drops_table:  # A revert would include that table, so only the others are compared.
        yield _of_one_commit(period, transaction)
        return
    yield _revert(transaction.id, repair)
    yield replace(
        period,
        title=IF_REFUSED,
        method=f"Compare the tables just before its commit with a later state. {COMPARES}",
        loss=f"{INTENDED_CHANGES} To keep later edits, end the period a second after "
        f"{clock(transaction.time)}. A column or table that is gone does not come back this way.",
        period_end=NOW,
    )


def _from_backups(evidence: Evidence, situation: Situation) -> Iterator[Proposal]:
    """Yield the proposals for likely accidents, then the guesses, then one for tables that the user names."""
    is_rows = situation == Situation.ROWS
    if is_rows:
        losses = [each for each in evidence.losses if each.left is not None]
    else:
        losses = [each for each in evidence.losses if each.is_drastic]
    likely = [each for each in losses if each.is_likely_accident]
    unlikely = [each for each in losses if not each.is_likely_accident]
    found = list(_for_losses(evidence, likely, is_rows=is_rows))
    found += [replace(each, is_guess=True) for each in _for_losses(evidence, unlikely, is_rows=is_rows)]
    yield from found[:MAX_EACH]
    if evidence.tables and evidence.archives:
        return  # The page asks for the tables and the backup.
    default = _default_backup(evidence)
    if default and all(each.backup != default for each in likely):
        yield _as_period(_from_backup(evidence, default, [], repairs=is_rows), None)


def _for_losses(evidence: Evidence, losses: list[Loss], *, is_rows: bool) -> Iterator[Proposal]:
    for backup, group in groupby(losses, lambda each: each.backup):
        found = list(group)
        missing = [each for each in found if each.left is None]
        shrunk = [each for each in found if each.left is not None]
        if missing:
            yield _from_backup(evidence, backup, missing, repairs=False)
        if shrunk:
            repair = _from_backup(evidence, backup, shrunk, repairs=True)
            if is_rows:
                yield _as_period(repair, _next_backup(evidence, shrunk))
            else:
                yield repair
                yield _from_backup(evidence, backup, shrunk, repairs=False)


def _default_backup(evidence: Evidence) -> BackupJob | None:
    """Return the newest full backup, otherwise the newest backup, if there is one."""
    for backup in evidence.backups:
        if backup.scope.is_full:
            return backup
    return evidence.backups[0] if evidence.backups else None


def _next_backup(evidence: Evidence, losses: list[Loss]) -> BackupJob | None:
    """Return the complete backup in which all these losses were first seen, if there is one."""
    for backup in evidence.archives:
        if backup.scope.is_complete and all(each.seen_at == taken_at(backup) for each in losses):
            return backup
    return None


def _as_period(proposal: Proposal, later: BackupJob | None) -> Proposal:
    """Return a repair from a backup as a period that ends with `later`, or with the live database."""
    if proposal.job != "repair" or proposal.until is None:
        return proposal
    loss = f"Deleted rows that were added after {clock(proposal.until)}. {INTENDED_CHANGES}"
    if later is None:
        method = f"Compare this backup with the live tables. {COMPARES}"
        return replace(proposal, method=method, loss=loss, period_end=NOW)
    method = f"Compare this backup with the next one, and keep the edits made after that. {COMPARES}"
    return replace(proposal, method=method, loss=loss, period_end=str(later.pk))


def _from_backup(evidence: Evidence, backup: BackupJob, losses: list[Loss], *, repairs: bool) -> Proposal:
    """Return the repair or restore of the tables in `losses`. Without any, the user names the tables."""
    until, warnings = taken_at(backup), evidence.backup_warnings(backup)
    if not losses:
        warnings.append(
            "pgbr found no large loss since this backup, so it may already contain the mistake. If so, "
            "select an older one. Row counts miss changed values, and deletes that new rows have made up for."
        )
    elif backup != evidence.backups[0]:
        warnings.append(
            f"This is not the newest backup. The data was already gone at {clock(losses[0].seen_at)}."
        )
    tables = [each.table.partition(".")[::2] for each in losses]
    restore = Proposal(
        "restore",
        join_first(list(map(str, losses)), 3, "; ") or "Select the tables yourself",
        "Restore the tables into the live database. Other tables are not changed.",
        f"Everything that was written to these tables after {clock(until)}.",
        until,
        warnings,
        backup=backup,
        mode="existing",
        tables=[name_pattern(*each) for each in tables],
        may_reuse_keys=any(each.is_drastic for each in losses),
    )
    if is_plain(backup):
        method = f"Tables cannot be selected from plain SQL. Restore the backup {BY_HAND}"
        return replace(restore, method=method, mode="new", tables=())
    if not repairs:
        return restore
    loss = (
        f"Deleted rows that were added after {clock(until)}, and later changes to the rows or columns that "
        f"come back. Rows that were deleted on purpose come back too. {REUSED_KEYS}"
    )
    method = f"{INSERTS} For changed values, name their columns."
    return _of_tables(replace(restore, job="repair", method=method, loss=loss), tables)
