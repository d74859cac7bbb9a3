"""Backup downloads, streamed from storage and resumable with the HTTP Range header (RFC 9110).

Only a single range is supported. A request for several gets the whole file, as the RFC allows.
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
from django.http import Http404, HttpRequest, HttpResponse, HttpResponseBase, StreamingHttpResponse
from django.shortcuts import render
from django.utils.cache import patch_cache_control
from django.utils.http import content_disposition_header
from django.views.decorators.http import require_safe

from dashboard.accounts.bearer import json_error
from dashboard.events.sse import close_db_connections
from dashboard.pages.common.base import current_user
from dashboard.server.pool import leave_pool
from jobs.access.audit import record_action
from jobs.access.roles import token_of
from jobs.catalog import expired_runs
from jobs.catalog.download import download_filename, open_copy, require_good_copies
from jobs.models import BackupCopy, BackupJob
from jobs.runtime.request_limits import ConcurrencyLimit, TooManyRequests
from jobs.services import NotFound, visible_to
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.storage.base import ObjectMissing, StoreError
from pgbr.util.chunks import split_chunks

SINGLE_RANGE = re.compile(r"bytes=(\d{0,18})-(\d{0,18})")
# Each download occupies a thread for as long as its client reads.
MAX_DOWNLOADS, MAX_DOWNLOADS_PER_USER = 32, 8
RETRY_AFTER = "60"
CONTENT_TYPE = "application/octet-stream"
# Each chunk must be sent within the send timeout, so it is small enough for slow links.
CHUNK_BYTES = 64 * 1024

log = logging.getLogger(__name__)
download_limit = ConcurrencyLimit("downloads", MAX_DOWNLOADS, MAX_DOWNLOADS_PER_USER)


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
        count = int(match[2])  # The last `count` bytes.
        if count == 0 or size == 0:
            raise RangeNotSatisfiable
        return max(size - count, 0), size
    start = int(match[1])
    last = int(match[2]) if match[2] else max(start, size - 1)
    if last < start:
        return None  # An invalid range must be ignored.
    if start >= size:
        raise RangeNotSatisfiable
    return start, min(last + 1, size)


@require_safe
@staff_member_required
def download(request: HttpRequest, backup_id: UUID) -> HttpResponseBase:
    """Stream a stored backup.

    Returns 404 if the backup is not visible to the user or not stored, and 206 or 416 for a Range request.
    Returns 503 with the reason if the storage fails or too many downloads are running.
    """
    backup = visible_to(current_user(request), BackupJob.with_expired.filter(pk=backup_id)).first()
    if backup is None:
        return _not_found(request, f"There is no backup {backup_id}.")
    if backup.expired_at is not None:
        return _not_found(request, expired_runs.explain(backup))
    try:
        response = _serve_any_copy(request, backup)
    except NotFound as error:
        return _not_found(request, str(error))
    except TooManyRequests as error:
        refused = _unavailable(request, 503, str(error), busy=True)
        refused.headers["Retry-After"] = RETRY_AFTER
        return refused
    except (StoreError, CannotDecrypt) as error:
        is_missing = isinstance(error, ObjectMissing)
        return _unavailable(request, 404 if is_missing else 503, str(error))
    patch_cache_control(response, private=True, no_store=True)
    return response


def _not_found(request: HttpRequest, reason: str) -> HttpResponseBase:
    if token_of(request.user) is None:
        raise Http404(reason)
    return json_error(request, 404, "not_found", reason)


def _unavailable(request: HttpRequest, status: int, reason: str, *, busy: bool = False) -> HttpResponseBase:
    if token_of(request.user) is None:
        return render(
            request, "backups/download_unavailable.html", {"reason": reason, "busy": busy}, status=status
        )
    return json_error(request, status, "not_found" if status == 404 else "unavailable", reason)


def _serve_any_copy(request: HttpRequest, backup: BackupJob) -> HttpResponseBase:
    """Return a download response for the backup's first readable copy.

    Raises `NotFound`, or the last copy's error.
    """
    found = require_good_copies(backup)
    for copy in found[:-1]:
        try:
            return _serve_copy(request, backup, copy)
        except (StoreError, CannotDecrypt) as error:
            log.warning("skipping the copy in %s: %s", copy.storage.name, error)
    return _serve_copy(request, backup, found[-1])


def _serve_copy(request: HttpRequest, backup: BackupJob, copy: BackupCopy) -> HttpResponseBase:
    stored = open_copy(copy)
    size = stored.size
    headers = {"Accept-Ranges": "bytes", "ETag": f'"{copy.sha256}"'}
    unchanged = request.headers.get("If-Range", headers["ETag"]) == headers["ETag"]
    try:
        requested = parse_range(request.headers.get("Range", ""), size) if unchanged else None
    except RangeNotSatisfiable:
        return HttpResponse(status=416, headers=headers | {"Content-Range": f"bytes */{size}"})
    start, end = requested or (0, size)
    disposition = content_disposition_header(True, download_filename(backup, copy)) or "attachment"
    headers |= {"Content-Length": str(end - start), "Content-Disposition": disposition}
    if requested is not None:
        headers["Content-Range"] = f"bytes {start}-{end - 1}/{size}"
    status = 200 if requested is None else 206
    if request.method == "HEAD":
        return HttpResponse(status=status, headers=headers, content_type=CONTENT_TYPE)
    user = current_user(request)
    with ExitStack() as slot:
        slot.enter_context(download_limit.acquire(user))
        chunks = stored.store.read(copy.storage_key, start, end)
        first = next(chunks, b"")  # Read before the headers are sent, so that an error can be reported.
        if start == 0:  # A resumed download is not recorded again.
            record_action(user, "download", backup, storage=copy.storage.name, bytes=end)
        body = DownloadBody(first, chunks, slot.pop_all())
    return StreamingHttpResponse(body, status=status, headers=headers, content_type=CONTENT_TYPE)


class DownloadBody:
    """A response body that streams a backup file and counts toward the limit on concurrent downloads.

    Its slot is released when it is closed or garbage collected.
    """

    def __init__(self, first: bytes, chunks: Iterator[bytes], slot: ExitStack) -> None:
        self._first = first
        self._chunks = chunks
        self.close = weakref.finalize(self, slot.close)

    def __iter__(self) -> Iterator[bytes]:
        close_db_connections()  # A download can take hours and must not hold a connection.
        leave_pool()
        yield from split_chunks(chain([self._first], self._chunks), CHUNK_BYTES)
