"""Pings to health check URLs at the start and end of a schedule's backups.

Pings are collected from the job history into an outbox and sent separately from the jobs, so a monitor can
never affect a backup.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any
from urllib.parse import urlsplit
from uuid import UUID

from django.db import connection, transaction
from django.db.models import Q

from jobs import ending
from jobs.backoff import pause_after
from jobs.calling import CallFailed, NoAnswer, call
from jobs.models import BackupJob
from jobs.queue.rows import execute, rows
from jobs.units import in_bytes, in_time
from schedules import ping_sql
from schedules.models import PingKind, Schedule
from schedules.ping_urls import Pinged, addresses

LOCK_KEY = 0x70676272_70696E67  # The bytes of "pgbrping".
BATCH, THREADS = 50, 8
LEASE_SECONDS = 120.0  # Longer than any batch can take.
PATIENCE_SECONDS = 3600.0
FIRST_PAUSE, LONGEST_PAUSE = 15.0, 600.0
KEEP_DAYS = 30
LONGEST_ERROR = 1000  # A failure ping's message is truncated to this many characters.

ANY_URL = ~Q(ping_start_url="") | ~Q(ping_success_url="") | ~Q(ping_failure_url="")
NO_ADDRESS = "The schedule has no address for it any more."
NEW_ADDRESS = "It was before the schedule had this address."
TOO_LATE = "The backup had ended before its start could be told."

# Response bodies with which monitors ignore a ping despite status 200. The first two are healthchecks.io's.
REJECTIONS = {
    r"OK \(not found\)": "it does not know this check. Correct the URL in the schedule",
    r"OK \(rate limited\)": "its rate limit was exceeded",
    r'\{\s*"ok"\s*:\s*false': 'it rejected the request with "ok": false. Check the URL in the schedule',
}
RESPONSE_BYTES = 64


@dataclass(frozen=True)
class Call:
    """A leased ping, with the URL and the message to send."""

    id: UUID
    backup_id: UUID
    kind: str
    attempts: int
    url: str
    text: str


def collect() -> int:
    """Add pings for the last day's runs to the outbox and return how many. This is an upkeep task."""
    pinged = Schedule.objects.filter(ANY_URL).only(
        "ping_start_url", "ping_success_url", "ping_failure_url"
    )  # fmt: skip
    wanted = [(schedule.id, kind) for schedule in pinged for kind in addresses(schedule)]
    if not wanted:
        return 0
    schedules, kinds = zip(*wanted, strict=True)
    return execute(ping_sql.COLLECT, {"schedules": list(schedules), "kinds": list(kinds)})


def pass_over(schedule_id: UUID, before: Pinged, after: Pinged) -> int:
    """Mark past events as skipped for each kind of ping that has just been given its first URL."""
    kinds = sorted(addresses(after).keys() - addresses(before).keys())
    values = {"schedules": [schedule_id], "kinds": kinds, "reason": NEW_ADDRESS}
    return execute(ping_sql.PASS_OVER, values) if kinds else 0


def send_due() -> int:
    """Send the pings that are due and return how many succeeded.

    This is an upkeep task, and is safe to run in many workers concurrently. A ping is retried for up to an
    hour. No database connection is held while sending.
    """
    leased = _lease()
    calls = _calls(leased)
    _give_up(leased, {each.id for each in calls})
    connection.close()
    errors = _make(calls)
    for each in calls:
        _note(each.id, each.attempts, errors[each.id])
    return sum(error is None for error in errors.values())


def forget_old() -> int:
    """Delete pings older than 30 days and return how many. This is an upkeep task."""
    return execute(ping_sql.FORGET, {"days": KEEP_DAYS, "batch": 10_000})


@transaction.atomic
def _lease() -> list[dict[str, Any]]:
    (lock,) = rows(ping_sql.TRY_LEASE_LOCK, {"key": LOCK_KEY})
    if not lock["got"]:
        return []
    execute(ping_sql.DROP_LATE_STARTS, {"reason": TOO_LATE})
    return rows(ping_sql.LEASE, {"batch": BATCH, "lease": LEASE_SECONDS})


