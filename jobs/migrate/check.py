"""Run the pre-flight checks for a migration on request, before a job is enqueued."""

from __future__ import annotations

import time
import uuid
from contextlib import ExitStack
from dataclasses import replace
from functools import partial

from django.contrib.auth.models import User

from jobs.access.roles import Role, require_role
from jobs.connections.metadata_database import run_and_disconnect
from jobs.databases.source import inspect_source
from jobs.errors import ServiceError
from jobs.migrate.dump_options import dump_side_errors, migration_dump_flags, prefix_dump_flags
from jobs.migrate.dump_transfer import DumpPipe, choose_toolset
from jobs.migrate.enqueue import MigrationOrder, resolve_endpoints
from jobs.migrate.processor import migration_spec
from jobs.migrate.same_database import is_source_database
from jobs.migrate.writes import CHECK_SCAN_BYTES, Observer, activity_finding
from jobs.restore.check import APPLICATION_NAME, CheckResult, add_queue_warning, check_target, open_sessions
from jobs.restore.inventories import migration_inventory
from jobs.restore.preflight.run import is_blocked
from jobs.restore.token_limits import require_allowed_target, require_own_target
from jobs.runtime.finding import Finding
from jobs.runtime.lock_watch import WatchedServer, watch_locks
from jobs.runtime.request_limits import CONNECT_SECONDS, interactive_call, work_directory
from pgbr.postgres.dump.missing_rows import MissingRows
from pgbr.postgres.restore.flags import RestoreFlags

WATCH_SECONDS = 1.0  # The least time for which the source is watched for writes.


def check_migration(order: MigrationOrder, *, by: User) -> CheckResult:
    """Run the pre-flight checks for a migration and return the findings, without enqueuing it.

    This works like `check_restore`, using a schema-only dump of the source database.
    """
    require_role(by, Role.OPERATOR)
    endpoints = resolve_endpoints(order, by)
    _, target_endpoint = endpoints
    require_allowed_target(by, target_endpoint, order.target_name, order.mode or "new")
    dump_flags = migration_dump_flags(order.dump_flags, staged=order.staged)
    restore_flags = RestoreFlags.from_dict(order.restore_flags)
    source_conninfo, target = (endpoint.with_connect_timeout(CONNECT_SECONDS) for endpoint in endpoints)
    with interactive_call(by, "The pre-flight check") as control, ExitStack() as stack:
        directory = stack.enter_context(work_directory("check"))
        # Inspecting the source terminates sessions with this application name. A unique name protects other
        # users' checks.
        name = f"{APPLICATION_NAME} {uuid.uuid4().hex[:8]}"
        # The source and the target overwrite each other's password file in `directory`.
        (watch_directory := directory / "locks").mkdir()
        stack.enter_context(watch_locks(None, control, name, WatchedServer(source_conninfo, watch_directory)))
        with dump_side_errors():
            source = inspect_source(
                source_conninfo, dump_flags, directory, name, control, read=run_and_disconnect
            )
        observer = Observer(source_conninfo, dump_flags.role, watch_directory, name, control)
        before, watched_until = observer.observe(CHECK_SCAN_BYTES), time.monotonic() + WATCH_SECONDS
        # Close these sessions before the check counts the target's connections.
        with ExitStack() as target_sessions:
            session, inside = open_sessions(target, order.target_name, directory, target_sessions)
            if is_source_database(source, inside, directory):
                raise ServiceError("Source and target are the same database. Select a different target.")
            tools = choose_toolset(source, session)
        pipe = DumpPipe(replace(source, toolset=tools), dump_flags, order.staged, directory, name, control)
        pipe.try_money_as_c()
        spec = migration_spec(pipe, pipe.outline(), restore_flags, order.mode)
        # The worker reports these among the warnings of the source.
        texts = [*MissingRows(row_security=source.missing_rows.row_security).warnings(), *source.cautions]
        cautions = [Finding("warn", prefix_dump_flags(text).rstrip(".")) for text in texts]
        spec = replace(spec, source_findings=(*spec.source_findings, *cautions))
        inventory = partial(migration_inventory, source, dump_flags, spec.contents, directory, name)
        result = check_target(target, order.target_name, spec, inventory, stack)
        if not is_blocked(result.findings):
            control.wait(max(watched_until - time.monotonic(), 0))
            activity = activity_finding(before, observer.observe(CHECK_SCAN_BYTES))
            result = replace(result, findings=[*result.findings, activity])
    if result.facts.exists:
        require_own_target(by, target, order.target_name)
    return add_queue_warning(result, order.target, order.target_name)
