"""Storage rows: their `Store`, the rows that mirror the settings, and the workers that can reach them."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from contextlib import suppress
from pathlib import Path
from typing import Any
from uuid import UUID

from django.conf import settings
from django.contrib.auth.base_user import AbstractBaseUser
from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import Q, QuerySet

from jobs.access.secrets import decrypt, encrypt
from jobs.catalog.directory_reports import left_to_other_workers, live_upkeep_processes
from jobs.catalog.storage_types.base import StoreOptions
from jobs.catalog.storage_types.registry import type_of
from jobs.catalog.usable_copies import lost_message
from jobs.errors import Conflict
from jobs.models import BackupCopy, Storage
from jobs.models.storage import CopyState, Origin, StorageKind
from jobs.runtime.host_identity import home_name, host_of, is_in_home
from jobs.runtime.interface import HandBack, JobFailed
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import Store, StoreError
from pgbr.storage.local.store import LocalStore
from pgbr.util.text import format_utc

REQUEUE_DELAY = 2.0  # seconds before any worker may claim the job again
NO_DEFAULT = "There is no default storage, because DISABLE_LOCAL_STORAGE is set."
SET_DEFAULT = "set STORAGE_BUCKET and the other STORAGE_* variables and restart pgbr"
SELECT_ADVICE = f"Select a storage for the database (add one if there is none), or {SET_DEFAULT}."
ACCEPT_UNENCRYPTED_HELP = (
    "The risk `unencrypted` leaves the backup unencrypted if its storage is, although the database's other "
    "backups are encrypted."
)


def store_for(row: Storage, *, retry_seconds: float | None = None, to_write: bool = False) -> Store:
    """Return the `Store` that reads and writes the files of a configured storage.

    An unreachable store is retried for up to STORAGE_RETRY_SECONDS. Pass `retry_seconds` to override that
    when a user is waiting. With `to_write`, which costs a query, an SFTP store refuses to create a directory
    whose disk is not mounted. Raise `pgbr.crypto.fernet.CannotDecrypt` if no key decrypts the storage's
    secret, and `StoreError` if the storage is declared lost, or is disabled and opened `to_write`.
    """
    if row.lost_at:
        raise StoreError(lost_message([row]))
    if to_write and is_disabled(row):
        raise StoreError(disabled_message(row))
    seconds = settings.STORAGE_RETRY_SECONDS if retry_seconds is None else retry_seconds
    remote_host = "" if is_reachable_here(row) else host_of(row.home)
    return type_of(row).open(row, StoreOptions(seconds, to_write, remote_host))


def stored_private_keys(row: Storage) -> list[str]:
    """Return the private age keys stored for a storage. Raise `pgbr.crypto.fernet.CannotDecrypt`."""
    return decrypt(row.sealed_keys, f"The private keys of storage {row.name!r}").splitlines()


def stored_keys_for(owner: User | None, storage_ids: Iterable[UUID]) -> list[str]:
    """Return the private keys that pgbr stores for these storages and for those that `owner` manages.

    A user manages their own storages, and a superuser also the instance-wide ones.
    Keys that ENCRYPTION_KEY no longer decrypts are left out.
    """
    allowed = Q(id__in=storage_ids)
    if owner is not None:
        allowed |= Q(user=owner) | Q(user=None) if owner.is_superuser else Q(user=owner)
    found: list[str] = []
    for storage in Storage.objects.filter(allowed):
        with suppress(CannotDecrypt):
            found += stored_private_keys(storage)
    return found


def requires_encryption(storage_id: UUID) -> bool:
    """Return whether the storage accepts only encrypted data. This can change while a file is written."""
    return Storage.objects.filter(id=storage_id).exclude(seal_to="").exists()


def is_reachable_here(row: Storage) -> bool:
    """Return whether this host can reach the storage, as far as can be determined.

    The directory of another PGBR_HOME may be shared with this host, or its disk may have been moved here. It
    counts as reachable if its newest backup is visible.
    """
    if not row.is_local or row.home in ("", home_name()) or not home_name():
        return True
    if is_in_home(row.home, row.folder):
        return True
    copies = BackupCopy.objects.filter(storage_id=row.pk, state=CopyState.GOOD)
    newest = copies.order_by("-completed_at").values_list("storage_key", flat=True).first()
    try:
        return newest is not None and bool(LocalStore(row.folder).stat(newest))
    except StoreError:
        return False


def unreachable_storage_ids() -> list[UUID]:
    """Return the ids of the storages that are declared lost, and of local ones that only other hosts see."""
    rows = Storage.objects.filter((Q(kind=StorageKind.FOLDER) & ~Q(home="")) | Q(lost_at__isnull=False))
    return [row.pk for row in rows if row.lost_at or not is_reachable_here(row)] + left_to_other_workers()


def is_disabled(row: Storage) -> bool:
    """Return whether the storage is read-only.

    That is so if it shows an earlier time, or if it is in a PGBR_HOME and DISABLE_LOCAL_STORAGE is set.
    """
    if row.as_of:
        return True
    if not (settings.DISABLE_LOCAL_STORAGE and row.is_local):
        return False
    return row.origin == Origin.BUILT_IN or Path(row.folder).is_relative_to(settings.PGBR_HOME)


def disabled_message(row: Storage) -> str:
    if row.as_of:
        return (
            f"The storage {row.name!r} is read-only, because it shows its bucket as it was at "
            f"{format_utc(row.as_of, seconds=True)}. Add another storage for new backups, and select it."
        )
    return (
        f"The storage {row.name!r} is read-only, because it is in PGBR_HOME and DISABLE_LOCAL_STORAGE is "
        "set. Use a remote storage, or a persistent directory outside PGBR_HOME."
    )


def lacks_default() -> bool:
    return settings.DISABLE_LOCAL_STORAGE and settings.ENVIRONMENT_STORAGE is None


def destination_error(row: Storage | None, advice: str = SELECT_ADVICE) -> str:
    """Return why new backups cannot go to a storage (None for the default one), or ""."""
    if row is None and lacks_default():
        return f"{NO_DEFAULT} {advice}"
    if row is None and settings.ENVIRONMENT_STORAGE is not None:
        row = find_default_storage()
    return disabled_message(row) if row and is_disabled(row) else ""


def require_destination(row: Storage | None, advice: str = SELECT_ADVICE) -> None:
    """Raise `destination_error` as a `Conflict`, if there is one."""
    if error := destination_error(row, advice):
        raise Conflict(error)


def default_storage(advice: str = SELECT_ADVICE) -> Storage:
    """Return the storage configured in the environment, or by default the directory in PGBR_HOME.

    Raise `Conflict` with `advice` if there is neither.
    """
    if lacks_default():
        raise Conflict(destination_error(None, advice))
    return _environment_storage() or _built_in_storage()


def optional_default_storage() -> Storage | None:
    return None if lacks_default() else default_storage()


def fallback_storage(owner: User) -> Storage:
    """Return the default storage, or without one the owner's oldest, preferring encrypted ones.

    It takes uploads and metadata backups, for which users select none. Raise `Conflict` if there is none.
    """
    rows = usable_storages(owner).filter(lost_at=None).order_by("created_at") if lacks_default() else ()
    own = min((row for row in rows if not is_disabled(row)), key=lambda row: not row.seal_to, default=None)
    return own or default_storage(f"Add a storage, or {SET_DEFAULT}.")


def find_default_storage() -> Storage | None:
    """Return the default storage for display, or None if it has no row yet. This never writes."""
    return default_storage_rows().first()


def default_storage_rows() -> QuerySet[Storage]:
    """Return a queryset whose first row, if it has one, is the default storage."""
    if lacks_default():
        return Storage.objects.none()
    if settings.ENVIRONMENT_STORAGE is not None:
        return Storage.objects.filter(origin=Origin.ENVIRONMENT)
    return Storage.objects.filter(origin=Origin.BUILT_IN, home__in=("", home_name()))


def usable_storages(user: AbstractBaseUser) -> QuerySet[Storage]:
    """Return the instance-wide storages and the user's own, except wiped ones awaiting deletion."""
    return Storage.objects.filter(Q(user__isnull=True) | Q(user_id=user.pk), wiped_at=None)


