"""A minimal `systemctl` that starts and supervises pgbr's units on machines without systemd.

Usage: `python -m tests.deploy.systemctl FOLDER restart pgbr-web ...`. FOLDER contains the unit files and
receives their logs. The environment, ExecStartPre, restarts and stop behavior are implemented; the sandboxing
directives are ignored.
"""

from __future__ import annotations

import configparser
import ctypes
import os
import select
import shlex
import signal
import socket
import subprocess
import sys
from contextlib import suppress
from pathlib import Path
from typing import Self

SYS_PIDFD_OPEN = 434
START_SECONDS = 90  # systemd's DefaultTimeoutStartSec


class Unit(configparser.RawConfigParser):
    def __init__(self, path: Path) -> None:
        super().__init__(strict=False)
        self.optionxform = str  # type: ignore[assignment,method-assign]
        self.path = path
        self.read(path)

    def of(self, key: str) -> str:
        return self.get("Service", key, fallback="")

    def seconds(self, key: str) -> int:
        return self.getint("Service", key)

    def environment(self) -> dict[str, str]:
        """Return the service's complete environment. Nothing is inherited."""
        lines = Path(self.of("EnvironmentFile")).read_text().splitlines()
        found = ["PATH=/usr/local/bin:/usr/bin:/bin", *shlex.split(self.of("Environment")), *lines]
        return dict(line.split("=", 1) for line in found if "=" in line)

    def launch(self, key: str, **environment: str) -> subprocess.Popen[bytes]:
        with self.path.with_suffix(".log").open("ab") as log:
            return subprocess.Popen(
                shlex.split(self.of(key)),
                cwd=self.of("WorkingDirectory"),
                env=self.environment() | environment,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )


class Notified:
    """The socket on which a Type=notify service reports readiness. `address` is its NOTIFY_SOCKET."""

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.settimeout(START_SECONDS)
        self._socket.bind("")  # the kernel picks an unused abstract address
        self.address = "@" + self._socket.getsockname()[1:].decode()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._socket.close()

    def wait(self) -> None:
        while b"READY=1" not in self._socket.recv(4096):
            pass


def start(unit: Unit) -> None:
    """Run ExecStartPre, start the service and wait until it reports that it is ready."""
    Path(unit.environment()["PGBR_HOME"]).mkdir(0o700, parents=True, exist_ok=True)  # StateDirectory=
    if unit.of("ExecStartPre") and unit.launch("ExecStartPre").wait():
        sys.exit(f"{unit.path.name}: ExecStartPre failed.\n{unit.path.with_suffix('.log').read_text()}")
    keeper = [sys.executable, "-m", "tests.deploy.systemctl", str(unit.path.parent), "keep", unit.path.stem]
    quiet = subprocess.DEVNULL
    with Notified() as notified:
        keeper.append(notified.address)
        kept = subprocess.Popen(keeper, stdin=quiet, stdout=quiet, stderr=quiet, start_new_session=True)
        unit.path.with_suffix(".pid").write_text(str(kept.pid))
        notified.wait()


def pidfd_open(pid: int) -> int:
    """Stand in for `os.pidfd_open`, which portable builds of Python lack."""
    descriptor = ctypes.CDLL(None, use_errno=True).syscall(SYS_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def stop(unit: Unit) -> None:
    """Stop the service and wait until it has exited."""
    written = unit.path.with_suffix(".pid")
    with suppress(FileNotFoundError, ProcessLookupError):
        pid = int(written.read_text())
        keeper = pidfd_open(pid)
        written.unlink()
        os.kill(pid, signal.SIGTERM)
        select.select([keeper], [], [])


def keep(unit: Unit, told_at: str) -> None:
    """Supervise the service as with Restart=always. On SIGTERM, stop it as with KillMode=mixed."""
    told = select.poll()
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    signal.set_wakeup_fd(writing)
    signal.signal(signal.SIGTERM, lambda *_: None)
    told.register(reading, select.POLLIN)
    while True:
        service = unit.launch("ExecStart", NOTIFY_SOCKET=told_at)
        ended = pidfd_open(service.pid)
        told.register(ended, select.POLLIN)
        if reading in dict(told.poll()):
            break
        told.unregister(ended)
        service.wait()
        if told.poll(unit.seconds("RestartSec") * 1000):
            return
    service.terminate()
    with suppress(subprocess.TimeoutExpired):
        service.wait(unit.seconds("TimeoutStopSec"))
    with suppress(ProcessLookupError):
        os.killpg(service.pid, signal.SIGKILL)


def main(folder: Path, verb: str, *words: str) -> None:
    if verb == "keep":
        keep(Unit(folder / f"{words[0]}.service"), words[1])
        return
    units = [Unit(folder / f"{word.removesuffix('.service')}.service") for word in words if word[0] != "-"]
    if verb in ("restart", "disable"):
        for unit in reversed(units):  # systemd stops units in the reverse of their After= order
            stop(unit)
    if verb in ("restart", "enable"):
        for unit in units:
            start(unit)


if __name__ == "__main__":
    main(Path(sys.argv[1]), *sys.argv[2:])
