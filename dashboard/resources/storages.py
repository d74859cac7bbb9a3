"""Storages as plain settings. `jobs.catalog.storage_settings` validates and saves them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import BigIntegerField, OuterRef, QuerySet, Subquery, Sum, Value
from django.db.models.expressions import CombinedExpression
from django.db.models.functions import Coalesce
from pydantic import BaseModel, Field

from dashboard.resources.base import (
    Resource,
    Settings,
    current_row,
    given_settings,
    name_must_be_free,
    secrets_must_decrypt,
    storable_name,
)
from jobs.access.roles import Role, has_role, require_all_databases, require_role, sees_all_users
from jobs.access.secrets import decrypt
from jobs.catalog.download import probe_storage
from jobs.catalog.encryption import missing_key_warning, set_encryption
from jobs.catalog.lost_wal import MISSING
from jobs.catalog.storage_checks import operation_results
from jobs.catalog.storage_rules import READ_ONLY, delete_storage, lock_visible, visible_storages
from jobs.catalog.storage_settings import draft_storage, save_storage
from jobs.catalog.storage_types.registry import TYPES, type_of
from jobs.catalog.storage_types.s3 import EXTEND_LOCKS_WARNING
from jobs.catalog.storage_types.sftp import public_key_line
from jobs.catalog.storage_warnings import last_test_warnings
from jobs.catalog.storages import default_storage_rows
from jobs.errors import Forbidden, InvalidValue, NotFound
from jobs.models import BackupCopy, Storage, WalFile
from jobs.models.storage import CopyState, Origin
from pgbr.crypto import age
from pgbr.storage.s3.providers import DEFAULT_REGION
from pgbr.util.text import iso_time

SECRETS = frozenset(name for each in TYPES.values() for name in each.secrets)
HIDDEN = "Null if you may not see it."


class PublicStorageSettings(Settings):
    name: str = Field(min_length=1, max_length=100, description="The storage's name in pgbr.")
    type: Literal[*TYPES] = Field(  # type: ignore[valid-type]
        "s3", description="An S3-compatible bucket, a local directory, an SFTP server or an Azure container."
    )
    directory: str = Field(
        "",
        max_length=4096,
        description="The directory on an SFTP server, or the absolute path of a local storage, which "
        "requires a pgbr superuser.",
    )
    endpoint: str = Field(
        "", description="The API's URL, without the bucket or container. Default: Amazon's or Azure's."
    )
    region: str = Field(DEFAULT_REGION, description="The bucket's region.")
    bucket: str = Field("", description="The bucket's name.")
    prefix: str = Field("", description="A path inside the bucket or directory. Default: its root.")
    access_key_id: str = Field("", description="The access key ID.")
    instance_credentials: bool = Field(
        False,
        description="Use this host's AWS credentials instead of an access key. Requires a pgbr superuser.",
    )
    storage_class: str = Field("", description="The S3 storage class of new files, such as STANDARD_IA.")
    kms_key_id: str = Field("", description="The KMS key that S3 encrypts new files with (SSE-KMS).")
    extend_locks: bool = Field(
        False, description=f"Keep extending the object locks of retained files. {EXTEND_LOCKS_WARNING}"
    )
    path_style: bool = Field(True, description="Address the bucket as endpoint/bucket, not bucket.endpoint.")
    max_parts: int | None = Field(None, description="The provider's limit on the parts of an upload.")
    ca_certificate: str = Field("", description="The CA that signed the endpoint's certificate, as PEM.")
    ssh: str = Field("", max_length=1000, description="The SFTP server, as `USER@HOST[:PORT]`.")
    ssh_host_key: str = Field(
        "", max_length=10_000, description="The SFTP server's fingerprint (`SHA256:…`)."
    )
    account: str = Field("", description="The Azure storage account.")
    container: str = Field("", description="The Azure container.")
    encrypt_to: list[str] = Field(
        [],
        max_length=1000,
        description="Public age keys that new backups are encrypted to. Existing backups and stored "
        "private keys are never changed.",
    )


class StorageSettings(PublicStorageSettings):
    """A bucket, container or directory that holds backups."""

    secret_access_key: str = Field(
        "", max_length=1000, description="The secret access key. An empty string keeps the stored one."
    )
    ssh_key: str = Field(
        "",
        max_length=20_000,
        description="The private key for SFTP. Without a key or password, pgbr keeps the stored one or "
        "generates a key.",
    )
    ssh_password: str = Field("", max_length=1000, description="The password for SFTP, instead of a key.")
    azure_secret: str = Field(
        "",
        max_length=5000,
        description="An Azure account key, SAS token, SAS URL or connection string. An empty string keeps "
        "the stored one.",
    )


class StorageTest(BaseModel):
    """The result of a storage test."""

    ok: bool = Field(description="Backups can be written and read. Listing or deleting may still fail.")
    at: str | None
    error: str | None = Field(description="The first error and its fix.")
    operations: dict[str, bool] = Field(
        description="Whether write, read, list and delete work, and with `extend_locks` also lock."
    )
    warnings: list[str] = Field(description="Limits that do not stop backups, each with advice.")


class StorageDetails(PublicStorageSettings):
    """A storage's settings without its secrets, and its status."""

    id: str
    directory: str | None = Field(description=HIDDEN)  # type: ignore[assignment]
    endpoint: str | None = Field(description=HIDDEN)  # type: ignore[assignment]
    access_key_id: str | None = Field(description=HIDDEN)  # type: ignore[assignment]
    ca_certificate: str | None = Field(description=HIDDEN)  # type: ignore[assignment]
    kms_key_id: str | None = Field(description=HIDDEN)  # type: ignore[assignment]
    ssh: str | None = Field(description=HIDDEN)  # type: ignore[assignment]
    ssh_host_key: str | None = Field(description=HIDDEN)  # type: ignore[assignment]
    account: str | None = Field(description=HIDDEN)  # type: ignore[assignment]
    authorized_keys_line: str | None = Field(description="The public key to add to the SFTP server, if any.")
    owner: str | None = Field(description="Null for an instance-wide storage.")
    managed_by: str = Field(description="The configuration file that defines the storage, if any.")
    created_at: str
    default: bool = Field(description="Databases use this storage unless they specify another.")
    read_only: bool = Field(description="The server's configuration defines it. Only encryption can change.")
    stored_bytes: int = Field(description="The size of the backups in it that you can see.")
    last_test: StorageTest | None
    lost_at: str | None = Field(description="When the storage was declared lost, if it is.")
    as_of: str | None = Field(
        description="The time at which the bucket is read, if the storage is read-only."
    )
    warning: str | None = Field(description="Set if pgbr stores no private key for the recipients.")


