"""Validate, check and enqueue repairs and their previews."""

from __future__ import annotations

import shlex
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from uuid import UUID

import psycopg
from django.contrib.auth.models import User
from django.db import transaction

from jobs.access.audit import record_action
from jobs.access.secrets import encrypt
from jobs.catalog.encryption import require_key
from jobs.connections.conninfo import conninfo_for
from jobs.connections.metadata_database import QueryRunner, is_own_database, run_directly
from jobs.databases.admission_rules import target_need
from jobs.databases.memberships import grant_advice, inherits_privileges, joinable_owners
from jobs.errors import ServiceError
from jobs.kinds import PITR_KEY
from jobs.models import PitrServer, RestoreJob
from jobs.models.base import Queue
from jobs.pitr.points.scrubs import refreshes_of
from jobs.pitr.recovery.check import FUTURE_DUMP
from jobs.pitr.recovery.enqueue import plan_when_stored, require_keys
from jobs.pitr.transactions.summary import TransactionId
from jobs.pitr.windows import RecoveryPlan, plan_commit
from jobs.queue.admission import need_columns
from jobs.queue.enqueue import enqueue
from jobs.repair.checks import rules
from jobs.repair.checks.permissions import require_rights
from jobs.repair.checks.selection_check import check_selection, check_spelling, refuse_dropped_columns
from jobs.repair.engine.repeats import refuse_repeat
from jobs.repair.orders.order import RepairOrder, recorded_order
from jobs.repair.orders.source import OldState, Period, Source, Transactions
from jobs.repair.previews import stored
from jobs.repair.sources.from_transaction.target import require_streamed_target
from jobs.restore.check import CheckResult, add_queue_warning, open_sessions
from jobs.restore.enqueue import backup_payload, require_same_owner
from jobs.restore.preflight.run import blocking_findings, is_blocked
from jobs.restore.preflight.target_state import check_server
from jobs.restore.scrubbed_target import DataSource, check_scrubbed_target
from jobs.runtime.acceptance import accepted_risks, require_checks
from jobs.runtime.errors import masked_reason
from jobs.runtime.finding import Finding
from jobs.runtime.request_limits import CONNECT_SECONDS, interactive_call, work_directory
from jobs.target.protection import protection_reason
from jobs.target.tables import queries
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session, read_only_transaction
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.dumpfiles.patterns import NamePattern
from pgbr.postgres.introspect.target import TargetFacts, inspect_target
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.storage.base import StopCheck

PAYLOAD_COLUMNS = ("database_name", "target_name", "mode", "flags", "source_name")

ADD_AGAIN = "Add this database again under another name with the owner's URL, and pass that name to `--into`."
# The owners that have the privileges of all the others.
SUFFICIENT = """
SELECT one::text FROM unnest(%(owners)s::name[]) AS one, unnest(%(owners)s::name[]) AS other
GROUP BY one HAVING bool_and(pg_has_role(one, other, 'USAGE')) ORDER BY 1
"""


def enqueue_repair(order: RepairOrder, *, by: User) -> UUID:
    """Enqueue a repair or a preview, create its history row and return the job's id.

    A job that uses point-in-time recovery belongs to a superuser: the target's owner, or else `by`. Raises
    `InvalidFlags` or `ServiceError`.
    """
    row, database, source = _validate(order, by), order.database, order.source
    row.user = by if source.server and not database.user.is_superuser else database.user
    row.flags = require_checks(row.flags, order.mode)
    payload = {name: getattr(row, name) for name in PAYLOAD_COLUMNS} | {"database_id": str(database.id)}
    conninfo = conninfo_for(database)
    accepted = accepted_risks(order.accept)
    payload |= accepted
    need = target_need(database.user_id, conninfo, order.target_name)
    needs = need_columns([] if order.replays_unlocked else [need])
    with transaction.atomic():
        if row.backup:
            payload |= backup_payload(row.backup, by)
        if isinstance(source, Period) and source.end.backup:
            payload["later_backup_id"] = backup_payload(source.end.backup, by)["backup_id"]
        payload |= {PITR_KEY: str(source.server.id)} if source.server else {}
        # The keys are erased when the job ends, whatever its final status (see `jobs.queue.sql`).
        job_id = enqueue(
            Queue.RESTORE,
            row.user_id,
            payload,
            kind=order.kind,
            sealed_key=encrypt("\n".join(order.keys)),
            **needs,
        )
        row.id = job_id
        row.save(force_insert=True)
        stored.put_filter(job_id, order)
        if order.origin:
            stored.put_origin(job_id, order.origin)
        action = "preview repair" if order.is_preview else "repair"
        record_action(
            by, action, source.server or database, job=str(job_id), target=order.target_name, **accepted
        )
    return job_id


