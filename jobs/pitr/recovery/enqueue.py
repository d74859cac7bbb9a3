"""Validate, check and enqueue point-in-time recoveries."""

from __future__ import annotations

import shlex
import time
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from datetime import UTC, datetime, timedelta
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q

from jobs.access.audit import record_action
from jobs.access.secrets import encrypt
from jobs.catalog.encryption import require_key
from jobs.connections.conninfo import conninfo_for
from jobs.databases.admission_rules import target_need
from jobs.errors import ServiceError
from jobs.kinds import RECOVERY
from jobs.models import CatalogNames, Database, PitrServer, RecoveryPoint, RestoreJob
from jobs.models.base import Queue
from jobs.pitr.base_backup.lineage import lineage_of
from jobs.pitr.moved_databases import check_other_server
from jobs.pitr.recovery.check import check_target
from jobs.pitr.recovery.record import describe_request, recorded_target
from jobs.pitr.recovery.server_requirements import check_needs, needs_of
from jobs.pitr.servers import databases_on, default_targets, name_on_server, older_servers, require_superuser
from jobs.pitr.unsafe_incrementals import flaw_of
from jobs.pitr.wal import wal_files
from jobs.pitr.wal.upload_interval import extra_lag, request_upload
from jobs.pitr.windows import RecoveryPlan, plan_recovery, usable_bases
from jobs.queue.admission import need_columns
from jobs.queue.enqueue import enqueue
from jobs.restore.check import CheckResult, add_queue_warning
from jobs.restore.enqueue import refuse_protected, require_visible, validate_target
from jobs.restore.held import find_holder
from jobs.restore.preflight.run import sort_by_severity
from jobs.risks.found import FoundRisk
from jobs.runtime.acceptance import accepted_risks, require_checks
from jobs.runtime.finding import Finding
from jobs.runtime.request_limits import interactive_call
from jobs.target import names
from jobs.times import format_time
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.option_checks import mode_problems
from pgbr.util.text import format_names

# WAL is stored a few seconds after it is written, so a target this recent is waited for instead of refused.
RECENT = timedelta(minutes=1)
WAL_WAIT_SECONDS = 20.0
POLL_SECONDS = 0.25
CLOCK_SKEW = timedelta(seconds=5)


@dataclass(frozen=True)
class RecoveryOrder:
    """A request to recover a database of `server` to the time `at`, or to just before `point`.

    `source_database` is its name on the server at that moment, or "" for the point's database.
    `time_warnings` are those of `resolve_time`. The other fields are those of `RestoreOrder`.
    """

    server: PitrServer
    source_database: str
    at: datetime | None
    point: RecoveryPoint | None
    database: Database
    mode: str
    target_name: str
    flags: Mapping[str, Any] = field(default_factory=dict)
    keys: Sequence[str] = field(default=(), repr=False)
    time_warnings: Sequence[str] = ()
    accept: Sequence[str] = ()
    is_loaded: bool = False

    @property
    def source_name(self) -> str:
        """The name of the database to recover. It is "" for a point in a database that pgbr never saw."""
        named = self.source_database or str(self.flags.get("source_database") or "")
        return named or (self.point.database_name if self.point else "")

    @property
    def description(self) -> str:
        """The source database and time, such as "shop, 2025-03-01 14:30:05 UTC"."""
        name = self.source_name or self.server.name
        if self.point is not None:
            return f"{name}, just before {self.point} at {format_time(self.point.time)}"
        return f"{name}, {format_time(self.at)}" if self.at else name


def default_target_name(
    server: PitrServer, into: Database, source_database: str, point: RecoveryPoint | None
) -> str:
    """Return the database that a recovery writes to if the user names none: the one in the URL of `into`.

    Users name the server's own connection for its credentials, and a point's ID does not show its database.
    Raise `ServiceError` if that would overwrite one database with another that the user never named.
    """
    target = conninfo_for(into).dbname
    connected = PitrServer.objects.filter(Q(database=into) | Q(name=into.name))
    is_connection = any(server in (each, *older_servers(each)) for each in connected)
    if source_database or point is None or point.database_name == target or not is_connection:
        return target
    source = point.database_name
    where = f'the database "{source}"' if source else f"the database with OID {point.database_oid}"
    name = "under its own name" if source else "as a new database"
    raise ServiceError(
        f'The recovery point is in {where}, but the target is "{target}". Add '
        f'`--as {shlex.quote(source or "NAME")}` to recover it {name}. To write it to "{target}", add '
        f"`--as {shlex.quote(target)} --mode replace`, or `--mode existing` for some tables."
    )


