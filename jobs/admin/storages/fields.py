"""Which fields of the storage form apply to each type of storage, and which of them an owner may set."""

from __future__ import annotations

from typing import Any

from django.contrib.auth.models import User

from jobs.models import Storage
from jobs.models.storage import StorageKind

MAIN_FIELDS = [
    "name", "kind", "folder",
    "provider", "region", "endpoint", "bucket", "instance_credentials", "access_key_id", "secret",
    "ssh", "sftp_folder", "ssh_login", "ssh_key", "ssh_password", "ssh_host_key",
    "azure_secret", "azure_account", "azure_container",
]  # fmt: skip
ADVANCED_FIELDS = [
    "prefix", "storage_class", "kms_key_id", "force_path_style", "max_parts", "azure_endpoint",
    "ca_certificate", "applied_provider",
]  # fmt: skip
ALL_FIELDS = [*MAIN_FIELDS, *ADVANCED_FIELDS]
COMMON_FIELDS = ("name", "kind", "prefix")
FIELDS_BY_KIND: dict[str, tuple[str, ...]] = {
    StorageKind.FOLDER: ("folder",),
    StorageKind.S3: (
        "provider", "applied_provider", "region", "endpoint", "bucket", "instance_credentials",
        "access_key_id", "secret", "storage_class", "kms_key_id", "force_path_style", "max_parts",
        "ca_certificate",
    ),
    StorageKind.SFTP: ("ssh", "sftp_folder", "ssh_login", "ssh_key", "ssh_password", "ssh_host_key"),
    StorageKind.AZURE: (
        "azure_account", "azure_container", "azure_secret", "azure_endpoint", "ca_certificate",
    ),
}  # fmt: skip
# The fields that are stored in a column which another type's field is named after.
SHARED_COLUMNS = {
    "sftp_folder": "folder",
    "azure_account": "access_key_id",
    "azure_container": "bucket",
    "azure_endpoint": "endpoint",
}
SECRET_FIELDS = ("secret", "ssh_key", "ssh_password", "azure_secret")  # All are stored in `sealed_secret`.
UNSTORED_FIELDS = ("provider", "applied_provider", "ssh_login")
MODEL_FIELDS = [
    name for name in ALL_FIELDS if name not in (*SHARED_COLUMNS, *SECRET_FIELDS, *UNSTORED_FIELDS)
]
SUPERUSER_FIELDS = ("folder", "instance_credentials")  # They give access to the workers' own host.


def may_use_host(owner: User | None) -> bool:
    """Return whether a storage of `owner` may use this host's directories and AWS credentials."""
    return owner is None or owner.is_superuser


def editable_fields(owner: User | None, storage: Storage | None) -> list[str]:
    """Return the fields that may be set for a storage of `owner`. `storage` is None for a new one."""
    if may_use_host(owner):
        return ALL_FIELDS
    if storage is not None and storage.is_local:
        return ["name"]
    return [name for name in ALL_FIELDS if name not in SUPERUSER_FIELDS]


def stored_values(storage: Storage) -> dict[str, Any]:
    """Return the values that a storage's form starts with, by field."""
    shared = [name for name in FIELDS_BY_KIND[storage.kind] if name in SHARED_COLUMNS]
    return {name: getattr(storage, SHARED_COLUMNS.get(name, name)) for name in (*MODEL_FIELDS, *shared)}
