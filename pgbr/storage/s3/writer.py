"""Writing one object of unknown size to S3: a single PUT if small, otherwise a multipart upload."""

from __future__ import annotations

import hashlib
from base64 import b64encode
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast
from uuid import uuid4

from pgbr.storage.base import (
    AlreadyExists,
    ObjectLocked,
    ObjectMissing,
    StopCheck,
    StoreError,
    TokenCallback,
    ignore_token,
    never_stop,
)
from pgbr.storage.retry import Retrier
from pgbr.storage.s3.bucket import WRITER_METADATA_KEY, Bucket, ObjectMetadata
from pgbr.storage.s3.errors import MAX_PARTS_SETTING, AccessDenied, NotImplementedByStore, UploadMissing
from pgbr.storage.s3.part_writer import PartWriter
from pgbr.storage.s3.parts import MAX_PARTS, PartBody, part_size
from pgbr.storage.s3.retention import Retention

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


ABORT_SECONDS = 5.0  # A hung storage must not delay a cancellation or shutdown.


class S3Writer(PartWriter):
    """A writer for one S3 object.

    The storage verifies each part against its Content-MD5, and `commit` checks the stored size and ETag.
    """

    def __init__(
        self,
        bucket: Bucket,
        key: str,
        *,
        size_hint: int | None,
        on_token: TokenCallback = ignore_token,
        stop: StopCheck,
        overwrite: bool = False,
        max_parts: int = MAX_PARTS,
    ) -> None:
        super().__init__(key, size_hint, on_token, stop, overwrite=overwrite)
        self._bucket = bucket
        self._max_parts = max_parts
        self._nonce = uuid4().hex
        self._retrier = Retrier(bucket.retry_seconds, lambda: self._sender.closed or stop())
        self._digests: dict[int, bytes] = {}  # MD5 by part number; a single PUT is number 0
        self._version = ""
        self._retention: Retention | None = None

    def commit(self) -> None:
        super().commit()
        # "null" names whichever version was written last while versioning was suspended.
        if self._bucket.on_stored and self._version not in ("", "null"):
            self._bucket.on_stored(self._key, self._version, self._retention)

    def _complete_upload(self) -> None:
        if self.token:
            self._send_buffer()
            self._sender.drain()
            self._publish(self._complete)
        else:
            self._publish(self._put)

    def _abort_upload(self) -> bool:
        stopped = self._sender.close(ABORT_SECONDS / 2)
        return self._remove_within(ABORT_SECONDS) and stopped

    def _part_size(self, number: int) -> int:
        if number > self._max_parts:
            reason = "is larger than S3 allows (5 TiB)"
            if self._max_parts < MAX_PARTS:
                reason = (
                    f"does not fit in {self._max_parts:,} parts. If the provider allows more, raise "
                    f"{MAX_PARTS_SETTING}. Otherwise use a different storage"
                )
            raise StoreError(f"{self._bucket.describe_location(self._key)}: the object {reason}.")
        return part_size(number, self._size_hint, self._max_parts)

    def _start_upload(self) -> None:
        tries = 0

        def create() -> str:
            nonlocal tries
            tries += 1
            started = self._call(
                "start the upload",
                lambda s3: s3.create_multipart_upload(**self._object_params(), **self._metadata_params()),
            )
            return started["UploadId"]

        self.token = self._retrier.run(create)
        self._on_token(self.token)
        if tries > 1:  # A lost response may have left an upload whose id is unknown.
            with suppress(StoreError):
                self._bucket.abort_uploads(self._key, but=self.token)

    def _send_part(self, number: int, data: memoryview) -> str:
        digest = self._digest(number, data)
        response = self._retrier.run(
            lambda: self._call(
                f"upload part {number}",
                lambda s3: s3.upload_part(
                    **self._object_params(),
                    UploadId=self.token,
                    PartNumber=number,
                    Body=cast("Any", PartBody(data)),
                    ContentMD5=digest,
                ),
            )
        )
        return response["ETag"]

    def _publish(self, attempt: Callable[[dict[str, Any]], None]) -> None:
        """Run the request that makes the uploaded object visible under its key, with retries.

        After a lost response, the object's metadata shows whether this writer stored it.
        """
        self._published = True
        try:
            self._retrier.run(lambda: self._try_publish(attempt))
        except (AlreadyExists, UploadMissing) as error:
            found = self._head_or_none()
            if found is not None and found.writer == self._nonce:
                self._version = found.version
                return
            self._published = False  # Any existing object belongs to another writer.
            if found is None or (self._overwrite and isinstance(error, ObjectLocked)):
                raise
            raise _already_exists_error(self._bucket, self._key) from error

    def _try_publish(self, attempt: Callable[[dict[str, Any]], None]) -> None:
        if self._overwrite:
            attempt({})
        elif self._bucket.conditional:
            try:
                attempt({"IfNoneMatch": "*"})
            except NotImplementedByStore:
                self._bucket.conditional = False
        if not (self._overwrite or self._bucket.conditional):
            if self._head_or_none() is not None:
                raise _already_exists_error(self._bucket, self._key)
            attempt({})

    def _put(self, condition: dict[str, Any]) -> None:
        data = self._view[: self._filled]
        digest = self._digest(0, data)
        response = self._call(
            "write the object",
            lambda s3: s3.put_object(
                **self._object_params(),
                **self._metadata_params(),
                **condition,
                Body=cast("Any", PartBody(data)),
                ContentMD5=digest,
            ),
        )
        self._version = response.get("VersionId", "")

    def _complete(self, condition: dict[str, Any]) -> None:
        parts = [{"PartNumber": number, "ETag": etag} for number, etag in sorted(self._sender.etags.items())]
        response = self._call(
            "complete the upload",
            lambda s3: s3.complete_multipart_upload(
                **self._object_params(),
                **condition,
                UploadId=self.token,
                MultipartUpload=cast("Any", {"Parts": parts}),
            ),
        )
        self._version = response.get("VersionId", "")

    def _verify(self) -> None:
        where = self._bucket.describe_location(self._key)
        try:
            found = self._retrier.run(lambda: self._bucket.head(self._key))
        except AccessDenied:
            return  # The credentials are write-only, but the storage has verified each part's digest.
        except ObjectMissing as error:
            raise StoreError(
                f"{where}: the storage accepted the object, but now reports it as missing."
            ) from error
        self._require_size(found.size, where)
        if found.version == self._version:
            self._retention = found.retention
        if self._bucket.kms_key_id and not found.uses_kms:
            raise StoreError(
                f"{where}: the storage ignored the KMS key. Remove the key from the storage's settings, and "
                "use pgbr's own encryption instead."
            )
        # With SSE-KMS, which may also be the bucket's default, the ETag is not an MD5.
        self.verified = not found.uses_kms and found.etag.strip('"') == self._expected_etag()

    def _digest(self, number: int, data: memoryview) -> str:
        """Record the MD5 of a part, and return it encoded for the Content-MD5 header."""
        self._digests[number] = hashlib.md5(data, usedforsecurity=False).digest()
        return b64encode(self._digests[number]).decode()

    def _expected_etag(self) -> str:
        """Return the ETag that S3 should report for the bytes sent.

        The reported one differs if the storage encrypts with its own keys.
        """
        if 0 in self._digests:
            return self._digests[0].hex()
        digests = b"".join(digest for _, digest in sorted(self._digests.items()))
        return f"{hashlib.md5(digests, usedforsecurity=False).hexdigest()}-{len(self._digests)}"

    def _head_or_none(self) -> ObjectMetadata | None:
        """Return the stored object's metadata, or None if it is missing or access is denied."""
        try:
            return self._retrier.run(lambda: self._bucket.head(self._key))
        except ObjectMissing, AccessDenied:
            return None

    def _remove(self) -> None:
        retrier = Retrier(ABORT_SECONDS, never_stop)
        if self.token:
            retrier.run(lambda: self._bucket.abort_upload(self._key, self.token))
        if self._published and not self._overwrite:  # Deleting a replacement would leave nothing.
            retrier.run(self._delete_own)

    def _delete_own(self) -> None:
        try:
            if self._bucket.head(self._key).writer != self._nonce:
                return
        except ObjectMissing:
            return
        self._call("remove the unfinished object", lambda s3: s3.delete_object(**self._object_params()))

    def _call[T](self, doing: str, operation: Callable[[S3Client], T]) -> T:
        return self._bucket.call(doing, self._key, operation)

    def _object_params(self) -> Any:
        return self._bucket.object_params(self._key)

    def _metadata_params(self) -> Any:
        metadata = {"ContentType": self._content_type, "Metadata": {WRITER_METADATA_KEY: self._nonce}}
        return metadata | self._bucket.write_params(self._key, self.size)


def _already_exists_error(bucket: Bucket, key: str) -> AlreadyExists:
    return AlreadyExists(f"{bucket.describe_location(key)} already exists. pgbr never overwrites an object.")
