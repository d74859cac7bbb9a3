"""The `pitr_status` command, which shows the recovery windows, lag and problems of servers."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from django.core.management.base import CommandParser

from dashboard.health.pitr_problems import problems_of
from dashboard.health.pitr_status import status_with_problems
from dashboard.management.base import UserCommand
from dashboard.management.text import format_seconds, format_size, format_time, printable
from jobs import times
from jobs.models import PitrServer
from jobs.models.base import Queue
from jobs.models.history import DrillOutcome
from jobs.pitr.base_backup.lineage import describe_kind, why_skipped
from jobs.pitr.copies.second_status import second_status
from jobs.pitr.monitoring.status import PitrStatus, status_of
from jobs.pitr.older_servers import describe_older
from jobs.pitr.servers import find_server, require_superuser, unfinished_jobs
from jobs.pitr.setup.grace import pending_deletions
from jobs.pitr.setup.options import format_recovery_settings
from jobs.pitr.setup.other_hosts import has_unchecked_failover
from jobs.pitr.wal import upload_interval
from jobs.pitr.wal.wal_files import failover_advice
from pgbr.invocation import command
from pgbr.util.text import pluralize

MAX_BASE_BACKUPS = 10  # in the text


class Command(UserCommand):
    help = "Show the recovery windows, lag and problems of point-in-time recovery."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument(
            "name", nargs="?", metavar="NAME", help="a server, or any database on it (default: all servers)"
        )
        super().add_arguments(parser)

    def handle(self, **options: Any) -> None:
        user, name = self.acting_user(options), options["name"]
        require_superuser(user)
        servers = list(PitrServer.objects.all()) if name is None else [find_server(name, user)]
        for server in servers:
            if options["json"]:
                self.print_json(status_with_problems(server))
                continue
            self.print_line(printable(server.name))
            for label, text in _describe(status_of(server)):
                self.print_line(f"  {label:<13}{printable(text)}")
        if not (servers or options["json"]):
            self.print_line(
                f"No server has point-in-time recovery. Enable it with `{command('pitr enable')}`."
            )


def _describe(status: PitrStatus) -> Iterator[tuple[str, str]]:
    """Yield the label and the text of each line of a server's status."""
    yield "state", status.state
    yield from _describe_source(status.server)
    yield from _describe_windows(status)
    yield from _describe_stored(status)
    yield from _describe_settings(status.server)
    yield from _describe_problems(status.server)


def _describe_source(server: PitrServer) -> Iterator[tuple[str, str]]:
    if server.major:
        version = server.server_version or server.major
        yield "server", f"PostgreSQL {version} at {server.address or 'an unknown address'}"
    if server.source_host:
        role = "a standby" if server.is_standby else "the primary"
        yield "source host", f"{server.source_host}, {role}"
    if server.slot_exists:
        yield "slot", server.slot_name


def _describe_windows(status: PitrStatus) -> Iterator[tuple[str, str]]:
    server = status.server
    for window in status.windows:
        yield "window", f"{times.format_time(window.start)} to {times.format_time(window.end)}"
    if not status.windows:
        is_first = server.enabled and not status.base_backups
        yield "window", "none until the first base backup has completed" if is_first else "none"
    elif not status.tested:
        yield "", "Not tested: no drill (a test recovery) has passed yet for this window and these settings."
    for period in status.unsafe_periods:
        yield "unsafe", f"{times.format_time(period.start)} to {times.format_time(period.end)}"
        yield "", period.explanation
    for older in describe_older(server):
        yield "older server", older
    if status.lag_seconds is not None:
        yield "lag", f"{format_seconds(status.lag_seconds)}, {format_size(server.lag_bytes or 0)}"


def _describe_stored(status: PitrStatus) -> Iterator[tuple[str, str]]:
    server = status.server
    bases = pluralize(len(status.base_backups), "base backup")
    stored = f"{bases} ({format_size(status.base_backup_bytes)}) and {format_size(status.wal_bytes)} of WAL"
    lost = " (declared lost)" if server.storage.lost_at else ""
    yield "stored", f"{stored} in {server.storage.name}{lost}"
    if server.second_storage and (second := second_status(server)):
        yield "second copy", f"in {server.second_storage.name}, {second}"
    for line in pending_deletions(server):
        yield "expiring", line
    for base in status.base_backups[-MAX_BASE_BACKUPS:]:
        size = format_size(base.backup.size)
        kind = describe_kind(base, status.flaws.get(base.backup_id))
        yield "base backup", f"{format_time(base.consistent_at)}, {size}, {kind}"


def _describe_settings(server: PitrServer) -> Iterator[tuple[str, str]]:
    """Describe the schedules, the last drill and the recovery settings."""
    if server.enabled:
        yield "WAL uploads", upload_interval.describe(server.upload_seconds)
        yield "retention", pluralize(server.keep_days, "day")
        is_pending = unfinished_jobs(server).filter(queue=Queue.BACKUP).exists()
        yield "next base", "queued or running" if is_pending else format_time(server.next_base_backup_at)
        if skipped := why_skipped(server):
            yield "incremental", f"skipped. {skipped}"
        elif server.incremental_cron and not is_pending:
            # Before the first base backup, pgbr may not know the version, which can rule incrementals out.
            yield "incremental", f"next at {format_time(server.next_incremental_at)}"
        yield "next drill", format_time(server.next_drill_at)
    if server.drill_result:
        took = f", took {format_seconds(server.drill_seconds)}" if server.drill_seconds else ""
        yield "last drill", f"{DrillOutcome(server.drill_result).label}, {format_time(server.drill_at)}{took}"
    for line in format_recovery_settings(server.recovery_settings):
        yield "setting", line


def _describe_problems(server: PitrServer) -> Iterator[tuple[str, str]]:
    if has_unchecked_failover(server):
        yield "failover", failover_advice(server)
    for problem in problems_of(server):
        label = "warning" if problem.is_warning else "problem"
        yield label, f"{problem.title}. {problem.detail}"
        yield "", f"-> {problem.remedy}"
