"""A real S3 server for tests: SeaweedFS from conda-forge, on 127.0.0.1 in a temporary directory."""

from __future__ import annotations

import atexit
import contextlib
import functools
import json
import os
import random
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from dataclasses import dataclass
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Self
from uuid import uuid4

from pgbr.postgres.servers import conda
from tests import servers

if TYPE_CHECKING:
    from mypy_boto3_s3.client import S3Client

VERSION = (4, 18)
REGION = "us-east-1"
START_SECONDS = 60
_SERVICES = ("master", "volume", "filer", "s3", "admin")
_GRPC = 10_000  # SeaweedFS expects a service's gRPC port to be its HTTP port plus this offset
# This wrapper kills the server when the test process closes the pipe, however that process ends. The wrapper
# is the server's parent, because only a parent can be sure that the PID has not been reused.
_GUARD = """
import subprocess, sys, threading
server = subprocess.Popen(sys.argv[1:], stdin=subprocess.DEVNULL)
def end():
    sys.stdin.read()
    server.kill()
threading.Thread(target=end, daemon=True).start()
server.wait()
"""
_PUT = ["s3:PutObject", "s3:CreateMultipartUpload", "s3:UploadPart", "s3:CompleteMultipartUpload",
        "s3:AbortMultipartUpload"]  # fmt: skip


@dataclass(frozen=True)
class Identity:
    access_key: str
    secret_key: str


FULL = Identity("pgbr-full", "secret-of-full")
NO_DELETE = Identity("pgbr-no-delete", "secret-of-no-delete")
NO_CREATE = Identity("pgbr-no-create", "secret-of-no-create")  # may do everything except create buckets
PUT_ONLY = Identity("pgbr-put-only", "secret-of-put-only")
READ_ONLY = Identity("pgbr-read-only", "secret-of-read-only")
NO_EXTEND = Identity("pgbr-no-extend", "secret-of-no-extend")  # may read object locks, but not set them
_POLICIES = {
    NO_EXTEND: [*_PUT, "s3:Get*", "s3:List*", "s3:DeleteObject"],
    READ_ONLY: ["s3:GetObject", "s3:GetObjectVersion", "s3:ListBucket", "s3:ListBucketVersions"],
    NO_DELETE: [*_PUT, "s3:GetObject", "s3:ListBucket"],
    NO_CREATE: [*_PUT, "s3:GetObject", "s3:ListBucket", "s3:DeleteObject"],
    PUT_ONLY: _PUT,
}


@functools.cache
def shared() -> S3Server:
    """Return the server that this test process shares, starting it on first use."""
    return _shared_instance().start()


def warm_up() -> None:
    """Start the master of the shared server now, so that its warm-up period overlaps with other work."""
    _shared_instance().start_master()


@functools.cache
def _shared_instance() -> S3Server:
    server = S3Server()
    atexit.register(server.stop)
    return server