def _calls(leased: Sequence[dict[str, Any]]) -> list[Call]:
    schedules = Schedule.objects.in_bulk({row["schedule_id"] for row in leased})
    backups = BackupJob.objects.defer("log", "manifest").in_bulk({row["backup_id"] for row in leased})
    calls = []
    for row in leased:
        schedule = schedules.get(row["schedule_id"])
        url = addresses(schedule).get(row["kind"]) if schedule else None
        if schedule and url:
            text = words(row["kind"], schedule, backups.get(row["backup_id"]))
            calls.append(Call(row["id"], row["backup_id"], row["kind"], row["attempts"], url, text))
    return calls


def words(kind: str, schedule: Schedule, backup: BackupJob | None) -> str:
    """Return the short message to send with a ping."""
    name = f"{backup.database_name} ({schedule.name}, {backup.id})" if backup else schedule.name
    if kind == PingKind.START:
        return f"Backup of {name} has started."
    if kind == PingKind.FAILURE:
        status = backup.status if backup else "failed"
        return f"Backup of {name}: {status}. {(backup and backup.error) or ''}".strip()[:LONGEST_ERROR]
    return f"Backup of {name} is completed{_figures(backup)}."


def _figures(backup: BackupJob | None) -> str:
    if backup is None or backup.size is None or not (backup.started_at and backup.completed_at):
        return ""
    took = (backup.completed_at - backup.started_at).total_seconds()
    return f": {in_bytes(backup.size)} in {in_time(took)}"


def _give_up(leased: Sequence[dict[str, Any]], called: set[UUID]) -> None:
    for row in leased:
        if row["id"] not in called:
            _failed(row["id"], row["attempts"], NO_ADDRESS, patience=0.0)


def _make(calls: Sequence[Call]) -> dict[UUID, str | None]:
    """Send the pings and return each one's error, or None for success.

    Pings of the same backup are sent in order. Those of different backups are sent concurrently.
    """
    runs: dict[UUID, list[Call]] = defaultdict(list)
    for each in sorted(calls, key=lambda each: each.kind != PingKind.START):
        runs[each.backup_id].append(each)
    silent: set[str] = set()
    errors: dict[UUID, str | None] = {}

    def work(run: list[Call]) -> None:
        for each in run:
            errors[each.id] = _try(each, silent)

    with ThreadPoolExecutor(THREADS, "ping") as pool:
        list(pool.map(work, runs.values()))
    return errors


def _try(each: Call, silent: set[str]) -> str | None:
    """Send one ping and return its error, or None for success.

    A host in `silent` has just failed to answer and is skipped, so that its timeouts do not delay everyone
    else's pings.
    """
    host = urlsplit(each.url).netloc
    if host in silent:
        return f"Not tried: {host} did not answer a moment ago."
    if ending.has_begun():
        return "Not tried: the worker was about to end."
    try:
        response = call(each.url, each.text, read_bytes=RESPONSE_BYTES)
    except CallFailed as error:
        if isinstance(error, NoAnswer):
            silent.add(host)
        return str(error)
    for pattern, reason in REJECTIONS.items():
        if re.match(pattern, response.strip()):
            return f"{urlsplit(each.url).hostname} did not record the ping: {reason}."
    return None


def _note(ping: UUID, attempts: int, error: str | None) -> None:
    if error is None:
        execute(ping_sql.SENT, {"id": ping, "attempts": attempts})
    else:
        _failed(ping, attempts, error, patience=PATIENCE_SECONDS)


def _failed(ping: UUID, attempts: int, error: str, *, patience: float) -> None:
    pause = pause_after(attempts, first=FIRST_PAUSE, longest=LONGEST_PAUSE)
    values = {"id": ping, "attempts": attempts, "error": error, "pause": pause, "patience": patience}
    execute(ping_sql.FAILED, values)
