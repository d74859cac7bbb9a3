"""Encryption settings of a storage: its recipients, and the private keys that pgbr stores."""

from __future__ import annotations

from collections.abc import Sequence

from django.contrib.auth.models import User
from django.db import transaction

from jobs import age
from jobs.models import Storage
from jobs.roles import Role, require
from jobs.secrets import seal
from jobs.services import NotFound, record
from jobs.stores import kept_keys, stored_keys_for

NO_STORED_KEY = (
    "Drills of new backups will fail, including scheduled drills, because pgbr stores no private key that "
    "decrypts them. Restores will ask for the key. To allow drills, enter the private key on the storage's "
    "encryption page and let pgbr keep it, or run seal_storage with --key-file and --keep."
)


@transaction.atomic
def seal_storage(storage: Storage, public: Sequence[str], private: Sequence[str] = (), *, by: User) -> None:
    """Encrypt future backups in a storage to the `public` keys, or stop encrypting if there are none.

    Existing backups are not changed. The `private` keys are stored in addition to those stored earlier. Raise
    `NotFound` or `CannotDecrypt`.
    """
    row = _in_hand(storage, by)
    kept = dict.fromkeys([*kept_keys(row), *private])
    row.seal_to, row.sealed_keys = "\n".join(public), seal("\n".join(kept))
    row.save(update_fields=["seal_to", "sealed_keys"])
    record(by, "seal" if public else "unseal", row, to=list(public), private_keys_kept=len(private))


@transaction.atomic
def forget_keys(storage: Storage, *, by: User) -> None:
    """Delete a storage's stored private keys, so that restores must supply one. Raise `NotFound`."""
    row = _in_hand(storage, by)
    Storage.objects.filter(pk=row.pk).update(sealed_keys="")
    record(by, "forget keys", row)


def missing_key_warning(storage: Storage) -> str:
    """Return a warning if the storage is encrypted and pgbr stores no key for its recipients, or ""."""
    recipients = set(Storage.objects.values_list("seal_to", flat=True).get(pk=storage.pk).splitlines())
    if not recipients:
        return ""
    stored = stored_keys_for(storage.user, [storage.pk])
    return NO_STORED_KEY if recipients.isdisjoint(map(age.public_key, stored)) else ""


def _in_hand(storage: Storage, by: User) -> Storage:
    """Lock and return a storage that `by` may configure. Instance-wide ones require a superuser."""
    require(by, Role.ADMIN)
    rows = Storage.objects.select_for_update().filter(pk=storage.pk)
    row = (rows if by.is_superuser else rows.filter(user_id=by.pk)).first()
    if row is None:
        raise NotFound(f"You have no storage {storage.name!r}.")
    return row
