"""Run the pre-flight checks for a restore or migration on request, before a job is enqueued."""

from __future__ import annotations

import uuid
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

import psycopg
from django.contrib.auth.models import User

from jobs.models import BackupJob, Database, Upload
from jobs.pgtools.archive.contents import Contents
from jobs.pgtools.conninfo import Conninfo
from jobs.pgtools.errors import ConnectionFailed, QueryFailed
from jobs.pgtools.flags import DumpFlags
from jobs.pgtools.hints import login_message
from jobs.pgtools.inventory import Inventory
from jobs.pgtools.limit import Limit
from jobs.pgtools.mask import mask
from jobs.pgtools.restore_flags import RestoreFlags
from jobs.pgtools.restore_options import MODES
from jobs.pgtools.target import TargetFacts, look
from jobs.processors import stored as artifacts
from jobs.processors.at_target import sessions
from jobs.processors.at_target.examination import Wanted, judge
from jobs.processors.at_target.sameness import is_same
from jobs.processors.base import JobFailed
from jobs.processors.control import Control
from jobs.processors.losses import Losses
from jobs.processors.migration import dump_flags
from jobs.processors.migration import wanted_of as wanted_for_migration
from jobs.processors.own import briefly
from jobs.processors.pipe import Pipe, newest_for
from jobs.processors.preflight import Finding, by_severity, stops
from jobs.processors.restore import wanted_of
from jobs.processors.source import Source
from jobs.processors.source import examine as examine_source
from jobs.processors.stored import Stored
from jobs.restoring.ahead import ahead
from jobs.restoring.comparing import Compared, compare
from jobs.restoring.inventories import migration_inventory, stored_inventory
from jobs.restoring.migrations import MigrationOrder, ends
from jobs.restoring.orders import RestoreOrder, require_visible
from jobs.restoring.sealed import require_key
from jobs.roles import Role, require
from jobs.services import ServiceError
from jobs.storage.base import Stop, never
from jobs.targets import conninfo_for
from jobs.waiting import LOGIN_SECONDS, LONGEST_SECONDS, awaited, scratch_folder

PATIENCE_SECONDS = 5.0  # how long to retry an unreachable storage while a user is waiting
APPLICATION = "pgbr check"


@dataclass(frozen=True)
class Check:
    """The result of a pre-flight check.

    `suggested_mode` is the default mode for this source and target, or "" if no default is safe.
    """

    findings: list[Finding]
    contents: Contents
    facts: TargetFacts
    suggested_mode: str
    host: str
    losses: Losses = field(default_factory=Losses)
    in_place: bool = False  # whether the selected tables are restored in place

    @property
    def stops(self) -> bool:
        return bool(stops(self.findings))


def check_restore(order: RestoreOrder, *, by: User) -> Check:
    """Inspect the target and the backup or upload, for up to a minute, without changing anything.

    If the mode is "", the default mode is checked. Raises `InvalidFlags`, `NotFound`, `ServiceError`,
    `PgToolsError` or `StoreError`.
    """
    require(by, Role.OPERATOR)
    require_visible(order.database, by)
    source = order.backup or order.upload
    if source is None:
        raise ServiceError("Choose what to restore: a backup or an uploaded file.")
    require_key(source, order.keys)
    flags = RestoreFlags.from_dict(order.flags)
    with awaited(by, "The check") as control, ExitStack() as stack:
        stored, contents = _opened(source, by, control.stopped, order.keys)
        wanted = wanted_of(stored, contents, flags, order.mode)
        inventory = partial(stored_inventory, stored, contents, control.stopped)
        found = _check(conninfo_for(order.database), order.target_name, wanted, inventory, stack)
    return _with_those_ahead(found, order.database, order.target_name)


def check_migration(order: MigrationOrder, *, by: User) -> Check:
    """Check a migration as `check_restore` checks a restore, using a schema-only dump of the source."""
    require(by, Role.OPERATOR)
    source_conninfo, target_conninfo = ends(order, by)
    given, restore_flags = (
        dump_flags(order.dump_flags, staged=order.staged),
        RestoreFlags.from_dict(order.restore_flags),
    )
    source_conninfo, target_conninfo = (
        end.impatient(LOGIN_SECONDS) for end in (source_conninfo, target_conninfo)
    )
    with awaited(by, "The check") as control, ExitStack() as stack:
        folder = stack.enter_context(scratch_folder("check"))
        # Inspecting the source terminates sessions with this application name. A unique name protects other
        # users' checks.
        name = f"{APPLICATION} {uuid.uuid4().hex[:8]}"
        source = examine_source(source_conninfo, given, folder, name, control, read=briefly)
        with ExitStack() as asking:  # Close these sessions before the check counts the target's connections.
            outside, inside = entered(target_conninfo, order.target_name, folder, asking)
            session = outside or inside
            assert session is not None  # noqa: S101  # `entered` returns at least one session.
            if is_same(source, inside, folder):
                raise ServiceError("Source and target are the same database. Choose another target.")
            tube = _pipe(source, session, given, order.staged, folder, control)
        wanted = wanted_for_migration(tube, tube.outline(), restore_flags, order.mode)
        # The worker reports these among the warnings of the source.
        missing = (
            Finding("warn", "Some rows will not be migrated", text) for text in source.missing_rows.warnings()
        )
        wanted = replace(wanted, source_findings=tuple(missing))
        inventory = partial(migration_inventory, source, given, wanted.contents, folder, name)
        found = _check(target_conninfo, order.target_name, wanted, inventory, stack)
    return _with_those_ahead(found, order.target, order.target_name)


