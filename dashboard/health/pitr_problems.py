"""The problems of point-in-time recovery. Only superusers may know about them."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import replace
from datetime import datetime, timedelta

from django.db.models import QuerySet
from django.utils import timezone

from dashboard.health import pitr_kinds as kinds
from dashboard.health.problem_kinds import ProblemKind
from dashboard.health.problems import Problem, Scope
from jobs.models import BackupJob, PitrServer, RestoreJob, WalGap
from jobs.models.history import BASE_BACKUPS, DrillOutcome, Status
from jobs.models.notification import EventKind
from jobs.pitr import standby
from jobs.pitr.base_backup.enqueue import INCREMENTAL, unfinished_base_backup
from jobs.pitr.base_backup.lineage import missing_links, pending_update, resume_advice
from jobs.pitr.copies.second_status import second_troubles
from jobs.pitr.moved_databases import describe_loss, unprotected_databases
from jobs.pitr.recovery.server_requirements import missing_features, missing_libraries, needs_of
from jobs.pitr.setup import other_hosts
from jobs.pitr.setup.preflight import LIMIT_SQL
from jobs.pitr.source import slot, slot_losses
from jobs.pitr.source.source_settings import UNLIMITED, WAL_LIMIT, slot_limit
from jobs.pitr.wal import upload_interval
from jobs.pitr.windows import chains_of
from pgbr.invocation import command
from pgbr.util.text import format_bytes, format_limit, format_names, format_utc, pluralize

MAX_LAG = timedelta(minutes=1)  # This allows for a takeover by another worker.
GAP_LIFETIME = timedelta(days=1)  # A gap never closes, so it is reported for a fixed time.
RETAINED_WARNING_SHARE = 0.5  # of the limit at which the slot is dropped


def server_path(server: PitrServer) -> str:
    return f"/admin/pitr/{server.pk}/"


def servers_with_problems(scope: Scope) -> dict[PitrServer, list[Problem]]:
    """Return each server that the viewer may know about, and its problems. Use it with `Scope.load`."""
    servers = PitrServer.objects.select_related("storage") if scope.is_superuser else ()
    return {server: problems_of(server) for server in servers}


def server_problems(scope: Scope) -> Iterator[Problem]:
    """Yield the problems of all servers.

    A viewer sees a server's gaps as one problem. Otherwise each is its own, so that every one is notified.
    """
    for server, problems in scope.load(servers_with_problems).items():
        for problem in problems:
            if problem.kind is kinds.GAP and scope.viewer is None:
                yield from (replace(gap_problem(server, gap), key=str(gap.pk)) for gap in recent_gaps(server))
            else:
                yield problem


def problems_of(server: PitrServer) -> list[Problem]:
    """Return a server's current problems, likely root causes first. The caller checks who may see them."""
    if not server.enabled:
        checks = [_leftover_slot, _needs, _broken_chain]
    else:
        checks = [
            _needs,
            _streaming,
            _dropped_slot,
            _slot_elsewhere,
            _gap,
            _broken_chain,
            _base_backups,
            _drill,
            _unreadable_rows,
            _incrementals,
            _retained_wal,
            _unlimited_wal,
        ]
    return [problem for check in (_moved, *checks, _second_copy) for problem in check(server)]


def recent_gaps(server: PitrServer) -> QuerySet[WalGap]:
    """Return the gaps that are still reported, newest first."""
    found = WalGap.objects.filter(server=server, detected_at__gt=timezone.now() - GAP_LIFETIME)
    return found.order_by("-detected_at")


def gap_problem(server: PitrServer, gap: WalGap, earlier: int = 0) -> Problem:
    """Describe a gap. `earlier` is the number of other recent ones."""
    others = f" There were {earlier + 1} gaps in the last day." if earlier else ""
    remedy = (
        "Times in the gap cannot be recovered. A new window starts with the first base backup after it. "
        "Unless you expected this, fix the cause. This alert ends after a day."
    )
    return _problem(server, kinds.GAP, gap.reason + others, remedy, gap.detected_at)


