"""S3 Object Lock: a bucket's default retention, and the retention of single versions.

Every request about a file names a version, because the newest version of a key may be someone else's.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING, Any

from pgbr.storage.base import CHUNK_BYTES, ObjectMissing, StoreError
from pgbr.storage.s3.bucket import Bucket
from pgbr.storage.s3.errors import AccessDenied
from pgbr.storage.s3.retention import COMPLIANCE, GOVERNANCE, DefaultRetention, LockConfiguration, Retention
from pgbr.storage.s3.versions import request_page

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client

NOT_CONFIGURED = ("ObjectLockConfigurationNotFoundError", "NoSuchObjectLockConfiguration")
NO_VERSION = ("NoSuchVersion", "NoSuchKey")
NO_DEFAULT = (
    "The bucket has no default retention, from which pgbr takes the mode and period. Enable Object Lock and "
    "set one at the provider, or stop extending locks."
)
NOT_APPLIED = "The service accepted a longer lock for {key}, but did not apply it."
PROBE_EXTENSION = timedelta(seconds=10)  # An extension cannot be undone, and a policy may limit it.


class ObjectLocks:
    """The lock requests of one bucket. All methods raise `StoreError`."""

    def __init__(self, bucket: Bucket) -> None:
        self._bucket = bucket

    def configuration(self) -> LockConfiguration:
        response = self._request(
            "read the Object Lock configuration",
            "s3:GetBucketObjectLockConfiguration",
            "",
            lambda s3: s3.get_object_lock_configuration(Bucket=self._bucket.bucket),
        )
        found = response.get("ObjectLockConfiguration", {})
        rule = found.get("Rule", {}).get("DefaultRetention", {})
        days = rule.get("Days") or 365 * rule.get("Years", 0)
        default = None
        if days > 0 and rule.get("Mode", "").lower() in (COMPLIANCE, GOVERNANCE):
            default = DefaultRetention(rule["Mode"].lower(), timedelta(days=days))
        return LockConfiguration(found.get("ObjectLockEnabled") == "Enabled", default)

    def retention(self, key: str, version: str) -> Retention | None:
        """Return a version's lock, or None if it has none. Raise `ObjectMissing` if the version is gone."""
        params = self._bucket.object_params(key, version)
        response = self._request(
            "read the lock", "s3:GetObjectRetention", key, lambda s3: s3.get_object_retention(**params)
        )
        found = response.get("Retention", {})
        return Retention.parse(found.get("Mode"), found.get("RetainUntilDate"))

    def extend(self, key: str, version: str, retention: Retention) -> None:
        params = self._bucket.object_params(key, version)
        params["Retention"] = {"Mode": retention.mode.upper(), "RetainUntilDate": retention.until}
        self._bucket.retry_briefly(
            lambda: self._once(
                "extend the lock", "s3:PutObjectRetention", key, lambda s3: s3.put_object_retention(**params)
            )
        )

    def probe(self, key: str) -> None:
        """Extend the lock of the storage test's object by a few seconds, with the requests of a renewal."""
        default = self.configuration().default
        if default is None:
            raise StoreError(NO_DEFAULT)
        version = self._bucket.retry_briefly(lambda: self._bucket.head(key)).version
        now = datetime.now(UTC)
        before = self.retention(key, version) or Retention(default.mode, now)
        end = max(before.until, now).replace(microsecond=0) + PROBE_EXTENSION
        self.extend(key, version, Retention(before.mode, end))
        after = self.retention(key, version)
        if after is None or after.until < end:
            raise StoreError(NOT_APPLIED.format(key=key))

    def versions(self, key: str) -> list[tuple[str, int]]:
        """Return the ID and size of each version of a key, oldest first."""
        found: list[tuple[str, int]] = []
        params = {"Bucket": self._bucket.bucket, "Prefix": key}
        while True:
            fetch = partial(request_page, self._bucket, params)
            page = self._request("list object versions", "s3:ListBucketVersions", key, fetch)
            found += [
                (one["VersionId"], one["Size"]) for one in page.get("Versions", []) if one["Key"] == key
            ]
            following = {"KeyMarker": key, "VersionIdMarker": page.get("NextVersionIdMarker", "")}
            # A key sorts before all others that start with it.
            if (
                not page.get("IsTruncated")
                or page.get("NextKeyMarker") != key
                or params | following == params
            ):
                return found[::-1]
            params = params | following

    def read(self, key: str, version: str) -> Iterator[bytes]:
        params, doing = self._bucket.object_params(key, version), "read the version"
        body = self._request(doing, "s3:GetObjectVersion", key, lambda s3: s3.get_object(**params))["Body"]
        try:
            while chunk := self._bucket.call(doing, key, lambda _s3: body.read(CHUNK_BYTES)):
                yield chunk
        finally:
            body.close()

    def _request(self, doing: str, permission: str, key: str, operation: Callable[[S3Client], Any]) -> Any:
        """Run a request that reads. Return {} if the service answers that nothing is configured."""
        from botocore.exceptions import ClientError

        def run(s3: S3Client) -> Any:
            try:
                return operation(s3)
            except ClientError as error:
                code = error.response.get("Error", {}).get("Code")
                if code in NOT_CONFIGURED:
                    return {}
                if code in NO_VERSION:
                    where = self._bucket.describe_location(key)
                    raise ObjectMissing(f"{where}: the version no longer exists.") from error
                raise

        return self._bucket.retry_briefly(lambda: self._once(doing, permission, key, run))

    def _once(self, doing: str, permission: str, key: str, operation: Callable[[S3Client], Any]) -> Any:
        try:
            return self._bucket.call(doing, key, operation)
        except AccessDenied as error:
            raise AccessDenied(
                f"{self._bucket.describe_location(key)}: cannot {doing}: access is denied. Allow "
                f"{permission}, and check that no condition of the policy forbids the request."
            ) from error
