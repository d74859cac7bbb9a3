"""Plan the restore of an archive whose column options the target does not know."""

from __future__ import annotations

from dataclasses import replace

import psycopg

from jobs.restore.plan import RestorePlan
from jobs.runtime.finding import Finding
from pgbr.postgres.client.connection.session import Session
from pgbr.postgres.dumpfiles.archive.toc import Toc
from pgbr.postgres.dumpfiles.column_versions import OPTION, has_column_versions

PROBE = (
    f"CREATE TEMPORARY TABLE pgbr_probe (c int); ALTER TABLE pg_temp.pgbr_probe ALTER c SET ({OPTION} = 1)"
)
ONE_JOB = Finding(
    "ok",
    f"The restore uses one job, because the target does not accept the column option {OPTION}",
    "The source's minor release of PostgreSQL sets it for its own use, so pgbr leaves it out.",
    "For parallel jobs, update the target to its newest minor release.",
)


def plan_column_versions(
    toc: Toc | None, session: Session, plan: RestorePlan
) -> tuple[RestorePlan, list[Finding]]:
    """Return the plan and its findings. pgbr's script loader omits the option, which pg_restore cannot do."""
    if toc is None or plan.via_sql or not has_column_versions(toc) or _accepts_option(session):
        return plan, []
    return replace(plan, via_sql=True, jobs=1), [ONE_JOB]


def _accepts_option(session: Session) -> bool:
    try:
        with session.transaction(force_rollback=True):
            session.execute(PROBE)
    except psycopg.Error:
        if session.closed:
            raise
        return False
    return True