def sync_from_settings() -> None:
    """Update the read-only storage rows from the settings. Runs after migrate and at worker start."""
    known = Storage.objects.filter(origin=Origin.BUILT_IN).exists()
    configured = _environment_storage()
    if settings.DISABLE_LOCAL_STORAGE:
        return
    if configured is None or not known:
        _built_in_storage()
    else:  # A host that stores nothing in its local directory needs no row for it.
        _local_directory_storage()


def encrypted_local_directory() -> Storage | None:
    """Return the newest built-in storage of any PGBR_HOME that is encrypted, or None."""
    return Storage.objects.filter(origin=Origin.BUILT_IN).exclude(seal_to="").order_by("created_at").last()


def encryption_source(home: str) -> Storage | None:
    """Return the storage whose encryption a new built-in storage of the PGBR_HOME `home` would inherit."""
    rows = Storage.objects.filter(kind=StorageKind.FOLDER).order_by("created_at")
    retired = rows.filter(home=home, origin=Origin.SAVED, user=None)
    return retired.last() or rows.filter(origin=Origin.BUILT_IN).exclude(home=home).exclude(seal_to="").last()


def _built_in_storage() -> Storage:
    """Get or create the storage for this PGBR_HOME's backup directory. Each host has a separate row."""
    if (row := _local_directory_storage()) is not None:
        return row
    values = {"name": _new_name(), "kind": StorageKind.FOLDER, "folder": str(settings.BACKUP_FOLDER)}
    values |= _inherited_encryption(encryption_source(home_name()))
    return Storage.objects.get_or_create(origin=Origin.BUILT_IN, home=home_name(), defaults=values)[0]


