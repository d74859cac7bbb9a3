"""The doctor check that every stored secret can be decrypted with the configured keys."""

from __future__ import annotations

from collections.abc import Iterator

from django.conf import settings
from django.db import models

from jobs.crypto import BadKey, CannotDecrypt
from jobs.doctor.finding import Finding, broken, well
from jobs.models import Database, QueuedJob, Storage, Upload
from jobs.resealing import SEALED, with_secrets
from jobs.secrets import sealer, unseal

NAMED = 5
ADD_OLD = "Add the old key to the end of ENCRYPTION_KEY{was}; if it is lost, enter these secrets again."
WAS = " (with the embedded database it lay in {home}/keys/encryption; a lost one is made anew)"


def examine() -> Iterator[Finding]:
    try:
        sealer()
    except BadKey:
        return  # The configuration check reports this.
    opened, closed = _counted()
    if not closed:
        number = len(settings.ENCRYPTION_KEYS)
        yield well("keys", f"every stored secret opens ({opened} of {opened}, {number} in ENCRYPTION_KEY)")
        return
    shown = ", ".join(closed[:NAMED]) + (f" and {len(closed) - NAMED} more" if len(closed) > NAMED else "")
    message = f"{len(closed)} of {opened + len(closed)} stored secrets open with no key: {shown}."
    yield broken("keys", message, _remedy())


def _remedy() -> str:
    was = WAS.format(home=settings.PGBR_HOME) if settings.EMBEDDED_DATABASE else ""
    return ADD_OLD.format(was=was)


def _counted() -> tuple[int, list[str]]:
    """Return the number of secrets that can be decrypted, and descriptions of those that cannot."""
    opened, closed = 0, []
    for model, columns in SEALED:
        for row in with_secrets(model, columns).only("pk", *columns, *_names(model)).iterator(chunk_size=500):
            for column in filter(lambda name: getattr(row, name), columns):
                try:
                    unseal(getattr(row, column), "")
                    opened += 1
                except CannotDecrypt:
                    closed.append(_name(row, column))
    return opened, closed


def _names(model: type[models.Model]) -> tuple[str, ...]:
    return ("name",) if model in (Database, Storage, Upload) else ()


def _name(row: models.Model, column: str) -> str:
    if isinstance(row, Database):
        what = "URL" if column == "sealed_url" else "client key"
        return f"the {what} of database {row.name!r}"
    if isinstance(row, Storage):
        what = "secret" if column == "sealed_secret" else "private keys"
        return f"the {what} of storage {row.name!r}"
    if isinstance(row, Upload):
        return f"the key of upload {row.name!r}"
    if isinstance(row, QueuedJob):
        return f"the key given for restore {row.pk}"
    return f"a URL of migration {row.pk}"
