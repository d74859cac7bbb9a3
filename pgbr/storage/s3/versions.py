"""Object versions that a delete marker or an overwrite hides.

In a versioned bucket, which Object Lock requires, a DELETE without a version id succeeds even for a locked
object. It removes nothing, but adds a delete marker, after which ordinary requests report a missing key.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from datetime import datetime
from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any

from pgbr.storage.base import ObjectHidden, ObjectInfo, ObjectMissing, StoreError
from pgbr.storage.object_names import backup_file_key
from pgbr.storage.s3.bucket import Bucket
from pgbr.storage.s3.errors import AccessDenied, NotImplementedByStore, invalid_response_error

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client


DOING = "list object versions"
MAX_PAGES_PER_KEY = 10  # Every DELETE adds another marker, and a page holds 1,000.
UNVERSIONED = "null"  # the version ID of an object that was written without versioning
PERMISSIONS = "Allow the access key s3:ListBucketVersions and s3:GetObjectVersion"


@dataclass(frozen=True, slots=True)
class Version:
    """One version of an object, or a delete marker."""

    key: str
    id: str
    modified: datetime
    size: int
    is_latest: bool
    is_marker: bool


def request_hidden[T](bucket: Bucket, key: str, missing: ObjectMissing, request: Callable[[str], T]) -> T:
    """Call `request` with the id of the newest version of a key that the storage reported as `missing`.

    Raise `ObjectMissing` if there is no version or the storage does not tell, and `ObjectHidden` if there is
    a delete marker that the access key may not look behind.
    """
    try:
        version = _newest_version(bucket, key)
    except StoreError as error:
        if error.transient:
            raise
        raise (_unreadable(bucket, key) if isinstance(missing, ObjectHidden) else missing) from error
    if version is None:
        raise ObjectMissing(str(missing)) from missing
    try:
        return request(version)
    except AccessDenied as error:
        raise _unreadable(bucket, key) from error


def list_hidden(bucket: Bucket, prefix: str) -> Iterator[ObjectInfo]:
    """Yield the newest version of each key under `prefix` that a delete marker hides."""
    previous = None
    try:
        for page in _pages(bucket, prefix):
            for version in page:
                if version.is_marker:
                    continue
                if version.key != previous and not version.is_latest:
                    yield ObjectInfo(version.key, version.size, version.modified, hidden=True)
                previous = version.key
    except AccessDenied as error:
        where = bucket.describe_location("")
        raise AccessDenied(f"{where}: cannot look for deleted files. {PERMISSIONS}.") from error
    except NotImplementedByStore:
        return  # A storage without versioning hides nothing.


def list_all(bucket: Bucket, prefix: str) -> Iterator[Version]:
    """Yield every version and delete marker under `prefix`. A key's versions come newest first."""
    try:
        for page in _pages(bucket, prefix):
            yield from page
    except AccessDenied as error:
        where = bucket.describe_location("")
        raise AccessDenied(f"{where}: cannot look for earlier versions. {PERMISSIONS}.") from error


def has_versions(bucket: Bucket, prefix: str) -> bool:
    try:
        return any(version.id != UNVERSIONED for version in list_all(bucket, prefix))
    except NotImplementedByStore:
        return False


def first_overwrite(bucket: Bucket, key: str) -> datetime | None:
    """Return the time of a key's second version, or None if it has only one."""
    times: list[datetime] = []
    for page in islice(_pages(bucket, key), MAX_PAGES_PER_KEY):
        times += [version.modified for version in page if version.key == key and not version.is_marker]
    return sorted(times)[1] if len(times) > 1 else None


def request_page(bucket: Bucket, params: dict[str, Any], s3: S3Client) -> Any:
    """Request one page of versions. Raise `StoreError` if they have no IDs.

    Google Cloud Storage lists generations instead. A header makes it call them version IDs, but it still has
    no delete markers, and its times are those of the last metadata change.
    """
    page = s3.list_object_versions(**params)
    if any("VersionId" not in version for version in page.get("Versions", [])):
        raise StoreError(
            f"{bucket.describe_location(params['Prefix'])}: cannot {DOING}: the service lists them without "
            "S3's version IDs, as Google Cloud Storage does. To use a deleted or overwritten file, first "
            "restore the version at the provider."
        )
    return page


def _unreadable(bucket: Bucket, key: str) -> ObjectHidden:
    return ObjectHidden(
        f"{bucket.describe_location(key)}: a delete marker hides the file, so the bucket may still hold it. "
        f"{PERMISSIONS}, or remove the marker at the provider."
    )


def _newest_version(bucket: Bucket, key: str) -> str | None:
    # A key sorts before all others that start with it.
    for page in islice(_pages(bucket, key), MAX_PAGES_PER_KEY):
        stored = [version for version in page if not version.is_marker]
        if stored:
            return next((version.id for version in stored if version.key == key), None)
    return None


def _pages(bucket: Bucket, prefix: str) -> Iterator[list[Version]]:
    """Yield pages of versions, ordered by key and then newest first. Delete markers may come later."""
    after: dict[str, Any] = {}

    def fetch(s3: S3Client, after: dict[str, Any]) -> tuple[list[Version], dict[str, Any]]:
        page = request_page(bucket, {"Bucket": bucket.bucket, "Prefix": prefix} | after, s3)
        found = [_version(each, is_marker=False) for each in page.get("Versions", [])]
        found += [_version(each, is_marker=True) for each in page.get("DeleteMarkers", [])]
        if not page.get("IsTruncated"):
            return found, {}
        markers = {"KeyMarker": page["NextKeyMarker"], "VersionIdMarker": page.get("NextVersionIdMarker")}
        return found, {name: value for name, value in markers.items() if value}

    while True:
        found, following = bucket.call_with_retries(DOING, prefix, partial(fetch, after=after))
        # SeaweedFS reads "a.json" before "a", and omits versions of "a" if a page ends at "a.json".
        last_key = following.get("KeyMarker", "")
        file = backup_file_key(last_key)
        began_earlier = file == backup_file_key(after.get("KeyMarker", ""))
        if file != last_key and len(file) > len(prefix) and not began_earlier:
            found = _with_all_versions(bucket, found, file)
        yield found
        if not following:
            return
        if following == after:
            raise invalid_response_error(bucket.describe_location(prefix), DOING)
        after = following


def _with_all_versions(bucket: Bucket, page: list[Version], key: str) -> list[Version]:
    """Return a page in which the versions of `key` come from a listing of their own."""
    found = [version for version in page if version.key != key]
    for own_page in _pages(bucket, key):
        found += [version for version in own_page if version.key == key]
    return sorted(found, key=lambda version: version.key)


def _version(listed: Any, *, is_marker: bool) -> Version:
    size = 0 if is_marker else listed["Size"]
    return Version(
        listed["Key"], listed["VersionId"], listed["LastModified"], size, listed["IsLatest"], is_marker
    )
