"""Creation of a `Store` from a storage row, and the storage rows that mirror the settings."""

from __future__ import annotations

from collections.abc import Iterable
from contextlib import suppress
from typing import Any
from uuid import UUID

from django.conf import settings
from django.contrib.auth.base_user import AbstractBaseUser
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q, QuerySet

from jobs.crypto import CannotDecrypt
from jobs.homes import home, host_of, is_seen
from jobs.models import BackupCopy, Storage
from jobs.models.storage import CopyState, Origin, StorageKind
from jobs.secrets import seal, unseal
from jobs.storage.base import Store, StoreError
from jobs.storage.local import LocalStore
from jobs.storage.s3 import S3Store


def store_for(row: Storage, *, retry_seconds: float | None = None, to_write: bool = False) -> Store:
    """Return the `Store` for a storage row.

    An unreachable store is retried for up to STORAGE_RETRY_SECONDS. Pass `retry_seconds` to override that
    when a user is waiting. With `to_write`, which costs a query, the store refuses to create a directory
    whose disk is not mounted. Raise `jobs.crypto.CannotDecrypt` if no key decrypts the storage's secret.
    """
    if row.kind == StorageKind.FOLDER:
        folder = row.folder or settings.BACKUP_FOLDER
        holds_backups = to_write and _holds_backups(row)
        name, elsewhere = f"{row.name!r} ({folder})", "" if is_here(row) else host_of(row.home)
        return LocalStore(folder, name=name, holds_backups=holds_backups, elsewhere=elsewhere)
    return S3Store(
        endpoint=row.endpoint,
        region=row.region,
        bucket=row.bucket,
        access_key=row.access_key_id,
        secret=unseal(row.sealed_secret, f"The secret of storage {row.name!r}"),
        force_path_style=row.force_path_style,
        retry_seconds=settings.STORAGE_RETRY_SECONDS if retry_seconds is None else retry_seconds,
        name=repr(row.name),
    )


def kept_keys(row: Storage) -> list[str]:
    """Return the private age keys stored for a storage. Raise `jobs.crypto.CannotDecrypt`."""
    return unseal(row.sealed_keys, f"The private keys of storage {row.name!r}").splitlines()


def stored_keys_for(owner: User | None, storage_ids: Iterable[UUID]) -> list[str]:
    """Return the private keys that pgbr stores for these storages and for those that `owner` may encrypt.

    Keys that ENCRYPTION_KEY no longer decrypts are left out.
    """
    allowed = Q(id__in=storage_ids)
    if owner is not None:
        allowed |= Q(user=owner) | Q(user=None) if owner.is_superuser else Q(user=owner)
    found: list[str] = []
    for storage in Storage.objects.filter(allowed):
        with suppress(CannotDecrypt):
            found += kept_keys(storage)
    return found


def requires_encryption(storage_id: UUID) -> bool:
    """Return whether the storage accepts only encrypted data. This can change while a file is written."""
    return Storage.objects.filter(id=storage_id).exclude(seal_to="").exists()


def _holds_backups(row: Storage) -> bool:
    """Return whether the storage has any completed copy on record, including missing ones."""
    written = BackupCopy.objects.filter(storage_id=row.pk, state__in=[CopyState.GOOD, CopyState.FAILED])
    return written.filter(size__isnull=False).exists()


def is_here(row: Storage) -> bool:
    """Return whether this host can reach the storage, as far as can be determined.

    The directory of another PGBR_HOME may be shared with this host, or its disk may have been moved here. It
    counts as reachable if its newest backup is visible.
    """
    if row.kind != StorageKind.FOLDER or row.home in ("", home()) or not home():
        return True
    if is_seen(row.home, row.folder):
        return True
    copies = BackupCopy.objects.filter(storage_id=row.pk, state=CopyState.GOOD)
    newest = copies.order_by("-completed_at").values_list("storage_key", flat=True).first()
    try:
        return newest is not None and bool(LocalStore(row.folder).stat(newest))
    except StoreError:
        return False


def out_of_reach() -> list[UUID]:
    """Return the ids of local storages on other hosts, which only workers there can inspect."""
    folders = Storage.objects.filter(kind=StorageKind.FOLDER).exclude(home="")
    return [row.pk for row in folders if not is_here(row)]


def default_storage() -> Storage:
    """Return the storage configured in the environment, or by default the directory in PGBR_HOME."""
    return _environment() or _built_in()


def usable_by(user: AbstractBaseUser) -> QuerySet[Storage]:
    """Return the instance-wide storages and the user's own, except wiped ones awaiting deletion."""
    return Storage.objects.filter(Q(user__isnull=True) | Q(user_id=user.pk), wiped_at=None)


