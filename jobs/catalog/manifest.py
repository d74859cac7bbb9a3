"""The format, size limits, serialization and reading of the manifest that is stored next to each backup.

It holds enough to identify and restore the backup if pgbr's metadata database is lost.
"""

from __future__ import annotations

import json
from typing import Any

from pgbr.storage.base import ObjectMissing, Store, limit_chunks
from pgbr.storage.object_names import manifest_key

FORMAT_VERSION = 1
# A manifest with `SETTINGS_KEY`. Earlier releases refuse to import it, as they would restore no settings.
ENCRYPTED_SETTINGS_VERSION = 2
SETTINGS_KEY = "encrypted_settings"  # the `SETTINGS` of the "database" section as JSON, with age and base64
SETTINGS = ("settings", "role_settings")
LOGINS_KEY = "logins_without_passwords"  # those with rights in the database, if "role_passwords" is false

MAX_MANIFEST_BYTES = 4 * 2**20
MAX_GLOBALS_BYTES = 32 * 2**20
MAX_STORED_GLOBALS_BYTES = MAX_GLOBALS_BYTES + 2**20  # allows for encryption overhead


def encode_manifest(content: dict[str, Any]) -> bytes:
    return json.dumps(content, indent=2, ensure_ascii=False, sort_keys=True).encode() + b"\n"


def readable_part(manifest: dict[str, Any]) -> dict[str, Any]:
    """Return a manifest as it may be written to a storage.

    That of an encrypted backup omits the settings of the database and its roles, which may be secrets. An
    archive contains them too. Plain SQL does not, so they stay if an earlier release did not encrypt them.
    """
    database, flags = manifest.get("database"), manifest.get("flags")
    if not (manifest.get("sealed") and isinstance(database, dict) and isinstance(flags, dict)):
        return manifest
    if flags.get("format") == "plain" and SETTINGS_KEY not in manifest:
        return manifest
    return manifest | {"database": database | {name: {} for name in SETTINGS if name in database}}


def size_warnings(encoded: bytes) -> list[str]:
    """Return a warning if `read_manifest` will ignore this encoded manifest."""
    if len(encoded) <= MAX_MANIFEST_BYTES:
        return []
    return [
        f"The backup's manifest is larger than {MAX_MANIFEST_BYTES >> 20} MiB. The backup can be restored, "
        "but a storage import cannot read the manifest. If pgbr's metadata database is lost, restore the "
        "file as an upload or with pg_restore."
    ]


def read_manifest(store: Store, key: str) -> dict[str, Any] | None:
    """Return the manifest of the backup file `key`, or None if it is missing, too large or invalid.

    Raise `StoreError` if the storage cannot be read.
    """
    try:
        # Count the bytes received, because a storage may ignore the requested range.
        chunks = store.read(manifest_key(key), 0, MAX_MANIFEST_BYTES + 1)
        data = b"".join(limit_chunks(MAX_MANIFEST_BYTES, chunks))
        content = json.loads(data) if len(data) <= MAX_MANIFEST_BYTES else None
    except ObjectMissing, ValueError, RecursionError:
        return None
    return content if isinstance(content, dict) else None
