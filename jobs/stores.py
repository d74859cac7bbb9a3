"""A storage row -> a store, and the rows that follow the settings."""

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
    """The store behind a row; one that is away is tried again for STORAGE_RETRY_SECONDS at most, or for
    `retry_seconds` where somebody waits. With `to_write`, which asks the database, it prepares no folder
    whose disk is not mounted. Raises `jobs.crypto.CannotDecrypt` when no key opens its secret."""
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
    """The private age keys that its user has given to pgbr. Raises `jobs.crypto.CannotDecrypt`."""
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
    """By the rows of finished copies; those that were lost count, too."""
    written = BackupCopy.objects.filter(storage_id=row.pk, state__in=[CopyState.GOOD, CopyState.FAILED])
    return written.filter(size__isnull=False).exists()


def is_here(row: Storage) -> bool:
    """Whether this machine reaches it, as far as that can be told. A folder of another PGBR_HOME may be
    shared with this one, or have come from there with its disk: then its newest backup is to be seen."""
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
    """The folders of other machines: what lies there, and whether it does, is for workers there to say."""
    folders = Storage.objects.filter(kind=StorageKind.FOLDER).exclude(home="")
    return [row.pk for row in folders if not is_here(row)]


def default_storage() -> Storage:
    """The environment's storage if it names one, else the folder under PGBR_HOME."""
    return _environment() or _built_in()


def usable_by(user: AbstractBaseUser) -> QuerySet[Storage]:
    """The instance's storages and the user's own, but not one that goes with its last object."""
    return Storage.objects.filter(Q(user__isnull=True) | Q(user_id=user.pk), wiped_at=None)


def follow_settings() -> None:
    """Make the read-only rows say what the settings say. Run after migrate and when a worker starts."""
    known = Storage.objects.filter(origin=Origin.BUILT_IN).exists()
    if _environment() is None or not known:
        _built_in()
    else:  # a machine that stores nothing in its own folder needs no row for it
        _own_folder()


def _built_in() -> Storage:
    """The folder under this PGBR_HOME. Other machines have rows of their own."""
    if (row := _own_folder()) is not None:
        return row
    folders = Storage.objects.filter(kind=StorageKind.FOLDER, home=home(), origin=Origin.SAVED, user=None)
    values = {"name": _new_name(), "kind": StorageKind.FOLDER, "folder": str(settings.BACKUP_FOLDER)}
    values |= _sealing_of(folders.order_by("created_at").last())
    return Storage.objects.get_or_create(origin=Origin.BUILT_IN, home=home(), defaults=values)[0]


@transaction.atomic
def _own_folder() -> Storage | None:
    """Its row, if there is one."""
    rows, folder = Storage.objects.filter(origin=Origin.BUILT_IN), str(settings.BACKUP_FOLDER)
    row = rows.select_for_update().filter(home=home()).first()
    if row is not None and row.folder != folder:
        _retire(row)
        row = None
    return row or _found_here(rows.select_for_update().filter(folder=folder))


def _found_here(rows: QuerySet[Storage]) -> Storage | None:
    """One from before homes had names becomes ours; one that is shared stays whose it is."""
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
    """The row of this origin, brought up to date. If it points elsewhere by now, the old row becomes an
    ordinary one first: the copies in it stay within reach."""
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
    """Of one that comes into the place of another: who could not read that cannot read this."""
    return {"seal_to": retired.seal_to, "sealed_keys": retired.sealed_keys} if retired else {}


def _is_sealed_in(row: Storage, secret: str) -> bool:
    """Not when no key opens what is there (any more): then the settings' secret takes its place."""
    try:
        return unseal(row.sealed_secret, "") == secret
    except CannotDecrypt:
        return False


def _retire(row: Storage | None) -> None:
    if row is not None:
        row.origin, row.name = Origin.SAVED, f"{row.name} (before {row.id.hex[:4]})"[:100]
        row.save(update_fields=["origin", "name"])
