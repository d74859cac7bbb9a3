"""Building the manifest, the JSON document that is stored next to each backup."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any
from uuid import UUID

from jobs.catalog.expiry import KeepOptions
from jobs.catalog.manifest import (
    ENCRYPTED_SETTINGS_VERSION,
    FORMAT_VERSION,
    SETTINGS,
    SETTINGS_KEY,
    readable_part,
)
from jobs.databases.source import SourceDatabase
from jobs.queue.job import Job
from pgbr import __version__
from pgbr.crypto import age
from pgbr.postgres.dump.flags import DumpFlags
from pgbr.postgres.dump.outside_objects import OUTSIDE_KEY
from pgbr.postgres.dump.progress import LARGE_OBJECTS
from pgbr.postgres.fingerprint import Fingerprint

MAX_TABLES = 5000


def build_manifest(
    job: Job,
    name: str,
    source: SourceDatabase,
    flags: DumpFlags,
    *,
    key: str,
    size: int,
    sha256: str,
    head_sha256: str,
    globals_sql: bytes,
    fingerprint: Fingerprint | None,
    sealed: Sequence[str],
    instance: UUID,
    started_at: datetime,
    ended_at: datetime,
) -> dict[str, Any]:
    """Return a backup's manifest as a JSON-compatible dictionary, with times in ISO 8601.

    Its "database" key holds what a restore into a new database needs, and "fingerprint" describes what was
    dumped (see `pgbr.postgres.fingerprint`).

    `sealed` lists the public keys that the dump and globals are encrypted to. `globals_sql`, `size` (in
    bytes) and `sha256` refer to the data as stored. `head_sha256` is recorded only for encrypted backups (see
    `pgbr.crypto.age`). Write only its `readable_part` to a storage.
    """
    artifact = {"key": key, "size": size, "sha256": sha256}
    if sealed:
        artifact["head_sha256"] = head_sha256
    manifest: dict[str, Any] = {
        "format_version": FORMAT_VERSION,
        "pgbr_version": __version__,
        "job_id": str(job.id),
        "instance": str(instance),
        "schedule_id": str(job.schedule_id) if job.schedule_id else None,
        "name": name,
    }
    label = KeepOptions.from_payload(job.payload).label
    if label:
        manifest["label"] = label
    manifest |= {
        "database": _database_section(source, flags),
        "server_version": source.facts.version,
        "client_version": source.toolset.label,
        "flags": flags.to_dict(),
        "compression": flags.compression(source.toolset),
        "artifact": artifact,
        "sealed": list(sealed) or None,
        "globals_sha256": hashlib.sha256(globals_sql).hexdigest() if globals_sql else None,
        "fingerprint": fingerprint.as_json() if fingerprint else None,
        **source.missing_rows.as_manifest(),
        "started_at": started_at.isoformat(),
        "ended_at": ended_at.isoformat(),
    }
    if source.outside_objects:
        manifest[OUTSIDE_KEY] = _outside_section(source, sealed)
    settings = {key: manifest["database"][key] for key in SETTINGS}
    if sealed and flags.format == "plain" and any(settings.values()):
        encrypted = _encrypt(settings, sealed)
        # Workers of 1.5.0 restore the settings from the job's row, so only `readable_part` removes them.
        return manifest | {"format_version": ENCRYPTED_SETTINGS_VERSION, SETTINGS_KEY: encrypted}
    return readable_part(manifest)


def _outside_section(source: SourceDatabase, recipients: Sequence[str]) -> object:
    outside = [list(one) for one in source.outside_objects]
    if recipients:  # A trigger's arguments may be secrets.
        return _encrypt(outside, recipients)
    return outside


def _encrypt(value: object, recipients: Sequence[str]) -> str:
    return base64.b64encode(age.encrypt_bytes(json.dumps(value).encode(), recipients)).decode()


def _database_section(source: SourceDatabase, flags: DumpFlags) -> dict[str, Any]:
    return {
        **source.facts.database_section(),
        # A role's settings can hold secrets, and archives contain them anyway.
        "role_settings": source.facts.role_settings if flags.format == "plain" else {},
        "tables": len(source.weights.keys() - {LARGE_OBJECTS}) if source.counted else None,
        "table_bytes": _largest_tables(source.weights),
    }


def _largest_tables(weights: Mapping[str, int]) -> dict[str, int]:
    """Return {"schema.table": bytes on the server} for the largest tables.

    The archive does not record these sizes, and they are shown when browsing its contents.
    """
    named = ((name, size) for name, size in weights.items() if name != LARGE_OBJECTS)
    return dict(sorted(named, key=lambda pair: (-pair[1], pair[0]))[:MAX_TABLES])
