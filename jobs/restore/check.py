"""Run the pre-flight checks for a restore on request, before a job is enqueued.

Besides the checks that the worker repeats, this finds the default restore mode and the tables that would be
lost, warns about other jobs for the same target, and suggests a name for a new database.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass, field, replace
from datetime import datetime
from functools import cache, partial
from itertools import count
from pathlib import Path
from typing import Any

import psycopg
from django.contrib.auth.models import User
from django.db.models import Q

from jobs.access.roles import Role, require_role
from jobs.catalog import artifact
from jobs.catalog.artifact import BackupFile
from jobs.catalog.encryption import require_key
from jobs.connections.conninfo import conninfo_for, parse_connection
from jobs.errors import ServiceError
from jobs.models import BackupJob, Database, QueuedJob, Upload
from jobs.models.base import Queue
from jobs.models.queue import IN_QUEUE, QueueStatus
from jobs.restore.default_mode import (
    Comparison,
    default_mode,
    fits_existing,
    no_default_finding,
    restores_in_place,
    source_kind,
)
from jobs.restore.enqueue import RestoreOrder, require_dump, require_visible
from jobs.restore.inventories import backup_file_inventory, restored_part
from jobs.restore.later_rows_check import check_later_rows
from jobs.restore.ownership_check import OwnershipCheck
from jobs.restore.preflight.losses import Losses, loss_findings, predict_losses
from jobs.restore.preflight.run import blocking_findings, is_blocked, sort_by_severity
from jobs.restore.preflight.schemas import discount_schemas
from jobs.restore.preflight.superuser import check_script
from jobs.restore.prepare import PreflightResult, RestoreSpec, run_preflight
from jobs.restore.sequence_check import check_sequences, source_positions
from jobs.restore.stored_spec import restore_spec
from jobs.restore.token_limits import require_allowed_target, require_own_target
from jobs.runtime.errors import masked_reason
from jobs.runtime.finding import Finding, LevelName
from jobs.runtime.interface import JobFailed
from jobs.runtime.request_limits import CONNECT_SECONDS, TIMEOUT_SECONDS, interactive_call, work_directory
from jobs.target import maintenance, sessions
from jobs.target.names import MAX_NAME_BYTES
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.deadline import SessionDeadline
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import ConnectionFailed, InvalidFlags, QueryFailed
from pgbr.postgres.dump import scope
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.archive.relations import RelationKey
from pgbr.postgres.dumpfiles.inventory import Inventory, qualified_name
from pgbr.postgres.introspect.live_tables import LiveTable, has_rows, list_tables
from pgbr.postgres.introspect.target import TargetFacts, inspect_target
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.options import MODES
from pgbr.storage.base import StopCheck, never_stop
from pgbr.util import disk

UNDO_ROWS = "The current rows are kept for Undo."

STORAGE_RETRY_SECONDS = 5.0  # how long to retry an unreachable storage while a user is waiting
APPLICATION_NAME = "pgbr check"

# Characters that would need quoting in a shell or in SQL.
UNSAFE_CHARACTERS = re.compile(r"[^a-z0-9_]+")
DATABASE_NAMES = "SELECT datname::text FROM pg_catalog.pg_database"


@dataclass(frozen=True)
class TableComparison:
    """The result of comparing the tables of a source and a target.

    `default_mode` is "" if no default is safe. `kind` classifies the source, as in `source_kind`.
    """

    default_mode: str
    kind: str
    losses: Losses = field(default_factory=Losses)
    findings: list[Finding] = field(default_factory=list)

    def limit_to_replaced(self, replaced: Iterable[RelationKey], database: str) -> TableComparison:
        """Limit the losses to the tables and partitions whose rows an in-place restore replaces."""
        names = set(map(qualified_name, replaced))
        emptied, unverified = (
            tuple(name for name in found if name in names)
            for found in (self.losses.emptied, self.losses.unverified)
        )
        losses = Losses(emptied=emptied, unverified=unverified)
        found = [replace(one, remedy=UNDO_ROWS) for one in loss_findings(losses, database, replaces=False)]
        return replace(self, losses=losses, findings=found)


def compare_tables(
    source: Inventory, spec: RestoreSpec, inside: Session, name: str, *, may_create: bool = True
) -> TableComparison:
    """Compare a dump's tables with a non-empty target's, to find the default mode and the data loss."""
    try:
        return _compare(source, spec, inside, name, may_create=may_create)
    except InvalidFlags:  # The other checks report an unusable pattern.
        return TableComparison("existing", spec.scope)
    except QueryFailed as error:
        default = default_mode(spec.flags, full=spec.scope == scope.FULL)
        finding = Finding(
            "warn" if default or spec.mode else "stop",
            f'The tables of "{name}" could not be compared with the source',
            str(error),
            "" if default or spec.mode else "Set `--mode` explicitly.",
        )
        return TableComparison(default, spec.scope, findings=[finding])


def _compare(
    source: Inventory, spec: RestoreSpec, inside: Session, name: str, *, may_create: bool
) -> TableComparison:
    contents, flags = spec.contents, spec.flags
    target, probe = list_tables(inside), partial(has_rows, inside)
    script = contents.toc is None
    kind = source_kind(spec.scope, source, target)
    restored = restored_part(source, contents, flags, "existing")
    comparison = Comparison(kind, restored, target, probe, spec.stored and not script, script, may_create)
    default = default_mode(flags, full=kind == scope.FULL, fits=fits_existing(comparison, flags))
    mode = spec.mode or default
    if not mode:
        return TableComparison("", kind, findings=[no_default_finding(comparison, flags, name)])
    if mode not in ("replace", "existing"):
        return TableComparison(default, kind)
    replaces = mode == "replace"
    restored = restored_part(source, contents, flags, mode) if replaces else restored
    if not replaces and restores_in_place(comparison, flags):
        rows = restored.rows | dict.fromkeys(_routing_tables(contents, restored, target), True)
        restored = replace(restored, dropped=set(), truncated=restored.tables, rows=rows)
    losses = predict_losses(restored, target, probe, replaces=replaces)
    return TableComparison(default, kind, losses, list(loss_findings(losses, name, replaces=replaces)))


def _routing_tables(
    contents: Contents, restored: Inventory, target: Mapping[RelationKey, LiveTable]
) -> Iterator[RelationKey]:
    """Yield the partitioned tables whose newer partitions can get rows of the source's default partition."""
    for entry in contents.toc.entries if contents.toc else ():
        key = (entry.schema, entry.name)
        is_default = entry.kind == "TABLE ATTACH" and entry.definition.rstrip().endswith(" DEFAULT;")
        if is_default and key in target and restored.rows.get(key) is not False:
            yield from target[key].ancestors


