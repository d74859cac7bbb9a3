"""The doctor check that every stored secret can be decrypted with the configured keys."""

from __future__ import annotations

from collections.abc import Iterator

from django.conf import settings
from django.db import models

from dashboard.health.doctor.finding import failed, ok
from jobs.access.secrets import ENCRYPTED_COLUMNS, JOB_DETAILS, decrypt, keyring, rows_with_secrets
from jobs.models import (
    Database,
    DestructiveNotice,
    MigrationJob,
    NotificationTarget,
    QueuedJob,
    SecondFactor,
    Storage,
    Upload,
)
from jobs.runtime.finding import Finding
from pgbr.crypto.fernet import CannotDecrypt, InvalidMasterKey

MAX_NAMES = 5
OLD_KEY_ADVICE = (
    "Add the old key to the end of ENCRYPTION_KEY{hint}. If it is lost, enter these secrets again."
)
EMBEDDED_KEY_HINT = " (it was stored in {home}/keys/encryption, which is regenerated if it is missing)"


def check_keys() -> Iterator[Finding]:
    try:
        keyring()
    except InvalidMasterKey:
        return  # The configuration check reports this.
    readable, unreadable = _try_secrets()
    if not unreadable:
        number = len(settings.ENCRYPTION_KEYS)
        yield ok("keys", f"all {readable} stored secrets can be decrypted ({number} in ENCRYPTION_KEY)")
        return
    more = f" and {len(unreadable) - MAX_NAMES} more" if len(unreadable) > MAX_NAMES else ""
    shown = ", ".join(unreadable[:MAX_NAMES]) + more
    message = (
        f"{len(unreadable)} of {readable + len(unreadable)} stored secrets cannot be decrypted: {shown}."
    )
    hint = EMBEDDED_KEY_HINT.format(home=settings.PGBR_HOME) if settings.EMBEDDED_DATABASE else ""
    yield failed("keys", message, OLD_KEY_ADVICE.format(hint=hint))


def _try_secrets() -> tuple[int, list[str]]:
    """Return the number of secrets that can be decrypted, and descriptions of those that cannot."""
    readable, unreadable = 0, []
    for model, columns in ENCRYPTED_COLUMNS:
        if columns == JOB_DETAILS:
            continue
        name_column = ["name"] if model in (Database, Storage, Upload) else []
        rows = rows_with_secrets(model, columns).only("pk", *columns, *name_column)
        for row in rows.iterator(chunk_size=500):
            for column in filter(lambda name: getattr(row, name), columns):
                try:
                    decrypt(getattr(row, column), "")
                    readable += 1
                except CannotDecrypt:
                    unreadable.append(_describe_secret(row, column))
    return readable, unreadable


def _describe_secret(row: models.Model, column: str) -> str:
    if isinstance(row, Database):
        label = {"sealed_url": "URL", "sealed_ssh_key": "SSH key"}.get(column, "client key")
        return f"the {label} of database {row.name!r}"
    if isinstance(row, Storage):
        label = "secret" if column == "sealed_secret" else "private keys"
        return f"the {label} of storage {row.name!r}"
    if isinstance(row, Upload):
        return f"the key of upload {row.name!r}"
    if isinstance(row, SecondFactor):
        label = "authenticator secret" if column == "sealed_secret" else "recovery codes"
        return f"the {label} of user {row.user.username!r}"
    if isinstance(row, QueuedJob):
        return f"the key given for restore {row.pk}"
    if isinstance(row, MigrationJob):
        return f"a URL of migration {row.pk}"
    if isinstance(row, NotificationTarget | DestructiveNotice):
        return "the URL or secret of a notification channel"
    return "the temporary key or rows of a repair"
