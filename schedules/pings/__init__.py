"""Pings to health check URLs at the start and end of a schedule's backups.

Pings are collected from the job history into an outbox and sent separately from the jobs, so a monitor can
never affect a backup.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any
from urllib.parse import urlsplit
from uuid import UUID

from django.db import connection, transaction
from django.db.models import Q

from jobs.db.outbox import SKIPPED_SHUTDOWN, Outbox, send_grouped
from jobs.db.sql import execute, fetch_rows
from jobs.models import BackupJob
from jobs.util import shutdown
from jobs.util.http import RequestFailed, RequestTimeout, post_text
from schedules.models import PingKind, Schedule
from schedules.pings import sql
from schedules.pings.message import ping_message
from schedules.pings.urls import HasPingUrls, urls_by_kind

LOCK_KEY = 0x70676272_70696E67  # The bytes of "pgbrping".
BATCH, THREADS = 50, 8
LEASE_SECONDS = 120.0  # Longer than any batch can take.
OUTBOX = Outbox("backup_schedule_pings", first_retry=15.0, max_retry=600.0, retry_window=3600.0)

HAS_PING_URL = ~Q(ping_start_url="") | ~Q(ping_success_url="") | ~Q(ping_failure_url="")
NO_URL_REASON = "The schedule has no address for it any more."
NEW_URL_REASON = "It was before the schedule had this address."
LATE_START_REASON = "The backup had ended before its start could be told."

# Response bodies with which monitors ignore a ping despite status 200. The first two are healthchecks.io's.
REJECTIONS = {
    r"OK \(not found\)": "it does not know this check. Correct the URL in the schedule",
    r"OK \(rate limited\)": "its rate limit was exceeded",
    r'\{\s*"ok"\s*:\s*false': 'it rejected the request with "ok": false. Check the URL in the schedule',
}
RESPONSE_BYTES = 64


@dataclass(frozen=True)
class PingRequest:
    """A health check ping that this worker is about to send, with its URL and message."""

    id: UUID
    backup_id: UUID
    kind: str
    attempts: int
    url: str
    text: str


def collect_pings() -> int:
    """Queue the health check pings for the last day's scheduled backups, and return how many.

    Pings that are already in the outbox are not added again. This is an upkeep task.
    """
    pinged = Schedule.objects.filter(HAS_PING_URL).only(
        "ping_start_url", "ping_success_url", "ping_failure_url"
    )  # fmt: skip
    pairs = [(schedule.id, kind) for schedule in pinged for kind in urls_by_kind(schedule)]
    if not pairs:
        return 0
    schedules, kinds = zip(*pairs, strict=True)
    return execute(sql.COLLECT, {"schedules": list(schedules), "kinds": list(kinds)})


def skip_past_events(schedule_id: UUID, before: HasPingUrls, after: HasPingUrls) -> int:
    """Keep earlier backups from being reported to a schedule's newly added health check URLs.

    For each kind of ping that had no URL before, past events are recorded as skipped. Returns their number.
    """
    kinds = sorted(urls_by_kind(after).keys() - urls_by_kind(before).keys())
    values = {"schedules": [schedule_id], "kinds": kinds, "reason": NEW_URL_REASON}
    return execute(sql.SKIP_PAST_EVENTS, values) if kinds else 0


def send_due_pings() -> int:
    """Send the pings that are due and return how many succeeded.

    This is an upkeep task, and is safe to run in many workers concurrently. A ping is retried for up to an
    hour. No database connection is held while sending.
    """
    leased = _lease()
    calls = _build_requests(leased)
    _abandon_without_url(leased, {ping.id for ping in calls})
    connection.close()
    starts_first = sorted(calls, key=lambda ping: ping.kind != PingKind.START)
    send = partial(_send_one, unreachable=set())
    errors = send_grouped(starts_first, send, lambda ping: ping.backup_id, THREADS, "ping")
    for ping in calls:
        if (error := errors[ping]) is None:
            OUTBOX.record_sent(ping.id, ping.attempts)
        else:
            OUTBOX.record_failure(ping.id, ping.attempts, error)
    return sum(error is None for error in errors.values())


def purge_old_pings() -> int:
    """Delete pings older than 30 days and return how many. This is an upkeep task."""
    return OUTBOX.purge()


@transaction.atomic
def _lease() -> list[dict[str, Any]]:
    (lock,) = fetch_rows(sql.TRY_LEASE_LOCK, {"key": LOCK_KEY})
    if not lock["got"]:
        return []
    execute(sql.DROP_LATE_STARTS, {"reason": LATE_START_REASON})
    return fetch_rows(sql.LEASE, {"batch": BATCH, "lease": LEASE_SECONDS})


def _build_requests(leased: Sequence[dict[str, Any]]) -> list[PingRequest]:
    schedules = Schedule.objects.in_bulk({row["schedule_id"] for row in leased})
    backups = BackupJob.objects.defer("log", "manifest").in_bulk({row["backup_id"] for row in leased})
    calls = []
    for row in leased:
        schedule = schedules.get(row["schedule_id"])
        url = urls_by_kind(schedule).get(row["kind"]) if schedule else None
        if schedule and url:
            text = ping_message(row["kind"], schedule, backups.get(row["backup_id"]))
            calls.append(PingRequest(row["id"], row["backup_id"], row["kind"], row["attempts"], url, text))
    return calls


def _abandon_without_url(leased: Sequence[dict[str, Any]], called: set[UUID]) -> None:
    for row in leased:
        if row["id"] not in called:
            OUTBOX.record_failure(row["id"], row["attempts"], NO_URL_REASON, retry=False)


def _send_one(ping: PingRequest, unreachable: set[str]) -> str | None:
    """Send one ping and return its error, or None for success.

    A host in `unreachable` has just failed to answer and is skipped, so that its timeouts do not delay
    everyone else's pings.
    """
    host = urlsplit(ping.url).netloc
    if host in unreachable:
        return f"Not tried: {host} did not answer a moment ago."
    if shutdown.is_requested():
        return SKIPPED_SHUTDOWN
    try:
        response = post_text(ping.url, ping.text, read_bytes=RESPONSE_BYTES)
    except RequestFailed as error:
        if isinstance(error, RequestTimeout):
            unreachable.add(host)
        return str(error)
    for pattern, reason in REJECTIONS.items():
        if re.match(pattern, response.strip()):
            return f"{urlsplit(ping.url).hostname} did not record the ping: {reason}."
    return None
