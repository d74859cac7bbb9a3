"""Requests to one Azure container, with the library's errors converted to `StoreError`."""

from __future__ import annotations

import shlex
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import TYPE_CHECKING

from pgbr.storage.azure.credentials import Credentials
from pgbr.storage.azure.errors import invalid_response_error, translate_error
from pgbr.storage.base import FOREVER, StopCheck, StoreError, StoreInterrupted, never_stop
from pgbr.storage.retry import STOP_POLL_SECONDS, Retrier

if TYPE_CHECKING:
    from azure.storage.blob import BlobClient, ContainerClient


WRITER_METADATA_KEY = "pgbr_writer"  # identifies the writer of a blob
BRIEF_RETRY_SECONDS = 10.0  # how long small requests are retried during an outage
READ_SECONDS = 60
INTERACTIVE_READ_SECONDS = 10  # the read timeout while a user is waiting
STOP_GRACE_SECONDS = 2.0  # A healthy storage answers in this time, so that a last small write still succeeds.


@dataclass(frozen=True, slots=True)
class BlobMetadata:
    size: int
    modified: datetime
    etag: str
    writer: str
    locked_until: datetime | None  # as reported by the storage, even if in the past


class Container:
    """A client for one container. `name` identifies the storage in messages."""

    def __init__(
        self, name: str, credentials: Credentials, retry_seconds: float, ca_certificate: str
    ) -> None:
        self.name = name or credentials.account
        self.retry_seconds = retry_seconds
        self._credentials = credentials
        self._ca_certificate = ca_certificate

    def describe_location(self, key: str) -> str:
        location = f"Storage {self.name}, container {self._credentials.container}"
        return f"{location}, key {key}" if key else location

    def call[T](self, doing: str, key: str, operation: Callable[[ContainerClient], T]) -> T:
        """Run a request once. `key` is only for messages."""
        try:
            from azure.core.exceptions import AzureError, DeserializationError
            from urllib3.exceptions import HTTPError

            from pgbr.storage.azure.transport import get_client
        except ImportError as error:
            raise StoreError(
                f"Storage {self.name} needs Azure's client library. Install it with: {_install_command()}"
            ) from error
        seconds = READ_SECONDS if self.retry_seconds > INTERACTIVE_READ_SECONDS else INTERACTIVE_READ_SECONDS
        try:
            return operation(get_client(self._credentials, self._ca_certificate, seconds))
        except DeserializationError, AttributeError, LookupError, TypeError, ValueError:
            # The library does not validate responses, so missing and malformed fields raise these.
            raise invalid_response_error(self.describe_location(key), doing) from None
        except (AzureError, HTTPError, OSError) as error:
            raise translate_error(error, self.describe_location(key), doing) from None

    def call_blob[T](self, doing: str, key: str, operation: Callable[[BlobClient], T]) -> T:
        """Run a request about the blob `key` once."""
        if not key or {".", ".."} & set(key.replace("\\", "/").split("/")):  # URLs would resolve these.
            raise StoreError(f"{self.describe_location(key)}: this is not a valid blob name.")
        return self.call(doing, key, lambda client: operation(client.get_blob_client(key)))

    def retry_briefly[T](self, attempt: Callable[[], T]) -> T:
        """Call `attempt`, retrying transient errors for a short time, because a caller is waiting."""
        return Retrier(min(BRIEF_RETRY_SECONDS, self.retry_seconds), never_stop).run(attempt)

    def head(self, key: str) -> BlobMetadata:
        return self.call_blob("read the blob's properties", key, _head)


def _head(blob: BlobClient) -> BlobMetadata:
    found = blob.get_blob_properties()
    expiry = found.immutability_policy.expiry_time
    return BlobMetadata(
        size=int(found.size),
        modified=found.last_modified.astimezone(UTC),
        etag=found.etag,
        writer=(found.metadata or {}).get(WRITER_METADATA_KEY, ""),
        locked_until=FOREVER if found.has_legal_hold else expiry and expiry.astimezone(UTC),
    )


def _install_command() -> str:
    if Path(sys.prefix, "pipx_metadata.json").exists():
        return "pipx inject pgbr azure-storage-blob"
    return shlex.join([sys.executable, "-m", "pip", "install", "azure-storage-blob"])


def wait_for[T](future: Future[T], stop: StopCheck) -> T:
    """Return the result, or raise `StoreInterrupted` and leave the request to end on its own."""
    patient_until = time.monotonic() + STOP_GRACE_SECONDS
    while not future.done():
        if time.monotonic() >= patient_until and stop():
            raise StoreInterrupted("Stopped while waiting for the storage.", transient=True)
        wait([future], STOP_POLL_SECONDS)
    return future.result()
