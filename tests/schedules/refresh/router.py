"""An imitation of a session pooler that chooses the server by the end of the user name, as in app.a."""

import selectors
import socket
import socketserver
import struct
import threading
from contextlib import contextmanager, suppress


class _Route(socketserver.BaseRequestHandler):
    def handle(self):
        client = self.request
        with suppress(OSError, ValueError, KeyError, struct.error):
            size, version = struct.unpack("!ii", client.recv(8, socket.MSG_WAITALL))
            fields = client.recv(size - 8, socket.MSG_WAITALL).split(b"\0")
            user = fields.index(b"user") + 1
            fields[user], _, project = fields[user].rpartition(b".")
            startup = b"\0".join(fields)
            with socket.create_connection(("127.0.0.1", self.server.ports[project.decode()])) as server:
                server.sendall(struct.pack("!ii", len(startup) + 8, version) + startup)
                _relay({client: server, server: client})


def _relay(peers):
    with selectors.DefaultSelector() as selector:
        for end in peers:
            selector.register(end, selectors.EVENT_READ)
        while True:
            for ready, _ in selector.select():
                data = ready.fileobj.recv(65536)
                if not data:
                    return
                peers[ready.fileobj].sendall(data)


@contextmanager
def routing(ports):
    """Yield the port of a pooler without TLS. `ports` maps projects to servers, and may be changed."""
    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), _Route) as pooler:
        pooler.ports, pooler.daemon_threads = ports, True
        threading.Thread(target=pooler.serve_forever, args=(0.05,), daemon=True).start()
        try:
            yield pooler.server_address[1]
        finally:
            pooler.shutdown()
