"""Plan the steps that TimescaleDB and pg_cron add to a restore, and collect their findings."""

from __future__ import annotations

from collections.abc import Iterator

from jobs.restore.extensions.pg_cron import BUILT_IN_SCHEMAS, PG_CRON
from jobs.restore.extensions.steps import ExtensionSteps
from jobs.restore.extensions.timescaledb import TIMESCALEDB, TimescalePlan
from jobs.restore.extensions.usage import Source
from jobs.restore.preflight.compatibility import failure_level
from jobs.restore.preflight.pg_cron import SKIP_ADVICE, plan_pg_cron
from jobs.restore.preflight.timescaledb import plan_timescaledb
from jobs.runtime.finding import Finding
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.introspect.target import TargetFacts


def plan_extensions(
    source: Source,
    facts: TargetFacts,
    session: Session,
    inside: Session | None,
    *,
    via_swap: bool,
    atomic: bool,
) -> tuple[ExtensionSteps, list[Finding]]:
    """Return a restore's steps and their pre-flight findings. `atomic` means a single transaction."""
    has_workers = TIMESCALEDB.name in facts.extensions
    timescale: TimescalePlan | None = None
    found: list[Finding] = []
    if has_workers:
        timescale, found = plan_timescaledb(source, facts, session, None if via_swap else inside)
    cron, cron_findings = plan_pg_cron(source, facts, session, via_swap=via_swap, atomic=atomic)
    needs_script = timescale is not None
    if cron is not None and via_swap:  # The dump must not create the extension's schema again.
        needs_script |= (cron.create_in or "") not in BUILT_IN_SCHEMAS
    elif cron is not None:
        needs_script |= not cron.keep_active
    steps = ExtensionSteps(timescale, cron, via_swap, atomic, has_workers, needs_script)
    if source.contents.toc is None:
        if has_workers and timescale is None:  # Only the beginning of a script is known.
            steps.timescale = TimescalePlan()
        steps.may_skip_cron = source.flags.skip_superuser_objects and source.usage(PG_CRON) is not None
        found += _check_script(source, facts)
    return steps, [*found, *cron_findings]


def _check_script(source: Source, facts: TargetFacts) -> Iterator[Finding]:
    """Report an extension that the server lacks. For an archive, the check of its contents does that."""
    needed = [TIMESCALEDB] if source.flags.skip_superuser_objects else [TIMESCALEDB, PG_CRON]
    for extension in needed:
        if extension.name not in facts.extensions and source.usage(extension):
            skip = SKIP_ADVICE if extension is PG_CRON else ""
            yield Finding(
                failure_level(source.flags),
                f"The server is missing the extension {extension.name}",
                remedy=f"Install its package, and add it to shared_preload_libraries.{skip}",
            )
