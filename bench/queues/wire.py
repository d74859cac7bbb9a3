"""The protocol between the jobs, the enqueueing script and the measuring process.

This module uses only the standard library, because the other queues run in their own virtual environment.
Times are CLOCK_MONOTONIC in nanoseconds, which is the same for all processes on a machine.
"""

from __future__ import annotations

import os
import socket
import sys
import time
from collections.abc import Callable
from contextlib import suppress

URL, SOCKET = "BENCH_URL", "BENCH_SOCKET"
CONCURRENCY = 5
PAUSE = 20_000_000  # Nanoseconds. A job that starts sooner than this after the previous one sends no report.

_last = 0
_socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
_socket.setblocking(False)


def body() -> None:
    """Run the benchmark job: report the start time if this is the first job after a pause."""
    global _last
    now = time.monotonic_ns()
    if now - _last > PAUSE:
        with suppress(BlockingIOError):  # The buffer is full because nothing is reading it.
            _socket.sendto(str(now).encode(), os.environ[SOCKET])
    _last = now


def pings(enqueue: Callable[[], object]) -> None:
    """Enqueue one job for each line that is read; print when the call began and when it returned."""
    for _ in sys.stdin:
        began = time.monotonic_ns()
        enqueue()
        print(began, time.monotonic_ns(), flush=True)


def parse_command() -> tuple[str, int]:
    """Return the command and its count from the command line. The count defaults to 0."""
    return sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 0