def follow_settings() -> None:
    """Update the read-only storage rows from the settings. Runs after migrate and at worker start."""
    known = Storage.objects.filter(origin=Origin.BUILT_IN).exists()
    if _environment() is None or not known:
        _built_in()
    else:  # A host that stores nothing in its local directory needs no row for it.
        _own_folder()


def _built_in() -> Storage:
    """Get or create the storage for this PGBR_HOME's backup directory. Each host has a separate row."""
    if (row := _own_folder()) is not None:
        return row
    folders = Storage.objects.filter(kind=StorageKind.FOLDER, home=home(), origin=Origin.SAVED, user=None)
    values = {"name": _new_name(), "kind": StorageKind.FOLDER, "folder": str(settings.BACKUP_FOLDER)}
    values |= _sealing_of(folders.order_by("created_at").last())
    return Storage.objects.get_or_create(origin=Origin.BUILT_IN, home=home(), defaults=values)[0]


@transaction.atomic
def _own_folder() -> Storage | None:
    """Return the row for this host's backup directory, or None. Retire it if the path has changed."""
    rows, folder = Storage.objects.filter(origin=Origin.BUILT_IN), str(settings.BACKUP_FOLDER)
    row = rows.select_for_update().filter(home=home()).first()
    if row is not None and row.folder != folder:
        _retire(row)
        row = None
    return row or _found_here(rows.select_for_update().filter(folder=folder))


def _found_here(rows: QuerySet[Storage]) -> Storage | None:
    """Return the first of `rows` that this host can reach, or None.

    A row that predates home names is assigned to this home. A shared directory keeps its home.
    """
    for row in rows:
        if not row.home:
            row.home = home()
            row.save(update_fields=["home"])
        if is_here(row):
            return row
    return None


def _new_name() -> str:
    wanted = ("local folder", f"local folder of {host_of(home())}")
    taken = Storage.objects.filter(user=None, name__in=wanted).values_list("name", flat=True)
    return next((name for name in wanted if name not in taken), f"local folder of {home()}"[:100])


def _environment() -> Storage | None:
    chosen = settings.ENVIRONMENT_STORAGE
    if chosen is None:
        _retire(Storage.objects.filter(origin=Origin.ENVIRONMENT).first())
        return None
    values = {name: chosen[name] for name in ("endpoint", "region", "bucket", "prefix", "access_key_id")}
    values |= {"force_path_style": chosen["force_path_style"], "kind": StorageKind.S3}
    values |= {"name": f"environment: {chosen['bucket']}", "secret": chosen["secret_access_key"]}
    return _following(Origin.ENVIRONMENT, values, same_place=("endpoint", "bucket"))


@transaction.atomic
def _following(origin: Origin, values: dict[str, Any], same_place: tuple[str, ...]) -> Storage:
    """Create or update the storage row with the given origin, and return it.

    If the location has changed, the old row first becomes an ordinary storage, so that its copies remain
    accessible.
    """
    secret = values.pop("secret", "")
    row = Storage.objects.select_for_update().filter(origin=origin).first()
    sealing: dict[str, str] = {}
    if row is not None and any(getattr(row, name) != values[name] for name in same_place):
        _retire(row)
        sealing, row = _sealing_of(row), None
    if row is None:
        sealing |= {"sealed_secret": seal(secret)}
        return Storage.objects.get_or_create(origin=origin, defaults=values | sealing)[0]
    changed = {name: value for name, value in values.items() if getattr(row, name) != value}
    if secret and not _is_sealed_in(row, secret):
        changed["sealed_secret"] = seal(secret)
    if changed:
        Storage.objects.filter(id=row.id).update(**changed)
        row.refresh_from_db()
    return row


def _sealing_of(retired: Storage | None) -> dict[str, str]:
    """Return the encryption columns that a storage inherits from the one it replaces.

    Anyone who could not read the old storage's backups then cannot read the new one's either.
    """
    return {"seal_to": retired.seal_to, "sealed_keys": retired.sealed_keys} if retired else {}


def _is_sealed_in(row: Storage, secret: str) -> bool:
    """Return whether `secret` is the row's stored secret.

    Return False if no key decrypts the stored one, so that the secret from the settings replaces it.
    """
    try:
        return unseal(row.sealed_secret, "") == secret
    except CannotDecrypt:
        return False


def _retire(row: Storage | None) -> None:
    """Turn a storage row that mirrored the settings into an ordinary one, under a new name."""
    if row is not None:
        row.origin, row.name = Origin.SAVED, f"{row.name} (before {row.id.hex[:4]})"[:100]
        row.save(update_fields=["origin", "name"])
