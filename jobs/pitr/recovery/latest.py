"""The target "latest": the end of the newest history that is stored for a server."""

from __future__ import annotations

import time
from dataclasses import dataclass
from datetime import UTC, datetime, tzinfo

from django.db.models.functions import Now

from jobs.errors import Conflict
from jobs.models.pitr import PitrServer, WalGap
from jobs.pitr.servers import older_servers
from jobs.pitr.source.source_access import EXPECTED_ERRORS, source_conninfo
from jobs.pitr.wal.upload_interval import extra_lag, request_upload
from jobs.pitr.wal.wal_files import live_files
from jobs.pitr.windows import chains_of, merged_windows, unsafe_refusal, usable_bases
from jobs.runtime import scratch
from jobs.times import format_time, parse_bound, parse_time
from pgbr.postgres.wal.receive import SourceIdentity, identify
from pgbr.util.text import format_names

WAIT_SECONDS = 20.0
POLL_SECONDS = 0.25


@dataclass(frozen=True)
class Moment:
    """A time to recover to. `warnings` say why "latest" may lack commits that the source made."""

    at: datetime
    warnings: tuple[str, ...] = ()


def is_latest(text: str) -> bool:
    return text.strip().lower() == "latest"


def resolve_bound(server: PitrServer, text: str, zone: tzinfo = UTC, *, is_end: bool) -> datetime:
    """Return the start or the end of a search: "latest", or a time or day for `parse_bound`."""
    return resolve_time(server, text).at if is_latest(text) else parse_bound(text, zone, is_end=is_end)


def resolve_time(server: PitrServer, text: str, zone: tzinfo = UTC) -> Moment:
    """Return the moment that a user typed: "latest", or a time for `parse_time`. Raise `ServiceError`.

    For "latest", this waits up to `WAIT_SECONDS` until the commits of a running source are stored.
    """
    if not is_latest(text):
        return Moment(parse_time(text, zone))
    is_running = server.enabled and _identify(server) is not None
    is_complete = server.enabled and wait_until_stored(server, is_running=is_running)
    at = _end_of_newest_history(server)
    if is_running and not is_complete:
        error = PitrServer.objects.values_list("error", flat=True).get(pk=server.pk)
        raise Conflict(
            f"The server {server.name!r} is running, but its commits after {format_time(at)} are not stored "
            f"yet. {error or 'Check that a worker serves the backup queue.'} Try again once streaming has "
            f'caught up, or recover without those commits to the time "{format_time(at)}".'
        )
    if is_complete and server.is_standby:
        warning = f"The source is a standby, so any commit after {format_time(at)} is missing."
        return Moment(at, (f"{warning} {server.error}".strip(),))
    if is_complete:
        return Moment(at)
    cause = "The source cannot be reached" if server.enabled else "This pgbr does not stream the server"
    warning = f"{cause}, so any commit after {format_time(at)} is missing."
    gap = WalGap.objects.filter(server=server, detected_at__gt=at).order_by("detected_at").last()
    return Moment(at, (f"{warning} WAL was lost after that time: {gap.reason}" if gap else warning,))


def _identify(server: PitrServer) -> SourceIdentity | None:
    try:
        with scratch.make_temporary_directory("latest") as folder:
            source = identify(source_conninfo(server), folder)
    except EXPECTED_ERRORS:
        return None
    return source if source.system_identifier == server.system_identifier else None


def wait_until_stored(server: PitrServer, *, is_running: bool) -> bool:
    """Return whether all that the source had written or received at the time of the call is stored."""
    row = PitrServer.objects.filter(pk=server.pk)
    # `caught_up_at` follows the metadata database's clock, so the clocks of the other hosts do not matter.
    asked_at = row.annotate(now=Now()).values_list("now", flat=True).get()
    is_stored = row.filter(caught_up_at__gte=asked_at).exists
    if server.is_standby and (source := _identify(server)):  # It may not know whether it has caught up.
        is_stored = live_files(server).filter(timeline=source.timeline, end_lsn__gte=source.flush_lsn).exists
    request_upload(server)
    deadline = time.monotonic() + WAIT_SECONDS
    while not is_stored():
        # A worker may reach a source that this host cannot.
        is_expected = is_running or row.filter(error="", leased_until__gt=Now()).exists()
        if not is_expected or time.monotonic() >= deadline:
            return False
        time.sleep(POLL_SECONDS)
    return True


def store_held_wal(server: PitrServer) -> None:
    """Wait briefly for the WAL that a long upload interval holds back, if a worker streams the server."""
    if server.enabled and extra_lag(server):
        wait_until_stored(server, is_running=False)


def _end_of_newest_history(server: PitrServer) -> datetime:
    """Raise `Conflict` if something newer is stored than what can be recovered."""
    chains = chains_of(server)
    end, base = chains[-1].end if chains else None, usable_bases(server).last()
    windows = merged_windows(chains)
    if end is not None and (base is None or base.consistent_at <= end):
        return end
    if end is None and chains and chains[-1].all_bases:
        flaw = chains[-1].flaws[chains[-1].all_bases[-1].backup_id]
        raise Conflict(unsafe_refusal(chains, f"The latest state of {server.name!r}", flaw.reason))
    if end is None and not windows:
        older = format_names(each.name for each in older_servers(server))
        raise Conflict(
            f"{server.name!r} has no recovery window. A window starts once a base backup has completed and "
            f"the WAL written during it is stored.{f' For its earlier data, use {older}.' if older else ''}"
        )
    if end is not None and base is not None:
        newer = f"The base backup of {format_time(base.consistent_at)} is newer than all stored WAL"
    else:
        until = chains[-1].run.until
        newer = (
            f"Newer WAL is stored{f', up to {format_time(until)}' if until else ''}, but a gap separates it "
            "from every base backup"
        )
    raise Conflict(
        f"The latest state of {server.name!r} cannot be recovered. {newer}. If the server still runs, take a "
        "base backup and wait until streaming has caught up. Otherwise, accept the loss of later commits and "
        f'recover to the end of the last window, "{format_time(end or windows[-1].end)}".'
    )
