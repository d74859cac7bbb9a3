"""Storages in which more lies than pgbr has put there."""

from __future__ import annotations

import itertools
import os
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest

from dashboard.wiring.upkeep import TASKS
from jobs.catalog import manifest
from jobs.catalog.storages import store_for
from jobs.catalog.sweep import orphans
from jobs.catalog.sweep import task as sweep_task
from jobs.catalog.sweep.report import SweepReport
from jobs.catalog.sweep.task import sweep_due, sweep_storage
from jobs.models import Storage
from pgbr.storage.base import ObjectInfo
from pgbr.storage.local.store import LocalStore
from pgbr.storage.object_names import globals_key, manifest_key, object_key
from tests.jobs.catalog.sweep.conftest import BackupFile, copy_of, keys, put

pytestmark = pytest.mark.django_db


def file_in(folder: bytes, name: bytes) -> None:
    Path(os.fsdecode(folder)).mkdir(exist_ok=True)
    Path(os.fsdecode(os.path.join(folder, name))).write_bytes(b"x")


@pytest.mark.parametrize(
    ("folder", "name"), [(b"", b"caf\xe9.txt"), (b"caf\xe9", b"20260102T030405Z_shop_01234567-0123.dump")]
)
def test_storage_scan_handles_file_names_that_are_not_utf8(nas: Storage, folder: bytes, name: bytes) -> None:
    known, stray = put(nas), put(nas)
    copy_of(known)
    file_in(os.path.join(os.fsencode(nas.folder), folder), name)
    swept = sweep_storage(nas)
    assert (swept.known.count, swept.deleted.count, swept.foreign.count, swept.error) == (3, 1, 1, None)
    assert not stray.is_there


def copy_manually(stray: BackupFile, place: str) -> str:
    """Its three objects once more, as somebody may keep them."""
    store = store_for(stray.storage)
    for key in (stray.key, globals_key(stray.key), manifest_key(stray.key)):
        store.put_bytes(f"{place}/{key}", b"".join(store.read(key)))
    return f"{place}/{stray.key}"


def test_storage_scan_keeps_backup_files_copied_manually_to_another_prefix(
    s3_storage: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(orphans, "MIN_ORPHAN_AGE", timedelta(0))
    stray = put(s3_storage)
    kept = copy_manually(stray, "by-hand")
    swept = sweep_storage(s3_storage)
    assert [each["key"] for each in swept.deleted.first] == [stray.key]
    assert [each["key"] for each in swept.strays.first] == [kept]
    assert keys(s3_storage) == sorted([kept, globals_key(kept), manifest_key(kept)])


def test_storage_scan_deletes_an_orphaned_copy_under_the_storages_prefix(
    s3_storage: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its manifest has the first copy's key."""
    monkeypatch.setattr(orphans, "MIN_ORPHAN_AGE", timedelta(0))
    copy_manually(put(s3_storage), "off/site")
    s3_storage.prefix = "off/site"
    assert sweep_storage(s3_storage).deleted.count == 1


def test_internal_error_in_a_storage_scan_is_recorded_on_that_storage(
    nas: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: Any) -> None:
        raise ZeroDivisionError

    monkeypatch.setattr(sweep_task, "recheck_missing", fail)
    assert sweep_due() >= 1
    nas.refresh_from_db()
    assert isinstance(nas.swept, dict)
    assert "Internal error in pgbr (ZeroDivisionError)" in nas.swept["error"]


def endless(_: LocalStore, prefix: str = "") -> Iterator[ObjectInfo]:
    moment = datetime(2026, 1, 2, tzinfo=UTC)
    for number in itertools.count():
        job = f"{number:032x}"
        key = object_key(prefix, "shop", moment, job[::-1], job, "dump")
        yield ObjectInfo(key, 1, moment)


def test_storage_scan_times_out_on_an_endless_listing(nas: Storage, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(LocalStore, "list", endless)
    monkeypatch.setattr(sweep_task, "MAX_LISTING_SECONDS", 0.3)
    known = put(nas)
    copy_of(known)
    swept = sweep_storage(nas)
    assert "did not finish within" in (swept.error or "")
    assert swept.lost.count == 0, "what was not listed is asked for"
    paces = {task.name: task.group for task in TASKS}
    assert list(paces.values()).count(paces["jobs.catalog.sweep.task.sweep_due"]) == 1, (
        "nothing else waits for it"
    )


def test_storage_scan_remembers_a_bounded_number_of_listed_files(
    nas: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(orphans, "MAX_REMEMBERED", 1000)
    monkeypatch.setattr(orphans, "MAX_INSPECTED", 0)
    swept = SweepReport()
    seen = orphans.OrphanScanner(nas, store_for(nas), swept, float("inf"))
    listed = endless(LocalStore(nas.folder))
    for _ in range(6):
        seen.scan_page(list(itertools.islice(listed, 500)))
    assert (len(seen._done), swept.strays.count) == (1000, 3000)


def test_storage_scan_reads_a_manifest_only_up_to_the_size_limit(
    nas: Storage, monkeypatch: pytest.MonkeyPatch
) -> None:
    stray, read = put(nas), LocalStore.read
    taken: list[int] = []

    def counted(*args: Any, **options: Any) -> Iterator[bytes]:
        for chunk in read(*args, **options):
            taken.append(len(chunk))
            yield chunk

    path = Path(nas.folder, manifest_key(stray.key))
    path.chmod(0o600)
    path.write_bytes(path.read_bytes() + b" " * 2 * manifest.MAX_MANIFEST_BYTES)
    monkeypatch.setattr(LocalStore, "read", counted)
    assert [each["words"] for each in sweep_storage(nas).strays.first] == [
        "it has no manifest that identifies its origin"
    ]
    assert sum(taken) <= manifest.MAX_MANIFEST_BYTES + 1
