"""Master key rotation: re-encryption of every encrypted column with the first key."""

from __future__ import annotations

from typing import Any

from django.db import models, transaction

from jobs.models import Database, MigrationJob, NotificationTarget, QueuedJob, Storage, Upload
from jobs.secrets import sealer

SEALED: tuple[tuple[type[models.Model], tuple[str, ...]], ...] = (
    (Database, ("sealed_url", "sealed_client_key")),
    (Storage, ("sealed_secret", "sealed_keys")),
    (NotificationTarget, ("sealed_address", "sealed_secret")),
    (QueuedJob, ("sealed_key",)),
    (Upload, ("sealed_key",)),
    (MigrationJob, ("source_sealed_url", "target_sealed_url")),
)


@transaction.atomic
def reseal_all() -> int:
    """Re-encrypt all stored secrets in one transaction, and return the number of rows updated.

    Raise `CannotDecrypt`, naming the first value that no key decrypts.
    """
    return sum(_reseal(model, columns) for model, columns in SEALED)


def with_secrets(model: type[models.Model], columns: tuple[str, ...]) -> models.QuerySet[Any]:
    """Return the rows that have a secret in any of `columns`. Very few queue rows do."""
    return model._default_manager.exclude(**dict.fromkeys(columns, ""))


def _reseal(model: type[models.Model], columns: tuple[str, ...]) -> int:
    rows = with_secrets(model, columns).select_for_update().order_by("pk")
    count = 0
    for row in rows.iterator(chunk_size=500):
        for column in columns:
            what = f"The {column} of {model._meta.verbose_name} {row} ({row.pk})"
            setattr(row, column, sealer().rotate(getattr(row, column), what))
        row.save(update_fields=columns)
        count += 1
    return count
