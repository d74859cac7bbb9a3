"""The format, size limits, serialization and reading of the manifest that is stored next to each backup.

It holds enough to identify and restore the backup if pgbr's metadata database is lost.
"""

from __future__ import annotations

import json
from typing import Any

from jobs.storage.base import ObjectMissing, Store
from jobs.storage.keys import manifest_key

FORMAT_VERSION = 1

MAX_GLOBALS_BYTES = 32 * 2**20
MAX_STORED_GLOBALS_BYTES = MAX_GLOBALS_BYTES + 2**20  # allows for encryption overhead


def encode_manifest(content: dict[str, Any]) -> bytes:
    return json.dumps(content, indent=2, ensure_ascii=False, sort_keys=True).encode() + b"\n"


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
