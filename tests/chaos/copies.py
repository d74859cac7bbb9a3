"""A fixture that stores one backup for the tests of the invariants."""

from __future__ import annotations

import hashlib
from pathlib import Path

import pytest
from django.contrib.auth.models import User

from jobs.models import BackupCopy, BackupJob, Storage


@pytest.fixture
def copy(user: User, tmp_path: Path) -> BackupCopy:
    storage = Storage.objects.create(user=user, name="nas", kind="folder", folder=str(tmp_path / "nas"))
    key, content = "shop/20260101T000000Z_shop_12345678-1234.dump", b"of the backup"
    for name in (key, f"{key}.json"):
        path = tmp_path / "nas" / name
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(content)
    facts = {"size": len(content), "sha256": hashlib.sha256(content).hexdigest()}
    backup = BackupJob.objects.create(
        user=user, database_name="shop", status="completed", storage_key=key, **facts
    )
    return BackupCopy.objects.create(backup=backup, storage=storage, storage_key=key, state="good", **facts)