def rerun_repair(row: RestoreJob, *, by: User) -> UUID:
    """Enqueue a repair or preview like an earlier one. Raises `ServiceError` if its source is gone."""
    order = recorded_order(row, stored.load_filter(row))
    return enqueue_repair(replace(order, preview_id=None) if order.is_preview else order, by=by)


def check_repair(order: RepairOrder, *, by: User) -> CheckResult:
    """Check a repair as far as possible without reading its rows, and change nothing.

    Raises `InvalidFlags`, `ServiceError`, `PgToolsError` or `StoreError`.
    """
    row = _validate(order, by)
    conninfo = conninfo_for(order.database).with_connect_timeout(CONNECT_SECONDS)
    with interactive_call(by, "The pre-flight check") as control, ExitStack() as stack:
        folder = stack.enter_context(work_directory("check"))
        session, inside = open_sessions(conninfo, order.target_name, folder, stack)
        try:
            facts, findings = check_target(order, conninfo, session, inside, folder, run_directly)
        except psycopg.Error as error:
            reason = masked_reason(error, conninfo.secrets)
            raise QueryFailed(
                f'Asking {conninfo.host_label} about "{order.target_name}" failed: {reason}'
            ) from None
        if inside is not None and not is_blocked(findings):
            try:
                findings += _check_tables(order, row, inside, facts, control.stopped, by)
            except ServiceError as error:
                if not blocking_findings(findings):
                    raise
                findings.append(Finding("stop", str(error)))  # The refusal must not hide the risk.
    if order.is_preview:  # It changes nothing, so no risk stops it.
        findings = [replace(finding, level="warn") if finding.risk else finding for finding in findings]
    result = CheckResult(findings, FUTURE_DUMP, facts, order.mode, conninfo.host_label)
    return result if order.is_preview else add_queue_warning(result, order.database, order.target_name)


def _check_tables(
    order: RepairOrder, row: RestoreJob, inside: Session, facts: TargetFacts, stop: StopCheck, by: User
) -> list[Finding]:
    tables: Sequence[RelationKey] = ()
    warnings: Sequence[Finding] = ()
    if isinstance(order.source, Transactions):
        tables = order.source.changed_tables
        refuse_dropped_columns(order.source)
    elif isinstance(order.source, OldState) and not stored.find_changes(row):
        tables, warnings = check_selection(inside, order, order.source, stop, by=by)
    return [*warnings, *check_spelling(inside, order, tables), *check_ownership(inside, facts, order, tables)]


def check_target(
    order: RepairOrder,
    conninfo: Conninfo,
    session: Session,
    inside: Session | None,
    folder: Path,
    read: QueryRunner,
) -> tuple[TargetFacts, list[Finding]]:
    """Return the facts about a repair's target and the findings about it. The worker repeats this."""
    name, source = order.target_name, order.source
    facts = inspect_target(session, inside, name)
    if inside is None:
        title = f'The database "{name}" on {conninfo.host_label} does not exist or refuses the connection'
        return facts, [Finding("stop", title, remedy="A repair needs the live database. Check its URL.")]
    protected = protection_reason(conninfo, name, facts.system_identifier, inside, folder, read) is not None
    findings = list(check_server(facts, "existing", protected=protected, own=is_own_database(inside, read)))
    identifier = facts.system_identifier
    for one in _data_sources(source):
        findings += check_scrubbed_target(conninfo, name, identifier, inside, folder, read, one)
    findings += _check_other_databases(order, identifier)
    if isinstance(source, Transactions) and not is_blocked(findings):
        try:
            for transaction_id in source.first_and_last:
                require_streamed_target(inside, source.server, transaction_id, source.database_oid, read)
        except ServiceError as error:
            remedy = ""
            if source.database_name != name:
                remedy = (
                    f'Its database is "{source.database_name}". Name it with `--into`, adding it if needed.'
                )
            findings.append(Finding("stop", str(error), remedy=remedy))
    return facts, findings


def _check_other_databases(order: RepairOrder, identifier: str) -> Iterator[Finding]:
    """Warn of a backup of another database. A clone has the target's system identifier and name."""
    for backup in order.source.backups:
        origin = DataSource.of_backup(backup)
        is_same_server = origin.system_identifier == identifier or origin.database_id == order.database.id
        if not (is_same_server and origin.name in ("", order.target_name)):
            yield Finding("warn", f'The backup is of another database, "{backup.database_name}"')


def _data_sources(source: Source) -> set[DataSource]:
    """Return the databases whose states a repair reads. Transactions are always the target's own."""
    found = {DataSource.of_backup(backup) for backup in source.backups}
    if source.server and source.states:
        found.add(DataSource(source.server.system_identifier, source.database_name))
    return found


