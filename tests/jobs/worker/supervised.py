"""A script that runs a supervisor with a misbehaving child. The argument selects the fault."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable

import django

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "pgbr.settings")
django.setup()

from jobs.worker import supervisor  # noqa: E402
from jobs.worker.registry import ProcessIdentity  # noqa: E402

Ready = Callable[[], None]


def until_terminated(ready: Ready) -> None:
    signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
    ready()
    ready()  # A process counts as ready after two calls: one before and one after its first iteration.
    signal.pause()


def announce(identity, predecessor):
    """Use one write. Unbuffered, `print` makes two, and the supervisor's log line can land between them."""
    os.write(sys.stdout.fileno(), f"ALIVE {identity.name} after {predecessor}\n".encode())


def steady(identity: ProcessIdentity, predecessor: str | None, ready: Ready) -> None:
    announce(identity, predecessor)
    until_terminated(ready)


def silent(identity: ProcessIdentity, predecessor: str | None, ready: Ready) -> None:
    if predecessor is None:
        time.sleep(3600)
    steady(identity, predecessor, ready)


def crashing(identity: ProcessIdentity, predecessor: str | None, ready: Ready) -> None:
    announce(identity, predecessor)
    raise RuntimeError("as the test wants")


def main(kind: str) -> int:
    supervisor.READY_SECONDS = 1.0
    roles = {"silent": silent, "crashing": crashing, "steady": steady, "stranger": steady}
    if kind == "stranger":
        # Simulate an orphan inherited by PID 1: a child that exits but that the supervisor did not start.
        subprocess.Popen(["sh", "-c", "exit 3"])
    code = supervisor.Supervisor([supervisor.Child("backup", roles[kind])]).run()
    print(f"AT THE END {signal.getsignal(signal.SIGTERM).name}", flush=True)  # type: ignore[union-attr]
    return code


if __name__ == "__main__":
    sys.exit(main(sys.argv[1]))
