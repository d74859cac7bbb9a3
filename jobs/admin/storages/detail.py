"""Sections of a storage's page: its last test, its public key, and pending deletions of wiped accounts."""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from django.contrib.auth.models import User
from django.db.models import Count, Max, Sum

from jobs.admin.common import formats
from jobs.crypto.fernet import CannotDecrypt
from jobs.history.wipe import remaining_copies
from jobs.models import Storage
from jobs.models.storage import StorageKind
from jobs.secrets import decrypt
from jobs.storage.sftp.transport import is_private_key
from jobs.util.ssh.errors import InvalidSshSetting
from jobs.util.ssh.keys import authorized_keys_line


@dataclass(frozen=True)
class Operation:
    """An operation of the storage test: its label, its purpose, and the fix for each type of storage."""

    label: str
    purpose: str
    s3_fix: str
    local_fix: str


# Keyed as in `Storage.test_result`, in the order in which they are tested.
OPERATIONS: Mapping[str, Operation] = {
    "put": Operation(
        "write",
        "store backups",
        "Backups cannot be stored until this is fixed. Check the endpoint, region, bucket and access key, "
        "then test the storage again.",
        "Backups cannot be stored until this is fixed. Check that the system user that runs the workers can "
        "write to the directory and that the disk has free space, then test the storage again.",
    ),
    "get": Operation(
        "read",
        "restore and download backups",
        "Backups cannot be restored or downloaded until this is fixed. The access key needs s3:GetObject on "
        "the objects.",
        "Backups cannot be restored or downloaded until this is fixed. The system user that runs the workers "
        "and the web server must be able to read the directory.",
    ),
    "list": Operation(
        "list",
        "scan the storage",
        "Backups still work, but scans cannot find orphaned files. The access key needs s3:ListBucket on the "
        "bucket itself.",
        "Backups still work, but scans cannot find orphaned files.",
    ),
    "delete": Operation(
        "delete",
        "remove expired backups",
        "Backups still work, but retention and the trash cannot free space. The access key needs "
        "s3:DeleteObject. Omit that permission if pgbr must not be able to delete backups.",
        "Backups still work, but retention and the trash cannot free space.",
    ),
}
OTHER_FIXES: Mapping[str, str] = {
    StorageKind.SFTP: "Check the server and its login, and that the account may {} files in the directory.",
    StorageKind.AZURE: "Check the account, container and secret. A SAS token needs the {} permission.",
}
REQUIRED_OPERATIONS = ("put", "get")  # A storage is unusable without these.


@dataclass(frozen=True)
class OperationResult:
    """The result of testing one storage operation.

    `error` and `remedy` are empty if it succeeded. `is_blocking` means that the storage is unusable.
    """

    name: str
    purpose: str
    works: bool
    error: str
    remedy: str
    is_blocking: bool


def operation_results(storage: Storage, *, readable: bool) -> list[OperationResult]:
    """Return the results of a storage's last test, or [] if it was never tested.

    If the storage is unusable, return only the first failure, because the others usually have the same cause.
    Errors and advice are included only if `readable` is true, meaning that the user may see them.
    """
    result = storage.test_result
    if not isinstance(result, dict):
        return []
    found = []
    for key, operation in OPERATIONS.items():
        error = str(result.get(key) or "")
        found.append(
            OperationResult(
                name=operation.label,
                purpose=operation.purpose,
                works=not error,
                error=error if readable else "",
                remedy=_fix(storage, key) if error and readable else "",
                is_blocking=bool(error) and key in REQUIRED_OPERATIONS,
            )
        )
    return [each for each in found if each.is_blocking][:1] or found


def _fix(storage: Storage, key: str) -> str:
    operation = OPERATIONS[key]
    if storage.is_local:
        return operation.local_fix
    if storage.kind in OTHER_FIXES:
        consequence = operation.s3_fix.partition(". ")[0]
        return f"{consequence}. {OTHER_FIXES[storage.kind].format(operation.label)}"
    if storage.instance_credentials:
        return operation.s3_fix.replace("access key", "IAM role")
    return operation.s3_fix


def sftp_location(address: str, folder: str) -> str:
    """Return an SFTP directory in the form USER@HOST/PATH, where ~ is the account's home."""
    return f"{address}{folder}" if folder.startswith("/") else f"{address}/~/{folder}"


def public_key_line(storage: Storage) -> str:
    """Return an SFTP storage's line for authorized_keys, or "" if it has no usable key."""
    if storage.kind == StorageKind.SFTP:
        with suppress(CannotDecrypt, InvalidSshSetting):
            if is_private_key(secret := decrypt(storage.sealed_secret, "")):
                return authorized_keys_line(secret)
    return ""


def leftovers_by_storage(user: User | None) -> list[dict[str, Any]]:
    """Summarize, per storage, the backup files that remain after an account's data was deleted.

    Each dict holds their count, their size, one error and the object lock's expiry. If `user` is None,
    include the files of all users.
    """
    rows = remaining_copies(user).values("storage__name", "storage_id").order_by("storage__name")
    found = rows.annotate(count=Count("id"), bytes=Sum("size"), error=Max("error"), until=Max("locked_until"))
    return [dict(row) | {"lock": formats.lock(row["until"])} for row in found]