class Storages(Resource[Storage]):
    kind = "storage"
    plural = "storages"
    settings = StorageSettings
    secrets = SECRETS
    kept_if_omitted = frozenset({"encrypt_to", "extend_locks", "ca_certificate", "kms_key_id"})
    details = StorageDetails
    test_result = StorageTest

    def visible(self, user: User) -> QuerySet[Storage]:
        return _with_status(Storage.objects.all(), user)

    def find(self, user: User, name: str) -> Storage:
        require_all_databases(user, "access storages")
        found = list(self.visible(user).filter(name=storable_name(self.kind, name)))
        if not found:
            known = ", ".join(self.visible(user).values_list("name", flat=True)[:10]) or "none"
            raise NotFound(f"There is no storage named {name!r}. Available: {known}.")
        by_owner = {row.user_id: row for row in found}
        preferred = by_owner.get(user.pk) or by_owner.get(None)
        if preferred is None and len(found) > 1:
            raise NotFound(f"Several users have a storage named {name!r}. Act as its owner.")
        return preferred or found[0]

    def read(self, row: Storage) -> dict[str, Any]:
        values = _public_settings(row) | dict.fromkeys(sorted(SECRETS), "")
        if type_of(row).secrets:  # A storage has at most one.
            with secrets_must_decrypt():
                secret = decrypt(row.sealed_secret, f"The secret of storage {row.name!r}")
            values[type_of(row).secret_name(secret)] = secret
        return values

    def describe(self, row: Storage) -> dict[str, Any]:
        """Return the storage as the user whose `visible` returned it sees it, or otherwise as its owner."""
        found: Any = row
        if not hasattr(row, "stored_bytes"):
            nobody = User(pk=0, is_active=False)
            found = current_row(_with_status(Storage.objects.all(), row.user or nobody), row)
        editable = found.for_admin and found.can_manage and found.origin == Origin.SAVED
        shown = {
            "directory": found.can_manage,
            "endpoint": editable or found.for_superuser,
            "access_key_id": editable,
            "ca_certificate": editable,
            "account": editable,
            **dict.fromkeys(("kms_key_id", "ssh", "ssh_host_key"), editable or found.for_superuser),
        }
        return {
            "id": str(found.pk),
            **_public_settings(found),
            **{name: None for name, is_shown in shown.items() if not is_shown},
            "authorized_keys_line": (editable and public_key_line(found)) or None,
            "owner": found.user.get_username() if found.user else None,
            "managed_by": found.managed_by,
            "created_at": iso_time(found.created_at),
            "default": found.pk == found.default_id,
            "read_only": found.origin != Origin.SAVED,
            "stored_bytes": int(found.stored_bytes or 0),
            "last_test": _test_result(found, readable=found.can_manage),
            "lost_at": iso_time(found.lost_at),
            "as_of": iso_time(found.as_of),
            "warning": (found.can_manage and found.seal_to and missing_key_warning(found)) or None,
        }

    @transaction.atomic
    def create(self, values: Mapping[str, Any], *, by: User) -> Storage:
        require_role(by, Role.ADMIN)
        require_all_databases(by, "add storages")
        return self._save(Storage(user=by), given_settings(self.settings, values), by)

    @transaction.atomic
    def update(self, row: Storage, changes: Mapping[str, Any], *, by: User) -> Storage:
        require_role(by, Role.ADMIN)
        require_all_databases(by, "change storages")
        row = lock_visible(row, by)
        if row.user_id is None and not by.is_superuser:  # Even for no change, which would confirm a guess.
            raise Forbidden(f"The storage {row.name!r} cannot be changed. {READ_ONLY}")
        return self._save(row, given_settings(self.settings, {"name": row.name, **changes}), by)

    def delete(self, row: Storage, *, by: User) -> None:
        delete_storage(row, by=by)

    def test(self, row: Storage, *, by: User) -> dict[str, Any]:
        """Write, read, list and delete a file, save the result and return it. A failure does not raise."""
        require_role(by, Role.OPERATOR)
        require_all_databases(by, "test storages")
        found: Any = current_row(visible_storages(by, Storage.objects.all()), row)
        if not found.can_manage:
            raise Forbidden(f"{found.name} is an instance-wide storage. Only a pgbr superuser can test it.")
        probe_storage(found, by=by)
        return _test_result(current_row(Storage.objects.all(), row), readable=True) or {}

    def _save(self, row: Storage, given: dict[str, Any], by: User) -> Storage:
        recipients = _parse_recipients(given.pop("encrypt_to")) if "encrypt_to" in given else None
        if draft := draft_storage(row, given):
            with name_must_be_free(self.kind):
                save_storage(draft, by=by)
        if recipients is not None and recipients != row.seal_to.splitlines():
            with secrets_must_decrypt():
                set_encryption(row, recipients, by=by)
        return current_row(self.visible(by), row)


