"""An interrupted upload counts as a leftover only if the cleanup does not remove it."""

from __future__ import annotations

from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.db.models.functions import Now

from jobs.catalog.storages import store_for
from jobs.catalog.uploads.store import LEASE
from jobs.models import Storage, Upload
from tests.chaos.proofs import stored

pytestmark = [pytest.mark.chaos, pytest.mark.django_db(transaction=True)]


def test_chaos_check_reports_only_partial_uploads_that_have_no_catalog_row(
    user: User, tmp_path: Path
) -> None:
    storage = Storage.objects.create(user=user, name="nas", kind="folder", folder=str(tmp_path))
    Upload.objects.create(
        user=user,
        name="known",
        storage=storage,
        storage_key="uploads/known",
        keep_until=Now() + LEASE.duration,
    )
    store = store_for(storage)
    with store.writer("uploads/known"), store.writer("uploads/stray") as stray:
        assert list(stored._unfinished()) == [f"an unfinished file: {tmp_path / 'uploads' / stray.token}"]
