"""The Azure Blob Storage backend."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import suppress
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Any, NamedTuple

from pgbr.storage.azure.blocks import discard_blocks, is_older
from pgbr.storage.azure.container import Container, wait_for
from pgbr.storage.azure.credentials import parse_credentials
from pgbr.storage.azure.errors import (
    AccessDenied,
    ConditionNotMet,
    ContainerMissing,
    Forbidden,
    Immutable,
    invalid_response_error,
)
from pgbr.storage.azure.writer import AzureWriter
from pgbr.storage.base import (
    CHUNK_BYTES,
    AlreadyExists,
    InvalidRange,
    ObjectInfo,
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
from pgbr.util.chunks import split_chunks
from pgbr.util.threads import in_background

if TYPE_CHECKING:
    from azure.storage.blob import BlobClient, ContainerClient

RANGE_BYTES = 4 * CHUNK_BYTES
RANGES_AHEAD = 2  # requests in flight while the caller consumes a range
PAGE_SIZE = 1000


class _Range(NamedTuple):
    data: bytes
    total: int  # the size of the whole blob
    etag: str


class AzureStore(Store):
    """A store in an Azure Blob Storage container.

    See `pgbr.storage.azure.credentials.parse_credentials` for the settings, and `S3Store` for the others.
    """

    uses_if_none_match = True

    def __init__(
        self,
        *,
        account: str,
        container: str,
        secret: str,
        endpoint: str = "",
        retry_seconds: float = 900,
        name: str = "",
        ca_certificate: str = "",
    ) -> None:
        found = parse_credentials(account=account, container=container, endpoint=endpoint, secret=secret)
        self._container = Container(name, found, retry_seconds, ca_certificate)
        self.name = self._container.name

    def writer(
        self,
        key: str,
        *,
        size_hint: int | None = None,
        on_token: TokenCallback = ignore_token,
        stop: StopCheck = never_stop,
    ) -> Writer:
        return AzureWriter(self._container, key, size_hint=size_hint, on_token=on_token, stop=stop)

    def put_bytes(
        self, key: str, data: bytes, *, overwrite: bool = False, stop: StopCheck = never_stop
    ) -> None:
        try:
            with AzureWriter(
                self._container, key, size_hint=len(data), stop=stop, overwrite=overwrite
            ) as writer:
                writer.write(data)
                writer.commit()
        except Immutable:
            # An immutable container keeps the probe file, which every storage test writes again.
            if not overwrite or b"".join(self.read(key, 0, len(data) + 1, stop=stop)) != data:
                raise

    def read(
        self, key: str, start: int = 0, end: int | None = None, *, stop: StopCheck = never_stop
    ) -> Iterator[bytes]:
        """Yield the blob's bytes, which are requested in ranges that must all have the same ETag.

        The first range is small and nothing is read ahead of it, because many callers want only a header.
        """
        if end is not None and end <= start:
            return
        closed = False
        retrier = Retrier(self._container.retry_seconds, lambda: closed or stop())

        def request(at: int, length: int, etag: str) -> Future[_Range]:
            return in_background(
                lambda: retrier.run(partial(self._get, key, at, length, etag)), "pgbr-azure-read"
            )

        try:
            length = CHUNK_BYTES if end is None else min(CHUNK_BYTES, end - start)
            try:
                data, total, etag = wait_for(request(start, length, ""), stop)
            except InvalidRange:
                return
            yield data
            end = total if end is None else min(end, total)
            pending: deque[Future[_Range]] = deque()
            for at in range(start + len(data), end, RANGE_BYTES):
                pending.append(request(at, min(RANGE_BYTES, end - at), etag))
                if len(pending) > RANGES_AHEAD:
                    yield from split_chunks([wait_for(pending.popleft(), stop).data], CHUNK_BYTES)
            while pending:
                yield from split_chunks([wait_for(pending.popleft(), stop).data], CHUNK_BYTES)
        finally:
            closed = True

    def stat(self, key: str) -> ObjectInfo:
        found = self._container.retry_briefly(lambda: self._container.head(key))
        return ObjectInfo(key, found.size, found.modified)

    def locked_until(self, key: str) -> datetime | None:
        """Return the end of a version-level lock. Blobs do not report a container-level policy."""
        try:
            until = self._container.retry_briefly(lambda: self._container.head(key)).locked_until
        except ObjectMissing:
            return None
        return until if until and until > datetime.now(UTC) else None

    def delete(self, key: str) -> None:
        container = self._container
        with suppress(ObjectMissing):
            container.retry_briefly(
                lambda: container.call_blob("delete the blob", key, lambda blob: blob.delete_blob())
            )

    def list(self, prefix: str = "") -> Iterator[ObjectInfo]:
        return self._entries(prefix, "metadata", _object_info)

    def discard(self, key: str, token: str) -> None:
        if token:
            self._discard(key, lambda block: block.startswith(token))

    def discard_all(self, key: str) -> None:
        self._discard(key, lambda _block: True)

    def discard_stale(self, folder: str, before: datetime) -> None:
        # An uncommitted blob is listed as empty.
        for key in self._entries(folder, "uncommittedblobs", lambda blob: None if blob.size else blob.name):
            self._discard(key, lambda block: is_older(block, before))

    def prepare(self) -> None:
        """Check that the container exists, and create it if it does not.

        A SAS token that may not list passes this check. The upload then reveals any problem.
        """
        container = self._container
        try:
            self._page("", "metadata", _object_info, None, size=1)
        except AccessDenied:
            return
        except ContainerMissing:
            try:
                container.retry_briefly(
                    lambda: container.call("create the container", "", lambda new: new.create_container())
                )
            except AlreadyExists:
                return
            except Forbidden as error:
                raise StoreError(
                    f"{container.describe_location('')}: the container does not exist, and this SAS token is "
                    "not allowed to create it. Create the container, or correct its name."
                ) from error

    def _discard(self, key: str, is_unwanted: Callable[[str], bool]) -> None:
        self._container.retry_briefly(lambda: discard_blocks(self._container, key, is_unwanted))

    def _entries(self, prefix: str, include: str, convert: Callable[[Any], Any]) -> Iterator[Any]:
        """Yield `convert(blob)` for each listed blob, unless it is None."""
        marker = None
        while True:
            found, following = self._page(prefix, include, convert, marker, PAGE_SIZE)
            yield from filter(None, found)
            if not following:
                return
            if following == marker:
                raise invalid_response_error(self._container.describe_location(prefix), "list blobs")
            marker = following

    def _page(
        self, prefix: str, include: str, convert: Callable[[Any], Any], marker: str | None, size: int
    ) -> tuple[tuple[Any, ...], str | None]:
        def fetch(client: ContainerClient) -> tuple[tuple[Any, ...], str | None]:
            # The library's default format, Arrow, is newer than the version of the API that pgbr uses.
            listing = client.list_blobs(
                prefix or None, [include], results_per_page=size, response_format="xml"
            )
            pages: Any = listing.by_page(marker)
            found = tuple(map(convert, next(pages)))
            if not pages.container:  # Any XML document would otherwise pass for an empty container.
                raise ValueError("not a listing")
            return found, pages.continuation_token

        return self._container.retry_briefly(lambda: self._container.call("list blobs", prefix, fetch))

    def _get(self, key: str, start: int, length: int, etag: str) -> _Range:
        def download(blob: BlobClient) -> _Range:
            from azure.core import MatchConditions

            same: dict[str, Any] = {"etag": etag, "match_condition": MatchConditions.IfNotModified}
            response = blob.download_blob(start, length, decompress=False, **(same if etag else {}))
            total = int(str(response.properties.content_range).rpartition("/")[2])
            return _Range(response.readall(), total, response.properties.etag)

        where = self._container.describe_location(key)
        try:
            found = self._container.call_blob("read the blob", key, download)
        except ConditionNotMet as error:
            raise StoreError(f"{where} was replaced while it was being read.") from error
        if start >= found.total:
            raise InvalidRange(f"{where} ends before byte {start}.")
        if len(found.data) != min(length, found.total - start):
            raise invalid_response_error(where, "read the blob")
        return found


def _object_info(blob: Any) -> ObjectInfo | None:
    if (blob.metadata or {}).get("hdi_isfolder") == "true":  # a directory in a Data Lake account
        return None
    return ObjectInfo(blob.name, int(blob.size), blob.last_modified.astimezone(UTC))
