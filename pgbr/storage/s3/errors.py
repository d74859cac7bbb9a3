"""Conversion of botocore exceptions to a `StoreError` that gives the bucket, the key and a fix.

botocore is imported inside functions, so a worker that uses only local storages never loads it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from pgbr.storage.base import (
    AlreadyExists,
    CorruptTransfer,
    InvalidRange,
    ObjectHidden,
    ObjectLocked,
    ObjectMissing,
    StoreError,
)

if TYPE_CHECKING:
    from botocore.exceptions import ClientError

MAX_PARTS_SETTING = (
    '"Maximum parts per upload" under Advanced on the storage\'s page (STORAGE_MAX_PARTS for the storage '
    "from the environment)"
)
ADVICE = {
    "AccessDenied": (
        "The access key lacks this permission. Allow s3:PutObject, s3:GetObject, s3:ListBucket and "
        "s3:AbortMultipartUpload on this bucket, and s3:DeleteObject if pgbr should delete old backups."
    ),
    "AccountProblem": "The storage account is blocked. Contact the provider.",
    "AuthorizationHeaderMalformed": "The region is wrong. Set it to the bucket's region.",
    "BucketAlreadyExists": "The bucket name is already taken. Choose a different name.",
    "EntityTooLarge": "The object is larger than this storage accepts. Use a different storage.",
    "ExpiredToken": "The access key has expired. Enter a new one.",
    "InvalidAccessKeyId": "The access key ID is unknown. Check it for typos, or create a new access key.",
    "InvalidBucketName": "A bucket name must have 3 to 63 lowercase letters, digits, dots or hyphens.",
    "InvalidObjectState": "The object is archived (Glacier). Retrieve it at the provider first.",
    "InvalidStorageClass": "The provider does not offer this storage class. Select another one.",
    "KMS": (
        "Check that the KMS key exists in the bucket's region and is enabled, and allow kms:GenerateDataKey "
        "and kms:Decrypt on it."
    ),
    "KeyTooLongError": "The object path is too long. Shorten the storage's prefix.",
    "NoSuchBucket": "The bucket does not exist. Create it, or correct the bucket name.",
    "NoSuchUpload": (
        "The multipart upload was aborted outside pgbr. Check the bucket's lifecycle rules and any cleanup "
        "jobs. MinIO aborts uploads after 24 hours, unless you raise its stale_uploads_expiry."
    ),
    "ObjectLockedByBucketPolicy": "The bucket's lock rule keeps the file unchanged until its period ends.",
    "PermanentRedirect": "The bucket is in a different region. Correct the storage's region and endpoint.",
    "QuotaExceeded": "The storage is full. Free some space or raise the quota.",
    "RequestTimeTooSkewed": "This host's clock is wrong. Synchronize it (NTP) and try again.",
    "SignatureDoesNotMatch": (
        "The secret access key is wrong, or a proxy is modifying requests. Enter the key again."
    ),
    "TooManyParts": f"The storage limits the number of parts. Set {MAX_PARTS_SETTING} to its limit.",
}
# Replaces the advice above for a storage that uses the host's credentials.
_RENEW = "The storage rejects this host's AWS credentials. Renew them, or attach an IAM role to the host."
INSTANCE_ADVICE = {
    "AccessDenied": ADVICE["AccessDenied"].replace("The access key", "This host's IAM role"),
    "ExpiredToken": _RENEW,
    "InvalidAccessKeyId": _RENEW,
    "SignatureDoesNotMatch": _RENEW,
}
# The response to a HEAD request has no body, so an expired token gives only the status 400.
_REJECTED_CREDENTIALS = {"ExpiredToken", "InvalidToken", "TokenRefreshRequired", "InvalidAccessKeyId", "400"}
_CODE_ALIASES = {
    "403": "AccessDenied", "AllAccessDisabled": "AccessDenied", "Forbidden": "AccessDenied",
    "AccessForbidden": "AccessDenied", "301": "PermanentRedirect", "MovedPermanently": "PermanentRedirect",
    "IllegalLocationConstraintException": "AuthorizationHeaderMalformed", "InvalidToken": "ExpiredToken",
    "InvalidSecurity": "SignatureDoesNotMatch", "XMinioStorageFull": "QuotaExceeded",
    "InsufficientStorage": "QuotaExceeded", "507": "QuotaExceeded", "NotEnoughSpace": "QuotaExceeded",
    "StorageFull": "QuotaExceeded", "QuotaExceededException": "QuotaExceeded",
    "XMinioAdminBucketQuotaExceeded": "QuotaExceeded",
}  # fmt: skip
_TRANSIENT_CODES = {
    "ConditionalRequestConflict", "InternalError", "OperationAborted", "RequestTimeout", "ServiceUnavailable",
    "SlowDown", "Throttling", "ThrottlingException", "TooManyRequests", "RequestLimitExceeded",
    "KMS.ThrottlingException", "KMS.KMSInternalException", "KMS.DependencyTimeoutException",
}  # fmt: skip
MAX_DETAIL_LENGTH = 1000  # characters of the storage's own error message
_TLS_PERMANENT = ("CERTIFICATE_VERIFY_FAILED", "WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")


class NotImplementedByStore(StoreError):
    """The storage supports the request, but not one of its headers or features."""


class AccessDenied(StoreError):
    """The access key is valid but lacks permission for this operation."""


class UploadMissing(StoreError):
    """The multipart upload does not exist or no longer exists."""


_ERROR_CLASSES: dict[str, type[StoreError]] = {
    "AccessDenied": AccessDenied, "NoSuchUpload": UploadMissing,
    "InvalidRange": InvalidRange, "416": InvalidRange,
    "NoSuchKey": ObjectMissing, "NotFound": ObjectMissing, "404": ObjectMissing,
    "PreconditionFailed": AlreadyExists, "412": AlreadyExists,
    "BucketAlreadyOwnedByYou": AlreadyExists,
    "ObjectLockedByBucketPolicy": ObjectLocked,  # Cloudflare R2's bucket lock
    "BadDigest": CorruptTransfer, "IncompleteBody": CorruptTransfer,
    "XAmzContentSHA256Mismatch": CorruptTransfer,
}  # fmt: skip


def rejects_credentials(error: Exception) -> bool:
    """Return whether a botocore error may mean that the credentials have expired or were replaced."""
    response = getattr(error, "response", None) or {}
    return response.get("Error", {}).get("Code") in _REJECTED_CREDENTIALS


def translate_error(error: Exception, where: str, doing: str, *, instance: bool = False) -> StoreError:
    """Return the `StoreError` for a botocore or OS error.

    `where` names the storage, bucket and key. `doing` is the attempted operation, such as "read" or "list".
    `instance` means that the request was signed with the host's credentials.
    """
    from botocore.exceptions import (
        BotoCoreError,
        ClientError,
        HTTPClientError,
        IncompleteReadError,
        ReadTimeoutError,
        ResponseStreamingError,
        SSLError,
    )
    from botocore.exceptions import ConnectionError as NoConnection

    prefix = f"{where}: cannot {doing}: "
    if isinstance(error, ClientError):
        return _translate_client_error(error, prefix, ADVICE | INSTANCE_ADVICE if instance else ADVICE)
    if isinstance(error, SSLError) and any(word in str(error) for word in _TLS_PERMANENT):
        advice = (
            "Check that the endpoint uses HTTPS and has a valid certificate. For a private CA, enter its "
            '"CA certificate" under Advanced on the storage\'s page, or set SSL_CERT_FILE.'
        )
        return StoreError(f"{prefix}TLS failed ({error}). {advice}")
    network = (NoConnection, HTTPClientError, ReadTimeoutError, IncompleteReadError, ResponseStreamingError)
    if isinstance(error, BotoCoreError) and not isinstance(error, network):
        return StoreError(f"{prefix}{error}")
    advice = "Check the endpoint and the network, and that the service is running."
    return StoreError(f"{prefix}the storage is unreachable ({_summarize(error)}). {advice}", transient=True)


def invalid_response_error(where: str, doing: str) -> StoreError:
    """Return the error for a response that is not a valid S3 response."""
    return StoreError(
        f"{where}: cannot {doing}: the response is not a valid S3 response. Check the endpoint."
    )


def _summarize(error: Exception) -> str:
    return str(error)[:MAX_DETAIL_LENGTH].strip().rstrip(".") or type(error).__name__


def _translate_client_error(error: ClientError, prefix: str, advice: dict[str, str]) -> StoreError:
    body = error.response.get("Error", {})
    code = str(body.get("Code", ""))[:100]
    status = int(error.response.get("ResponseMetadata", {}).get("HTTPStatusCode", 0))
    detail = str(body.get("Message", ""))[:MAX_DETAIL_LENGTH].strip().rstrip(".")
    text = f"{prefix}{code}: {detail}." if detail else f"{prefix}{code}."
    code = _CODE_ALIASES.get(code, code)
    if code == "InvalidArgument" and "part number" in detail.lower():
        code = "TooManyParts"
    kind = _error_class(code, status, detail)
    headers = error.response.get("ResponseMetadata", {}).get("HTTPHeaders", {})
    if kind is ObjectMissing and headers.get("x-amz-delete-marker") == "true":
        return ObjectHidden(text)
    is_about_kms = code.startswith("KMS.") or (code == "AccessDenied" and "kms:" in detail)
    if is_about_kms and code not in _TRANSIENT_CODES:
        code = "KMS"
    if code in advice:
        return kind(f"{text} {advice[code]}{_region_hint(code, error)}")
    busy = kind is StoreError and (code in _TRANSIENT_CODES or status >= 500 or status in (408, 429))
    return kind(text, transient=busy or kind is CorruptTransfer)


def _region_hint(code: str, error: ClientError) -> str:
    """Return a sentence with the bucket's actual region if the response includes it, or ""."""
    if code not in ("PermanentRedirect", "AuthorizationHeaderMalformed"):
        return ""
    headers = error.response.get("ResponseMetadata", {}).get("HTTPHeaders", {})
    region = str(headers.get("x-amz-bucket-region") or error.response.get("Error", {}).get("Region") or "")
    return f" The provider reports the region {region[:50]!r}." if region else ""


def _error_class(code: str, status: int, detail: str) -> type[StoreError]:
    # Backblaze reports some unsupported headers as not implemented and others as invalid.
    unknown = code == "InvalidArgument" and "unsupported header" in detail.lower()
    if code == "NotImplemented" or status == 501 or unknown:
        return NotImplementedByStore
    return _ERROR_CLASSES.get(code, StoreError)