@dataclass(frozen=True)
class CheckResult:
    """The result of a pre-flight check.

    `suggested_mode` is the default mode for this source and target, or "" if no default is safe.
    `suggested_role` is a value for the option "role" that a form may preselect.
    """

    findings: list[Finding]
    contents: Contents
    facts: TargetFacts
    suggested_mode: str
    host: str
    losses: Losses = field(default_factory=Losses)
    in_place: bool = False  # whether the selected tables are restored in place
    preflight: PreflightResult | None = field(default=None, repr=False, compare=False)
    suggested_role: str = ""

    @property
    def stops(self) -> bool:
        return bool(blocking_findings(self.findings))

    @property
    def refusal(self) -> str:
        """Every blocker with its remedy, or "" if there is none."""
        return " / ".join(finding.text for finding in blocking_findings(self.findings))

    @property
    def warnings(self) -> list[str]:
        return [finding.text for finding in self.findings if finding.level == "warn"]

    def as_dict(self, mode: str, target_name: str) -> dict[str, Any]:
        """Return the result as the JSON of `--check --json` and of the API."""
        findings = [asdict(finding) for finding in self.findings]
        values = {"stops": self.stops, "mode": mode, "host": self.host, "target_name": target_name}
        return values | {"findings": findings} | self.losses.as_dict()


def check_restore(order: RestoreOrder, *, by: User) -> CheckResult:
    """Run the pre-flight checks for a requested restore and return the result, changing nothing.

    This inspects the target and the backup or upload for up to a minute. If the mode is "", the default mode
    is checked. Raises `InvalidFlags`, `NotFound`, `ServiceError`, `PgToolsError` or `StoreError`.
    """
    require_role(by, Role.OPERATOR)
    require_visible(order.database, by)
    source = order.backup or order.upload
    if source is None:
        raise ServiceError("Select a backup or an uploaded file to restore.")
    require_visible(source, by)
    conninfo = conninfo_for(order.database)
    require_allowed_target(by, conninfo, order.target_name, order.mode or "new")
    require_key(source, order.keys)
    flags = RestoreFlags.from_dict(order.flags)
    with interactive_call(by, "The pre-flight check") as control, ExitStack() as stack:
        copies, contents = open_for_check(source, by, control.stopped, order.keys, flags.source_database)
        stored = copies[0]
        spec = restore_spec(stored, contents, flags, order.mode)
        if stored.has_globals:
            spec = replace(spec, globals_sql=partial(artifact.read_globals, copies))
        inventory = partial(backup_file_inventory, stored, contents, control.stopped)
        found = check_target(conninfo, order.target_name, spec, inventory, stack)
        if found.facts.exists:
            require_own_target(by, conninfo, order.target_name)
        if found.preflight and not is_blocked(found.findings):
            later = check_later_rows(conninfo, stored, contents, found.preflight)
            found = replace(found, findings=[*later, *found.findings])
    return add_queue_warning(found, order.database, order.target_name)