def enqueue_recovery(order: RecoveryOrder, *, by: User) -> UUID:
    """Enqueue a recovery, create its history row and return the job's id.

    The job belongs to a superuser: the target's owner, or else `by`. For a very recent target, this waits up
    to `WAL_WAIT_SECONDS` for its WAL. Raises `InvalidFlags` or `ServiceError`.
    """
    require_superuser(by)
    validate_target(order.mode, order.target_name)
    flags, _ = _validate(order, by)
    conninfo = conninfo_for(order.database)
    refuse_protected(conninfo, order.target_name)
    owner = order.database.user if order.database.user.is_superuser else by
    columns = {
        "database_name": order.database.name,
        "target_name": order.target_name,
        "mode": order.mode,
        "flags": require_checks(flags.for_new_job(order.mode).to_dict(), order.mode),
        "source_name": order.description,
    }
    payload = columns | {"pitr_server_id": str(order.server.id), "database_id": str(order.database.id)}
    accepted = accepted_risks(order.accept)
    payload |= accepted
    needs = need_columns([target_need(order.database.user_id, conninfo, order.target_name)])
    recovery = describe_request(order.server, order.source_name, order.at, order.point)
    with transaction.atomic():
        # The keys are erased when the job ends, whatever its final status (see `jobs.queue.sql`).
        job_id = enqueue(
            Queue.RESTORE,
            owner.pk,
            payload,
            kind=RECOVERY,
            sealed_key=encrypt("\n".join(order.keys)),
            **needs,
        )
        RestoreJob.objects.create(
            id=job_id, kind=RECOVERY, user=owner, database=order.database, recovery=recovery, **columns
        )
        record_action(
            by,
            "restore",
            order.server,
            job=str(job_id),
            mode=order.mode,
            target=order.target_name,
            **accepted,
        )
    return job_id


def check_recovery(order: RecoveryOrder, *, by: User) -> CheckResult:
    """Check a recovery as far as possible without replaying it, and change nothing.

    If the mode is "", the default mode is checked. The worker runs a restore's full checks once it has the
    dump. Raises `InvalidFlags`, `ServiceError` or `PgToolsError`.
    """
    require_superuser(by)
    validate_target(order.mode or "new", order.target_name)
    flags, plan = _validate(order, by)
    conninfo = conninfo_for(order.database)
    name = order.target_name
    is_source = name == order.source_name and order.database in default_targets(order.server, name)
    with interactive_call(by, "The pre-flight check"), ExitStack() as stack:
        found = check_target(
            conninfo, name, order.mode, flags, order.server.major, stack, is_source=is_source
        )
    findings = [*_source_findings(order, plan, found), *found.findings]
    found = replace(found, findings=sort_by_severity(findings))
    return add_queue_warning(found, order.database, order.target_name)


def rerun_recovery(row: RestoreJob, *, by: User) -> UUID:
    """Enqueue a recovery like an earlier one. Raises `ServiceError` if its source or target is gone."""
    require_superuser(by)
    if row.database is None:
        raise ServiceError(f"The database {row.database_name!r} has been removed from pgbr.")
    server, source, at, point = recorded_target(row)
    order = RecoveryOrder(server, source, at, point, row.database, row.mode, row.target_name, row.flags)
    return enqueue_recovery(replace(order, is_loaded=find_holder(row) is not None), by=by)


def plan_when_stored(
    server: PitrServer, *, at: datetime | None = None, point: RecoveryPoint | None = None
) -> RecoveryPlan:
    """Call `plan_recovery`, first waiting for the WAL of a target that is too recent to be stored."""
    moment = point.time if point else at
    deadline = time.monotonic() + WAL_WAIT_SECONDS
    while True:
        try:
            return plan_recovery(server, at=at, point=point)
        except ServiceError:
            if time.monotonic() >= deadline or moment is None or not _is_on_its_way(server, moment):
                raise
        request_upload(server)
        time.sleep(POLL_SECONDS)


