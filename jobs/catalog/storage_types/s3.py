"""A bucket at Amazon S3 or a compatible provider."""

from __future__ import annotations

import re
from collections.abc import Mapping
from functools import partial
from typing import Any
from urllib.parse import urlsplit

from django.contrib.auth.models import User

from jobs.catalog.storage_types.base import (
    COMMON_SETTINGS,
    SECRET,
    Draft,
    Setting,
    StorageType,
    StoreOptions,
    parse_certificates,
    secret_of,
)
from jobs.catalog.stored_versions import record_version
from jobs.errors import Forbidden
from jobs.models.storage import Storage, StorageKind
from pgbr import s3_options
from pgbr.storage.base import Store
from pgbr.storage.s3.past import PastS3Store
from pgbr.storage.s3.providers import DEFAULT_REGION, PLACEHOLDER, REGION_PLACEHOLDER
from pgbr.storage.s3.store import S3Store

NOT_SUPERUSER = (
    "it uses this host's AWS credentials, but its owner is not a pgbr superuser. Enter an access key on its "
    "page, or transfer it to a superuser."
)
EXTEND_LOCKS_WARNING = (
    "Each extension is a billed request, and a locked file is billed until its lock ends, even if it expires "
    "earlier. In compliance mode, nobody can shorten a lock. The access key needs s3:PutObjectRetention, "
    "with which a thief could lock files for decades. Cap that in the key's policy with "
    "s3:object-lock-remaining-retention-days. Some services have no such cap."
)
ADVICE = {
    "write": "Check the endpoint, region, bucket and access key, then test the storage again.",
    "read": "The access key needs s3:GetObject on the objects.",
    "list": "The access key needs s3:ListBucket on the bucket itself.",
    "delete": "The access key needs s3:DeleteObject. Omit that permission if pgbr must not be able to delete "
    "backups.",
    "lock": "See docs/ransomware.md for the bucket's settings and the policy.",
}


def _parse_endpoint(text: str) -> str:
    """Return a URL with a scheme. A preset's placeholder is rejected by name, not as an invalid URL."""
    if found := PLACEHOLDER.search(text):
        fix = "Enter the region" if found[0] == REGION_PLACEHOLDER else "Replace it with your own value"
        raise ValueError(f"The endpoint still contains the placeholder {found[0][:40]}. {fix}.")
    url = text if re.match(r"[A-Za-z][\w+.-]*:", text) else f"https://{text.removeprefix('//')}"
    # Django's validator requires a domain, which a container's name as in http://minio:9000 does not have.
    with_domain = re.sub(r"^https?://[a-z][\w-]*(?=[:/]|$)", r"\g<0>.example", url) if url == text else url
    Storage._meta.get_field("endpoint").run_validators(with_domain)
    return urlsplit(url).geturl()


def _may_use_instance_credentials(row: Storage) -> bool:
    """Return whether the instance or a superuser owns the storage now. Its owner may have been demoted."""
    return row.user_id is None or User.objects.filter(pk=row.user_id, is_superuser=True).exists()


class S3(StorageType):
    name = "s3"
    kind = StorageKind.S3
    noun = "a bucket"
    place = "bucket"
    settings = COMMON_SETTINGS | {
        "region": Setting("region"),
        "endpoint": Setting("endpoint", _parse_endpoint),
        "bucket": Setting("bucket"),
        "instance_credentials": Setting("instance_credentials", bool),
        "access_key_id": Setting("access_key_id"),
        "secret_access_key": Setting(SECRET, str, "secret"),
        "storage_class": Setting("storage_class", s3_options.parse_storage_class),
        "kms_key_id": Setting("kms_key_id", s3_options.parse_kms_key),
        "extend_locks": Setting("extend_locks", bool),
        "path_style": Setting("force_path_style", bool),
        "max_parts": Setting("max_parts", lambda n: Storage._meta.get_field("max_parts").clean(n, None)),
        "ca_certificate": Setting("ca_certificate", parse_certificates),
    }
    selected_by = ("bucket",)
    view_fields = ("endpoint", "region", "bucket", "prefix")
    has_providers = True
    may_keep_versions = True

    def open(self, row: Storage, options: StoreOptions) -> Store:
        refused = row.instance_credentials and not _may_use_instance_credentials(row)
        open_store = partial(PastS3Store, row.as_of) if row.as_of else S3Store
        return open_store(
            endpoint=row.endpoint,
            region=row.region,
            bucket=row.bucket,
            access_key=row.access_key_id,
            secret=secret_of(row),
            force_path_style=row.force_path_style,
            retry_seconds=options.retry_seconds,
            name=repr(row.name),
            max_parts=row.max_parts,
            ca_certificate=row.ca_certificate,
            instance_credentials=row.instance_credentials and not refused,
            storage_class=row.storage_class,
            kms_key_id=row.kms_key_id,
            refusal=NOT_SUPERUSER if refused else "",
            on_stored=partial(record_version, row.pk),
            extends_locks=row.extend_locks,
        )

    def advice(self, row: Storage, operation: str) -> str:
        advice = ADVICE[operation]
        return advice.replace("access key", "IAM role") if row.instance_credentials else advice

    def read(self, row: Storage) -> dict[str, Any]:
        return super().read(row) | {"region": row.region or DEFAULT_REGION}

    def required(self, values: Mapping[str, Any]) -> tuple[str, ...]:
        return ("bucket",) if values.get("instance_credentials") else ("bucket", "access_key_id")

    def check(self, draft: Draft) -> None:
        values = draft.values
        values["region"] = values["region"] or DEFAULT_REGION
        if values["instance_credentials"] and not _may_use_instance_credentials(draft.row):
            if not draft.stored["instance_credentials"]:
                raise Forbidden(
                    "Only a pgbr superuser's storage can use this host's AWS credentials. Use an access key "
                    "instead."
                )
            # Any save for another owner turns this off, so that their endpoint never gets the credentials.
            values["instance_credentials"] = False
        moves_to_amazon = draft.stored["endpoint"] and not values["endpoint"]
        if values["instance_credentials"]:
            _check_instance_credentials(draft)
        elif not draft.sealed_secret:
            draft.require("secret_access_key")
        elif moves_to_amazon and values["secret_access_key"] in ("", draft.stored_secret()):
            draft.refuse(
                "endpoint",
                "An empty endpoint means Amazon S3, which must not receive another provider's credentials. "
                "Enter the URL of the server, or a new secret access key for Amazon S3.",
            )


def _check_instance_credentials(draft: Draft) -> None:
    for name in ("access_key_id", "secret_access_key"):
        if draft.given.get(name):
            draft.refuse(name, "An access key can be used only if `instance_credentials` is off.")
    draft.values["access_key_id"] = draft.sealed_secret = ""
    # An earlier owner may have chosen the stored endpoint.
    if (
        not draft.stored["instance_credentials"]
        and draft.stored["endpoint"]
        and "endpoint" not in draft.given
    ):
        draft.refuse(
            "endpoint", "Give the endpoint again, to confirm that it may receive this host's AWS credentials."
        )
