"""Storages as plain settings. The dashboard's form validates and saves them."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Literal

from django.contrib.auth.models import User
from django.db import transaction
from django.db.models import BigIntegerField, OuterRef, QuerySet, Subquery, Sum, Value
from django.db.models.expressions import Combinable
from django.db.models.functions import Coalesce
from django.forms import modelform_factory
from pydantic import BaseModel, Field

from dashboard.resources.base import (
    Resource,
    Settings,
    given_settings,
    iso_time,
    name_must_be_free,
    require_valid,
    reveal,
    storable_name,
)
from jobs.admin.storages.detail import operation_results, public_key_line
from jobs.admin.storages.fields import (
    COMMON_FIELDS,
    FIELDS_BY_KIND,
    SECRET_FIELDS,
    UNSTORED_FIELDS,
    editable_fields,
    may_use_host,
    stored_values,
)
from jobs.admin.storages.forms import PASSWORD, PASTE, StorageForm
from jobs.admin.storages.providers import DEFAULT_REGION
from jobs.catalog.download import probe_storage
from jobs.catalog.encryption import missing_key_warning, set_encryption
from jobs.catalog.lost_wal import MISSING
from jobs.catalog.storage_rules import READ_ONLY, can_edit, delete_storage, lock_visible, visible_storages
from jobs.catalog.storages import default_storage_rows
from jobs.crypto import age
from jobs.crypto.fernet import CannotDecrypt
from jobs.errors import Conflict, Forbidden, InvalidValue, NotFound
from jobs.models import BackupCopy, Storage, WalFile
from jobs.models.storage import CopyState, Origin, StorageKind
from jobs.roles import Role, has_role, require_all_databases, require_role, sees_all_users
from jobs.secrets import decrypt
from jobs.storage.sftp.transport import is_private_key

KINDS = {
    "local": StorageKind.FOLDER,
    "s3": StorageKind.S3,
    "sftp": StorageKind.SFTP,
    "azure": StorageKind.AZURE,
}
TYPES: dict[str, str] = {kind: name for name, kind in KINDS.items()}
# Maps form fields to the settings that are named differently.
SETTING_NAMES = {
    "kind": "type",
    "folder": "directory",
    "force_path_style": "path_style",
    "secret": "secret_access_key",
    "sftp_folder": "directory",
    "azure_account": "account",
    "azure_container": "container",
    "azure_endpoint": "endpoint",
}
# The settings of each type, with their form fields. A row can still hold values for other settings.
FIELD_NAMES = {
    name: {
        SETTING_NAMES.get(field, field): field
        for field in (*COMMON_FIELDS, *FIELDS_BY_KIND[kind])
        if field not in UNSTORED_FIELDS
    }
    for name, kind in KINDS.items()
}
SECRETS = tuple(SETTING_NAMES.get(field, field) for field in SECRET_FIELDS)
HIDDEN = "Null if you may not see it."


class PublicStorageSettings(Settings):
    name: str = Field(min_length=1, max_length=100, description="The storage's name in pgbr.")
    type: Literal["s3", "local", "sftp", "azure"] = Field(
        "s3", description="An S3-compatible bucket, a local directory, an SFTP server or an Azure container."
    )
    directory: str = Field(
        "",
        max_length=4096,
        description="The directory on an SFTP server, or the absolute path of a local storage, which "
        "requires a superuser.",
    )
    endpoint: str = Field(
        "", description="The API's URL, without the bucket or container. Default: Amazon's or Azure's."
    )
    region: str = Field(DEFAULT_REGION, description="The bucket's region.")
    bucket: str = Field("", description="The bucket's name.")
    prefix: str = Field("", description="A path inside the bucket or directory. Default: its root.")
    access_key_id: str = Field("", description="The access key ID.")
    instance_credentials: bool = Field(
        False, description="Use this host's AWS credentials instead of an access key. Requires a superuser."
    )
    storage_class: str = Field("", description="The S3 storage class of new files, such as STANDARD_IA.")
    kms_key_id: str = Field("", description="The KMS key that S3 encrypts new files with (SSE-KMS).")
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
    operations: dict[str, bool] = Field(description="Whether write, read, list and delete work.")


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
    warning: str | None = Field(description="Set if pgbr stores no private key for the recipients.")


class Storages(Resource[Storage]):
    kind = "storage"
    plural = "storages"
    settings = StorageSettings
    secrets = frozenset(SECRETS)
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
        secret = "" if row.is_local else reveal(row.sealed_secret, f"The secret of storage {row.name!r}")
        return _public_settings(row) | _secret_settings(row, secret)

    def describe(self, row: Storage) -> dict[str, Any]:
        """Return the storage as the user whose `visible` returned it sees it, or otherwise as its owner."""
        found: Any = row
        if not hasattr(row, "stored_bytes"):
            nobody = User(pk=0, is_active=False)
            found = _current(_with_status(Storage.objects.all(), row.user or nobody), row)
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
        found: Any = _current(visible_storages(by, Storage.objects.all()), row)
        if not found.can_manage:
            raise Forbidden(f"{found.name} is an instance-wide storage. Only a superuser can test it.")
        probe_storage(found, by=by)
        return _test_result(_current(Storage.objects.all(), row), readable=True) or {}

    def _save(self, row: Storage, given: dict[str, Any], by: User) -> Storage:
        is_new, before = row._state.adding, _state(row)
        recipients = _parse_recipients(given.pop("encrypt_to")) if "encrypt_to" in given else None
        changes = _changes(given, before)
        if changes:
            if not can_edit(by, row):
                raise Forbidden(f"The storage {row.name!r} cannot be changed. {READ_ONLY}")
            form = _validate(row, changes)
            _require_known_endpoint(row, changes, given)
            form.apply(row)
            if is_new or _state(row) != before:
                with name_must_be_free(self.kind):
                    form.store(row, by=by)
        if recipients is not None and recipients != before["encrypt_to"]:
            try:
                set_encryption(row, recipients, by=by)
            except CannotDecrypt as error:
                raise Conflict(str(error)) from None
        return _current(self.visible(by), row)


def _current(rows: QuerySet[Storage], row: Storage) -> Storage:
    found = rows.filter(pk=row.pk).first()
    if found is None:
        raise NotFound(f"There is no storage named {row.name!r}.")
    return found


def _with_status(rows: QuerySet[Storage], user: User) -> QuerySet[Storage]:
    copies = BackupCopy.objects.filter(storage=OuterRef("pk"), state__in=[CopyState.GOOD, CopyState.DELETING])
    if not sees_all_users(user):
        copies = copies.filter(backup__user_id=user.pk)
    stored: Combinable = Subquery(copies.values("storage").annotate(total=Sum("size")).values("total"))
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


def _default(name: str) -> Any:
    return StorageSettings.model_fields[name].default


def _public_settings(row: Storage) -> dict[str, Any]:
    kind, stored = TYPES[row.kind], stored_values(row)
    values = {name: _default(name) for name in PublicStorageSettings.model_fields}
    values |= {name: stored[field] for name, field in FIELD_NAMES[kind].items() if name not in SECRETS}
    region = values["region"] or DEFAULT_REGION
    return values | {"type": kind, "region": region, "encrypt_to": row.seal_to.splitlines()}


def _secret_settings(row: Storage, secret: str) -> dict[str, str]:
    """Return the write-only settings, of which a storage has at most one."""
    name = "azure_secret" if row.kind == StorageKind.AZURE else "secret_access_key"
    if row.kind == StorageKind.SFTP:
        name = "ssh_key" if is_private_key(secret) else "ssh_password"
    return dict.fromkeys(SECRETS, "") | {name: secret}


def _state(row: Storage) -> dict[str, Any]:
    """Return the settings like `read`, but None for an undecryptable secret, so that it can be replaced."""
    try:
        secret = "" if row.is_local else decrypt(row.sealed_secret, "")
    except CannotDecrypt:
        return _public_settings(row) | dict.fromkeys(SECRETS)
    return _public_settings(row) | _secret_settings(row, secret)


def _changes(given: Mapping[str, Any], before: Mapping[str, Any]) -> dict[str, Any]:
    """Return the settings to submit. Raise `InvalidValue` for one that the storage would ignore."""
    kind = given.get("type", before["type"])
    values = {name: value for name, value in given.items() if name not in SECRETS or value.strip()}
    for name in StorageSettings.model_fields:
        if name not in FIELD_NAMES[kind] and values.pop(name, _default(name)) != _default(name):
            types = " or ".join(each for each in KINDS if name in FIELD_NAMES[each])
            message = f"This setting applies only to a storage whose type is {types}, and `type` is {kind}."
            raise InvalidValue(name, message)
    if "ssh_key" in values and "ssh_password" in values:
        raise InvalidValue("ssh_password", "Give either a password or `ssh_key`, but not both.")
    if values.get("instance_credentials", before["instance_credentials"]):
        for name in ("access_key_id", "secret_access_key"):
            if values.get(name):
                raise InvalidValue(name, "An access key can be used only if `instance_credentials` is off.")
    if kind != before["type"]:  # Values that the row held for this type earlier must not reappear.
        own = [name for name in FIELD_NAMES[kind] if name not in ("name", "prefix", *SECRETS)]
        return {name: _default(name) for name in own} | values
    changes = {name: value for name, value in values.items() if value != before[name]}
    if changes.keys() & {"ssh", "endpoint", "account"}:  # A new server gets a secret only if it is repeated.
        changes |= {name: values[name] for name in ("ssh_password", "azure_secret") if name in values}
    return changes


def _validate(row: Storage, changes: Mapping[str, Any]) -> StorageForm:
    """Submit the changes to the dashboard's form, and return the valid form."""
    kind = changes.get("type", TYPES[row.kind])
    fields = editable_fields(row.user, None if row._state.adding else row)
    submitted = {FIELD_NAMES[kind][name]: value for name, value in changes.items()}
    if not may_use_host(row.user):
        if submitted.pop("instance_credentials", False):
            raise Forbidden(
                "Only a superuser's storage can use this host's AWS credentials. Use an access key instead."
            )
        if not submitted.keys() <= set(fields):
            raise Forbidden("Only a superuser can configure a local directory. Use a remote storage.")
    if "kind" in submitted:
        submitted["kind"] = KINDS[kind]
    for field, login in (("ssh_key", PASTE), ("ssh_password", PASSWORD)):
        if field in submitted:
            submitted["ssh_login"] = login
    data = stored_values(row) | submitted
    moves_to_amazon = kind == TYPES[row.kind] == "s3" and row.endpoint and not data["endpoint"].strip()
    if moves_to_amazon and not (data.get("secret") or data["instance_credentials"]):
        raise InvalidValue(
            "endpoint",
            "An empty endpoint means Amazon S3, which must not receive another provider's credentials. Enter "
            "the URL of the server, or a new secret access key for Amazon S3.",
        )
    form = modelform_factory(Storage, StorageForm, fields)(data, instance=row)
    assert isinstance(form, StorageForm)  # noqa: S101
    form.owner = row.user
    require_valid(form, SETTING_NAMES, default="name")
    return form


def _require_known_endpoint(row: Storage, changes: Mapping[str, Any], given: Mapping[str, Any]) -> None:
    """Refuse to send the host's credentials to a stored endpoint, which an earlier owner may have chosen."""
    if changes.get("instance_credentials") and row.endpoint and "endpoint" not in given:
        raise InvalidValue(
            "endpoint", "Give the endpoint again, to confirm that it may receive this host's AWS credentials."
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
    }


STORAGES = Storages()
