"""The manifest that is stored next to each base backup, from which an import recreates its rows.

It has the keys of a dump's manifest that describe the job and the file, and the backup's position in the WAL.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from typing import Any
from uuid import UUID

from jobs.catalog.digest import Digest
from jobs.catalog.importing.manifest_record import InvalidManifest, ManifestRecord, parse_manifest
from jobs.catalog.manifest import FORMAT_VERSION as DUMP_FORMAT
from jobs.models.pitr import PitrServer
from pgbr import __version__
from pgbr.postgres.dump.scope import PHYSICAL
from pgbr.postgres.wal.lsn import format_lsn, parse_lsn

KIND = "base_backup"
FORMAT_VERSION = 2  # A file in format 1 is always full, contains its WAL, and has no index.
MAX_INTEGER, MAX_BIGINT = 2**31 - 1, 2**63 - 1


@dataclass(frozen=True)
class BasePosition:
    """The columns of a `BaseBackup` row, apart from its links."""

    timeline: int
    start_lsn: int
    end_lsn: int
    consistent_at: datetime
    data_bytes: int
    parent_id: UUID | None = None


@dataclass(frozen=True)
class BaseManifest:
    """A validated manifest. `record` has the columns of the `BackupJob` and its copy."""

    record: ManifestRecord
    position: BasePosition
    system_identifier: str


def build_base_manifest(
    job_id: UUID,
    server: PitrServer,
    position: BasePosition,
    *,
    key: str,
    stored: Digest,
    sealed: Sequence[str],
    server_version: str,
    instance: UUID,
    started_at: datetime,
    settings: Mapping[str, str] | None = None,
    slots: Sequence[str] = (),
) -> dict[str, Any]:
    """Return the manifest of a base backup that has just ended.

    `sealed` lists its encryption recipients, and `settings` are from `read_source_settings`.
    """
    head = {"head_sha256": stored.head.sha256} if sealed else {}
    return {
        "format_version": FORMAT_VERSION,
        "kind": KIND,
        "pgbr_version": __version__,
        "job_id": str(job_id),
        "instance": str(instance),
        "name": server.name,
        "flags": {PHYSICAL: True},
        "compression": "zstd",
        "server_version": server_version,
        "system_identifier": server.system_identifier,
        "settings": dict(settings or {}),
        "replication_slots": list(slots),
        "timeline": position.timeline,
        "start_lsn": format_lsn(position.start_lsn),
        "end_lsn": format_lsn(position.end_lsn),
        "consistent_at": position.consistent_at.astimezone(UTC).isoformat(),
        "data_bytes": position.data_bytes,
        "parent": str(position.parent_id) if position.parent_id else None,
        "artifact": {"key": key, "size": stored.size, "sha256": stored.sha256, **head},
        "sealed": list(sealed) or None,
        "started_at": started_at.isoformat(),
        "ended_at": datetime.now(UTC).isoformat(),
    }


def parse_base_manifest(manifest: Mapping[str, Any], key: str, size: int) -> BaseManifest:
    """Validate an untrusted manifest against the `key` and `size` of its file. Raise `InvalidManifest`."""
    is_known = manifest.get("format_version") == FORMAT_VERSION
    as_dump = {**manifest, "flags": {}} | ({"format_version": DUMP_FORMAT} if is_known else {})
    record = parse_manifest(as_dump, key, size, has_globals=False)
    if manifest.get("kind") != KIND:
        raise InvalidManifest("its manifest does not describe a base backup")
    try:
        position = _parse_position(manifest)
    except ValueError, KeyError, OverflowError:
        raise InvalidManifest("its manifest has no valid WAL position") from None
    record = replace(record, flags={PHYSICAL: True}, manifest=dict(manifest))
    return BaseManifest(record, position, str(manifest.get("system_identifier")))


def _parse_position(manifest: Mapping[str, Any]) -> BasePosition:
    timeline, data_bytes = int(str(manifest["timeline"])), int(str(manifest["data_bytes"]))
    start, end = parse_lsn(str(manifest["start_lsn"])), parse_lsn(str(manifest["end_lsn"]))
    moment = datetime.fromisoformat(str(manifest["consistent_at"]))
    in_range = 0 < timeline <= MAX_INTEGER and 0 < start <= end <= MAX_BIGINT and 0 < data_bytes <= MAX_BIGINT
    if not in_range or moment.tzinfo is None:
        raise ValueError("out of range")
    parent = UUID(str(manifest["parent"])) if manifest.get("parent") else None
    return BasePosition(timeline, start, end, moment.astimezone(UTC), data_bytes, parent)
