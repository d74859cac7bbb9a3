"""Count the S3 requests of base backups and recoveries, for `bench.large`."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

from bench import large_source
from bench.instance import running_instance
from bench.processes import MB
from tests import s3server
from tests.proxy import Proxy
from tests.servers import TestServer

BASE_BACKUP_REQUEST = re.compile(rb"(PUT|POST|GET|HEAD) \S+/base/")


@dataclass(frozen=True)
class Requests:
    """The requests for base backups during one operation. `downloaded` is in MB, and includes WAL."""

    server: int
    way: str
    writes: int
    reads: int
    downloaded: float


class CountingProxy(Proxy):
    def __init__(self, port: int) -> None:
        self.methods: list[bytes] = []
        self.received: list[int] = []
        super().__init__(("127.0.0.1", port))

    def _upwards(self, pair: Any, data: bytes) -> bool:
        if found := BASE_BACKUP_REQUEST.match(data):
            self.methods.append(found[1])
        return super()._upwards(pair, data)

    def _downwards(self, pair: Any, data: bytes) -> bool:
        self.received.append(len(data))
        return super()._downwards(pair, data)


def count_requests(source: TestServer) -> list[Requests]:
    """Back up and recover the source with a new instance, whose storage is a bucket."""
    found: list[Requests] = []
    size = round(large_source.server_bytes(source) / MB)

    def count(way: str, operation: Callable[[], object]) -> None:
        proxy.methods, proxy.received = [], []
        operation()
        writes = sum(method in {b"PUT", b"POST"} for method in proxy.methods)
        reads, downloaded = len(proxy.methods) - writes, round(sum(proxy.received) / MB, 1)
        found.append(Requests(size, way, writes, reads, downloaded))

    with (
        s3server.S3Server() as s3,
        CountingProxy(s3.port) as proxy,
        running_instance(ALLOW_UNSAFE_INCREMENTALS="true") as ours,
    ):
        secret, data = ours.home.parent / "secret", ours.home.parent / "data"
        secret.write_text(s3.secret_key)
        ours.run(
            *("add_storage", "bucket", "--endpoint", proxy.url, "--bucket", s3.new_bucket(), "--path-style"),
            *("--access-key-id", s3.access_key, "--secret-file", str(secret)),
        )
        count("full backup", lambda: ours.protect(source.url("source"), "--storage", "bucket"))
        large_source.change_rows(source)
        count("incremental", lambda: ours.back_up("--incremental"))
        at = ("source", "--at", large_source.now(source))
        table = ("--into", "source", "--table", "small", "--yes", "--wait")
        count("table recovery from the incremental", lambda: ours.run("enqueue_recovery", *at, *table))
        count(
            "pitr recover-server from the incremental",
            lambda: ours.run("recover_server", *at, "--to", str(data)),
        )
    return found
