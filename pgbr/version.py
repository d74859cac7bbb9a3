"""Which code this is: there are releases, but also checkouts, and a process may be older than its files."""

from __future__ import annotations

from functools import cache
from hashlib import sha256

from pgbr.paths import ROOT

PACKAGES = ("pgbr", "jobs", "schedules", "dashboard")


@cache
def fingerprint() -> str:
    """Ten characters that differ when a line of the code does; of what lies there at the first call."""
    digest = sha256()
    for package in PACKAGES:
        for path in sorted((ROOT / package).rglob("*.py")):
            digest.update(str(path.relative_to(ROOT)).encode() + b"\0" + path.read_bytes() + b"\0")
    return digest.hexdigest()[:10]
