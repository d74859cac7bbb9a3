"""Validation of manifests, which are untrusted because others may have written to the storage."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from jobs.catalog.expiry import clean_label
from jobs.catalog.manifest import ENCRYPTED_SETTINGS_VERSION, FORMAT_VERSION
from jobs.errors import InvalidValue
from pgbr.postgres.client.errors import InvalidFlags
from pgbr.postgres.dump.flags import DumpFlags

SHA256_PATTERN = re.compile(r"[0-9a-f]{64}")
MAX_NAME_LENGTH = 100


class InvalidManifest(ValueError):
    """A backup cannot be imported. The message gives the reason as a clause."""


@dataclass(frozen=True)
class ManifestRecord:
    """A backup as described by its manifest.

    `key` is the key of the backup file in the scanned storage. `size` is in bytes.
    """

    job_id: UUID
    name: str
    key: str
    size: int
    sha256: str
    has_globals: bool
    flags: dict[str, Any]
    started_at: datetime
    ended_at: datetime
    manifest: dict[str, Any]
    hidden: bool = False  # The backup file is behind a delete marker.
    label: str = ""


def parse_manifest(manifest: Mapping[str, Any], key: str, size: int, *, has_globals: bool) -> ManifestRecord:
    """Validate a manifest against the `key` and `size` of its backup file and return its contents.

    Raise `InvalidManifest` if it is invalid or describes another file.
    """
    version = manifest.get("format_version")
    if version not in (FORMAT_VERSION, ENCRYPTED_SETTINGS_VERSION):
        raise InvalidManifest(
            f"its manifest has format version {version!r}, but this version of pgbr reads only "
            f"{FORMAT_VERSION} and {ENCRYPTED_SETTINGS_VERSION}; upgrade pgbr"
        )
    artifact = manifest.get("artifact")
    if not isinstance(artifact, Mapping):
        raise InvalidManifest("its manifest does not describe a backup file")
    written = str(artifact.get("key", ""))
    if written.split("/")[-2:] != key.split("/")[-2:]:
        raise InvalidManifest("its manifest describes a different file")
    if artifact.get("size") != size or size <= 0:
        raise InvalidManifest(f"it has {size} bytes, but its manifest specifies {artifact.get('size')!r}")
    sha256 = str(artifact.get("sha256", ""))
    if not SHA256_PATTERN.fullmatch(sha256):
        raise InvalidManifest("its manifest has no SHA-256")
    return ManifestRecord(
        job_id=_parse_job_id(manifest.get("job_id")),
        name=_parse_name(manifest.get("name")),
        key=key,
        size=size,
        sha256=sha256,
        has_globals=has_globals and manifest.get("globals_sha256") is not None,
        flags=_parse_flags(manifest.get("flags")),
        started_at=_parse_time(manifest.get("started_at")),
        ended_at=_parse_time(manifest.get("ended_at")),
        manifest=dict(manifest),
        label=_parse_label(manifest.get("label")),
    )


def _parse_job_id(value: object) -> UUID:
    try:
        return UUID(str(value))
    except ValueError:
        raise InvalidManifest("its manifest has no valid job ID") from None


def _parse_name(value: object) -> str:
    name = value.strip() if isinstance(value, str) else ""
    if not name or len(name) > MAX_NAME_LENGTH or not name.isprintable():
        raise InvalidManifest("its manifest has no valid database name")
    return name


def _parse_label(value: object) -> str:
    """Return the label, or "" if it is missing or invalid, which is no reason to skip a backup."""
    try:
        return clean_label(value)
    except InvalidValue:
        return ""


def _parse_flags(value: object) -> dict[str, Any]:
    try:
        return DumpFlags.from_dict(value).to_dict()
    except InvalidFlags:
        raise InvalidManifest("its manifest has invalid pg_dump options") from None


def _parse_time(value: object) -> datetime:
    try:
        moment = datetime.fromisoformat(str(value))
    except ValueError:
        raise InvalidManifest("its manifest has no valid start or end time") from None
    if moment.tzinfo is None:
        raise InvalidManifest("its manifest has timestamps without a time zone")
    return moment
