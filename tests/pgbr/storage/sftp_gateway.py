"""An imitation of an SFTP gateway: a filter between the client and OpenSSH's sftp-server.

Run as `python3 sftp_gateway.py SFTP_SERVER HABITS`, where HABITS is a JSON file with these optional keys:

- "delays": seconds to wait before a request, by its name. "close" applies only to written files.
- "reopen": "truncates" empties a file that is opened for writing, like `rclone serve sftp` with a cache.
  "sequential" also rejects a write that is not at the file's end, as it does without one. "refused" rejects
  opening an existing file for writing.
- "write_error": the text with which every write fails.
- "write_status": the status code of that failure, instead of the general one.
- "stalls": after a failed write, the connection reads and answers nothing more.
- "no_disk": statvfs reports zeros.
- "busy": a file cannot be opened for reading.
- "forbidden_suffixes": a file whose name ends with one of these cannot be opened, as on Nextcloud.

The file is read for each request, so that a test can change it.
"""

from __future__ import annotations

import json
import select
import struct
import subprocess
import sys
from pathlib import Path
from typing import IO, cast

OPEN, CLOSE, WRITE, RENAME, EXTENDED, EXTENDED_REPLY, STATUS, HANDLE = 3, 4, 6, 18, 200, 201, 101, 102
WRITING, TRUNCATE, FAILURE = 0x02, 0x10, 4


def receive(stream: IO[bytes]) -> bytes:
    return stream.read(int.from_bytes(stream.read(4), "big"))


def string(data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + data


def send(stream: IO[bytes], packet: bytes) -> None:
    stream.write(string(packet))
    stream.flush()


def failure(request: bytes, text: str, code: int = FAILURE) -> bytes:
    return bytes([STATUS]) + request[1:5] + struct.pack(">I", code) + string(text.encode()) + string(b"")


def delay(seconds: float) -> None:
    """Wait, but exit if the client disconnects, so that no process outlives its test."""
    poller = select.poll()
    poller.register(sys.stdin, select.POLLRDHUP)
    if seconds and poller.poll(seconds * 1000):
        sys.exit()


class Gateway:
    def __init__(self, program: str, habits: Path) -> None:
        self.habits = habits
        self.server = subprocess.Popen([program], stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self.ends: dict[bytes, int] = {}  # by the handle of each file that is open for writing
        self.write_failed = False

    def forward(self, request: bytes) -> bytes:
        send(cast("IO[bytes]", self.server.stdin), request)
        return receive(cast("IO[bytes]", self.server.stdout))

    def answer(self, request: bytes) -> bytes:
        habits, kind = json.loads(self.habits.read_text()), request[0]
        at = 9 + int.from_bytes(request[5:9], "big")
        first, reopen = request[9:at], habits.get("reopen")  # a path, a handle or an extension's name
        name = {RENAME: "rename", EXTENDED: first.partition(b"@")[0].decode(errors="replace")}.get(kind)
        if kind == CLOSE and self.ends.pop(first, None) is not None:
            name = "close"
        delay(habits.get("delays", {}).get(name, 0))
        if self.write_failed and habits.get("stalls"):
            delay(600)
        if name == "statvfs" and habits.get("no_disk"):
            return bytes([EXTENDED_REPLY]) + request[1:5] + bytes(88)
        if kind == OPEN and first.decode().endswith(tuple(habits.get("forbidden_suffixes", ()))):
            return failure(request, "Forbidden file type")
        if kind == OPEN:
            return self.open(request, at + 3, reopen, busy=habits.get("busy"))
        if kind == WRITE:
            offset, size = struct.unpack_from(">QI", request, at)
            if "write_error" in habits or (reopen == "sequential" and offset != self.ends[first]):
                self.write_failed = True
                text = habits.get("write_error", "Illegal seek")
                return failure(request, text, habits.get("write_status", FAILURE))
            self.ends[first] = offset + size
        return self.forward(request)

    def open(self, request: bytes, flags_at: int, reopen: str | None, *, busy: bool) -> bytes:
        flags = request[flags_at]
        if not flags & WRITING:
            return failure(request, "Busy") if busy else self.forward(request)
        if reopen == "refused" and not flags & TRUNCATE:
            return failure(request, "Append is not supported")
        flags |= TRUNCATE if reopen else 0
        reply = self.forward(request[:flags_at] + bytes([flags]) + request[flags_at + 1 :])
        if reply[0] == HANDLE:
            self.ends[reply[9:]] = 0
        return reply


if __name__ == "__main__":
    gateway = Gateway(sys.argv[1], Path(sys.argv[2]))
    while packet := receive(sys.stdin.buffer):
        send(sys.stdout.buffer, gateway.answer(packet))
