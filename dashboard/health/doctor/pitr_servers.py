"""The doctor check for point-in-time recovery: one finding per server, listing all its problems."""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC

from django.conf import settings

from dashboard.health.doctor.finding import finding_of, merge_findings, warning
from dashboard.health.pitr_problems import problems_of
from jobs.models import PitrServer
from jobs.pitr.drill_state import is_tested
from jobs.pitr.recovery.replay_programs import check_pairing, stored_wal
from jobs.pitr.unsafe_incrementals import OVERRIDE
from jobs.pitr.windows import complete_bases, windows_of
from jobs.runtime.finding import Finding
from pgbr.util.text import format_bytes, pluralize


def check_pitr() -> Iterator[Finding]:
    if settings.ALLOW_UNSAFE_INCREMENTALS:
        yield warning(
            "unsafe incrementals",
            f"{OVERRIDE} is set, so pgbr takes and uses incremental base backups that can lose rows.",
            "Remove the variable once the emergency is over, and restart the web server and the workers.",
        )
    for server in PitrServer.objects.all():
        subject = f"point-in-time recovery of {server.name!r}"
        found = [finding_of(problem) for problem in problems_of(server)]
        for one in check_pairing(stored_wal(server, complete_bases(server).first())):
            found.append(warning(subject, f"{one.title}. {one.detail}", one.remedy))
        yield merge_findings(subject, found, "" if found else _describe(server))


def _describe(server: PitrServer) -> str:
    parts = [] if server.enabled else ["disabled"]
    if windows := windows_of(server):
        start, end = (
            f"{at.astimezone(UTC):%Y-%m-%d %H:%M:%S}" for at in (windows[-1].start, windows[-1].end)
        )
        parts.append(f"recoverable from {start} to {end} UTC{'' if is_tested(server) else ' (Not tested)'}")
        if len(windows) > 1:
            parts.append(pluralize(len(windows) - 1, "earlier window"))
    else:
        parts.append("waiting for the first base backup and WAL" if server.enabled else "no recovery window")
    if server.enabled and server.lag_bytes is not None:
        parts.append(f"lag {format_bytes(server.lag_bytes)}")
    return ", ".join(parts)