@transaction.atomic
def _local_directory_storage() -> Storage | None:
    """Return the storage row for this host's backup directory, or None.

    If the directory's path has changed, the old row becomes an ordinary storage.
    """
    rows, directory = Storage.objects.filter(origin=Origin.BUILT_IN), str(settings.BACKUP_FOLDER)
    row = rows.select_for_update().filter(home=home_name()).first()
    if row is not None and row.folder != directory:
        _retire(row)
        row = None
    return row or _first_reachable(rows.select_for_update().filter(folder=directory))


def _first_reachable(rows: QuerySet[Storage]) -> Storage | None:
    """Return the first of the given local storages that this host can reach, or None.

    A row without a PGBR_HOME, from an older version, is assigned to this host's. A shared directory keeps the
    one it has.
    """
    for row in rows:
        if not row.home:
            row.home = home_name()
            row.save(update_fields=["home"])
        if is_reachable_here(row):
            return row
    return None


def _new_name() -> str:
    candidates = ("local folder", f"local folder of {host_of(home_name())}")
    taken = Storage.objects.filter(user=None, name__in=candidates).values_list("name", flat=True)
    return next((name for name in candidates if name not in taken), f"local folder of {home_name()}"[:100])


def _environment_storage() -> Storage | None:
    configured = settings.ENVIRONMENT_STORAGE
    if configured is None:
        _retire_bucket()
        return None
    values = {name: configured[name] for name in ("endpoint", "region", "bucket", "prefix", "access_key_id")}
    values |= {"force_path_style": configured["force_path_style"], "kind": StorageKind.S3}
    values |= {name: configured.get(name, "") for name in ("storage_class", "kms_key_id")}
    values["instance_credentials"] = configured.get("instance_credentials", False)
    values["extend_locks"] = configured.get("extend_locks", False)
    values["max_parts"] = settings.STORAGE_MAX_PARTS
    values["name"] = f"environment: {configured['bucket']}"
    return _sync_environment_storage(values, configured["secret_access_key"])