def _streaming(server: PitrServer) -> Iterator[Problem]:
    if server.error:
        remedy = "Fix the cause. Streaming is retried automatically."
        yield _problem(server, kinds.NOT_STREAMING, server.error, remedy, server.error_since)
        return
    now, since = timezone.now(), server.caught_up_at or server.created_at
    if now - since <= MAX_LAG + upload_interval.extra_lag(server):
        return
    if server.caught_up_at:
        detail = f"Changes after {format_utc(since, seconds=True)} may not be stored yet."
    else:
        detail = "No WAL has been stored yet."
    if server.leased_until and server.leased_until > now:
        if doubt := standby.unconfirmed(server, since):
            yield _problem(server, kinds.STANDBY, doubt, standby.UNCONFIRMED_ADVICE, since)
            return
        remedy = f"The worker {server.worker} is behind. Check its log, its load and the storage's speed."
    else:
        remedy = f"Start a worker that can reach the storage, with `{command('runworker')}`."
    # An overdue event is suppressed if its likely cause, a missing worker, is reported.
    yield replace(_problem(server, kinds.NOT_STREAMING, detail, remedy, since), event=EventKind.OVERDUE)


def _moved(server: PitrServer) -> Iterator[Problem]:
    if databases := unprotected_databases(server):
        yield _problem(server, kinds.DATABASE_MOVED, *describe_loss(server, databases))


def _needs(server: PitrServer) -> Iterator[Problem]:
    needs = needs_of(server)
    if found := missing_features(needs, server.major):
        yield _problem(server, kinds.MISSING_FEATURE, found.detail, found.remedy)
    if found := missing_libraries(needs, server.recovery_settings, server):
        yield _problem(server, kinds.MISSING_LIBRARY, found.detail, found.remedy)


def _gap(server: PitrServer) -> Iterator[Problem]:
    if newest := recent_gaps(server).first():
        yield gap_problem(server, newest, recent_gaps(server).count() - 1)


def _broken_chain(server: PitrServer) -> Iterator[Problem]:
    missing, unusable = missing_links(server)
    if missing:
        detail = (
            f"{pluralize(unusable, 'incremental')} cannot be used without the missing or corrupt "
            f"base backup {format_names(map(str, missing))}. Recoveries start from an earlier base backup, "
            "if there is one."
        )
        remedy = (
            "Check the storage. If the newest chain of an enabled server is affected, pgbr takes a full base "
            "backup. This alert ends when the file is back or these incrementals have expired."
        )
        yield _problem(server, kinds.BROKEN_CHAIN, detail, remedy)


def _incrementals(server: PitrServer) -> Iterator[Problem]:
    """Report why pgbr skips incrementals that the server is set up for."""
    if not server.incremental_cron or server.source_settings.get("summarize_wal") == "off":
        return
    no_schedule = f"`{_command('pitr enable', server)} --no-incrementals`"
    or_else = f"To take only full base backups, which are not affected, run {no_schedule}."
    if drill_id := server.incrementals_stopped_by:
        detail = f"The drill {drill_id} found that an incremental differs from a replay of the WAL."
        yield _problem(server, kinds.INCREMENTALS_STOPPED, detail, f"{resume_advice(server)} {or_else}")
    elif update := pending_update(server):
        yield _problem(server, kinds.INCREMENTALS_SKIPPED, update.detail, f"{update.remedy} {or_else}")


def _second_copy(server: PitrServer) -> Iterator[Problem]:
    if found := next(second_troubles(server), None):
        yield _problem(server, kinds.SECOND_COPY, *found)


def _base_backups(server: PitrServer) -> Iterator[Problem]:
    start_one = f"`{_command('pitr base-backup', server)}`"
    ended = BackupJob.objects.filter(
        BASE_BACKUPS,
        database_name=server.name,
        created_at__gte=server.created_at,
        status__in=[Status.COMPLETED, Status.FAILED],
    ).only("status", "error", "completed_at")
    # A later incremental does not make up for a failed full backup.
    full = ended.filter(base__parent_id=None).exclude(status=Status.FAILED, flags__has_key=INCREMENTAL)
    last, last_full = ended.order_by("-created_at").first(), full.order_by("-created_at").first()
    if bad := next((job for job in (last, last_full) if job and job.status == Status.FAILED), None):
        remedy = f"Fix the cause, then run {start_one}."
        yield _problem(server, kinds.BASE_BACKUP_FAILED, bad.error or "", remedy, bad.completed_at)
    elif last and last.completed_at and timezone.now() - last.completed_at < MAX_LAG:
        return  # Its window opens once the WAL that was written during it is stored.
    if server.caught_up_at and not _has_current_window(server) and not unfinished_base_backup(server):
        detail = "No stored base backup leads to the newest WAL, so new changes cannot be recovered."
        yield _problem(server, kinds.NO_WINDOW, detail, f"Take a base backup with {start_one}.")


