"""Detection of current problems with point-in-time recovery, from the metadata database alone.

The pages, the Overview, `pitr_status`, doctor, the metrics and notifications all present these results.
"""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import datetime, timedelta
from enum import StrEnum
from typing import Any

from django.db.models import QuerySet
from django.utils import timezone

from jobs.models import BackupJob, PitrServer, RestoreJob, WalGap
from jobs.models.history import BASE_BACKUPS, DrillOutcome, Status
from jobs.pitr import standby
from jobs.pitr.base_backup.enqueue import INCREMENTAL, unfinished_base_backup
from jobs.pitr.base_backup.lineage import missing_links, pending_update, resume_advice
from jobs.pitr.copies.second_status import second_status, second_troubles
from jobs.pitr.monitoring.status import status_of
from jobs.pitr.moved_databases import describe_loss, unprotected_databases
from jobs.pitr.recovery.server_requirements import missing_features, missing_libraries, needs_of
from jobs.pitr.setup import other_hosts
from jobs.pitr.setup.grace import pending_deletions
from jobs.pitr.setup.preflight import LIMIT_SQL
from jobs.pitr.source import slot, slot_losses
from jobs.pitr.source.source_settings import UNLIMITED, WAL_LIMIT, slot_limit
from jobs.pitr.wal import upload_interval
from jobs.pitr.windows import chains_of
from pgbr.invocation import command
from pgbr.util.text import format_bytes, format_limit, format_names, format_utc, iso_time, pluralize

MAX_LAG = timedelta(minutes=1)  # This allows for a takeover by another worker.
GAP_LIFETIME = timedelta(days=1)  # A gap never closes, so it is reported for a fixed time.
RETAINED_WARNING_SHARE = 0.5  # of the limit at which the slot is dropped


class Kind(StrEnum):
    NOT_STREAMING = "not_streaming"
    GAP = "gap"
    NO_WINDOW = "no_window"
    BASE_BACKUP_FAILED = "base_backup_failed"
    BROKEN_CHAIN = "broken_chain"
    INCREMENTALS_SKIPPED = "incrementals_skipped"
    INCREMENTALS_STOPPED = "incrementals_stopped"
    SECOND_COPY = "second_copy"
    DRILL_FAILED = "drill_failed"
    ROWS_UNREADABLE = "rows_unreadable"
    WAL_RETAINED = "wal_retained"
    UNLIMITED_WAL = "unlimited_wal"
    SLOT_LEFT = "slot_left"
    SLOT_ELSEWHERE = "slot_elsewhere"
    SLOT_DROPPED = "slot_dropped"
    STANDBY = "standby"
    DATABASE_MOVED = "database_moved"
    MISSING_FEATURE = "missing_feature"
    MISSING_LIBRARY = "missing_library"


# Each follows a server's name.
PREDICATES = {
    Kind.NOT_STREAMING: "is not streaming WAL",
    Kind.GAP: "has a gap in its WAL",
    Kind.NO_WINDOW: "has no current recovery window",
    Kind.BASE_BACKUP_FAILED: "has a failed base backup",
    Kind.BROKEN_CHAIN: "has lost a base backup that incrementals build on",
    Kind.INCREMENTALS_SKIPPED: "needs a PostgreSQL update for incrementals",
    Kind.INCREMENTALS_STOPPED: "takes no incrementals since a failed drill",
    Kind.SECOND_COPY: "lacks a second copy of its recovery data",
    Kind.DRILL_FAILED: "did not pass its last recovery drill",
    Kind.ROWS_UNREADABLE: "has rows that a history cannot read",
    Kind.WAL_RETAINED: "is retaining a lot of WAL",
    Kind.UNLIMITED_WAL: "does not limit the WAL that its slot keeps",
    Kind.SLOT_LEFT: "may still have a replication slot",
    Kind.SLOT_ELSEWHERE: "may have a replication slot on a host that is not streamed",
    Kind.SLOT_DROPPED: "keeps losing its replication slot",
    Kind.STANDBY: "is a standby that may be behind its primary",
    Kind.DATABASE_MOVED: "no longer protects a database that has moved",
    Kind.MISSING_FEATURE: "needs another build of PostgreSQL for recoveries",
    Kind.MISSING_LIBRARY: "needs a preloaded library for recoveries",
}
WARNINGS = frozenset(
    {
        Kind.WAL_RETAINED,
        Kind.SLOT_LEFT,
        Kind.SLOT_ELSEWHERE,
        Kind.SLOT_DROPPED,
        Kind.STANDBY,
        Kind.BROKEN_CHAIN,
        Kind.INCREMENTALS_SKIPPED,
        Kind.INCREMENTALS_STOPPED,
    }
)


