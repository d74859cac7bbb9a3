"""Reading a backup's manifest from a storage whose contents are untrusted."""

from __future__ import annotations

import json
from typing import Any

from jobs.storage.base import ObjectMissing, Store
from jobs.storage.keys import manifest_key

MAX_MANIFEST_BYTES = 4 * 1024 * 1024


def read_manifest(store: Store, key: str) -> dict[str, Any] | None:
    """Return the manifest of the backup file `key`, or None if it is missing or invalid.

    Raise `StoreError` if the storage cannot be read.
    """
    try:
        content = json.loads(_read_limited(store, manifest_key(key)))
    except (ObjectMissing, ValueError, RecursionError):
        return None
    return content if isinstance(content, dict) else None


def _read_limited(store: Store, key: str) -> bytes:
    """Return an object's content, or raise `ValueError` if it is too large for a manifest.

    This counts the bytes received instead of trusting the size that the storage reports.
    """
    content = bytearray()
    for chunk in store.read(key, 0, MAX_MANIFEST_BYTES + 1):
        content += chunk
        if len(content) > MAX_MANIFEST_BYTES:
            raise ValueError("too large for a manifest")
    return bytes(content)