def _has_current_window(server: PitrServer) -> bool:
    chains = chains_of(server)
    return bool(chains and chains[-1].window)


def _drill(server: PitrServer) -> Iterator[Problem]:
    if server.drill_id and server.drill_result == DrillOutcome.FAILED:
        error = RestoreJob.objects.filter(id=server.drill_id).values_list("error", flat=True).first()
        remedy = f"Fix the cause, then run `{_command('pitr drill', server)}`."
        detail = error or "The drill's details are no longer available."
        yield _problem(server, kinds.DRILL_FAILED, detail, remedy, server.drill_at)


def _unreadable_rows(server: PitrServer) -> Iterator[Problem]:
    if server.rows_error:
        detail = (
            "The drill recovered it, but could not decode known values. Histories and searches would fail, "
            f"and so may reverts. {server.rows_error}"
        )
        remedy = (
            "Fix the cause. If the worker's PostgreSQL was updated, upgrade pgbr. Then run "
            f"`{_command('pitr drill', server)}`. Until then, repair from a time or a backup."
        )
        yield _problem(server, kinds.ROWS_UNREADABLE, detail, remedy)


def _retained_wal(server: PitrServer) -> Iterator[Problem]:
    retained = server.retained_bytes or 0
    limit = slot_limit(server.max_retained_bytes, server.source_settings)
    if retained > limit * RETAINED_WARNING_SHARE:
        is_ours = limit == server.max_retained_bytes
        loss = "pgbr drops the slot" if is_ours else "the server invalidates the slot"
        detail = (
            f"The slot keeps {format_bytes(retained)} on the server's disk. Above {format_limit(limit)}, "
            f"{loss}, which ends the recovery window."
        )
        setting = "the limit" if is_ours else WAL_LIMIT
        remedy = f"Check that the storage is reachable and fast enough, or raise {setting}."
        yield _problem(server, kinds.WAL_RETAINED, detail, remedy)


def _unlimited_wal(server: PitrServer) -> Iterator[Problem]:
    if server.source_settings.get(WAL_LIMIT) == UNLIMITED and not server.allow_unlimited_wal:
        detail = (
            f"{WAL_LIMIT} is unlimited on {server.source_host or server.address}. While pgbr is down, its "
            "replication slot can fill the server's disk."
        )
        remedy = (
            "Set a limit that the disk can hold on every node, or use "
            "`--allow-unlimited-wal`. With Patroni, use `patronictl edit-config`. Otherwise, run one "
            f"statement at a time as a PostgreSQL superuser: {LIMIT_SQL}"
        )
        yield _problem(server, kinds.UNLIMITED_WAL, detail, remedy)


def _dropped_slot(server: PitrServer) -> Iterator[Problem]:
    if found := slot_losses.describe(server):
        yield _problem(server, kinds.SLOT_DROPPED, *found)


def _slot_elsewhere(server: PitrServer) -> Iterator[Problem]:
    if hosts := other_hosts.slots_left(server):
        detail = f"pgbr has not dropped the slot, which can fill a disk. {other_hosts.describe_slots(server)}"
        remedy = (
            "pgbr keeps checking. If a host is gone, remove it from the database's URL. To give up the WAL "
            f"that the slot holds, run this on {' and '.join(hosts)}: {slot.drop_sql(server.slot_name)}"
        )
        yield _problem(server, kinds.SLOT_ELSEWHERE, detail, remedy)


def _leftover_slot(server: PitrServer) -> Iterator[Problem]:
    if server.slot_exists:
        detail = (
            f"Point-in-time recovery is disabled, but pgbr could not drop the slot {server.slot_name}. An "
            f"unused slot can fill the server's disk. {other_hosts.describe_slots(server)}"
        ).strip()
        disable = _command("pitr disable", server)
        remedy = (
            f"To drop it, or to get the SQL that does, open the server's page, or run `{disable}`. If the "
            f"slot or the server is gone, click Mark as dropped there, or run `{disable} --slot-dropped`."
        )
        yield _problem(server, kinds.SLOT_LEFT, detail, remedy)


def _problem(
    server: PitrServer, kind: ProblemKind, detail: str, remedy: str, since: datetime | None = None
) -> Problem:
    path, label = server_path(server), f"The server {server.name}"
    return Problem(kind, server.name, path, detail, since, remedy, key=str(server.pk), label=label)


def _command(name: str, server: PitrServer) -> str:
    return f"{command(name)} {shlex.quote(server.name)}"
