"""Requests to one S3 bucket, with botocore's errors converted to `StoreError`."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from pgbr.storage.base import FOREVER, PROBE_NAME, StoreError, never_stop
from pgbr.storage.object_names import is_wal_part
from pgbr.storage.retry import Retrier
from pgbr.storage.s3 import client as s3_client
from pgbr.storage.s3.credentials import NoCredentials
from pgbr.storage.s3.errors import UploadMissing, invalid_response_error, rejects_credentials, translate_error
from pgbr.storage.s3.retention import Retention, StoredCallback

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


WRITER_METADATA_KEY = "pgbr-writer"  # the metadata key that identifies the writer of an object
BRIEF_RETRY_SECONDS = 10.0  # how long small requests are retried during an outage
# AWS bills an object in these classes for at least `MIN_BILLED_BYTES`, and for at least 30 days.
COLD_CLASSES = ("STANDARD_IA", "ONEZONE_IA", "GLACIER_IR")
MIN_BILLED_BYTES = 128 * 1024


@dataclass(frozen=True, slots=True)
class ObjectMetadata:
    """An object's metadata from a HEAD request."""

    size: int
    modified: datetime
    etag: str
    writer: str
    locked_until: datetime | None = None  # as reported by the storage, even if in the past
    uses_kms: bool = False
    version: str = ""
    retention: Retention | None = None  # None also if the access key may not read it


class Bucket:
    """A client for one bucket. `name` identifies the storage in messages, and `bucket` is its S3 name.

    If `refusal` is set, every request fails with that reason before anything is sent.
    """

    def __init__(
        self,
        name: str,
        parameters: s3_client.ClientParameters,
        bucket: str,
        retry_seconds: float,
        *,
        storage_class: str = "",
        kms_key_id: str = "",
        refusal: str = "",
    ) -> None:
        parameters.check()
        self.name = name or urlsplit(parameters.endpoint).netloc or "AWS S3"
        self.bucket = bucket
        self.region = parameters.region
        self.retry_seconds = retry_seconds
        self.conditional = True  # This becomes false if the storage does not support If-None-Match.
        self.storage_class = storage_class
        self.kms_key_id = kms_key_id
        self.on_stored: StoredCallback | None = None  # called after each write to a versioned bucket
        self._refusal = refusal
        self._parameters = parameters

    def call[T](self, doing: str, key: str, operation: Callable[[S3Client], T]) -> T:
        """Run an S3 request once, converting any botocore error to `StoreError`."""
        from botocore.exceptions import BotoCoreError, ClientError

        if self._refusal:
            raise StoreError(f"Storage {self.name}: {self._refusal}")
        client = s3_client.get_client(self._parameters)
        instance, used = s3_client.instance_credentials_of(client), None
        try:
            used = instance.get_frozen_credentials() if instance else None
            return operation(client)
        except NoCredentials as error:
            message = f"{self.describe_location(key)}: cannot {doing}: {error}"
            raise StoreError(message, transient=error.transient) from None
        except (BotoCoreError, ClientError, OSError) as error:
            failure = translate_error(error, self.describe_location(key), doing, instance=bool(instance))
            if instance and used and rejects_credentials(error) and instance.replace(used):
                raise StoreError(str(failure), transient=True) from error
            raise failure from error
        except LookupError, TypeError, ValueError, RecursionError:
            # botocore does not validate responses, so missing fields, invalid dates and redirect loops raise
            # these.
            raise invalid_response_error(self.describe_location(key), doing) from None

    def call_with_retries[T](self, doing: str, key: str, operation: Callable[[S3Client], T]) -> T:
        """Run an S3 request, retrying transient errors for at most BRIEF_RETRY_SECONDS."""
        return self.retry_briefly(lambda: self.call(doing, key, operation))

    def retry_briefly[T](self, attempt: Callable[[], T]) -> T:
        """Call `attempt`, retrying transient storage errors for at most BRIEF_RETRY_SECONDS.

        This is shorter than the retry period of uploads, because a caller is waiting.
        """
        return Retrier(min(BRIEF_RETRY_SECONDS, self.retry_seconds), never_stop).run(attempt)

    def describe_location(self, key: str) -> str:
        location = f"Storage {self.name}, bucket {self.bucket}"
        return f"{location}, key {key}" if key else location

    def head(self, key: str, version: str = "") -> ObjectMetadata:
        return self.call("read the object's metadata", key, lambda s3: self._head(s3, key, version))

    def object_params(self, key: str, version: str = "") -> dict[str, Any]:
        """Return the request parameters that name an object, or one version of it."""
        return {"Bucket": self.bucket, "Key": key} | ({"VersionId": version} if version else {})

    def write_params(self, key: str, size: int) -> dict[str, Any]:
        """Return the request parameters that give a new object its storage class and encryption.

        `size` is the bytes written so far. The probe keeps its class, to find out if the provider has it.
        """
        params = {"StorageClass": self.storage_class} if self.storage_class else {}
        is_small = size < MIN_BILLED_BYTES and not key.endswith(PROBE_NAME)
        if self.storage_class in COLD_CLASSES and (is_small or is_wal_part(key)):
            params["StorageClass"] = "STANDARD"
        if self.kms_key_id:
            params |= {"ServerSideEncryption": "aws:kms", "SSEKMSKeyId": self.kms_key_id}
        return params

    def _head(self, s3: S3Client, key: str, version: str) -> ObjectMetadata:
        found = s3.head_object(**self.object_params(key, version))
        legal_hold = found.get("ObjectLockLegalHoldStatus") == "ON"
        return ObjectMetadata(
            size=found["ContentLength"],
            modified=found["LastModified"],
            etag=found["ETag"],
            writer=found.get("Metadata", {}).get(WRITER_METADATA_KEY, ""),
            locked_until=FOREVER if legal_hold else found.get("ObjectLockRetainUntilDate"),
            uses_kms=found.get("ServerSideEncryption", "").startswith("aws:kms"),
            version=found.get("VersionId", ""),
            retention=Retention.parse(found.get("ObjectLockMode"), found.get("ObjectLockRetainUntilDate")),
        )

    def abort_upload(self, key: str, upload_id: str) -> None:
        """Try once to abort a multipart upload. Ignore a missing one, and keep a completed object."""
        with suppress(UploadMissing):
            self.call(
                "remove the unfinished upload",
                key,
                lambda s3: s3.abort_multipart_upload(Bucket=self.bucket, Key=key, UploadId=upload_id),
            )

    def abort_uploads(self, key: str, *, but: str = "") -> None:
        """Abort all multipart uploads of exactly this key, except the one with the id `but`.

        If the storage or the credentials do not allow listing them, they are left to the bucket's lifecycle
        rule. A transient `StoreError` is raised.
        """
        try:
            found = self.call(
                "list its unfinished uploads",
                key,
                lambda s3: s3.list_multipart_uploads(Bucket=self.bucket, Prefix=key),
            )
        except StoreError as error:
            if error.transient:
                raise
            return
        for upload in found.get("Uploads", []):
            if upload["Key"] == key and upload["UploadId"] != but:
                self.abort_upload(key, upload["UploadId"])
