"""Sections of a storage's page: the results of its last test, and pending deletions of wiped accounts."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

from django.contrib.auth.models import User
from django.db.models import Count, Max, Sum

from jobs.admin.common import formats
from jobs.history.wipe import remaining_copies
from jobs.models import Storage

# Operations in the order they are tested, each with its purpose, the advice for S3 and the advice for a local
# directory.
OPERATION_HELP: Mapping[str, tuple[str, str, str]] = {
    "put": (
        "write a backup",
        "Without it nothing can be stored. The key needs s3:PutObject and s3:AbortMultipartUpload on the "
        "objects; check bucket, region and secret too.",
        "Without it nothing can be stored. The account that runs the workers must own the folder, and the "
        "disk must have room.",
    ),
    "get": (
        "read one back",
        "Without it nothing can be restored or downloaded. The key needs s3:GetObject on the objects.",
        "Without it nothing can be restored or downloaded. The account that runs the workers and the site "
        "must be able to read the folder.",
    ),
    "list": (
        "see what lies there",
        "Backups work without it, but lost and forgotten objects are not noticed. The key needs "
        "s3:ListBucket on the bucket itself.",
        "Backups work without it, but lost and forgotten files are not noticed.",
    ),
    "delete": (
        "delete what is not kept",
        "Backups work without it, but retention and the trash free no room. The key needs s3:DeleteObject; "
        "leave it out on purpose where nothing may be deleted.",
        "Backups work without it, but retention and the trash free no room.",
    ),
}


@dataclass(frozen=True)
class OperationResult:
    """The result of testing one storage operation: put, get, list or delete.

    `error` and `remedy` are empty if it succeeded.
    """

    name: str
    purpose: str
    works: bool
    error: str
    remedy: str


def operation_results(storage: Storage, *, readable: bool) -> list[OperationResult]:
    """Return the result of each operation in a storage's last test, or [] if it was never tested.

    Errors and advice are included only if `readable` is true, meaning that the user may see them.
    """
    result = storage.test_result
    if not isinstance(result, dict):
        return []
    is_folder = storage.is_local
    found = []
    for name, (purpose, key, folder) in OPERATION_HELP.items():
        error = str(result.get(name) or "")
        remedy = (folder if is_folder else key) if error and readable else ""
        found.append(OperationResult(name, purpose, not error, error if readable else "", remedy))
    return found


@dataclass(frozen=True)
class Provider:
    """Example settings for an S3-compatible provider, shown as help on the storage form."""

    name: str
    endpoint: str
    region: str
    path_style: str


PROVIDERS = [
    Provider("Amazon S3", "empty", "the bucket's, such as eu-central-1", "off"),
    Provider("Cloudflare R2", "https://ACCOUNT.r2.cloudflarestorage.com", "auto", "either"),
    Provider("Backblaze B2", "https://s3.REGION.backblazeb2.com", "such as eu-central-003", "either"),
    Provider("DigitalOcean Spaces", "https://REGION.digitaloceanspaces.com", "such as fra1", "off"),
    Provider("Google Cloud Storage", "https://storage.googleapis.com, with an HMAC key", "auto", "either"),
    Provider("Hetzner", "https://LOCATION.your-objectstorage.com", "such as fsn1", "either"),
    Provider("OVHcloud", "https://s3.REGION.io.cloud.ovh.net", "such as gra", "either"),
    Provider("Scaleway", "https://s3.REGION.scw.cloud", "such as fr-par", "either"),
    Provider("Wasabi", "https://s3.REGION.wasabisys.com", "such as eu-central-1", "either"),
    Provider("MinIO, SeaweedFS, Ceph", "where yours listens, such as http://host:9000", "us-east-1", "on"),
]


def leftovers_by_storage(user: User | None) -> list[dict[str, Any]]:
    """Summarize, per storage, the backup files that remain after an account's data was deleted.

    Each dict holds their count, their size, one error and the object lock's expiry. If `user` is None,
    include the files of all users.
    """
    rows = remaining_copies(user).values("storage__name", "storage_id").order_by("storage__name")
    found = rows.annotate(count=Count("id"), bytes=Sum("size"), error=Max("error"), until=Max("locked_until"))
    return [dict(row) | {"lock": formats.lock(row["until"])} for row in found]
