"""Writing one blob of unknown size: a single request if small, otherwise blocks and a block list."""

from __future__ import annotations

import hashlib
from base64 import b64encode
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
from typing import TYPE_CHECKING, Any, cast

from pgbr.storage.azure.blocks import MAX_BLOCKS, block_id, block_size, discard_blocks, new_token
from pgbr.storage.azure.container import WRITER_METADATA_KEY, BlobMetadata, Container, wait_for
from pgbr.storage.azure.errors import AccessDenied, BlocksMissing, ConditionNotMet, Immutable
from pgbr.storage.base import (
    AlreadyExists,
    ObjectMissing,
    StopCheck,
    StoreError,
    TokenCallback,
    ignore_token,
    never_stop,
)
from pgbr.storage.retry import Retrier
from pgbr.storage.s3.part_writer import PartWriter
from pgbr.storage.s3.parts import PartBody
from pgbr.util.threads import in_background

if TYPE_CHECKING:
    from azure.storage.blob import BlobClient


ABORT_SECONDS = 5.0  # A hung storage must not delay a cancellation or shutdown.


class _OnlyBlocksExist(StoreError):
    """The storage counts a killed writer's uncommitted blocks as a blob. A block list still replaces them."""


class AzureWriter(PartWriter):
    """A writer for one block blob.

    The storage checks each request against its Content-MD5, and `commit` checks the stored size.
    """

    def __init__(
        self,
        container: Container,
        key: str,
        *,
        size_hint: int | None,
        on_token: TokenCallback = ignore_token,
        stop: StopCheck,
        overwrite: bool = False,
    ) -> None:
        super().__init__(key, size_hint, on_token, stop, overwrite=overwrite)
        self._container = container
        self._stop = stop
        self._nonce = new_token()
        self._retrier = Retrier(container.retry_seconds, lambda: self._sender.closed or stop())
        self._confirmed = True  # Every response so far repeated the MD5 of its request.
        self._request: Future[Any] | None = None  # the latest one, apart from blocks

    def _complete_upload(self) -> None:
        if not self.token:
            try:
                self._publish("write the blob", self._put)
            except _OnlyBlocksExist:
                self._start_upload()
        if self.token:
            self._send_buffer()
            self._sender.drain()
            self._publish("complete the upload", self._commit_blocks)

    def _abort_upload(self) -> bool:
        idle = self._sender.close(ABORT_SECONDS / 2) and (self._request is None or self._request.done())
        return self._remove_within(ABORT_SECONDS) and idle

    def _part_size(self, number: int) -> int:
        if number > MAX_BLOCKS:
            raise StoreError(
                f"{self._container.describe_location(self._key)}: the file does not fit in Azure's "
                f"{MAX_BLOCKS:,} blocks. Use a different storage."
            )
        return block_size(number, self._size_hint)

    def _start_upload(self) -> None:
        self.token = self._nonce
        self._on_token(self.token)

    def _send_part(self, number: int, data: memoryview) -> str:
        name, digest = block_id(self.token, number), _md5(data)

        def stage(blob: BlobClient) -> None:
            headers = {"Content-MD5": b64encode(digest).decode()}
            response = blob.stage_block(name, cast("Any", PartBody(data)), len(data), headers=headers)
            self._note_digest(response, digest)

        self._retrier.run(lambda: self._container.call_blob(f"upload block {number}", self._key, stage))
        return name

    def _note_digest(self, response: dict[str, Any], digest: bytes) -> None:
        if response.get("content_md5") != digest:
            self._confirmed = False

    def _put(self, blob: BlobClient) -> None:
        data = bytes(self._view[: self._filled])
        response = blob.upload_blob(
            data, overwrite=self._overwrite, validate_content=True, **self._properties()
        )
        self._note_digest(response, _md5(data))

    def _commit_blocks(self, blob: BlobClient) -> None:
        from azure.core import MatchConditions
        from azure.storage.blob import BlobBlock

        blocks = [BlobBlock(block_id(self.token, number)) for number in range(1, self._parts + 1)]
        condition: dict[str, Any] = {} if self._overwrite else {"match_condition": MatchConditions.IfMissing}
        blob.commit_block_list(blocks, **condition, **self._properties())

    def _properties(self) -> dict[str, Any]:
        from azure.storage.blob import ContentSettings

        return {
            "content_settings": ContentSettings(self._content_type),
            "metadata": {WRITER_METADATA_KEY: self._nonce},
        }

    def _publish(self, doing: str, request: Callable[[BlobClient], None]) -> None:
        """Run the request that makes the blob visible, with retries.

        After a lost response, the blob's metadata shows whether this writer stored it.
        """
        self._published = True
        try:
            self._run(lambda: self._container.call_blob(doing, self._key, request))
        except (AlreadyExists, BlocksMissing, ConditionNotMet, Immutable) as error:
            found, missing = None, False
            try:
                found = self._head()
            except (ObjectMissing, AccessDenied) as reason:
                missing = isinstance(reason, ObjectMissing)
            if found is not None and found.writer == self._nonce:
                self._confirmed = self._confirmed and bool(self.token)  # A small blob's digest was lost.
                return
            self._published = False  # Any existing blob belongs to another writer.
            if self._overwrite or (found is None and not isinstance(error, AlreadyExists)):
                raise
            where = self._container.describe_location(self._key)
            if missing and not self.token:
                raise _OnlyBlocksExist(f"{where} has uncommitted blocks.") from error
            raise AlreadyExists(f"{where} already exists. pgbr never overwrites an object.") from error

    def _verify(self) -> None:
        where = self._container.describe_location(self._key)
        try:
            found = self._head()
        except AccessDenied:
            return  # The token is write-only, but the storage has checked each request's digest.
        except ObjectMissing as error:
            raise StoreError(
                f"{where}: the storage accepted the blob, but now reports it as missing."
            ) from error
        if self._overwrite and found.writer != self._nonce:
            return  # Another writer has already replaced it.
        self._require_size(found.size, where)
        self.verified = self._confirmed and found.writer == self._nonce

    def _head(self) -> BlobMetadata:
        return self._run(lambda: self._container.head(self._key))

    def _run[T](self, attempt: Callable[[], T]) -> T:
        """Call `attempt` with retries, in a thread that `stop` does not have to wait for."""
        self._request = request = in_background(lambda: self._retrier.run(attempt), "pgbr-azure-request")
        return wait_for(request, self._stop)

    def _remove(self) -> None:
        retrier = Retrier(ABORT_SECONDS, never_stop)
        if self.token:
            retrier.run(
                lambda: discard_blocks(self._container, self._key, lambda name: name.startswith(self.token))
            )
        if self._published and not self._overwrite:  # Deleting a replacement would leave nothing.
            retrier.run(self._delete_own)

    def _delete_own(self) -> None:
        with suppress(ObjectMissing, ConditionNotMet):
            found = self._container.head(self._key)
            if found.writer == self._nonce:
                from azure.core import MatchConditions

                self._container.call_blob(
                    "remove the unfinished blob",
                    self._key,
                    lambda blob: blob.delete_blob(
                        etag=found.etag, match_condition=MatchConditions.IfNotModified
                    ),
                )


def _md5(data: bytes | memoryview) -> bytes:
    return hashlib.md5(data, usedforsecurity=False).digest()