@transaction.atomic
def _retire_bucket() -> None:
    """Retire the storage of an earlier STORAGE_BUCKET, if any. The local directory inherits its keys."""
    row = Storage.objects.filter(origin=Origin.ENVIRONMENT).first()
    _retire(row)
    if row is None or not row.seal_to:
        return
    _built_in_storage()
    unencrypted = Storage.objects.filter(origin=Origin.BUILT_IN, seal_to="")
    unencrypted.filter(sealed_keys="").update(sealed_keys=row.sealed_keys)  # Older backups need older keys.
    unencrypted.update(seal_to=row.seal_to)


@transaction.atomic
def _sync_environment_storage(values: dict[str, Any], secret: str) -> Storage:
    """Create or update the storage row that mirrors the settings, and return it.

    If the endpoint or bucket has changed, the old row first becomes an ordinary storage, so that its copies
    remain accessible.
    """
    row = Storage.objects.select_for_update().filter(origin=Origin.ENVIRONMENT).first()
    encryption: dict[str, str] = {}
    if row is None:  # The bucket replaces the local directory as the default storage.
        encryption = _inherited_encryption(encrypted_local_directory())
    elif (row.endpoint, row.bucket) != (values["endpoint"], values["bucket"]):
        _retire(row)
        encryption, row = _inherited_encryption(row), None
    if row is None:
        encryption |= {"sealed_secret": encrypt(secret)}
        return Storage.objects.get_or_create(origin=Origin.ENVIRONMENT, defaults=values | encryption)[0]
    changed = {name: value for name, value in values.items() if getattr(row, name) != value}
    if secret and not _has_secret(row, secret):
        changed["sealed_secret"] = encrypt(secret)
    elif changed.get("instance_credentials"):
        changed["sealed_secret"] = ""  # nosec B105
    if changed:
        Storage.objects.filter(id=row.id).update(**changed, locks_checked_at=None)
        row.refresh_from_db()
    return row


def _inherited_encryption(retired: Storage | None) -> dict[str, str]:
    """Return the encryption columns that a storage inherits from the one it replaces.

    Anyone who could not read the old storage's backups then cannot read the new one's either.
    """
    return {"seal_to": retired.seal_to, "sealed_keys": retired.sealed_keys} if retired else {}


def _has_secret(row: Storage, secret: str) -> bool:
    """Return whether `secret` is the row's stored secret.

    Return False if no key decrypts the stored one, so that the secret from the settings replaces it.
    """
    try:
        return decrypt(row.sealed_secret, "") == secret
    except CannotDecrypt:
        return False


def _retire(row: Storage | None) -> None:
    """Turn a storage row that mirrored the settings into an ordinary one, under a new name."""
    if row is not None:
        row.origin, row.name = Origin.SAVED, f"{row.name} (before {row.id.hex[:4]})"[:100]
        row.save(update_fields=["origin", "name"])


def require_reachable(storages: Collection[Storage]) -> None:
    """Check that this host can reach at least one of `storages`.

    Otherwise raise `HandBack` if a worker on another host can, and `JobFailed` if none can.
    """
    if storages and all(storage.lost_at for storage in storages):
        raise JobFailed(lost_message(storages))
    storages = [storage for storage in storages if not storage.lost_at]
    if not storages or any(is_reachable_here(storage) for storage in storages):
        return
    homes = {storage.home for storage in storages}
    hosts = " or ".join(sorted(map(host_of, homes)))
    names = " and ".join(sorted({repr(storage.name) for storage in storages}))
    if live_upkeep_processes().filter(facts__home__in=homes).exists():
        raise HandBack(
            f"{names} is a directory on the host {hosts}. The job was requeued for a worker on that host.",
            REQUEUE_DELAY,
        )
    raise JobFailed(
        f"{names} is a directory on the host {hosts}, where no worker is running. Start a worker there, or "
        "store backups in an S3 bucket, which every host can reach."
    )


def pick_default_storage(storages: Iterable[Storage]) -> Storage | None:
    """Pick the default storage from a list of storages without a query, or return None.

    The rules are those of `default_storage`.
    """
    local = (
        storage for storage in storages if storage.home in ("", home_name()) and not is_disabled(storage)
    )
    origins = {storage.origin: storage for storage in local}
    return origins.get(Origin.ENVIRONMENT) or origins.get(Origin.BUILT_IN)
