"""Translation of S3 error responses into messages with advice."""

from __future__ import annotations

from typing import Any

import pytest
from botocore.exceptions import ClientError

from pgbr.storage.s3.errors import translate_error


@pytest.mark.parametrize(
    ("code", "headers", "error", "words"),
    [
        ("PermanentRedirect", {"x-amz-bucket-region": "eu-west-1"}, {}, "the region 'eu-west-1'."),
        ("AuthorizationHeaderMalformed", {}, {"Region": "eu-2"}, "the region 'eu-2'."),
        ("PermanentRedirect", {}, {}, "Correct the storage's region and endpoint."),
        ("AccessDenied", {"x-amz-bucket-region": "eu-west-1"}, {}, "delete old backups."),
    ],
    ids=["header", "answer", "unknown", "something else"],
)
def test_wrong_s3_region_error_names_the_correct_region_when_known(
    code: str, headers: dict[str, str], error: dict[str, str], words: str
) -> None:
    answer: Any = {
        "Error": {"Code": code, "Message": "Elsewhere"} | error,
        "ResponseMetadata": {"HTTPStatusCode": 301, "HTTPHeaders": headers},
    }

    said = str(translate_error(ClientError(answer, "ListObjectsV2"), "Storage 'x'", "list"))

    assert said.endswith(words)


def test_missing_multipart_upload_error_names_the_expiry_setting_of_minio() -> None:
    answer: Any = {"Error": {"Code": "NoSuchUpload"}, "ResponseMetadata": {"HTTPStatusCode": 404}}
    said = str(translate_error(ClientError(answer, "UploadPart"), "Storage 'x'", "upload"))
    assert "stale_uploads_expiry" in said