class S3Server:
    """A SeaweedFS server, usable as a context manager. `kill` and `restart` keep its ports and data.

    SeaweedFS's master refuses writes for 15 seconds after it starts. It therefore runs in a separate process,
    which survives `kill`. The other process has the S3 endpoint, the metadata and the data.
    """

    access_key, secret_key, region = FULL.access_key, FULL.secret_key, REGION

    def __init__(self) -> None:
        self._home = Path(tempfile.mkdtemp(prefix="pgbr-s3-"))
        self._ports = _free_ports()
        self._master: subprocess.Popen[bytes] | None = None
        self._guard: subprocess.Popen[bytes] | None = None
        self._clients: dict[Identity, S3Client] = {}
        (self._home / "data").mkdir()
        (self._home / "s3.json").write_text(json.dumps(_identities()))
        (self._home / "s3.json").chmod(0o600)

    @property
    def endpoint(self) -> str:
        return f"http://127.0.0.1:{self.port}"

    @property
    def port(self) -> int:
        return self._ports["s3"]

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def start(self) -> Self:
        for _ in range(5):  # another process may take a port between the check and the server's bind
            if self._launch():
                return self
            self.kill()
            self._kill_master()
            self._ports = _free_ports()
            self._clients.clear()
        raise RuntimeError(f"SeaweedFS does not start: {self._log()}")

    def start_master(self) -> None:
        if self._master is None:
            self._master = self._spawn([
                binary(), "master", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", f"-port={self._ports['master']}",
                f"-mdir={self._home}/master", "-peers=none", "-telemetry=false", "-volumeSizeLimitMB=1024",
            ])  # fmt: skip

    def _kill_master(self) -> None:
        if self._master is not None:
            self._master.communicate()  # closes the pipe
            self._master = None

    def restart(self) -> None:
        """Restart with the same ports and data, and wait until the server is ready."""
        self.kill()
        if not self._launch():
            raise RuntimeError(f"SeaweedFS does not start again: {self._log()}")

    def kill(self) -> None:
        """Simulate a crash with SIGKILL, so that nothing is flushed."""
        if self._guard is None:
            return
        self._guard.communicate()  # closes the pipe
        self._guard = None

    def running(self) -> bool:
        return self._guard is not None and self._guard.poll() is None

    def stop(self) -> None:
        """Kill the server and delete its data. A graceful shutdown would take several seconds."""
        self.kill()
        self._kill_master()
        shutil.rmtree(self._home, ignore_errors=True)
        for service, port in self._ports.items():  # SeaweedFS ignores TMPDIR for these
            Path(f"/tmp/seaweedfs-{service}-grpc-{port + _GRPC}.sock").unlink(missing_ok=True)

    def client(self, identity: Identity = FULL) -> S3Client:
        if identity not in self._clients:
            self._clients[identity] = self._client(identity)
        return self._clients[identity]

    def _client(self, identity: Identity) -> S3Client:
        import boto3
        from botocore.config import Config

        return boto3.session.Session().client(
            "s3",
            endpoint_url=self.endpoint,
            region_name=REGION,
            aws_access_key_id=identity.access_key,
            aws_secret_access_key=identity.secret_key,
            config=Config(
                signature_version="s3v4", s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}
            ),
        )

    def new_bucket(self) -> str:
        name = f"test-{uuid4().hex[:12]}"
        self.client().create_bucket(Bucket=name)
        return name

    def keys(self, bucket: str) -> list[str]:
        return [found["Key"] for found in self.client().list_objects_v2(Bucket=bucket).get("Contents", [])]

    def open_uploads(self, bucket: str) -> list[str]:
        found = self.client().list_multipart_uploads(Bucket=bucket).get("Uploads", [])
        return [upload["UploadId"] for upload in found]

    def _launch(self) -> bool:
        argv = [argument for argument in self._argv() if _is_supported(argument)]
        if "-master=false" in argv:
            self.start_master()
        self._guard = self._spawn(argv)
        return self._ready()

    def _spawn(self, argv: list[str]) -> subprocess.Popen[bytes]:
        with (self._home / "log").open("ab") as log:
            return subprocess.Popen(
                [sys.executable, "-I", "-S", "-c", _GUARD, *argv],
                stdin=subprocess.PIPE, stdout=log, stderr=log,
                cwd=self._home, env=self._environment(), start_new_session=True,
            )  # fmt: skip

    def _environment(self) -> dict[str, str]:
        home = str(self._home)
        # SeaweedFS keeps 234 MB on its heap. With a memory limit near that, it collects garbage on every
        # request and is three times slower.
        limits = {
            "GOMEMLIMIT": "1GiB",
            "WEED_MASTER_VOLUME_GROWTH_COPY_1": "1",
        }  # one volume per bucket, not 7
        return {"PATH": os.defpath, "HOME": home, "TMPDIR": home} | limits

    def _argv(self) -> list[str]:
        home, ports = self._home, self._ports
        settings: dict[str, Any] = {
            "dir": home / "data", "ip": "127.0.0.1", "ip.bind": "127.0.0.1", "s3.config": home / "s3.json",
            "master": "false", "master.peers": f"127.0.0.1:{ports['master']}", "master.telemetry": "false",
            "filer": "true", "s3": "true", "s3.iam": "false", "s3.port.iceberg": 0, "volume.max": 10_000,
            "filer.localSocket": home / "filer.sock", "s3.localSocket": home / "s3.sock",
        } | {f"{service}.port": ports[service] for service in ("volume", "filer", "s3")}  # fmt: skip
        return [binary(), "server", *(f"-{name}={value}" for name, value in settings.items())]

    def _ready(self) -> bool:
        from botocore.exceptions import BotoCoreError, ClientError

        client, until = self.client(), time.monotonic() + START_SECONDS
        errors = client.exceptions
        while time.monotonic() < until and self._guard is not None and self._guard.poll() is None:
            try:
                with contextlib.suppress(errors.BucketAlreadyOwnedByYou, errors.BucketAlreadyExists):
                    client.create_bucket(Bucket="ready")
                for _ in range(2):  # The master reports its warm-up only once it has a volume.
                    self._assign()
                client.put_object(Bucket="ready", Key="ready", Body=b"yes")
            except BotoCoreError, ClientError, OSError:
                time.sleep(0.05)
            else:
                return True
        return False

    def _assign(self) -> None:
        """Request a volume assignment from the master. Raise `OSError` if it has none yet."""
        direct = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        direct.open(
            f"http://127.0.0.1:{self._ports['master']}/dir/assign?collection=ready", timeout=5
        ).close()

    def _log(self) -> str:
        return (self._home / "log").read_text(errors="replace")[-2000:]


def _identities() -> dict[str, Any]:
    full = {"actions": ["Admin", "Read", "Write", "List", "Tagging"]}
    return {
        "identities": [_identity(FULL, full)]
        + [_identity(who, {"policyNames": [who.access_key]}) for who in _POLICIES],
        "policies": [
            {"name": who.access_key, "content": _policy(allowed)} for who, allowed in _POLICIES.items()
        ],
    }


def _identity(who: Identity, rights: dict[str, Any]) -> dict[str, Any]:
    keys = [{"accessKey": who.access_key, "secretKey": who.secret_key}]
    return {"name": who.access_key, "credentials": keys} | rights


def _policy(allowed: list[str]) -> str:
    statement = {"Effect": "Allow", "Action": allowed, "Resource": ["arn:aws:s3:::*"]}
    return json.dumps({"Version": "2012-10-17", "Statement": [statement]})


def binary() -> str:
    return str(conda.ensure(servers.cache(), "seaweedfs", *VERSION).bin / "weed")


def _is_supported(argument: str) -> bool:
    """Return False for the flag that only the later release in compose.yaml has."""
    return not argument.startswith("-s3.port.lance=")


def _free_ports() -> dict[str, int]:
    """Pick a random free port for each service, with its gRPC port also free.

    The ports are below the ephemeral range that outgoing connections use.
    """
    chosen: dict[str, int] = {}
    while len(chosen) < len(_SERVICES):
        port = random.SystemRandom().randrange(12_000, 22_000)
        if port not in chosen.values() and _free(port) and _free(port + _GRPC):
            chosen[_SERVICES[len(chosen)]] = port
    return chosen


def _free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
