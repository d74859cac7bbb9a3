"""Identification of the running code.

The release number is not enough: pgbr may run from a checkout, and a process may be older than its files.
"""

from __future__ import annotations

from functools import cache
from hashlib import sha256

from pgbr.paths import ROOT

PACKAGES = ("pgbr", "jobs", "schedules", "dashboard")


@cache
def fingerprint() -> str:
    """Return a ten-character hash of the source files, as they are at the first call."""
    digest = sha256()
    for package in PACKAGES:
        for path in sorted((ROOT / package).rglob("*.py")):
            digest.update(str(path.relative_to(ROOT)).encode() + b"\0" + path.read_bytes() + b"\0")
    return digest.hexdigest()[:10]
