"""The part of a drill that compares an incremental with a replay of the WAL from its full backup.

Both recoveries stop at the end of the incremental, because the page images in later WAL would hide damage.
"""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path

from django.db.models.functions import Now
from django.utils import timezone

from jobs.catalog.storages import require_reachable
from jobs.drill.result import format_amount
from jobs.drill.summary import INCREMENTAL_COMPARED
from jobs.errors import ServiceError
from jobs.models.pitr import BaseBackup, PitrServer
from jobs.pitr.base_backup import withdrawal
from jobs.pitr.base_backup.lineage import lineage_of
from jobs.pitr.recovery.contents import Contents, read_contents
from jobs.pitr.recovery.enqueue import require_keys
from jobs.pitr.recovery.replay import Progress, as_recovery_failure, opened, replayed
from jobs.pitr.recovery.target import RecoveryTarget, Route, route_for
from jobs.pitr.windows import Chain, chains_of, plan_until_backup
from jobs.queue.job import Job
from jobs.runtime.control import JobControl
from jobs.runtime.interface import JobFailed
from jobs.runtime.progress_writer import report_progress
from pgbr.postgres.wal.target import Stop
from pgbr.util.text import format_names

WAL_EXPIRED = (
    "the WAL since the full backup is no longer stored. Keep at least as many days as lie between two full "
    "backups."
)


@dataclass
class DrillReport:
    """The lines for the drill's log, its warnings, and the gaps that rule out a clean pass."""

    lines: list[str] = field(default_factory=list)
    gaps: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)


def compare_if_due(job: Job, server: PitrServer, folder: Path, control: JobControl) -> DrillReport:
    """Compare the newest incremental in use, if a user started the drill or it is the month's first.

    If they differ, take the chain out of use and raise `JobFailed`. Also raise `HandBack` or `Stopped`.
    """
    month_start = timezone.now().replace(day=1, hour=0, minute=0, second=0, microsecond=0)
    if job.payload.get("scheduled") and server.compared_at and server.compared_at >= month_start:
        return DrillReport()
    try:
        routes = control.retry_on_outage(partial(_plan_routes, server))
    except ServiceError as error:
        return DrillReport(gaps=[f"The incremental base backups were not compared with a replay: {error}"])
    if routes is None:
        return DrillReport()
    report = _compare(job, *routes, folder, control)
    control.retry_on_outage(partial(PitrServer.objects.filter(pk=server.pk).update, compared_at=Now()))
    return report


def _plan_routes(server: PitrServer) -> tuple[Route, Route] | None:
    """Return the route from the newest incremental, and that from its oldest ancestor that has its WAL.

    Return None if no window has an incremental. Raise `ServiceError` if there is no second route.
    """
    newest = _newest_incremental(chains_of(server))
    if newest is None:
        return None
    require_reachable(server.storages)
    chain, incremental = newest
    oldest = next(base for base in lineage_of(incremental) if base in chain.bases)
    if oldest == incremental:
        raise ServiceError(WAL_EXPIRED)

    def route_from(base: BaseBackup) -> Route:
        plan = plan_until_backup(server, chain, base, incremental)
        require_keys(server, plan, ())
        return route_for(RecoveryTarget(server), plan, incremental.end_lsn)

    return route_from(incremental), route_from(oldest)


def _newest_incremental(chains: list[Chain]) -> tuple[Chain, BaseBackup] | None:
    """Return the newest incremental, even if a full backup follows it, as it does before a weekly drill."""
    found: tuple[Chain, BaseBackup] | None = None
    for chain in chains:
        for base in chain.bases:
            if base.parent_id and base.timeline == chain.run.timeline:
                found = chain, base
    return found


def _compare(job: Job, combined: Route, replay: Route, folder: Path, control: JobControl) -> DrillReport:
    found, stop = _recover_and_read(job, combined, None, folder, control)
    same_stop = replace(stop, is_start=stop.lsn == replay.plan.base.start_lsn)
    expected, _ = _recover_and_read(job, replay, same_stop, folder, control)
    incremental, start = combined.plan.base, replay.plan.base
    report = DrillReport(warnings=[*combined.warnings, *replay.warnings])
    if differences := _differences(found, expected):
        control.retry_on_outage(partial(withdrawal.withdraw_chain, job, incremental))
        report.warnings += withdrawal.update_stored_manifests(incremental, control)
        raise JobFailed(
            f"The incremental base backup {incremental} differs from a replay of the WAL since the base "
            f"backup {start}. {differences} pgbr no longer uses the incrementals of this chain, and takes no "
            "new ones until you resume them.",
            warnings=report.warnings,
        )
    amount = format_amount(found.row_count, len(found.rows))
    report.lines.append(
        f"the incremental {incremental} {INCREMENTAL_COMPARED} {start} ({amount}, with catalogs)"
    )
    if start.parent_id:
        report.gaps.append(f"The incrementals up to {start} were not compared with a replay: {WAL_EXPIRED}")
    if not found.checked_maps:
        report.gaps.append(
            "The visibility maps were not checked, because this worker lacks pg_visibility. Install "
            "PostgreSQL's contrib package."
        )
    if expected.wrong_maps:
        report.gaps.append(
            f"The visibility maps of {format_names(expected.wrong_maps)} are also wrong without the "
            "incremental. Check them on the source with the extension pg_visibility."
        )
    return report


def _recover_and_read(
    job: Job, route: Route, stop: Stop | None, folder: Path, control: JobControl
) -> tuple[Contents, Stop]:
    """Return a recovery's contents and its last record. The temporary server is gone by then."""
    progress = Progress()
    with (
        as_recovery_failure(control, progress),
        report_progress(job, control, progress),
        replayed(route, folder, control, progress, stop=stop) as (server, reached),
        opened(server, route, reached) as recovered,
    ):
        progress.begin("verifying")
        return read_contents(recovered, control), reached


def _differences(found: Contents, expected: Contents) -> str:
    sentences = []
    if tables := found.differing_tables(expected):
        sentences.append(f"The rows differ in {format_names(tables)}.")
    if tables := sorted(found.wrong_maps - expected.wrong_maps):
        sentences.append(f"The visibility map is wrong in {format_names(tables)}.")
    return " ".join(sentences)