def require_keys(server: PitrServer, plan: RecoveryPlan, keys: Sequence[str]) -> None:
    """Raise `ServiceError` unless `keys` and the stored keys decrypt the base backups and the WAL."""
    for base in lineage_of(plan.base):
        require_key(base.backup, keys)
    available_keys = [*keys, *wal_files.private_keys_for(server)]
    recipients = wal_files.unreadable_recipients(plan.files, available_keys)
    if recipients:
        raise ServiceError(
            f"The WAL is encrypted to {' or '.join(recipients)}, and no available key decrypts it. Provide "
            "the private key with `--key-file`."
        )


def _is_on_its_way(server: PitrServer, moment: datetime) -> bool:
    age = datetime.now(UTC) - moment
    if not server.enabled or not -CLOCK_SKEW <= age <= RECENT + extra_lag(server):
        return False
    latest = usable_bases(server).last()
    return latest is not None and latest.consistent_at <= moment


def _validate(order: RecoveryOrder, by: User) -> tuple[RestoreFlags, RecoveryPlan]:
    require_visible(order.database, by)
    if (order.at is None) == (order.point is None):
        raise ServiceError("Select either a time or a recovery point.")
    if order.point is not None and order.point.server_id != order.server.pk:
        raise ServiceError(f"The recovery point is not on the server {order.server.name!r}.")
    flags = replace(RestoreFlags.from_dict(order.flags), source_database="")
    if order.mode and (problems := mode_problems(flags, order.mode)):
        raise InvalidFlags(problems)
    source = order.source_name
    if not source and order.point is None:
        raise ServiceError("Name the database to recover with `--source-database`.")
    if source and (not source.isprintable() or len(source.encode()) > names.MAX_NAME_BYTES):
        raise ServiceError(f"{source[:100]!r} is not the name of a PostgreSQL database.")
    plan = plan_when_stored(order.server, at=order.at, point=order.point)
    if not order.is_loaded:
        require_keys(order.server, plan, order.keys)
    return flags, plan


def _source_findings(order: RecoveryOrder, plan: RecoveryPlan, found: CheckResult) -> list[Finding]:
    started = format_time(plan.base.consistent_at.replace(microsecond=0))
    findings = [
        Finding(
            "ok",
            f"The recovery window covers {order.description}",
            f"The WAL is replayed in a temporary server, starting from the base backup of {started}.",
        )
    ]
    findings += [Finding("warn", warning.rstrip(".")) for warning in order.time_warnings]
    findings += _check_source_name(order)
    if flaw := flaw_of(plan.base):
        findings.append(Finding("warn", "The recovered rows may be wrong", flaw.warning))
    server, has_data = order.server, found.facts.exists and not found.facts.empty
    identifier = found.facts.system_identifier
    findings += check_other_server(server, order.database, order.target_name, identifier, has_data=has_data)
    findings += check_needs(needs_of(server), server.major, server.recovery_settings, server)
    if has_data and order.source_name != order.target_name:
        source = f'"{order.source_name}"' if order.source_name else "the recovery point's database"
        findings.append(
            Finding(
                "warn",
                f'The data comes from {source}, but is written to "{order.target_name}"',
                remedy="If this is not intended, correct `--into`, `--as` or `--source-database`.",
            )
        )
    return findings


def _check_source_name(order: RecoveryOrder) -> list[Finding]:
    """Stop for a name that is probably mistyped. It is not certain, because former names are not recorded."""
    server = order.server
    name = order.source_name
    known = set(CatalogNames.objects.filter(server=server).values_list("database_name", flat=True))
    if not name or not known or name in known:  # An imported server has no names.
        return []
    is_in_points = RecoveryPoint.objects.filter(server=server, database_name=name).exists()
    if is_in_points or name in map(name_on_server, databases_on(server)):
        return []
    others = format_names(sorted(known - {"template0", "template1"}))
    message = f'pgbr knows no database "{name}" on the server {server.name}, which has {others}.'
    return [Finding.of_risk(FoundRisk("unknown-source", message, [name]))]