def read_contents(source: BackupJob | Upload, *, by: User, stop: StopCheck = never_stop) -> Contents:
    """Return the format and table of contents of a backup or upload.

    A compressed tar file may have to be read in full. Raises `NotFound`, `ServiceError`, `PgToolsError` or
    `StoreError`. It also raises as soon as `stop()` returns true.
    """
    require_role(by, Role.OPERATOR)
    _, contents = open_for_check(source, by, stop)
    return contents


def suggested_mode(facts: TargetFacts) -> str:
    """Return the restore mode for a missing, empty or filled target: "new", "empty" or "replace".

    This applies to restoring all of a full dump.
    """
    return default_mode(RestoreFlags(), exists=facts.exists, empty=facts.empty)


def check_target(
    conninfo: Conninfo, name: str, spec: RestoreSpec, source: Callable[[], Inventory], stack: ExitStack
) -> CheckResult:
    """Connect to a restore's target database, run the pre-flight checks and return the result.

    `source` returns the tables of the dump, and is called only if the target holds data, or if the dump
    is a script.
    """
    source = cache(source)
    folder = stack.enter_context(work_directory("check"))
    conninfo = conninfo.with_connect_timeout(CONNECT_SECONDS)
    session, inside = open_sessions(conninfo, name, folder, stack)
    spec = spec if spec.mode in MODES else replace(spec, mode="")
    try:
        facts = discount_schemas(inspect_target(session, inside, name), spec.contents)
        # The mode "empty" keeps schemas and other roles' objects only in a single transaction.
        is_bare = not (facts.foreign_objects or facts.schemas)
        fills = facts.empty and (is_bare or spec.flags.in_one_transaction("empty"))
        if inside is not None and facts.exists and not fills:
            compared = compare_tables(source(), spec, inside, name, may_create=facts.may_create_database)
        elif inside is not None and facts.empty and _returns_tables(spec, facts):
            compared = TableComparison("existing", spec.scope)
        else:  # A database that refuses the connection is rejected in every mode.
            compared = TableComparison(suggested_mode(facts), spec.scope)
        mode = spec.mode or compared.default_mode
        # The web server's PGBR_HOME_MAX_BYTES says nothing about a worker, which checks its own.
        preflight = run_preflight(
            conninfo,
            name,
            session,
            inside,
            replace(spec, mode=mode, scope=compared.kind),
            folder,
            measure_space=disk.free_bytes,
        )
    except psycopg.Error as error:
        reason = masked_reason(error, conninfo.secrets)
        raise QueryFailed(f'Asking {conninfo.host_label} about "{name}" failed: {reason}') from None
    if preflight.tables is not None:
        compared = compared.limit_to_replaced(preflight.tables.replaced, name)
    found = [*compared.findings, *preflight.findings]
    if spec.contents.toc is None and source().truncation:
        level: LevelName = "stop" if spec.flags.stops_at_errors else "warn"
        found.append(Finding(level, "The dump may be incomplete", source().truncation))
    if mode and spec.contents.toc is None and not facts.superuser:
        found += check_script(source(), facts, spec.flags, mode)
    role = ""
    if mode and spec.stored and preflight.tables is None:
        ownership = OwnershipCheck(replace(spec, mode=mode), facts, inside or session, source)
        found += ownership.findings()
        role = ownership.suggested_role()
    if spec.stored and inside is not None and not fills:
        found += check_sequences(inside, source_positions(spec.contents, source()), spec.flags, mode)
    found = sort_by_severity(found)
    in_place, default, host = preflight.tables is not None, compared.default_mode, conninfo.host_label
    return CheckResult(
        found, spec.contents, preflight.facts, default, host, compared.losses, in_place, preflight, role
    )


def _returns_tables(spec: RestoreSpec, facts: TargetFacts) -> bool:
    """Return whether tables go back into their own database, which is empty if they were its last."""
    is_archive = spec.stored and spec.contents.toc is not None
    source = spec.database.get("system_identifier"), spec.database.get("dbname")
    is_source = source == (facts.system_identifier, facts.name)
    return is_archive and is_source and spec.flags.restores_tables_in_place


