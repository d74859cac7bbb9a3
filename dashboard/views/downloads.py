"""Backup downloads, streamed from storage.

Parsing of the HTTP Range header (RFC 9110).

Only a single range is supported. A request for several gets the whole object, as the RFC allows.
"""

from __future__ import annotations

import logging
import re
import weakref
from collections.abc import Iterator
from contextlib import ExitStack
from itertools import chain
from uuid import UUID

from django.contrib.admin.views.decorators import staff_member_required
from django.contrib.auth.models import User
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
from django.shortcuts import render
from django.utils.cache import patch_cache_control
from django.utils.http import content_disposition_header
from django.views.decorators.http import require_safe

from dashboard.events.sse import close_db_connections
from dashboard.server.pool import leave_pool
from jobs.audit import record_action
from jobs.catalog.download import open_store, require_good_copies
from jobs.crypto.fernet import CannotDecrypt
from jobs.models import BackupCopy, BackupJob
from jobs.processors.request_limits import ConcurrencyLimit, TooManyRequests
from jobs.services import NotFound, visible_to
from jobs.storage.base import ObjectMissing, Store, StoreError
from jobs.storage.keys import safe_name

SINGLE_RANGE = re.compile(r"bytes=(\d{0,18})-(\d{0,18})")


class RangeNotSatisfiable(ValueError):
    """The range contains no byte of the object (HTTP 416)."""


def parse_range(header: str, size: int) -> tuple[int, int] | None:
    """Parse an HTTP Range header into (start, end) byte offsets, or None to send the whole object.

    `size` is the object's length in bytes. `end` is exclusive.
    """
    match = SINGLE_RANGE.fullmatch(header.strip())
    if match is None or match[1] == match[2] == "":
        return None
    if match[1] == "":
        return _suffix_range(int(match[2]), size)
    start = int(match[1])
    last = int(match[2]) if match[2] else max(start, size - 1)
    if last < start:
        return None  # An invalid range must be ignored.
    if start >= size:
        raise RangeNotSatisfiable
    return start, min(last + 1, size)


def _suffix_range(count: int, size: int) -> tuple[int, int]:
    if count == 0 or size == 0:
        raise RangeNotSatisfiable
    return max(size - count, 0), size


# Each download occupies a thread for as long as its client reads.
MAX_DOWNLOADS, MAX_DOWNLOADS_PER_USER = 32, 8
RETRY_AFTER = "60"
CHUNK_BYTES = (
    64 * 1024
)  # Each chunk must be sent within the send timeout, so it is small enough for slow links.

log = logging.getLogger(__name__)
download_limit = ConcurrencyLimit("downloads", MAX_DOWNLOADS, MAX_DOWNLOADS_PER_USER)


@require_safe
@staff_member_required
def download(request: HttpRequest, backup_id: UUID) -> HttpResponseBase:
    """Stream a stored backup.

    Returns 404 if the backup is not visible to the user or not stored, and 206 or 416 for a Range request.
    Returns 503 with the reason if the storage fails or too many downloads are running.
    """
    assert isinstance(request.user, User)  # noqa: S101
    backup = visible_to(request.user, BackupJob.objects.filter(pk=backup_id)).first()
    if backup is None:
        raise Http404(f"There is no backup {backup_id}.")
    try:
        response = _serve_any_copy(request, backup)
    except NotFound as error:
        raise Http404(str(error)) from error
    except TooManyRequests as error:
        context = {"reason": str(error), "busy": True}
        refused = render(request, "unavailable.html", context, status=503)
        refused.headers["Retry-After"] = RETRY_AFTER
        return refused
    except (StoreError, CannotDecrypt) as error:
        is_missing = isinstance(error, ObjectMissing)
        return render(request, "unavailable.html", {"reason": str(error)}, status=404 if is_missing else 503)
    patch_cache_control(response, private=True, no_store=True)
    return response


def _serve_any_copy(request: HttpRequest, backup: BackupJob) -> HttpResponseBase:
    """Return a download response for the backup's first readable copy.

    Raises `NotFound`, or the last copy's error.
    """
    found = require_good_copies(backup)
    for copy in found[:-1]:
        try:
            return _serve_copy(request, backup, open_store(copy), copy)
        except (StoreError, CannotDecrypt) as error:
            log.warning("the copy in %s is passed over: %s", copy.storage.name, error)
    return _serve_copy(request, backup, open_store(found[-1]), found[-1])


def _serve_copy(request: HttpRequest, backup: BackupJob, store: Store, copy: BackupCopy) -> HttpResponseBase:
    size = store.stat(copy.storage_key).size
    if size != copy.size:
        raise StoreError(
            f"{copy.storage.name}, {copy.storage_key}: {size} bytes lie there, {copy.size} were stored. "
            "The object was changed or cut short; do not rely on it."
        )
    headers = {"Accept-Ranges": "bytes", "ETag": f'"{copy.sha256}"'}
    try:
        requested = _requested_range(request, headers["ETag"], size)
    except RangeNotSatisfiable:
        return HttpResponse(status=416, headers=headers | {"Content-Range": f"bytes */{size}"})
    start, end = requested or (0, size)
    headers |= {
        "Content-Length": str(end - start),
        "Content-Disposition": content_disposition_header(True, download_filename(backup, copy))
        or "attachment",
    }
    if requested is not None:
        headers["Content-Range"] = f"bytes {start}-{end - 1}/{size}"
    status = 200 if requested is None else 206
    if request.method == "HEAD":
        return HttpResponse(status=status, headers=headers, content_type="application/octet-stream")
    assert isinstance(request.user, User)  # noqa: S101
    with ExitStack() as turn:
        turn.enter_context(download_limit.acquire(request.user))
        chunks = store.read(copy.storage_key, start, end)
        first = next(chunks, b"")  # Read before the headers are sent, so that an error can be reported.
        if start == 0:  # A resumed download is not recorded again.
            record_action(request.user, "download", backup, storage=copy.storage.name, bytes=end)
        body = DownloadBody(first, chunks, turn.pop_all())
    return StreamingHttpResponse(
        body, status=status, headers=headers, content_type="application/octet-stream"
    )


class DownloadBody:
    """A response body that streams a backup file and counts toward the limit on concurrent downloads.

    Its place is released when it is closed or garbage collected.
    """

    def __init__(self, first: bytes, chunks: Iterator[bytes], turn: ExitStack) -> None:
        self._first = first
        self._chunks = chunks
        self.close = weakref.finalize(self, turn.close)

    def __iter__(self) -> Iterator[bytes]:
        close_db_connections()  # A download can take hours and must not hold a connection.
        leave_pool()
        for chunk in chain([self._first], self._chunks):
            for at in range(0, len(chunk), CHUNK_BYTES):
                yield chunk[at : at + CHUNK_BYTES]


def _requested_range(request: HttpRequest, etag: str, size: int) -> tuple[int, int] | None:
    """Return the requested byte range, or None if there is none or If-Range does not match."""
    header = request.headers.get("Range", "")
    if not header or request.headers.get("If-Range", etag) != etag:
        return None
    return parse_range(header, size)


def download_filename(backup: BackupJob, copy: BackupCopy) -> str:
    """Return a file name such as "shop_20260102T030405Z.dump": database, UTC start time and format."""
    moment = backup.started_at or backup.created_at
    stored = copy.storage_key.rsplit("/", 1)[-1]
    extension = stored.rsplit("_", 1)[-1].partition(".")[2] or "dump"
    return f"{safe_name(backup.database_name)}_{moment:%Y%m%dT%H%M%SZ}.{extension}"
