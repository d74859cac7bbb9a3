"""Scanning of a storage for backups and their manifests."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from jobs.catalog.adopt.manifest_record import InvalidManifest, ManifestRecord, parse_manifest
from jobs.catalog.sweep.orphans import FILE_NAME_PATTERN
from jobs.storage.base import Store, StoreError
from jobs.storage.keys import artifact_key, manifest_key, normalize_prefix
from jobs.storage.manifests import read_manifest

MAX_CONCURRENT_READS = 8  # Concurrent requests, to hide the round-trip time to a distant bucket.
PAGE_SIZE = 200


@dataclass
class StorageListing:
    """The backup files in a storage, and which of them have a manifest or a globals file.

    `artifacts` maps each key to its size in bytes.
    """

    artifacts: dict[str, int] = field(default_factory=dict)
    manifests: set[str] = field(default_factory=set)
    globals: set[str] = field(default_factory=set)


def list_backup_files(store: Store, prefix: str) -> StorageListing:
    """List the objects under `prefix` that follow pgbr's naming scheme. Raise `StoreError`."""
    found = StorageListing()
    for info in store.list(normalize_prefix(prefix)):
        key = artifact_key(info.key)
        if key != info.key:
            (found.manifests if info.key == manifest_key(key) else found.globals).add(key)
        elif FILE_NAME_PATTERN.fullmatch(key.rsplit("/", 1)[-1]) and not key.endswith(".upload"):
            found.artifacts[key] = info.size
    return found


def read_records(
    store: Store, listing: StorageListing
) -> Iterator[tuple[str, ManifestRecord | InvalidManifest]]:
    """Yield the key of each backup file, newest first, with its parsed manifest.

    If the manifest cannot be used, yield an `InvalidManifest` with the reason instead. Raise `StoreError` if
    the storage is unreachable.
    """
    newest_first = sorted(listing.artifacts, key=lambda key: key.rsplit("/", 1)[-1], reverse=True)
    keys = iter(newest_first)
    with ThreadPoolExecutor(MAX_CONCURRENT_READS, thread_name_prefix="manifests") as pool:
        while page := list(islice(keys, PAGE_SIZE)):
            yield from zip(page, pool.map(partial(_read_record, store, listing), page), strict=True)


def _read_record(store: Store, listing: StorageListing, key: str) -> ManifestRecord | InvalidManifest:
    if key not in listing.manifests:
        return InvalidManifest("there is no manifest beside it")
    try:
        manifest = read_manifest(store, key)
        if manifest is None:
            return InvalidManifest("what lies beside it is no manifest")
        return parse_manifest(manifest, key, listing.artifacts[key], has_globals=key in listing.globals)
    except InvalidManifest as why:
        return why
    except StoreError as error:
        if error.transient:
            raise
        return InvalidManifest(f"its manifest cannot be read: {error}")
