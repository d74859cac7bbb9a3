from __future__ import annotations

import os
import subprocess
import sys

from tests.workers import CHECKOUT

# Allocate memory in as many concurrent threads as a worker may have, then print glibc's arenas.
SCRIPT = """
import ctypes, sys, threading
from pgbr.allocator import limit_malloc_arenas
if "few" in sys.argv:
    limit_malloc_arenas()
libc = ctypes.CDLL(None)
libc.malloc.restype = libc.fopen.restype = ctypes.c_void_p
libc.free.argtypes = [ctypes.c_void_p]
together = threading.Barrier(12)
def work():
    together.wait()
    taken = libc.malloc(1000)
    together.wait()
    libc.free(taken)
threads = [threading.Thread(target=work) for _ in range(12)]
for thread in threads: thread.start()
for thread in threads: thread.join()
out = ctypes.c_void_p(libc.fopen(b"/dev/stdout", b"w"))
libc.malloc_info(0, out)
libc.fclose(out)
"""


def arenas(*arguments: str, **environment: str) -> int:
    done = subprocess.run(
        [sys.executable, "-c", SCRIPT, *arguments],
        capture_output=True,
        text=True,
        check=True,
        cwd=CHECKOUT,
        env={"PATH": os.defpath} | environment,
    )
    return done.stdout.count("<heap nr=")


def test_malloc_arenas_are_limited_to_two_unless_malloc_arena_max_is_set() -> None:
    usual = arenas()
    assert usual > 3
    assert arenas("few") <= 2
    assert arenas("few", MALLOC_ARENA_MAX="4") > 2
