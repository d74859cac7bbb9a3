"""The jobs that have already tried a proposal and failed, and the question that leads to the next way."""

from __future__ import annotations

import re
from datetime import timedelta

from django.contrib.auth.models import User
from django.utils import timezone

from jobs.access.roles import visible_to
from jobs.alarms.incidents import find_incidents
from jobs.guide.proposal import Proposal, Situation, situation_of
from jobs.kinds import PREVIEWS, RECOVERY, REPAIRS, RESTORE
from jobs.models import Database, RestoreJob
from jobs.models.history import Status
from jobs.pitr.servers import recorded_server

REMEMBERED = timedelta(days=1)
MAX_JOBS = 100
# A lock, a lost worker or a lost connection says nothing about the way that a job took.
INTERRUPTED = re.compile(
    r"Another session holds a lock|^Stalled |on the target was lost|connection was lost|SQLSTATE (08|40|57)"
)


def failed_attempt(proposal: Proposal, target: Database, *, by: User) -> RestoreJob | None:
    """Return the latest job that carried out a proposal, if it failed. Conflicts are no failure."""
    jobs = RestoreJob.objects.filter(
        database=target,
        kind__in=(*REPAIRS, *PREVIEWS, RECOVERY, RESTORE),
        created_at__gt=timezone.now() - REMEMBERED,
    )
    for job in visible_to(by, jobs).defer("log").order_by("-created_at")[:MAX_JOBS]:
        if _carries_out(job, proposal):
            has_failed = job.status == Status.FAILED and not job.repair_record.stopped_by_conflicts
            return job if has_failed else None
    return None


def was_interrupted(job: RestoreJob) -> bool:
    """Return whether a failed job can succeed if it is only started again."""
    return INTERRUPTED.search(job.error or "") is not None


def _carries_out(job: RestoreJob, proposal: Proposal) -> bool:
    repair = job.repair_record
    recovery = job.recovery_record
    if (job.kind in (*REPAIRS, *PREVIEWS)) != (proposal.job == "repair"):
        return False
    if proposal.transaction or repair.transactions:
        return list(repair.transactions) == [proposal.transaction]
    if proposal.backup:
        has_source = job.backup_id == proposal.backup.pk
    elif proposal.point:
        has_source = recovery.before == proposal.point.public_id
    else:
        has_source = proposal.until is not None and recovery.at == proposal.until
    has_tables = set(repair.tables or job.flags.get("tables", ())) == set(proposal.tables)
    if proposal.job == "repair":
        has_method = (bool(repair.until), set(repair.columns)) == (
            bool(proposal.period_end),
            set(proposal.columns),
        )
    else:
        has_method = proposal.mode in ("", job.mode)
    return has_source and has_tables and has_method


def question_after(job: RestoreJob) -> tuple[Situation, str]:
    """Return the situation that a job was meant to end, and the ID of its incident or ""."""
    record = job.recovery_record
    server = recorded_server(record) if job.kind.pitr else None
    for incident in reversed(find_incidents([server], record.source_database) if server else []):
        is_its_point = bool(record.before and incident.has_id(record.before))
        follows_its_time = bool(record.at and incident.time >= record.at and not incident.is_settled)
        if is_its_point or follows_its_time:
            return situation_of(incident), incident.id
    if job.kind in (*REPAIRS, *PREVIEWS):
        return Situation.ROWS, ""
    return Situation.TABLE if job.flags.get("tables") else Situation.DATABASE, ""
