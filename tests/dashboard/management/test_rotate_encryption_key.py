from __future__ import annotations

from collections.abc import Callable
from uuid import uuid4

import pytest
from cryptography.fernet import Fernet
from django.contrib.auth.models import User
from django.utils import timezone
from pytest_django.fixtures import Settings

from jobs.access.secrets import ENCRYPTED_COLUMNS, decrypt, encrypt
from jobs.models import CloneRepair, Database, QueuedJob, RepairChunk, RestoreJob, Storage, Upload
from jobs.models.notification import DestructiveNotice
from pgbr.crypto.fernet import CannotDecrypt
from tests.dashboard.management.conftest import Call

pytestmark = pytest.mark.django_db

COLUMNS = [(model, column) for model, columns in ENCRYPTED_COLUMNS for column in columns]
ALL_SECRETS = [f"postgresql://a:{column}@h/d" for _, column in COLUMNS]
Read = Callable[[], list[str]]


@pytest.fixture
def read(user: User) -> Read:
    """Store a secret in every encrypted column, and return a function that decrypts them all."""
    rows = {}
    for model, columns in ENCRYPTED_COLUMNS:
        sealed = {column: encrypt(f"postgresql://a:{column}@h/d") for column in columns}
        needed: dict[str, object] = {"queue": "restore"} if model is QueuedJob else {}
        if model is Upload:
            needed["storage"] = Storage.objects.get(user=user)
        if model is RepairChunk:
            needed |= {"job": RestoreJob.objects.create(user=user), "number": 0, "expires_at": timezone.now()}
        elif model is DestructiveNotice:
            needed |= {"target_id": uuid4(), "effects": []}
        elif model is not CloneRepair:
            needed["user"] = user
        rows[model, columns] = model._default_manager.create(**needed, **sealed).pk

    def values() -> list[str]:
        return [
            decrypt(getattr(model._default_manager.get(pk=pk), column), column)
            for (model, columns), pk in rows.items()
            for column in columns
        ]

    return values


def test_key_rotation_reencrypts_every_secret_so_only_the_new_key_decrypts_it(
    call: Call, read: Read, settings: Settings
) -> None:
    old, new = settings.ENCRYPTION_KEYS, Fernet.generate_key().decode()
    settings.ENCRYPTION_KEYS = [new, *old]
    assert read() == ALL_SECRETS
    assert "remove the other keys" in call("rotate_encryption_key").out
    settings.ENCRYPTION_KEYS = [new]
    assert read() == ALL_SECRETS
    settings.ENCRYPTION_KEYS = old
    with pytest.raises(CannotDecrypt):
        read()


def test_key_rotation_without_the_old_key_fails_and_changes_nothing(
    call: Call, make_database: Callable[..., Database], settings: Settings
) -> None:
    database = make_database("postgresql://a:secret@h/d")
    before = database.sealed_url
    settings.ENCRYPTION_KEYS = [Fernet.generate_key().decode()]
    said = call("rotate_encryption_key")
    assert (said.code, "Nothing was changed" in said.err) == (1, True)
    database.refresh_from_db()
    assert database.sealed_url == before