def _validate(order: RepairOrder, by: User) -> RestoreJob:
    """Return the order's unsaved history row, after the checks that need no connection to the target."""
    require_rights(order, by)
    row = replace(order, flags=RestoreFlags.from_dict(order.flags).to_dict()).history_row()
    for backup in order.source.backups:
        require_same_owner(backup, order.database)
    rules.require_valid(order)
    if isinstance(order.source, Transactions):
        _refuse_scrub(order.source)
    refuse_repeat(row)
    stored.require_reliable_preview(order.preview_id)
    if stored.find_changes(row) is None:
        _require_readable(order.source, order.keys)
    return row


def _require_readable(source: Source, keys: Sequence[str]) -> None:
    """Raise `ServiceError` unless the source is stored, and can be decrypted."""
    for backup in source.backups:
        require_key(backup, keys)
    if isinstance(source, Transactions):
        for transaction_id in source.first_and_last:
            require_recoverable(source.server, transaction_id, keys)
    for state in source.states:
        if source.server and state.at:
            plan = plan_when_stored(source.server, at=None if state.point else state.at, point=state.point)
            require_keys(source.server, plan, keys)


def require_recoverable(
    server: PitrServer, transaction_id: TransactionId, keys: Sequence[str]
) -> RecoveryPlan:
    """Raise `ServiceError` if a transaction is in no recovery window, or a key is missing. No WAL is read."""
    found = plan_commit(server, transaction_id.timeline, transaction_id.commit_lsn)
    require_keys(server, found, keys)
    return found


def _refuse_scrub(source: Transactions) -> None:
    refreshes, at = refreshes_of(source.database_oid, source.database_name), source.first_commit_at
    if refresh := refreshes.filter(created_at__lte=at, private_until__gte=at).first():
        raise ServiceError(
            f"The transaction {source.ids[0]} belongs to the refresh {refresh.id}. Reverting it "
            f"would expose unscrubbed values. Take the refresh back with `{command('undo')}`."
        )


def check_ownership(
    session: Session, facts: TargetFacts, order: RepairOrder, keys: Iterable[RelationKey]
) -> list[Finding]:
    """Return a finding if the order's role cannot be set, or does not own the tables that it would change."""
    role = order.flags.get("role")
    can_switch = not role or role in facts.assumable
    changed = _changed_tables(order, keys)
    with read_only_transaction(session):
        if role and can_switch:
            session.execute("SELECT set_config('role', %s, true)", [role])
        tables = queries.with_partitions(session, queries.find_tables(session, changed))
        owners = session.execute(SUFFICIENT, {"owners": list({one.owner for one in tables})}).fetchall()
    other = next((one for one in tables if not one.owned), None)
    if not can_switch:
        title = f'The role "{facts.user}" cannot switch to the role "{role}"'
    elif other:
        title = (
            f'The table {qualified_name(other.key)} belongs to "{other.owner}", and a repair needs that '
            f'role, a member of it or a PostgreSQL superuser, which "{role or facts.user}" is not'
        )
    else:
        return []
    if not other:
        return [Finding("stop", title, remedy="Omit `--role`.")]
    for (owner,) in owners:
        if owner in facts.assumable:
            return [Finding("stop", title, remedy=f"Use `--role {shlex.quote(owner)}`.")]
    if role and _owns_all(session, changed):
        return [Finding("stop", title, remedy="Omit `--role`.")]
    missing = sorted({one.owner for one in tables if not one.owned})
    inherits = inherits_privileges(session)
    would_help = bool(owners) or inherits  # `--role` can name only one owner.
    grant = grant_advice(missing, facts.user)
    if grant and would_help and set(missing) <= set(joinable_owners(session)):
        omit = "omit `--role` and " if role and inherits else ""
        remedy = f"{ADD_AGAIN} If the owner cannot log in, {omit}grant a membership instead. {grant}"
        return [Finding("stop", title, remedy=remedy)]
    return [Finding("stop", title, remedy=ADD_AGAIN)]


def _owns_all(session: Session, keys: list[RelationKey]) -> bool:
    with read_only_transaction(session):
        tables = queries.with_partitions(session, queries.find_tables(session, keys))
    return all(table.owned for table in tables)


def _changed_tables(order: RepairOrder, keys: Iterable[RelationKey]) -> list[RelationKey]:
    """Return the tables among `keys` that the order selects, and does not keep as they are."""
    changed = [key for key in keys if not _matches_any(order.policy.keep_tables, key)]
    for selection in order.pending_selections:
        if selection.tables:
            changed = [key for key in changed if _matches_any(selection.tables, key)]
    return changed


def _matches_any(patterns: Sequence[str], key: RelationKey) -> bool:
    return any(NamePattern(text, 1).matches(*key) for text in patterns)
