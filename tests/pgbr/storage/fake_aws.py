"""A local stand-in for S3, STS and the container and instance credential endpoints.

SeaweedFS has no session tokens, storage classes or KMS. This server checks no signatures, but records the
key and token that each request was signed with.
"""

from __future__ import annotations

import hashlib
import json
import os
import re
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any
from urllib.parse import parse_qs, urlsplit

import pytest

from pgbr.storage.s3 import client

Response = tuple[int, str | bytes, dict[str, str]]
SSE = "x-amz-server-side-encryption"


@dataclass
class Request:
    method: str
    path: str
    query: dict[str, list[str]]
    headers: dict[str, str]
    body: bytes

    @property
    def signed_with(self) -> tuple[str, str]:
        found = re.search(r"Credential=([^/]*)/", self.headers.get("authorization", ""))
        return found[1] if found else "", self.headers.get("x-amz-security-token", "")


@dataclass
class FakeAws:
    url: str = ""
    s3_requests: list[Request] = field(default_factory=list)
    credential_requests: list[Request] = field(default_factory=list)
    objects: dict[str, tuple[bytes, dict[str, str]]] = field(default_factory=dict)
    generation: int = 1  # Numbers the credentials that are handed out.
    lifetime: timedelta = timedelta(hours=1)
    provider_failures: int = 0  # This many requests for credentials fail.
    expired_keys: set[str] = field(default_factory=set)
    ignores_kms: bool = False
    error_code: str = ""  # Every write fails with it.
    version_listing: str = ""  # If set, this XML answers every request for versions.
    _uploads: dict[str, tuple[dict[int, bytes], dict[str, str]]] = field(default_factory=dict)

    def respond(self, request: Request) -> Response:
        if request.path.startswith("/bucket"):
            self.s3_requests.append(request)
            return self._s3(request)
        self.credential_requests.append(request)
        if self.provider_failures:
            self.provider_failures -= 1
            return 403, "<ErrorResponse><Error><Code>AccessDenied</Code></Error></ErrorResponse>", {}
        return 200, self._credentials(request.path), {}

    def _credentials(self, path: str) -> str:
        values = {
            "AccessKeyId": f"ROLE{self.generation}",
            "SecretAccessKey": "role-secret",
            "Expiration": (datetime.now(UTC) + self.lifetime).strftime("%Y-%m-%dT%H:%M:%SZ"),
        }
        token = f"token{self.generation}"
        if path == "/":
            xml = "".join(f"<{k}>{v}</{k}>" for k, v in (values | {"SessionToken": token}).items())
            name = "AssumeRoleWithWebIdentity"
            return f"<{name}Response><{name}Result><Credentials>{xml}</Credentials></{name}Result></{name}Response>"  # noqa: E501
        if path.endswith(("/token", "/security-credentials/")):
            return "role"
        return json.dumps(values | {"Token": token})

    def _s3(self, request: Request) -> Response:
        code = "ExpiredToken" if request.signed_with[0] in self.expired_keys else ""
        if code := code or (self.error_code if request.method in ("PUT", "POST") else ""):
            return 400, f"<Error><Code>{code}</Code></Error>", {}
        key = request.path.removeprefix("/bucket").lstrip("/")
        if self.version_listing and "versions" in request.query:
            return 200, self.version_listing, {}
        if not key:
            listed = "".join(
                f"<Contents><Key>{name}</Key><Size>{len(data)}</Size>"
                "<LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                for name, (data, _) in self.objects.items()
            )
            return 200, f"<ListBucketResult>{listed}</ListBucketResult>", {}
        if request.method in ("PUT", "POST"):
            return self._write(key, request)
        if key not in self.objects:
            return 404, "<Error><Code>NoSuchKey</Code></Error>", {}
        if request.method == "DELETE":
            del self.objects[key]
            return 204, "", {}
        data, headers = self.objects[key]
        if span := re.fullmatch(r"bytes=(\d+)-(\d+)", request.headers.get("range", "")):
            headers = headers | {"Content-Range": f"bytes {span[1]}-{span[2]}/{len(data)}"}
            return 206, data[int(span[1]) : int(span[2]) + 1], headers
        return 200, data, headers

    def _write(self, key: str, request: Request) -> Response:
        kept = ("x-amz-meta-", "x-amz-storage-class", *(() if self.ignores_kms else (SSE,)))
        data, headers = request.body, {k: v for k, v in request.headers.items() if k.startswith(kept)}
        if "uploads" in request.query:
            self._uploads[key] = {}, headers
            return 200, "<Result><UploadId>1</UploadId></Result>", {}
        if "partNumber" in request.query:
            self._uploads[key][0][int(request.query["partNumber"][0])] = data
            return 200, "", {"ETag": '"part"'}
        if "uploadId" in request.query:
            parts, headers = self._uploads.pop(key)
            data = b"".join(part for _, part in sorted(parts.items()))
        etag = "0" * 32 if SSE in headers else hashlib.md5(data, usedforsecurity=False).hexdigest()
        headers |= {"ETag": f'"{etag}"', "Last-Modified": "Thu, 01 Jan 2026 00:00:00 GMT"}
        self.objects[key] = data, headers
        return 200, "<Result/>" if request.method == "POST" else "", {"ETag": headers["ETag"]}


def _handler(aws: FakeAws) -> type[BaseHTTPRequestHandler]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def answer(self) -> None:
            url, headers = urlsplit(self.path), {k.lower(): v for k, v in self.headers.items()}
            sent = self.rfile.read(int(headers.get("content-length", 0)))
            query = parse_qs(url.query, keep_blank_values=True)
            status, body, extra = aws.respond(Request(self.command, url.path, query, headers, sent))
            data = body.encode() if isinstance(body, str) else body
            self.send_response(status)
            for name, value in (extra | {"Content-Length": str(len(data)), "Connection": "close"}).items():
                self.send_header(name, value)
            self.end_headers()
            if self.command != "HEAD":
                self.wfile.write(data)

        do_GET = do_PUT = do_POST = do_HEAD = do_DELETE = answer

        def log_message(self, *_: Any) -> None:
            pass

    return Handler


@contextmanager
def fake_aws(monkeypatch: pytest.MonkeyPatch) -> Iterator[FakeAws]:
    """Start the server, and make it the only source of AWS credentials for this process."""
    aws = FakeAws()
    with ThreadingHTTPServer(("127.0.0.1", 0), _handler(aws)) as server:
        aws.url = f"http://127.0.0.1:{server.server_port}"
        for name in list(os.environ):
            if name.startswith("AWS_") or name.lower().endswith("_proxy"):
                monkeypatch.delenv(name)
        for name in ("AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE", "BOTO_CONFIG"):
            monkeypatch.setenv(name, os.devnull)
        for name in ("AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_ENDPOINT_URL"):
            monkeypatch.setenv(name, aws.url)
        monkeypatch.setattr(client, "_clients", {})
        threading.Thread(target=server.serve_forever, args=[0.01], daemon=True).start()
        try:
            yield aws
        finally:
            server.shutdown()
