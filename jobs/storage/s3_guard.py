"""HTTP connections that refuse to talk to cloud metadata services.

They check the address they actually connected to, because a host name may resolve differently on a second
lookup.
"""

from __future__ import annotations

import socket
from typing import Any

from botocore.awsrequest import (
    AWSHTTPConnection,
    AWSHTTPConnectionPool,
    AWSHTTPSConnection,
    AWSHTTPSConnectionPool,
)
from urllib3.exceptions import NewConnectionError

from jobs.addresses import is_metadata


def _looked_at(connection: Any, made: socket.socket) -> socket.socket:
    if is_metadata(str(made.getpeername()[0])):
        made.close()
        raise NewConnectionError(connection, "it leads to this machine's own cloud services: not allowed")
    return made


class _Plain(AWSHTTPConnection):
    def _new_conn(self) -> socket.socket:
        return _looked_at(self, super()._new_conn())


class _Secure(AWSHTTPSConnection):
    def _new_conn(self) -> socket.socket:
        return _looked_at(self, super()._new_conn())


class _PlainPool(AWSHTTPConnectionPool):
    ConnectionCls = _Plain


class _SecurePool(AWSHTTPSConnectionPool):
    ConnectionCls = _Secure


def guard(client: Any) -> None:
    """Make a client close any connection to a metadata address before it sends a request."""
    client._endpoint.http_session._pool_classes_by_scheme.update(http=_PlainPool, https=_SecurePool)
