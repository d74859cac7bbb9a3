"""Reading a backup's manifest from a storage whose contents are untrusted."""

from __future__ import annotations

import json
from typing import Any

from jobs.storage.base import ObjectMissing, Store
from jobs.storage.keys import manifest_key

LARGEST = 4 * 1024 * 1024


def read_manifest(store: Store, key: str) -> dict[str, Any] | None:
    """Return the manifest of the backup file `key`, or None if it is missing or invalid.

    Raise `StoreError` if the storage cannot be read.
    """
    try:
        content = json.loads(_small(store, manifest_key(key)))
    except (ObjectMissing, ValueError, RecursionError):
        return None
    return content if isinstance(content, dict) else None


def _small(store: Store, key: str) -> bytes:
    """Return an object's content, or raise `ValueError` if it is too large for a manifest.

    This counts the bytes received instead of trusting the size that the storage reports.
    """
    content = bytearray()
    for chunk in store.read(key, 0, LARGEST + 1):
        content += chunk
        if len(content) > LARGEST:
            raise ValueError("too large for a manifest")
    return bytes(content)