@dataclass(frozen=True)
class PitrProblem:
    """A problem of one server. `detail` and `remedy` are sentences, and `since` is its start, if known."""

    server_name: str
    kind: Kind
    detail: str
    remedy: str
    since: datetime | None = None

    @property
    def title(self) -> str:
        return f"The server {self.server_name} {PREDICATES[self.kind]}"

    @property
    def is_warning(self) -> bool:
        return self.kind in WARNINGS

    def as_dict(self) -> dict[str, Any]:
        return {
            "kind": self.kind.value,
            "level": "warning" if self.is_warning else "failed",
            "title": self.title,
            "detail": self.detail,
            "remedy": self.remedy,
            "since": iso_time(self.since),
        }


def problems_of(server: PitrServer) -> list[PitrProblem]:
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


def status_with_problems(server: PitrServer) -> dict[str, Any]:
    """Return a server's status, settings and problems as JSON values, for `pitr_status` and the API."""
    settings = ("base_backup_cron", "drill_cron", "timezone", "allow_unlimited_wal", "max_retained_bytes")
    status = status_of(server).as_dict()
    for name in settings:
        status[name] = getattr(server, name)
    second_storage = server.second_storage
    second_copy = second_status(server)
    status |= {
        "recovery_settings": server.recovery_settings,
        "incremental_cron": server.incremental_cron,
        "second_storage": second_storage.name if second_storage else None,
        "second_copy": second_copy.as_dict() if second_copy else None,
        "pending_deletions": pending_deletions(server),
        "upload_seconds": server.upload_seconds,
        "max_loss_seconds": upload_interval.max_loss_seconds(server.upload_seconds),
        "max_daily_uploads": upload_interval.max_daily_uploads(server.upload_seconds),
        "problems": [one.as_dict() for one in problems_of(server)],
    }
    return status


def recent_gaps(server: PitrServer) -> QuerySet[WalGap]:
    """Return the gaps that are still reported, newest first."""
    found = WalGap.objects.filter(server=server, detected_at__gt=timezone.now() - GAP_LIFETIME)
    return found.order_by("-detected_at")


def gap_problem(server: PitrServer, gap: WalGap, earlier: int = 0) -> PitrProblem:
    """Describe a gap. `earlier` is the number of other recent ones."""
    others = f" There were {earlier + 1} gaps in the last day." if earlier else ""
    remedy = (
        "Times in the gap cannot be recovered. A new window starts with the first base backup after it. "
        "Unless you expected this, fix the cause. This alert ends after a day."
    )
    return PitrProblem(server.name, Kind.GAP, gap.reason + others, remedy, gap.detected_at)


def _streaming(server: PitrServer) -> Iterator[PitrProblem]:
    if server.error:
        remedy = "Fix the cause. Streaming is retried automatically."
        yield PitrProblem(server.name, Kind.NOT_STREAMING, server.error, remedy, server.error_since)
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
            yield PitrProblem(server.name, Kind.STANDBY, doubt, standby.UNCONFIRMED_ADVICE, since)
            return
        remedy = f"The worker {server.worker} is behind. Check its log, its load and the storage's speed."
    else:
        remedy = f"Start a worker that can reach the storage, with `{command('runworker')}`."
    yield PitrProblem(server.name, Kind.NOT_STREAMING, detail, remedy, since)


def _moved(server: PitrServer) -> Iterator[PitrProblem]:
    if databases := unprotected_databases(server):
        yield PitrProblem(server.name, Kind.DATABASE_MOVED, *describe_loss(server, databases))


def _needs(server: PitrServer) -> Iterator[PitrProblem]:
    needs = needs_of(server)
    if found := missing_features(needs, server.major):
        yield PitrProblem(server.name, Kind.MISSING_FEATURE, found.detail, found.remedy)
    if found := missing_libraries(needs, server.recovery_settings, server):
        yield PitrProblem(server.name, Kind.MISSING_LIBRARY, found.detail, found.remedy)


def _gap(server: PitrServer) -> Iterator[PitrProblem]:
    if newest := recent_gaps(server).first():
        yield gap_problem(server, newest, recent_gaps(server).count() - 1)