def contents_of(source: BackupJob | Upload, *, by: User, stop: Stop = never) -> Contents:
    """Return the contents of a backup or upload. A compressed tar file may have to be read in full.

    Raises `NotFound`, `ServiceError`, `PgToolsError` or `StoreError`. It also raises as soon as `stop()`
    returns true.
    """
    require(by, Role.OPERATOR)
    return _opened(source, by, stop)[1]


def suggested_mode(facts: TargetFacts) -> str:
    """Return the mode for restoring all of a full source. `default_mode` decides for other restores."""
    if not facts.exists:
        return "new"
    return "empty" if facts.empty else "replace"


def _check(
    conninfo: Conninfo,
    name: str,
    wanted: Wanted,
    source: Callable[[], Inventory],
    stack: ExitStack,
) -> Check:
    """Run the checks against the target. `source` is called only if the target holds data."""
    folder = stack.enter_context(scratch_folder("check"))
    conninfo = conninfo.impatient(LOGIN_SECONDS)
    outside, inside = entered(conninfo, name, folder, stack)
    orders = outside or inside
    assert orders is not None  # noqa: S101  # `entered` returns at least one session.
    wanted = wanted if wanted.mode in MODES else replace(wanted, mode="")
    try:
        facts = look(orders, inside, name)
        if inside is not None and facts.exists and not facts.empty:
            compared = compare(source(), wanted, inside, name)
        else:  # A database that refuses the connection is rejected in every mode.
            compared = Compared(suggested_mode(facts), wanted.scope)
        mode = wanted.mode or compared.default_mode
        seen = judge(conninfo, name, orders, inside, replace(wanted, mode=mode, scope=compared.kind), folder)
    except psycopg.Error as error:
        reason = login_message(mask(str(error), conninfo.secrets))
        raise QueryFailed(f'Asking {conninfo.host_label} about "{name}" failed: {reason}') from None
    if seen.tables is not None:
        compared = compared.in_place(seen.tables.replaced, name)
    found = by_severity([*compared.findings, *seen.findings])
    default, host = compared.default_mode, conninfo.host_label
    return Check(found, wanted.contents, seen.facts, default, host, compared.losses, seen.tables is not None)


def _with_those_ahead(found: Check, target: Database | str, name: str) -> Check:
    others = ahead(target, name) if isinstance(target, Database) else []
    return replace(found, findings=others + found.findings)


def entered(
    conninfo: Conninfo, name: str, folder: Path, stack: ExitStack
) -> tuple[sessions.Session | None, sessions.Session | None]:
    """Open a maintenance session and a session in the target, and register both with `stack`.

    Either may be None, but not both. Raises `ConnectionFailed`.
    """
    limit = stack.enter_context(Limit(LONGEST_SECONDS))
    outside = sessions.maintenance(conninfo, name, folder, APPLICATION, limit.watch)
    if outside is not None:
        stack.callback(outside.close)
    try:
        inside = sessions.direct(conninfo.replace_database(name), folder, APPLICATION, limit.watch)
    except ConnectionFailed:
        if outside is None:
            raise
        return outside, None
    stack.callback(inside.close)
    return outside, inside


def _pipe(
    source: Source,
    session: sessions.Session,
    flags: DumpFlags,
    staged: bool,
    folder: Path,
    control: Control,
) -> Pipe:
    tools = newest_for(source, session)
    return Pipe(replace(source, toolset=tools), flags, staged, folder, APPLICATION, control)


def _opened(
    source: BackupJob | Upload, by: User, stop: Stop, keys: Sequence[str] = ()
) -> tuple[Stored, Contents]:
    """Return the first readable copy and its contents."""
    require_visible(source, by)
    try:
        if isinstance(source, BackupJob):
            found = artifacts.all_of(source, keys=keys, retry_seconds=PATIENCE_SECONDS)
        else:
            found = [artifacts.of_upload(source, keys=keys, retry_seconds=PATIENCE_SECONDS)]
        place, contents = artifacts.first_that_serves(found, partial(Stored.contents, stop=stop), stop=stop)
    except JobFailed as error:
        raise ServiceError(str(error)) from error
    return found[place], contents