def open_sessions(
    conninfo: Conninfo, name: str, folder: Path, stack: ExitStack
) -> tuple[Session, Session | None]:
    """Return a session on the target's server and a session in the database `name`. `stack` closes both.

    The first is in a maintenance database if the role may connect to one, and otherwise equals the second.
    The second is None if the database is missing or refuses the connection. Raises `ConnectionFailed`.
    """
    limit = stack.enter_context(SessionDeadline(TIMEOUT_SECONDS))
    outside = maintenance.connect_maintenance(conninfo, name, folder, APPLICATION_NAME, limit.watch)
    if outside is not None:
        stack.callback(outside.close)
    target = conninfo.replace_database(name)
    try:
        inside = sessions.connect_direct(target, folder, APPLICATION_NAME, limit.watch)
    except ConnectionFailed:
        if outside is None:
            raise
        return outside, None
    stack.callback(inside.close)
    return outside or inside, inside


def open_for_check(
    source: BackupJob | Upload,
    by: User,
    stop: StopCheck,
    keys: Sequence[str] = (),
    source_database: str | None = None,
) -> tuple[list[BackupFile], Contents]:
    """Return the first readable copy of a backup or upload, followed by its fallbacks, and its contents."""
    require_visible(source, by)
    require_dump(source)
    try:
        if isinstance(source, BackupJob):
            found = artifact.backup_files(source, keys=keys, retry_seconds=STORAGE_RETRY_SECONDS)
        else:
            found = [
                artifact.upload_backup_file(
                    source, keys=keys, retry_seconds=STORAGE_RETRY_SECONDS, source_database=source_database
                )
            ]
        index, contents = artifact.first_readable_copy(
            found, partial(BackupFile.contents, stop=stop), stop=stop
        )
    except JobFailed as error:
        raise ServiceError(str(error)) from error
    return found[index:], contents


def add_queue_warning(result: CheckResult, database: Database | str, target_name: str) -> CheckResult:
    """Add a warning if another job that changes this registered target is queued or running.

    Such jobs run one after the other, which is safe, but the second may have been submitted by mistake from
    another browser tab or by another user.
    """
    if not isinstance(database, Database):
        return result
    database_id = str(database.pk)
    into = Q(queue=Queue.RESTORE, payload__database_id=database_id) | Q(
        queue=Queue.MIGRATION, payload__target_database_id=database_id
    )
    jobs = QueuedJob.objects.filter(into, status__in=IN_QUEUE, payload__target_name=target_name)
    first = next((job for job in jobs.order_by("created_at") if job.kind.writes), None)
    if first is None:
        return result
    state = "running" if first.status == QueueStatus.ACTIVE else "queued"
    warning = Finding(
        "warn",
        f'A {first.kind.label} into "{target_name}" is already {state}',
        f"Job {first.pk} was queued at {first.created_at:%Y-%m-%d %H:%M} UTC. This job would run after it "
        "and could overwrite its result.",
        "Unless you need both jobs, wait for that one and check its result.",
    )
    return replace(result, findings=[warning, *result.findings])


def dated_name(base: str, moment: datetime) -> str:
    """Return a database name with a date suffix, such as "shop_2026_01_02".

    The name is truncated to PostgreSQL's limit. `moment` should be in the user's time zone.
    """
    plain = UNSAFE_CHARACTERS.sub("_", base.lower()).strip("_") or "restored"
    suffix = f"_{moment:%Y_%m_%d}"
    return plain[: MAX_NAME_BYTES - len(suffix)] + suffix


def unused_name(preferred: str, taken: Collection[str]) -> str:
    """Return `preferred`, or a numbered variant such as "shop_2026_01_02_2" if it is taken."""
    if preferred not in taken:
        return preferred
    suffixes = (f"_{number}" for number in count(2))
    variants = (preferred[: MAX_NAME_BYTES - len(suffix)] + suffix for suffix in suffixes)
    return next(name for name in variants if name not in taken)


def list_database_names(server: Database | str, *, by: User) -> set[str]:
    """Return the names of all databases on a server, taking up to a minute.

    `server` is a registered database on that server, or a URL. Raises `PgToolsError`, `ServiceError` or
    `CannotDecrypt`.
    """
    conninfo = conninfo_for(server) if isinstance(server, Database) else parse_connection(server, owner=by)
    conninfo = conninfo.with_connect_timeout(CONNECT_SECONDS)
    with interactive_call(by, "Listing the databases"), ExitStack() as stack:
        folder = stack.enter_context(work_directory("names"))
        session, _ = open_sessions(conninfo, conninfo.dbname, folder, stack)
        try:
            return {name for (name,) in session.execute(DATABASE_NAMES).fetchall()}
        except psycopg.Error as error:
            reason = masked_reason(error, conninfo.secrets)
        raise QueryFailed(f"Could not list the databases on {conninfo.host_label}: {reason}")
