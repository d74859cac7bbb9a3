"""Creation of botocore clients: one session per process and one client per set of parameters.

botocore costs about 25 MB and 0.2 s to load, so it is imported when the first client is created. Further
clients of the same session are cheap. Clients are thread-safe, sessions are not, and neither survives a fork.
"""

from __future__ import annotations

import hashlib
import importlib
import os
import ssl
import threading
from base64 import b64encode
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, cast
from urllib.parse import urlsplit

from pgbr.storage.base import StoreError
from pgbr.storage.s3.credentials import InstanceCredentials
from pgbr.util.metadata_guard import resolves_to_metadata

if TYPE_CHECKING:
    from botocore.session import Session
    from mypy_boto3_s3.client import S3Client

CONNECT_SECONDS = 10  # also the timeout for sending one block of a request body
READ_SECONDS = 60
INTERACTIVE_READ_SECONDS = 10  # the read timeout while a user is waiting and a web thread is occupied
_NO_FILE = (None, None, os.devnull, None)


@dataclass(frozen=True, slots=True)
class ClientParameters:
    """The endpoint, credentials and options of an S3 client. An empty endpoint means AWS."""

    endpoint: str
    region: str
    access_key: str
    secret: str = field(repr=False)
    force_path_style: bool
    read_seconds: int = READ_SECONDS
    ca_certificate: str = field(default="", repr=False)  # PEM
    instance_credentials: bool = False  # Sign with the host's AWS credentials instead of the key.

    def check(self) -> None:
        """Raise `StoreError` if the endpoint is invalid or could leak a password into messages."""
        if not self.endpoint:
            return
        try:
            parts = urlsplit(self.endpoint)
        except ValueError:
            parts = urlsplit("")
        if parts.scheme not in ("http", "https") or not parts.hostname:
            raise StoreError("The storage's endpoint must look like https://s3.example.com[:port].")
        if "@" in parts.netloc or parts.query or parts.fragment:
            raise StoreError(
                "The storage's endpoint must not contain a user name, password or query string. Enter "
                "credentials in the access key fields."
            )


_lock = threading.Lock()
_session: Session | None = None
_clients: dict[ClientParameters, S3Client] = {}


def preload() -> None:
    """Import the botocore modules that every client needs.

    Call this before forking, so that the children share the memory. Otherwise each grows by its own copy
    during its first S3 backup.
    """
    for name in ("botocore.session", "botocore.client", "botocore.httpsession", "botocore.handlers"):
        importlib.import_module(name)


def warm_up() -> None:
    """Load everything an S3 client needs (about 20 MB), so that memory does not grow on first use."""
    preload()
    _create(ClientParameters("http://127.0.0.1", "us-east-1", "nobody", "nothing", True))


def get_client(parameters: ClientParameters) -> S3Client:
    with _lock:
        if parameters not in _clients:
            _clients[parameters] = _create(parameters)
        return _clients[parameters]


def instance_credentials_of(client: Any) -> InstanceCredentials | None:
    """Return the host's credentials if the client signs with them."""
    found = client._request_signer._credentials
    return found if isinstance(found, InstanceCredentials) else None


def _create(parameters: ClientParameters) -> S3Client:
    from botocore.config import Config
    from botocore.exceptions import BotoCoreError

    from pgbr.storage.s3.metadata_guard import install_metadata_guard

    config = Config(
        signature_version="s3v4",
        s3={"addressing_style": "path" if parameters.force_path_style else "auto"},
        connect_timeout=CONNECT_SECONDS,
        read_timeout=parameters.read_seconds,
        tcp_keepalive=True,
        max_pool_connections=50,
        retries={"total_max_attempts": 1, "mode": "standard"},  # `Retrier` does the retrying.
        # Many S3-compatible services do not support the newer checksum headers, but all verify Content-MD5.
        request_checksum_calculation="when_required",
        response_checksum_validation="when_required",
        user_agent_extra="pgbr",
        # With AWS_DEFAULTS_MODE=auto, botocore would query the metadata service.
        defaults_mode="legacy",  # type: ignore[arg-type]
    )
    try:
        # Even an empty key keeps botocore from looking for the host's credentials.
        client: Any = _shared_session().create_client(
            "s3",
            region_name=parameters.region or "us-east-1",
            endpoint_url=parameters.endpoint or None,
            aws_access_key_id=parameters.access_key,
            aws_secret_access_key=parameters.secret,
            config=config,
        )
        if not parameters.endpoint.startswith("http:"):
            _extend_trust(client, parameters.ca_certificate)
    except (BotoCoreError, ValueError, ssl.SSLError) as error:
        raise StoreError(f"The storage's settings are invalid: {error}") from error
    if parameters.instance_credentials:  # Set on the client, so that the shared session never holds them.
        client._request_signer._credentials = InstanceCredentials(parameters.region or "us-east-1")
    client.meta.events.register("before-send.s3", _refuse_metadata)
    client.meta.events.register("before-call.s3.PutObjectRetention", _add_content_md5)
    install_metadata_guard(client)
    return cast("S3Client", client)


def _extend_trust(client: Any, ca_certificate: str) -> None:
    """Make a client trust the system's CAs, SSL_CERT_FILE and `ca_certificate`, besides botocore's bundle.

    botocore's `verify` option takes only one file, which would replace that bundle.
    """
    session = client._endpoint.http_session
    context = session._manager.connection_pool_kw["ssl_context"]
    context.load_default_certs()
    if ca_certificate:
        context.load_verify_locations(cadata=ca_certificate)
        context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # An intermediate CA is enough.
    session._get_ssl_context = lambda: context  # for connections through HTTPS_PROXY


def _add_content_md5(params: dict[str, Any], **_: Any) -> None:
    """Add the checksum that some services require. Since version 1.36, botocore sends only a CRC32."""
    digest = hashlib.md5(params["body"], usedforsecurity=False).digest()
    params["headers"]["Content-MD5"] = b64encode(digest).decode()


def _refuse_metadata(request: Any, **_: Any) -> None:
    """Reject requests to link-local addresses, where clouds serve the host's credentials."""
    if resolves_to_metadata(urlsplit(request.url).hostname or ""):
        raise StoreError("The storage's endpoint resolves to a cloud metadata service, which is not allowed.")


def _shared_session() -> Session:
    global _session
    if _session is None:
        from botocore.session import Session

        # The OS user's ~/.aws, AWS_PROFILE and AWS_ENDPOINT_URL must not override a storage's settings.
        private: Any = {
            "profile": (None, None, None, None),
            "config_file": _NO_FILE,
            "credentials_file": _NO_FILE,
            "ignore_configured_endpoint_urls": (None, None, True, None),
        }
        _session = Session(session_vars=private)
    return _session


def _reset_after_fork() -> None:
    global _lock, _session
    _lock = threading.Lock()
    _session = None
    _clients.clear()


os.register_at_fork(after_in_child=_reset_after_fork)