def _broken_chain(server: PitrServer) -> Iterator[PitrProblem]:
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
        yield PitrProblem(server.name, Kind.BROKEN_CHAIN, detail, remedy)


def _incrementals(server: PitrServer) -> Iterator[PitrProblem]:
    """Report why pgbr skips incrementals that the server is set up for."""
    if not server.incremental_cron or server.source_settings.get("summarize_wal") == "off":
        return
    no_schedule = f"`{_command('pitr enable', server)} --no-incrementals`"
    or_else = f"To take only full base backups, which are not affected, run {no_schedule}."
    if drill_id := server.incrementals_stopped_by:
        detail = f"The drill {drill_id} found that an incremental differs from a replay of the WAL."
        yield PitrProblem(
            server.name, Kind.INCREMENTALS_STOPPED, detail, f"{resume_advice(server)} {or_else}"
        )
    elif update := pending_update(server):
        yield PitrProblem(server.name, Kind.INCREMENTALS_SKIPPED, update.detail, f"{update.remedy} {or_else}")


def _second_copy(server: PitrServer) -> Iterator[PitrProblem]:
    if found := next(second_troubles(server), None):
        yield PitrProblem(server.name, Kind.SECOND_COPY, *found)


def _base_backups(server: PitrServer) -> Iterator[PitrProblem]:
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
        yield PitrProblem(server.name, Kind.BASE_BACKUP_FAILED, bad.error or "", remedy, bad.completed_at)
    elif last and last.completed_at and timezone.now() - last.completed_at < MAX_LAG:
        return  # Its window opens once the WAL that was written during it is stored.
    if server.caught_up_at and not _has_current_window(server) and not unfinished_base_backup(server):
        detail = "No stored base backup leads to the newest WAL, so new changes cannot be recovered."
        yield PitrProblem(server.name, Kind.NO_WINDOW, detail, f"Take a base backup with {start_one}.")


def _has_current_window(server: PitrServer) -> bool:
    chains = chains_of(server)
    return bool(chains and chains[-1].window)


def _drill(server: PitrServer) -> Iterator[PitrProblem]:
    if server.drill_id and server.drill_result == DrillOutcome.FAILED:
        error = RestoreJob.objects.filter(id=server.drill_id).values_list("error", flat=True).first()
        remedy = f"Fix the cause, then run `{_command('pitr drill', server)}`."
        detail = error or "The drill's details are no longer available."
        yield PitrProblem(server.name, Kind.DRILL_FAILED, detail, remedy, server.drill_at)


def _unreadable_rows(server: PitrServer) -> Iterator[PitrProblem]:
    if server.rows_error:
        detail = (
            "The drill recovered it, but could not decode known values. Histories and searches would fail, "
            f"and so may reverts. {server.rows_error}"
        )
        remedy = (
            "Fix the cause. If the worker's PostgreSQL was updated, upgrade pgbr. Then run "
            f"`{_command('pitr drill', server)}`. Until then, repair from a time or a backup."
        )
        yield PitrProblem(server.name, Kind.ROWS_UNREADABLE, detail, remedy)


def _retained_wal(server: PitrServer) -> Iterator[PitrProblem]:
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
        yield PitrProblem(server.name, Kind.WAL_RETAINED, detail, remedy)


def _unlimited_wal(server: PitrServer) -> Iterator[PitrProblem]:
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
        yield PitrProblem(server.name, Kind.UNLIMITED_WAL, detail, remedy)


def _dropped_slot(server: PitrServer) -> Iterator[PitrProblem]:
    if found := slot_losses.describe(server):
        yield PitrProblem(server.name, Kind.SLOT_DROPPED, *found)


def _slot_elsewhere(server: PitrServer) -> Iterator[PitrProblem]:
    if hosts := other_hosts.slots_left(server):
        detail = f"pgbr has not dropped the slot, which can fill a disk. {other_hosts.describe_slots(server)}"
        remedy = (
            "pgbr keeps checking. If a host is gone, remove it from the database's URL. To give up the WAL "
            f"that the slot holds, run this on {' and '.join(hosts)}: {slot.drop_sql(server.slot_name)}"
        )
        yield PitrProblem(server.name, Kind.SLOT_ELSEWHERE, detail, remedy)


def _leftover_slot(server: PitrServer) -> Iterator[PitrProblem]:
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
        yield PitrProblem(server.name, Kind.SLOT_LEFT, detail, remedy)


def _command(name: str, server: PitrServer) -> str:
    return f"{command(name)} {shlex.quote(server.name)}"
