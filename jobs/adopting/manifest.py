"""Validation of manifests, which are untrusted because others may have written to the storage."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from datetime import datetime
from typing import Any
from uuid import UUID

from jobs.pgtools.errors import InvalidFlags
from jobs.pgtools.flags import DumpFlags
from jobs.processors.manifest import FORMAT_VERSION

SHA256 = re.compile(r"[0-9a-f]{64}")
LONGEST_NAME = 100


class Unusable(ValueError):
    """A backup cannot be imported. The message gives the reason as a clause."""


@dataclass(frozen=True)
class Record:
    """A backup as described by its manifest.

    `key` is the key of the backup file in the scanned storage. `first` is true if that file is the copy that
    the dump originally wrote. `size` is in bytes.
    """

    job_id: UUID
    instance: str
    name: str
    key: str
    first: bool
    size: int
    sha256: str
    has_globals: bool
    flags: dict[str, Any]
    started_at: datetime
    ended_at: datetime
    manifest: dict[str, Any]


def record_of(manifest: Mapping[str, Any], key: str, size: int, *, has_globals: bool) -> Record:
    """Validate a manifest against the `key` and `size` of its backup file and return its contents.

    Raise `Unusable` if it is invalid or describes another file.
    """
    version = manifest.get("format_version")
    if version != FORMAT_VERSION:
        raise Unusable(
            f"its manifest is of format {version!r}, and this pgbr reads {FORMAT_VERSION}: update it"
        )
    artifact = manifest.get("artifact")
    if not isinstance(artifact, Mapping):
        raise Unusable("its manifest speaks of no object")
    written = str(artifact.get("key", ""))
    if written.split("/")[-2:] != key.split("/")[-2:]:
        raise Unusable("its manifest speaks of another object")
    if artifact.get("size") != size or size <= 0:
        raise Unusable(f"it has {size} bytes, and its manifest says {artifact.get('size')!r}")
    sha256 = str(artifact.get("sha256", ""))
    if not SHA256.fullmatch(sha256):
        raise Unusable("its manifest has no SHA-256")
    return Record(
        job_id=_uuid(manifest.get("job_id")),
        instance=str(manifest.get("instance", "")),
        name=_name(manifest.get("name")),
        key=key,
        first=written == key,
        size=size,
        sha256=sha256,
        has_globals=has_globals and manifest.get("globals_sha256") is not None,
        flags=_flags(manifest.get("flags")),
        started_at=_moment(manifest.get("started_at")),
        ended_at=_moment(manifest.get("ended_at")),
        manifest=dict(manifest),
    )


def _uuid(given: object) -> UUID:
    try:
        return UUID(str(given))
    except ValueError:
        raise Unusable("its manifest names no job") from None


def _name(given: object) -> str:
    name = given.strip() if isinstance(given, str) else ""
    if not name or len(name) > LONGEST_NAME or not name.isprintable():
        raise Unusable("its manifest names no database")
    return name


def _flags(given: object) -> dict[str, Any]:
    try:
        return DumpFlags.from_dict(given).to_dict()
    except InvalidFlags:
        raise Unusable("its manifest has options that pg_dump never had") from None


def _moment(given: object) -> datetime:
    try:
        moment = datetime.fromisoformat(str(given))
    except ValueError:
        raise Unusable("its manifest does not say when it was made") from None
    if moment.tzinfo is None:
        raise Unusable("its manifest has times without a zone")
    return moment
