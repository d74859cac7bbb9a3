from __future__ import annotations

import gc
import hashlib
import tracemalloc
from pathlib import Path
from typing import Any

import pytest
from django.test import Client

from dashboard.pages.backups import downloads
from jobs.models import BackupCopy, BackupJob, Storage
from pgbr.storage.local.store import LocalStore
from tests.dashboard.pages.conftest import CONTENT, Belongings

MEGABYTE = 1024 * 1024


def url_of(owned: Belongings) -> str:
    return f"/api/backups/{owned.backup.pk}/download"


def body(response: Any) -> bytes:
    return b"".join(response.streaming_content)


def test_owner_downloads_the_exact_backup_file_with_the_right_headers(ada: Belongings) -> None:
    response = ada.client.get(url_of(ada))
    content = body(response)
    assert hashlib.sha256(content).hexdigest() == ada.backup.sha256
    assert response.headers["Content-Length"] == str(len(CONTENT))
    assert response.headers["ETag"] == f'"{ada.backup.sha256}"'
    moment = f"{ada.backup.started_at:%Y%m%dT%H%M%SZ}"
    name = f'attachment; filename="shop-ada_{moment}.dump"'
    assert response.headers["Content-Disposition"] == name
    assert "private" in response.headers["Cache-Control"]


def test_only_the_owner_or_a_superuser_can_download_a_backup(
    ada: Belongings, eve: Belongings, root: Client
) -> None:
    assert eve.client.get(url_of(ada)).status_code == 404
    assert root.get(url_of(ada)).status_code == 200
    assert "/admin/login/" in Client().get(url_of(ada)).headers["Location"]
    assert ada.client.post(url_of(ada)).status_code == 405


@pytest.mark.parametrize(
    ("header", "start", "end"),
    [("bytes=0-9", 0, 10), ("bytes=9990-", 9990, 10000), ("bytes=-5", 9995, 10000)],
)
def test_download_with_a_range_header_returns_206_and_those_bytes(
    ada: Belongings, header: str, start: int, end: int
) -> None:
    response = ada.client.get(url_of(ada), headers={"range": header})
    assert response.status_code == 206
    assert response.headers["Content-Range"] == f"bytes {start}-{end - 1}/10000"
    assert response.headers["Content-Length"] == str(end - start)
    assert body(response) == CONTENT[start:end]


def test_download_range_beyond_the_end_returns_416(ada: Belongings) -> None:
    response = ada.client.get(url_of(ada), headers={"range": "bytes=10000-"})
    assert (response.status_code, response.headers["Content-Range"]) == (416, "bytes */10000")


def test_download_resumes_only_if_the_if_range_etag_matches(ada: Belongings) -> None:
    headers = {"range": "bytes=5000-", "if-range": f'"{ada.backup.sha256}"'}
    assert ada.client.get(url_of(ada), headers=headers).status_code == 206
    response = ada.client.get(url_of(ada), headers=headers | {"if-range": '"another"'})
    assert (response.status_code, len(body(response))) == (200, 10000)


def test_head_request_for_a_download_returns_headers_without_a_body(ada: Belongings) -> None:
    response = ada.client.head(url_of(ada))
    assert response.headers["Content-Length"] == "10000"
    assert not response.streaming


def test_download_filename_is_sanitized_for_content_disposition(ada: Belongings) -> None:
    BackupJob.objects.filter(pk=ada.backup.pk).update(database_name='é"\r\nX: y/../z')
    disposition = ada.client.get(url_of(ada)).headers["Content-Disposition"]
    assert disposition.startswith('attachment; filename="e-X-y-..-z_')


def test_download_of_a_truncated_file_returns_503_and_of_a_missing_file_404(ada: Belongings) -> None:
    path = Path(ada.storage.folder) / ada.copy.storage_key
    path.chmod(0o600)
    path.write_bytes(CONTENT[:-1])
    response = ada.client.get(url_of(ada))
    assert response.status_code == 503
    assert "do not rely on it" in response.content.decode()
    ada.backup.copies.update(state="good")
    path.unlink()
    assert ada.client.get(url_of(ada)).status_code == 404


def test_download_of_a_backup_without_a_valid_copy_returns_404(ada: Belongings) -> None:
    ada.backup.copies.update(state="failed")
    assert ada.client.get(url_of(ada)).status_code == 404


def test_download_from_an_unreadable_storage_returns_503_with_the_reason(ada: Belongings) -> None:
    Storage.objects.filter(pk=ada.storage.pk).update(kind="s3", sealed_secret="sealed elsewhere")
    response = ada.client.get(url_of(ada))
    assert response.status_code == 503
    assert "cannot be decrypted" in response.content.decode()


def test_large_download_is_streamed_in_bounded_memory(ada: Belongings) -> None:
    path, size = Path(ada.storage.folder) / ada.copy.storage_key, 300 * MEGABYTE
    path.chmod(0o600)
    with path.open("wb") as file:
        file.truncate(size)
    BackupCopy.objects.filter(pk=ada.copy.pk).update(size=size)
    response: Any = ada.client.get(url_of(ada))
    tracemalloc.start()
    received = sum(len(chunk) for chunk in response.streaming_content)
    peak = tracemalloc.get_traced_memory()[1]
    tracemalloc.stop()
    assert received == size
    assert peak < 8 * MEGABYTE


@pytest.mark.parametrize("trouble", ["gone", "cut short", "unreadable"])
def test_download_falls_back_to_another_copy_if_the_primary_is_unusable(
    ada: Belongings, tmp_path: Path, trouble: str
) -> None:
    other = Storage.objects.create(user=ada.user, name="other", kind="folder", folder=str(tmp_path / "other"))
    first = ada.copy
    LocalStore(other.folder).prepare()
    LocalStore(other.folder).put_bytes("shop/copy.dump", CONTENT)
    BackupCopy.objects.create(
        backup=ada.backup, storage=other, storage_key="shop/copy.dump", state="good", is_first=False,
        size=first.size, sha256=first.sha256,
    )  # fmt: skip
    path = Path(ada.storage.folder) / first.storage_key
    path.chmod(0o600)
    if trouble == "unreadable":
        Storage.objects.filter(pk=ada.storage.pk).update(kind="s3", sealed_secret="sealed elsewhere")
    elif trouble == "gone":
        path.unlink()
    else:
        path.write_bytes(CONTENT[:-1])
    response = ada.client.get(url_of(ada))
    assert response.status_code == 200
    assert body(response) == CONTENT


def test_concurrent_downloads_are_limited_per_user_and_release_their_slots(
    ada: Belongings, eve: Belongings
) -> None:
    under_way = [ada.client.get(url_of(ada)) for _ in range(downloads.MAX_DOWNLOADS_PER_USER)]
    refused = ada.client.get(url_of(ada))
    assert (refused.status_code, refused.headers["Retry-After"]) == (503, "60")
    assert "You already have 8 downloads" in refused.content.decode()
    assert ada.client.head(url_of(ada)).status_code == 200
    assert body(eve.client.get(url_of(eve))) == CONTENT
    assert body(under_way.pop()) == CONTENT  # read to its end, and closed
    assert body(ada.client.get(url_of(ada))) == CONTENT
    del under_way  # never read
    gc.collect()
    assert downloads.download_limit._taken.total() == 0
