"""Encryption of stored secrets with the master keys in ENCRYPTION_KEY, and rotation of those keys."""

from __future__ import annotations

from functools import lru_cache
from typing import Any

from django.conf import settings
from django.db import models, transaction

from jobs.models import (
    BackupJob,
    CloneRepair,
    Database,
    DestructiveNotice,
    MigrationJob,
    NotificationTarget,
    QueuedJob,
    RepairChunk,
    RestoreJob,
    SecondFactor,
    Storage,
    Upload,
)
from pgbr.crypto.fernet import CannotDecrypt, Keyring

# Nobody can enter these again, and a job works without them. So a lost key must not block anything.
JOB_DETAILS = ("sealed_details",)
ENCRYPTED_COLUMNS: tuple[tuple[type[models.Model], tuple[str, ...]], ...] = (
    (Database, ("sealed_url", "sealed_client_key", "sealed_ssh_key")),
    (Storage, ("sealed_secret", "sealed_keys")),
    (NotificationTarget, ("sealed_address", "sealed_secret")),
    (DestructiveNotice, ("sealed_address", "sealed_secret")),
    (QueuedJob, ("sealed_key",)),
    (Upload, ("sealed_key",)),
    (MigrationJob, ("source_sealed_url", "target_sealed_url")),
    (SecondFactor, ("sealed_secret", "sealed_recovery_codes")),
    (RepairChunk, ("sealed_data",)),
    (CloneRepair, ("sealed_key", "sealed_choices")),
    (BackupJob, JOB_DETAILS),
    (RestoreJob, JOB_DETAILS),
    (MigrationJob, JOB_DETAILS),
)


@lru_cache(maxsize=4)
def _cached_keyring(keys: tuple[str, ...]) -> Keyring:
    return Keyring(keys)


def keyring() -> Keyring:
    return _cached_keyring(tuple(settings.ENCRYPTION_KEYS))


def encrypt(secret: str) -> str:
    return keyring().encrypt(secret)


def decrypt(token: str, what: str) -> str:
    """Decrypt a stored secret. On failure, raise `CannotDecrypt`, which names it as `what`."""
    return keyring().decrypt(token, what)


@transaction.atomic
def reencrypt_all() -> int:
    """Re-encrypt all stored secrets in one transaction, and return the number of rows updated.

    Raise `CannotDecrypt`, naming the first value that no key decrypts.
    """
    return sum(_reencrypt(model, columns) for model, columns in ENCRYPTED_COLUMNS)


def rows_with_secrets(model: type[models.Model], columns: tuple[str, ...]) -> models.QuerySet[Any]:
    """Return the model's rows that have an encrypted secret in any of `columns`.

    Very few queue rows do.
    """
    return model._default_manager.exclude(**dict.fromkeys(columns, ""))


def _reencrypt(model: type[models.Model], columns: tuple[str, ...]) -> int:
    rows = rows_with_secrets(model, columns).select_for_update().order_by("pk")
    count = 0
    for row in rows.iterator(chunk_size=500):
        for column in columns:
            what = f"Column {column} of {model._meta.verbose_name} {row} ({row.pk})"
            try:
                setattr(row, column, keyring().rotate(getattr(row, column), what))
            except CannotDecrypt:
                if columns != JOB_DETAILS:
                    raise
        row.save(update_fields=columns)
        count += 1
    return count