def _with_status(rows: QuerySet[Storage], user: User) -> QuerySet[Storage]:
    copies = BackupCopy.objects.filter(storage=OuterRef("pk"), state__in=[CopyState.GOOD, CopyState.DELETING])
    if not sees_all_users(user):
        copies = copies.filter(backup__user_id=user.pk)
    stored: Subquery | CombinedExpression = Subquery(
        copies.values("storage").annotate(total=Sum("size")).values("total")
    )
    if user.is_superuser:
        wal = WalFile.objects.filter(server__storage=OuterRef("pk")).exclude(delete_after=MISSING)
        wal_bytes = Subquery(wal.values("server__storage").annotate(total=Sum("size")).values("total"))
        stored = Coalesce(stored, 0, output_field=BigIntegerField()) + Coalesce(
            wal_bytes, 0, output_field=BigIntegerField()
        )
    return visible_storages(user, rows.select_related("user")).annotate(
        stored_bytes=stored,
        default_id=Subquery(default_storage_rows().values("pk")[:1]),
        for_admin=Value(has_role(user, Role.ADMIN)),
        for_superuser=Value(user.is_superuser),
    )


def _public_settings(row: Storage) -> dict[str, Any]:
    defaults = {name: field.default for name, field in PublicStorageSettings.model_fields.items()}
    storage_type = type_of(row)
    return (
        defaults
        | storage_type.read(row)
        | {"type": storage_type.name, "encrypt_to": row.seal_to.splitlines()}
    )


def _parse_recipients(items: list[str]) -> list[str]:
    """Return the public keys in their normal form. A blank item must not silently disable encryption."""
    found: list[str] = []
    for number, item in enumerate(items, 1):
        try:
            keys = age.parse_public_keys(item)
        except age.InvalidAgeKey:  # Its message quotes the text.
            keys = []
        if not keys:
            raise InvalidValue(
                "encrypt_to",
                f"Item {number} is not a public age key, which starts with age1 and has 62 characters. "
                "Private keys are not accepted here.",
            )
        found += keys
    return list(dict.fromkeys(found))


def _test_result(row: Storage, *, readable: bool) -> dict[str, Any] | None:
    results = operation_results(row, readable=readable)
    if not results:
        return None
    return {
        "ok": not any(each.is_blocking for each in results),
        "at": iso_time(row.tested_at),
        "error": next((f"{each.error} {each.remedy}" for each in results if each.error), None),
        "operations": {each.name: each.works for each in results},
        "warnings": last_test_warnings(row),
    }


STORAGES = Storages()
