"""A service that lists generations instead of version IDs, as Google Cloud Storage's XML API documents."""

from __future__ import annotations

from collections.abc import Iterator

import pytest

from pgbr.storage.base import ObjectMissing, StoreError
from pgbr.storage.s3.locks import ObjectLocks
from pgbr.storage.s3.store import S3Store
from tests.pgbr.storage.fake_aws import fake_aws

KEY = "db/one.dump"
LISTING = (
    f"<ListBucketResult><IsTruncated>false</IsTruncated><Version><Key>{KEY}</Key>"
    "<Generation>1767225600000000</Generation><IsLatest>false</IsLatest><Size>4</Size>"
    "<LastModified>2026-01-01T00:00:00Z</LastModified></Version></ListBucketResult>"
)
ADVICE = "restore the version at the provider"


@pytest.fixture
def store(monkeypatch: pytest.MonkeyPatch) -> Iterator[S3Store]:
    with fake_aws(monkeypatch) as aws:
        aws.version_listing = LISTING
        yield S3Store(endpoint=aws.url, region="auto", bucket="bucket", access_key="key", secret="secret")


def test_looking_for_deleted_files_among_generations_fails_with_advice(store: S3Store) -> None:
    with pytest.raises(StoreError, match=ADVICE):
        list(store.list_hidden())


def test_looking_for_a_locked_version_among_generations_raises_a_storage_error(store: S3Store) -> None:
    with pytest.raises(StoreError, match=ADVICE):
        ObjectLocks(store._bucket).versions(KEY)


def test_file_with_only_an_earlier_generation_counts_as_missing(store: S3Store) -> None:
    with pytest.raises(ObjectMissing):
        store.including_hidden().stat(KEY)
