"""The format version, size limits and serialization of the manifest that is stored with a backup.

It holds enough to identify and restore the backup if pgbr's metadata database is lost.
"""

from __future__ import annotations

import json
from typing import Any

FORMAT_VERSION = 1

MAX_GLOBALS_BYTES = 32 * 2**20
MAX_STORED_GLOBALS_BYTES = MAX_GLOBALS_BYTES + 2**20  # allows for encryption overhead


def encode_manifest(content: dict[str, Any]) -> bytes:
    return json.dumps(content, indent=2, ensure_ascii=False, sort_keys=True).encode() + b"\n"
