"""Pre-flight checks for pg_cron: whether it can be created, and what happens to its jobs and scheduler."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg

from jobs.restore.extensions.pg_cron import (
    ACCEPTED_NAME,
    ATOMIC_ADVICE,
    IS_MARKED,
    JOBS_COULD_START,
    MARK,
    PG_CRON,
    SCHEDULER_STOPS,
    CronPlan,
)
from jobs.restore.extensions.usage import Source
from jobs.restore.preflight.compatibility import failure_level
from jobs.runtime.finding import Finding, Forecast, Shortfall
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.introspect.target import TargetFacts

RESTARTS_SINCE = "1.6"
SCHEDULER_DATABASE = "SELECT pg_catalog.current_setting('cron.database_name', true)"
DEFAULT_VERSION = """
SELECT v.version, COALESCE(v.schema, '') FROM pg_catalog.pg_available_extension_versions v
JOIN pg_catalog.pg_available_extensions e USING (name)
WHERE name = 'pg_cron' AND v.version = e.default_version
"""
SKIP_ADVICE = " To restore without pg_cron and its jobs, use `--skip-superuser-objects`."
NOT_ATOMIC = Finding(
    "stop",
    JOBS_COULD_START,
    "Outside their source, pgbr deactivates them in the transaction that loads them.",
    ATOMIC_ADVICE,
)


def plan_pg_cron(
    source: Source, facts: TargetFacts, session: Session, *, via_swap: bool, atomic: bool
) -> tuple[CronPlan | None, list[Finding]]:
    """Return the plan for a dump that has or may have pg_cron, or else None, and the pre-flight findings."""
    if PG_CRON.name not in facts.extensions:  # Another check reports a missing extension.
        return None, []
    scheduler = _scheduler_database(session)
    found = list(check_scheduler(facts, session)) if via_swap else []
    usage, toc = source.usage(PG_CRON), source.contents.toc
    if toc is not None and not (usage and (usage.creates or usage.loads_rows)):
        return None, found
    name = str(source.database.get("dbname") or (toc.dbname if toc else ""))
    own = _is_own_source(source, facts)
    if usage is None:  # Only the beginning of a script is known.
        return CronPlan(None, own, name, scheduler or ""), found
    if usage.creates:
        found += _check_creation(source, facts, session, scheduler, via_swap=via_swap)
    if usage.loads_rows:
        found += _check_jobs(facts, own=own, safe=via_swap or atomic)
    create_in = None
    if via_swap and usage.creates:
        _, fixed_schema = session.execute(DEFAULT_VERSION).fetchone() or ("", "")
        create_in = "" if fixed_schema else usage.schema
    return CronPlan(create_in, own, name, scheduler or "", usage.resets_role), found


def check_scheduler(facts: TargetFacts, session: Session) -> Iterator[Finding]:
    """Warn if swapping the target would stop pg_cron's scheduler until a restart."""
    if PG_CRON.name not in facts.extensions or not facts.exists or _scheduler_database(session) != facts.name:
        return
    version, _ = session.execute(DEFAULT_VERSION).fetchone() or ("", "")
    if _number(version) < _number(RESTARTS_SINCE):
        yield Shortfall(
            "warn",
            SCHEDULER_STOPS,
            "The swap disconnects its scheduler, which returns by itself only from pg_cron "
            f"{RESTARTS_SINCE} on. The server has {version}.",
            "Restart the server after the restore, and after an undo or redo.",
        )


def _number(version: object) -> list[int]:
    return [int(part) for part in str(version).replace("-", ".").split(".")[:2] if part.isdecimal()]


def _scheduler_database(session: Session) -> str | None:
    """Return cron.database_name, "" if the role may not read it, or None if pg_cron is not preloaded."""
    try:
        with session.transaction():
            row = session.execute(SCHEDULER_DATABASE).fetchone()
    except psycopg.errors.InsufficientPrivilege:
        return ""
    return str(row[0]) if row and row[0] is not None else None


def _is_own_source(source: Source, facts: TargetFacts) -> bool:
    """Return whether the restore replaces the database that was dumped.

    A migration never does. If its identifiers match, the target is a physical copy of the source's server.
    """
    recorded = source.database.get("system_identifier"), source.database.get("dbname")
    same = bool(facts.system_identifier) and recorded == (facts.system_identifier, facts.name)
    return same and source.stored and source.mode in ("replace", "existing")


def _check_creation(
    source: Source, facts: TargetFacts, session: Session, scheduler: str | None, *, via_swap: bool
) -> Iterator[Finding]:
    flags = source.flags
    level = "warn" if flags.skip_superuser_objects else failure_level(flags)
    skip = "" if flags.skip_superuser_objects else SKIP_ADVICE
    if scheduler is None:
        yield Finding(
            level,
            "The server does not preload the extension pg_cron, so it cannot be created",
            remedy=f"Add pg_cron to shared_preload_libraries, and restart the server.{skip}",
        )
    elif via_swap and session.execute(IS_MARKED, [MARK, ACCEPTED_NAME]).fetchone() == (False,):
        yield Finding(
            level,
            f'The extension pg_cron cannot be created, because the server has a database "{ACCEPTED_NAME}"',
            "The temporary database needs that name for a moment.",
            f"Rename or drop that database.{skip}",
        )
    elif (
        not via_swap
        and scheduler not in ("", facts.name)
        and (flags.clean or PG_CRON.name not in facts.installed)
    ):
        yield Finding(
            level,
            f'The extension pg_cron cannot be created in the database "{facts.name}"',
            f'The server\'s cron.database_name is "{scheduler}".',
            f"Use `--mode replace`, or `--mode new --as NAME`.{skip}",
        )


def _check_jobs(facts: TargetFacts, *, own: bool, safe: bool) -> Iterator[Finding]:
    if own:
        yield Finding("ok", f'The pg_cron jobs stay active, because "{facts.name}" is their source')
    elif safe:
        yield Forecast(
            "warn",
            "The pg_cron jobs will be restored inactive",
            "They stay active only in a database that replaces its own source.",
            "The job's warnings will give the statement that activates them.",
        )
    else:
        yield NOT_ATOMIC
