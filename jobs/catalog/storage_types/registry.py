"""The registry of storage types."""

from __future__ import annotations

from jobs.catalog.storage_types.azure import Azure
from jobs.catalog.storage_types.base import StorageType
from jobs.catalog.storage_types.local import Local
from jobs.catalog.storage_types.s3 import S3
from jobs.catalog.storage_types.sftp import Sftp
from jobs.models import Storage

# If a command's options imply several types, the last one wins.
TYPES: dict[str, StorageType] = {each.name: each for each in (S3(), Local(), Sftp(), Azure())}
TYPES_BY_KIND = {each.kind: each for each in TYPES.values()}


def type_of(row: Storage) -> StorageType:
    return TYPES_BY_KIND[row.kind]


def types_with(setting: str) -> list[StorageType]:
    return [each for each in TYPES.values() if setting in each.settings]
