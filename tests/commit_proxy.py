"""A proxy that breaks a connection at the COMMIT that makes a job's changes final."""

from __future__ import annotations

import socket
from collections.abc import Callable

from tests.proxy import Proxy, _Pair

LAST_QUERY = b"SELECT pg_catalog.pg_current_xact_id()::pg_catalog.text, "


class CommitProxy(Proxy):
    """Calls `fault` once, with the connection and its COMMIT. The COMMIT is forwarded if it returns true."""

    fault: Callable[[_Pair, bytes], bool] | None = None

    def __init__(self, port: int) -> None:
        self._committing: _Pair | None = None
        self._left_open: list[socket.socket] = []
        super().__init__(("127.0.0.1", port))

    def address(self, url: str) -> str:
        """Return a URL of the server that leads through this proxy."""
        return url.replace(f":{self._target[1]}/", f":{self.port}/")

    def lose_reply(self, pair: _Pair, _: bytes) -> bool:
        pair.lose_answer = True
        return True

    def cut_after_sending(self, pair: _Pair, commit: bytes) -> bool:
        """Cut the client off without waiting for the server's reply."""
        pair.server.sendall(commit)
        return self.lose_commit(pair, commit)

    def lose_commit(self, pair: _Pair, _: bytes) -> bool:
        """Cut the client off, and leave the server waiting for it."""
        self._left_open.append(pair.server)
        pair.server = socket.socket()
        self.lost.set()
        return False

    def _upwards(self, pair: _Pair, data: bytes) -> bool:
        if self.fault and pair is self._committing and b"COMMIT" in data:
            fault, self.fault = self.fault, None
            return fault(pair, data)
        if LAST_QUERY in data:
            self._committing = pair
        return super()._upwards(pair, data)

    def __exit__(self, *_: object) -> None:
        self.refuse()
        for server in self._left_open:
            server.close()
