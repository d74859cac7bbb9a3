"""Checks that the clocks of this host and of the workers agree with the metadata database."""

from __future__ import annotations

from jobs.health.doctor.finding import Finding, failed, ok, warning
from jobs.worker.host_report import clock_ahead

SKEW_WARNING_SECONDS, SKEW_FAILURE_SECONDS = 5.0, 300.0  # seconds
CLOCK_REMEDY = "Set both machines' clocks by NTP."


def check_clock_skew(seconds: float, subject: str) -> Finding | None:
    """Return a finding if a clock differs too much from the metadata database's, or None.

    Timestamps in the history come from the database, but an object store rejects requests from a host whose
    clock is far off.
    """
    message = f"Its clock is {abs(seconds):.1f} s {'ahead of' if seconds > 0 else 'behind'} the database's."
    if abs(seconds) > SKEW_FAILURE_SECONDS:
        return failed(subject, message, CLOCK_REMEDY)
    return warning(subject, message, CLOCK_REMEDY) if abs(seconds) > SKEW_WARNING_SECONDS else None


def check_clock() -> Finding:
    return check_clock_skew(clock_ahead(), "clock") or ok("clock", "agrees with the database's")
