"""The checks of a recovery's target that need no dump, which exists only after the replay."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import ExitStack

import psycopg

from jobs.connections.metadata_database import is_own_database, run_directly
from jobs.restore.check import CheckResult, open_sessions
from jobs.restore.default_mode import NEW_DATABASE, TABLES_IN_PLACE, default_mode
from jobs.restore.preflight.compatibility import check_version
from jobs.restore.preflight.live_state import missing_rows_risks
from jobs.restore.preflight.losses import Losses
from jobs.restore.preflight.pg_cron import check_scheduler
from jobs.restore.preflight.target_state import check_database, check_server
from jobs.restore.sequence_check import check_sequences
from jobs.restore.tables.later_rows import COUNTED_LATER, uncounted_finding
from jobs.runtime.errors import masked_reason
from jobs.runtime.finding import Finding
from jobs.runtime.request_limits import CONNECT_SECONDS, work_directory
from jobs.target.protection import protection_reason
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.client.errors import QueryFailed
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.missing_rows import find_missing_rows
from pgbr.postgres.dumpfiles.archive.contents import Contents
from pgbr.postgres.dumpfiles.inventory import qualified_name
from pgbr.postgres.dumpfiles.patterns import NamePattern
from pgbr.postgres.introspect.live_tables import list_tables
from pgbr.postgres.introspect.target import TargetFacts, inspect_target
from pgbr.postgres.restore.flags import RestoreFlags
from pgbr.postgres.restore.option_checks import mode_problems
from pgbr.util.text import format_names, pluralize

FUTURE_DUMP = Contents("custom", "none", None)


def check_target(
    conninfo: Conninfo,
    name: str,
    mode: str,
    flags: RestoreFlags,
    major: int | None,
    stack: ExitStack,
    *,
    is_source: bool,
) -> CheckResult:
    """Check that the database `name` can receive a dump from PostgreSQL `major`. Raise `PgToolsError`.

    `is_source` says that it is the database whose earlier state is recovered.
    """
    folder = stack.enter_context(work_directory("check"))
    conninfo = conninfo.with_connect_timeout(CONNECT_SECONDS)
    session, inside = open_sessions(conninfo, name, folder, stack)
    try:
        facts = inspect_target(session, inside, name)
        protected = protection_reason(conninfo, name, facts.system_identifier, inside, folder, run_directly)
        own = inside is not None and is_own_database(inside, run_directly)
        default = default_mode(
            flags, exists=facts.exists, empty=facts.empty, fits=flags.restores_tables_in_place
        )
        mode = mode or default
        losses = Losses(unverified=_tables_at_risk(inside, mode, flags) if inside is not None else ())
    except psycopg.Error as error:
        reason = masked_reason(error, conninfo.secrets)
        raise QueryFailed(f'Asking {conninfo.host_label} about "{name}" failed: {reason}') from None
    in_place = mode == "existing" and flags.restores_tables_in_place
    found = [
        *check_server(facts, mode, protected=protected is not None, own=own),
        *_check_mode(facts, flags, mode, in_place=in_place),
        *check_version(major, FUTURE_DUMP, facts, flags, "recovered data"),
        *(check_scheduler(facts, session) if mode == "replace" else ()),
    ]
    if inside is not None and (mode == "replace" or (flags.clean and not flags.selects)):
        unlogged = find_missing_rows(inside, DumpFlags(), in_recovery=True).unlogged
        found += map(Finding.of_risk, missing_rows_risks(inside, name, unlogged))
    if losses.unverified and not flags.as_table:
        where = f'"{name}"' if mode == "replace" else format_names(losses.unverified)
        detail = f"The recovered rows are known only after the replay. {COUNTED_LATER if in_place else ''}"
        found.append(uncounted_finding(where, detail.strip()))
    if losses.unverified and not in_place:
        rewinds = is_source and mode == "replace" and flags.restores_everything
        found.append(_tables_finding(name, losses.unverified, rewinds=rewinds))
    if inside is not None:
        found += check_sequences(inside, None, flags, mode)
    return CheckResult(found, FUTURE_DUMP, facts, default, conninfo.host_label, losses, in_place)


def _tables_finding(name: str, tables: tuple[str, ...], *, rewinds: bool) -> Finding:
    """Warn of lost tables. All are at risk, unless the whole database returns to its own earlier state."""
    if rewinds:
        title = f'Any tables created after that time will be removed from "{name}"'
        detail = (
            "The others return to their state at that time, even if they were empty. "
            "Which tables existed then is known only after the replay."
        )
    else:
        title = f'{pluralize(len(tables), "table")} may be removed or become empty in "{name}"'
        detail = f"What the source had is known only after the replay: {format_names(tables)}."
    return Finding("warn", title, detail, "The result of the job lists the tables that were lost.")


def _tables_at_risk(inside: Session, mode: str, flags: RestoreFlags) -> tuple[str, ...]:
    """Return the target's tables that the recovery removes or empties unless the source had rows for them."""
    rewrites = mode == "existing" and (flags.clean or flags.restores_tables_in_place)
    if mode != "replace" and not rewrites:
        return ()
    patterns = [NamePattern(text, 1) for text in flags.tables if rewrites]
    tables = list_tables(inside)
    if not (flags.schemas or flags.exclude_schemas or flags.exclude_tables):
        for pattern in patterns:  # The worker would find this out only after the replay.
            pattern.require_unambiguous(tables)
    return tuple(
        sorted(
            qualified_name(key)
            for key, table in tables.items()
            if not patterns or any(one.matches(*each) for one in patterns for each in (key, *table.ancestors))
        )
    )


def _check_mode(facts: TargetFacts, flags: RestoreFlags, mode: str, *, in_place: bool) -> Iterator[Finding]:
    if not mode:
        yield Finding(
            "stop",
            f'The options recover only a part of the database or drop objects, and "{facts.name}" has data',
            "No restore mode was selected, and a default could lose or duplicate data.",
            f"{TABLES_IN_PLACE} {NEW_DATABASE.format(name=facts.name)} Otherwise set `--mode`.",
        )
        return
    yield from (Finding("stop", problem.rstrip(".")) for problem in mode_problems(flags, mode))
    full = flags.restores_everything
    yield from check_database(facts, flags.for_mode(mode), mode, plain=False, full=full, in_place=in_place)
    if in_place and facts.exists and not flags.as_table:
        yield Finding(
            "ok",
            f"The tables that match {format_names(flags.tables)} will get their recovered rows",
            "Missing tables are created. The current rows are kept for Undo. Other tables are not changed.",
        )
