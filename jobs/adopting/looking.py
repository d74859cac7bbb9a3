"""Scanning of a storage for backups and their manifests."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from functools import partial
from itertools import islice

from jobs.adopting.manifest import Record, Unusable, record_of
from jobs.storage.base import Store, StoreError
from jobs.storage.keys import artifact_key, folder_of, manifest_key
from jobs.storage.manifests import read_manifest
from jobs.sweeping.strays import OURS

AT_ONCE = 8  # Concurrent requests, to hide the round-trip time to a distant bucket.
PAGE = 200


@dataclass
class Listing:
    """The backup files in a storage, and which of them have a manifest or a globals file.

    `artifacts` maps each key to its size in bytes.
    """

    artifacts: dict[str, int] = field(default_factory=dict)
    manifests: set[str] = field(default_factory=set)
    globals: set[str] = field(default_factory=set)


def listed(store: Store, prefix: str) -> Listing:
    """List the objects under `prefix` that follow pgbr's naming scheme. Raise `StoreError`."""
    found = Listing()
    for info in store.list(folder_of(prefix)):
        key = artifact_key(info.key)
        if key != info.key:
            (found.manifests if info.key == manifest_key(key) else found.globals).add(key)
        elif OURS.fullmatch(key.rsplit("/", 1)[-1]) and not key.endswith(".upload"):
            found.artifacts[key] = info.size
    return found


def records(store: Store, listing: Listing) -> Iterator[tuple[str, Record | Unusable]]:
    """Yield the key of each backup file, newest first, with its parsed manifest.

    If the manifest cannot be used, yield an `Unusable` with the reason instead. Raise `StoreError` if the
    storage is unreachable.
    """
    newest_first = sorted(listing.artifacts, key=lambda key: key.rsplit("/", 1)[-1], reverse=True)
    keys = iter(newest_first)
    with ThreadPoolExecutor(AT_ONCE, thread_name_prefix="manifests") as pool:
        while page := list(islice(keys, PAGE)):
            yield from zip(page, pool.map(partial(_record, store, listing), page), strict=True)


def _record(store: Store, listing: Listing, key: str) -> Record | Unusable:
    if key not in listing.manifests:
        return Unusable("there is no manifest beside it")
    try:
        manifest = read_manifest(store, key)
        if manifest is None:
            return Unusable("what lies beside it is no manifest")
        return record_of(manifest, key, listing.artifacts[key], has_globals=key in listing.globals)
    except Unusable as why:
        return why
    except StoreError as error:
        if error.transient:
            raise
        return Unusable(f"its manifest cannot be read: {error}")
