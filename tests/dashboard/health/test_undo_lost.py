"""Reversing the declaration that a local storage is lost."""

from __future__ import annotations

import io
from pathlib import Path

import pytest
from django.contrib.auth.models import User
from django.core.management import call_command
from django.utils import timezone

from jobs.catalog.directories import open_directory
from jobs.models import Storage

pytestmark = pytest.mark.django_db(transaction=True)


@pytest.mark.parametrize("state", ["present", "missing", "empty"])
def test_undo_warns_unless_the_directory_is_back(superuser: User, tmp_path: Path, state: str) -> None:
    directory = tmp_path / "nas"
    directory.mkdir()
    storage = Storage.objects.create(name="nas", kind="folder", folder=str(directory), user=superuser)
    open_directory(storage).prepare()
    Storage.objects.filter(pk=storage.pk).update(lost_at=timezone.now())
    if state != "present":
        directory.rename(tmp_path / "unmounted")
    if state == "empty":
        directory.mkdir()
    out = io.StringIO()

    call_command("declare_lost", "nas", "--undo", "--user", superuser.username, stdout=out)

    assert ("still unavailable" in out.getvalue()) == (state != "present")
    assert Storage.objects.get(pk=storage.pk).lost_at is None
    assert directory.exists() == (state != "missing")
