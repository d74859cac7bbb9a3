"""The warnings of a storage test about a storage that works."""

from __future__ import annotations

from jobs.models import Storage

OVERWRITES = (
    "The storage ignores If-None-Match, so it does not refuse a write that replaces an existing file. "
    "Backups and restores work, and every backup gets a new name. But if two writers use one name, such as "
    "two pgbr installations that copy the same backup, the later one replaces the file without an error."
)
OVERWRITES_ADVICE = (
    "Let only one pgbr installation write to this bucket or prefix, and enable versioning if the storage "
    "offers it."
)


def last_test_warnings(storage: Storage) -> list[str]:
    """Return each warning of the storage's last test with its advice. They contain none of its settings."""
    result = storage.test_result if isinstance(storage.test_result, dict) else {}
    return [f"{OVERWRITES} {OVERWRITES_ADVICE}"] if result.get("overwrites") else []
