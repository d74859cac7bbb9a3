"""The S3-compatible storage backend."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any

from pgbr.storage.base import (
    CHUNK_BYTES,
    AlreadyExists,
    InvalidRange,
    ObjectInfo,
    ObjectLocked,
    ObjectMissing,
    StopCheck,
    Store,
    StoreError,
    TokenCallback,
    Writer,
    ignore_token,
    never_stop,
)
from pgbr.storage.retry import Retrier
from pgbr.storage.s3 import versions
from pgbr.storage.s3.bucket import Bucket, ObjectMetadata
from pgbr.storage.s3.client import INTERACTIVE_READ_SECONDS, READ_SECONDS, ClientParameters
from pgbr.storage.s3.errors import AccessDenied, invalid_response_error
from pgbr.storage.s3.locks import ObjectLocks
from pgbr.storage.s3.parts import default_max_parts
from pgbr.storage.s3.retention import StoredCallback
from pgbr.storage.s3.writer import S3Writer

if TYPE_CHECKING:
    from botocore.response import StreamingBody


class S3Store(Store):
    """A store in an S3-compatible bucket.

    An empty `endpoint` means AWS. `retry_seconds` is how long an upload or read keeps retrying during each
    outage; a small value also shortens the timeout for a single response. `name` identifies the storage in
    messages. `max_parts` limits multipart uploads, and defaults to the provider's known limit.
    `ca_certificate` holds PEM certificates to trust besides the system's. `instance_credentials` signs
    requests with the host's AWS credentials. `storage_class` and `kms_key_id` apply to new objects. With a
    `refusal`, every operation fails with that reason.
    """

    uses_if_none_match = True

    def __init__(
        self,
        *,
        endpoint: str,
        region: str,
        bucket: str,
        access_key: str,
        secret: str,
        force_path_style: bool = True,
        retry_seconds: float = 900,
        name: str = "",
        max_parts: int | None = None,
        ca_certificate: str = "",
        instance_credentials: bool = False,
        storage_class: str = "",
        kms_key_id: str = "",
        refusal: str = "",
        on_stored: StoredCallback | None = None,
        extends_locks: bool = False,
    ) -> None:
        timeout = READ_SECONDS if retry_seconds > INTERACTIVE_READ_SECONDS else INTERACTIVE_READ_SECONDS
        parameters = ClientParameters(
            endpoint.strip(),
            region.strip(),
            access_key,
            secret,
            force_path_style,
            timeout,
            ca_certificate,
            instance_credentials,
        )
        self._bucket = Bucket(
            name,
            parameters,
            bucket,
            retry_seconds,
            storage_class=storage_class,
            kms_key_id=kms_key_id,
            refusal=refusal,
        )
        self._bucket.on_stored = on_stored
        self.locks = ObjectLocks(self._bucket)
        self.extends_locks = extends_locks
        self.name = self._bucket.name
        self._max_parts = max_parts or default_max_parts(parameters.endpoint)
        self._finds_hidden = False

    def including_hidden(self) -> Store:
        view = copy.copy(self)
        view._finds_hidden = True
        return view

    def writer(
        self,
        key: str,
        *,
        size_hint: int | None = None,
        on_token: TokenCallback = ignore_token,
        stop: StopCheck = never_stop,
    ) -> Writer:
        return S3Writer(
            self._bucket, key, size_hint=size_hint, on_token=on_token, stop=stop, max_parts=self._max_parts
        )

    def put_bytes(
        self, key: str, data: bytes, *, overwrite: bool = False, stop: StopCheck = never_stop
    ) -> None:
        try:
            with S3Writer(self._bucket, key, size_hint=len(data), stop=stop, overwrite=overwrite) as writer:
                writer.write(data)
                writer.commit()
        except ObjectLocked:
            # An object that cannot be replaced may already have the wanted content.
            if not overwrite or b"".join(self.read(key, 0, len(data) + 1, stop=stop)) != data:
                raise

    def read(
        self, key: str, start: int = 0, end: int | None = None, *, stop: StopCheck = never_stop
    ) -> Iterator[bytes]:
        """Yield the object's bytes, resuming after a broken connection if the object is unchanged."""
        retrier, failures, at, etag = Retrier(self._bucket.retry_seconds, stop), 0, start, ""
        while end is None or at < end:
            try:
                body, etag = self._open(key, at, end, etag)
                for chunk in self._chunks(key, body):
                    at, failures = at + len(chunk), 0
                    retrier.record_success()
                    yield chunk
            except InvalidRange:
                return
            except StoreError as error:
                if not error.transient:
                    raise
                retrier.wait(error, failures)
                failures += 1
            else:
                return

    def stat(self, key: str) -> ObjectInfo:
        head, hidden = self._bucket.retry_briefly(lambda: self._head(key))
        return ObjectInfo(key, head.size, head.modified, hidden)

    def locked_until(self, key: str) -> datetime | None:
        try:
            until = self._bucket.retry_briefly(lambda: self._head(key))[0].locked_until
        except ObjectMissing:
            return None
        return until if until and until > datetime.now(UTC) else None

    def delete(self, key: str) -> None:
        bucket = self._bucket
        with suppress(ObjectMissing):
            response = bucket.call_with_retries(
                "delete the object", key, lambda s3: s3.delete_object(Bucket=bucket.bucket, Key=key)
            )
            self.keeps_deleted |= bool(response.get("DeleteMarker"))

    def list_hidden(self, prefix: str = "") -> Iterator[ObjectInfo]:
        return versions.list_hidden(self._bucket, prefix)

    def keeps_versions(self, prefix: str = "") -> bool:
        return versions.has_versions(self._bucket, prefix)

    def list_versions(self, prefix: str = "") -> Iterator[ObjectInfo]:
        for version in versions.list_all(self._bucket, prefix):
            if not version.is_marker:
                yield ObjectInfo(version.key, version.size, version.modified)

    def overwritten_at(self, key: str) -> datetime | None:
        return versions.first_overwrite(self._bucket, key)

    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        after: dict[str, Any] = {}
        while True:
            page = self._list_page(prefix, after)
            try:
                found = [ObjectInfo(o["Key"], o["Size"], o["LastModified"]) for o in page.get("Contents", [])]
                more = page.get("IsTruncated") and {"ContinuationToken": page["NextContinuationToken"]}
            except KeyError:
                raise invalid_response_error(self._bucket.describe_location(prefix), "list objects") from None
            yield from found
            if not more:
                return
            after = more

    def discard(self, key: str, token: str) -> None:
        if token:
            self._bucket.retry_briefly(lambda: self._bucket.abort_upload(key, token))

    def discard_all(self, key: str) -> None:
        self._bucket.retry_briefly(lambda: self._bucket.abort_uploads(key))

    def discard_stale(self, folder: str, before: datetime) -> None:
        bucket = self._bucket
        found = bucket.call_with_retries(
            "list its unfinished uploads",
            folder,
            lambda s3: s3.list_multipart_uploads(Bucket=bucket.bucket, Prefix=folder),
        )
        for upload in found.get("Uploads", []):
            key, token = upload.get("Key", ""), upload.get("UploadId", "")
            if key.startswith(folder):
                started = upload.get("Initiated") or self._first_part_time(key, token)
                if started and started < before:
                    self.discard(key, token)

    def _first_part_time(self, key: str, token: str) -> datetime | None:
        """Return when an upload's first part was stored, for storages that do not list its start."""
        bucket = self._bucket
        found = bucket.call_with_retries(
            "list the parts of its unfinished upload",
            key,
            lambda s3: s3.list_parts(Bucket=bucket.bucket, Key=key, UploadId=token, MaxParts=1),
        )
        return next((part.get("LastModified") for part in found.get("Parts", [])), None)

    def prepare(self) -> None:
        """Check that the bucket exists, and create it if it does not.

        Credentials that may upload but not inspect or create the bucket pass this check. The upload then
        reveals any problem.
        """
        name = self._bucket.bucket
        try:
            self._bucket.call_with_retries("access the bucket", "", lambda s3: s3.head_bucket(Bucket=name))
        except ObjectMissing:
            self._create_bucket()
        except StoreError as error:
            if error.transient:
                raise
            # A rejected HEAD has no body and so gives no reason, but a rejected listing raises with one.
            with suppress(AccessDenied):
                self._list_page("", {}, size=1)

    def _probe_extension(self, key: str) -> None:
        self.locks.probe(key)

    def _list_page(self, prefix: str, after: dict[str, Any], size: int = 1000) -> Any:
        return self._bucket.call_with_retries(
            "list objects",
            prefix,
            lambda s3: s3.list_objects_v2(Bucket=self._bucket.bucket, Prefix=prefix, MaxKeys=size, **after),
        )

    def _create_bucket(self) -> None:
        name, region = self._bucket.bucket, self._bucket.region
        location: dict[str, Any] = {}
        if region not in ("", "us-east-1"):
            location = {"CreateBucketConfiguration": {"LocationConstraint": region}}
        try:
            self._bucket.call_with_retries(
                "create the bucket", "", lambda s3: s3.create_bucket(Bucket=name, **location)
            )
        except AlreadyExists:
            return
        except AccessDenied as error:
            raise StoreError(
                f"{self._bucket.describe_location('')}: the bucket does not exist, and this access key is "
                "not allowed to create it. Create the bucket, or correct its name."
            ) from error

    def _head(self, key: str) -> tuple[ObjectMetadata, bool]:
        """Return an object's metadata, and whether a delete marker hides it."""
        try:
            return self._bucket.head(key), False
        except ObjectMissing as missing:
            if not self._finds_hidden:
                raise
            return versions.request_hidden(self._bucket, key, missing, partial(self._bucket.head, key)), True

    def _open(self, key: str, start: int, end: int | None, etag: str) -> tuple[StreamingBody, str]:
        get = partial(self._get, key, start, end, etag)
        try:
            return get("")
        except ObjectMissing as missing:
            if not self._finds_hidden:
                raise
            return versions.request_hidden(self._bucket, key, missing, get)

    def _get(
        self, key: str, start: int, end: int | None, etag: str, version: str
    ) -> tuple[StreamingBody, str]:
        location = self._bucket.describe_location(key)
        request = self._bucket.object_params(key, version)
        if start or end is not None:
            request["Range"] = f"bytes={start}-{'' if end is None else end - 1}"
        if etag:
            request["IfMatch"] = etag
        try:
            response = self._bucket.call("read the object", key, lambda s3: s3.get_object(**request))
        except AlreadyExists as error:  # A precondition failed, which here means that the ETag changed.
            raise StoreError(f"{location} was replaced while it was being read.") from error
        if "Range" in request and not response.get("ContentRange", "").startswith(f"bytes {start}-"):
            raise StoreError(f"{location}: the storage does not support range requests.")
        if "ETag" not in response:
            raise invalid_response_error(location, "read the object")
        return response["Body"], response["ETag"]

    def _chunks(self, key: str, body: StreamingBody) -> Iterator[bytes]:
        try:
            while chunk := self._bucket.call("read the object", key, lambda _s3: body.read(CHUNK_BYTES)):
                yield chunk
        finally:
            body.close()
