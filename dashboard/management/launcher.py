"""The process that `pgbr run` becomes after migrating: `pgbr _supervise BASE_URL BIND HOME stop|keep`.

It supervises the web server, the worker and, if HOME is not empty, the embedded database there. It loads the
code that the first two have in common and then forks them, so that they share its memory. It is a new
interpreter, because migrating leaves much that neither needs.
"""

from __future__ import annotations

import ctypes
import gc
import ipaddress
import logging
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NoReturn
from urllib.parse import urlsplit

import django

from jobs.worker.signals import WakePipe
from pgbr import cli, env
from pgbr.embedded import server
from pgbr.invocation import SUPERVISE, child_argv, command
from pgbr.logs import notice
from pgbr.postgres.servers.os_user import LocalServerError

DEFAULT_ADDRESS = ("127.0.0.1", 8000)
POLL_SECONDS = 0.2
CHECK_SECONDS = 5.0
STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)
WATCHED_SIGNALS = (*STOP_SIGNALS, signal.SIGCHLD)
PR_SET_PDEATHSIG, PR_SET_NAME = 1, 15


def listen_address(base_url: str) -> tuple[str, int]:
    """Return the host and port on which `pgbr run` starts the web server.

    They come from BASE_URL if it is a plain HTTP URL of localhost or an IPv4 loopback address, and
    default to 127.0.0.1:8000.
    """
    parts = urlsplit(base_url)
    host = "127.0.0.1" if parts.hostname == "localhost" else parts.hostname or ""
    try:
        loopback = ipaddress.IPv4Address(host).is_loopback
    except ValueError:
        loopback = False
    return (host, parts.port or 80) if parts.scheme == "http" and loopback else DEFAULT_ADDRESS


class ChildProcesses:
    """The Gunicorn and `runworker` child processes. Both stop on a signal, or when either exits.

    Each runs in a separate session, so that Ctrl-C reaches it only once, through this process. A second
    Ctrl-C is forwarded too, and ends the worker's grace period. On Linux, the children also exit when this
    process is killed.
    """

    def __init__(self, listener: int) -> None:
        """`listener` is the file descriptor of the web server's socket."""
        self._listener = listener
        self._commands = {"web server": ["web", "--bind", f"fd://{listener}"], "worker": ["runworker"]}
        if env.log_level() == "info":
            # Gunicorn would announce its address before anyone can log in.
            self._commands["web server"] += ["--log-level", "warning"]
        self._running: dict[str, int] = {}
        self._exited: list[str] = []
        self._stopping = False

    def __enter__(self) -> ChildProcesses:
        """Start the children. They never return from here, so `__exit__` runs only in this process."""
        # A signal must wait until the process that gets it has its own handlers.
        signal.pthread_sigmask(signal.SIG_BLOCK, WATCHED_SIGNALS)
        _load_common_code()
        for name, arguments in self._commands.items():
            self._running[name] = _fork_command(arguments)
            if name == "web server":  # No other process may keep the port.
                os.close(self._listener)
        self._pipe = WakePipe(*WATCHED_SIGNALS)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, WATCHED_SIGNALS)
        return self

    def __exit__(self, *_: object) -> None:
        self._stop()
        while self._running:
            self._pause(CHECK_SECONDS)
        for number in STOP_SIGNALS:  # Python resets handlers on exit, when another signal would kill it.
            signal.signal(number, signal.SIG_IGN)

    def wait_until_listening(self, host: str, port: int) -> bool:
        """Wait until the web server accepts connections. Return False if pgbr stops before that."""
        while not self._stopping and not self._exited:
            with suppress(OSError), socket.create_connection((host, port), timeout=1) as probe:
                probe.shutdown(socket.SHUT_WR)
                probe.recv(1)  # This returns when the web server has accepted and closed the connection.
                return True
            self._pause(POLL_SECONDS)
        return False

    def wait(self, check: Callable[[], None]) -> int:
        """Wait for the web server and the worker to exit, calling `check` every few seconds meanwhile.

        If one exits, stop the other. Return 0 if a shutdown was requested, or 1 if one exited unexpectedly.
        """
        while not self._stopping and not self._exited:
            check()
            self._pause(CHECK_SECONDS)
        has_failed = not self._stopping
        if has_failed:
            notice(f"The {self._exited[0]} exited unexpectedly. Stopping.", logging.ERROR)
            self._stop()
        while self._running:
            self._pause(CHECK_SECONDS)
        return int(has_failed)

    def _pause(self, seconds: float) -> None:
        """Wait for a signal. Forward a request to stop, and note the children that have exited."""
        if not set(STOP_SIGNALS).isdisjoint(self._pipe.wait(seconds)):
            self._stop()
        for name, pid in list(self._running.items()):
            if os.waitpid(pid, os.WNOHANG) != (0, 0):
                del self._running[name]
                self._exited.append(name)

    def _stop(self) -> None:
        self._stopping = True
        for pid in self._running.values():
            os.kill(pid, signal.SIGTERM)


def _load_common_code() -> None:
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", cli.SETTINGS_MODULE)
    django.setup()
    import dashboard.wiring.worker  # noqa: F401  # It needs the models.

    gc.freeze()  # Otherwise garbage collection in a child would write to, and so copy, every shared page.


def _fork_command(arguments: list[str]) -> int:
    """Run a pgbr command in a forked process with its own session, and return that process's pid."""
    parent = os.getpid()
    if pid := os.fork():
        return pid
    os.setsid()
    with open(os.devnull, "rb") as nothing:
        os.dup2(nothing.fileno(), 0)
    if sys.platform == "linux":
        libc = ctypes.CDLL(None)
        libc.prctl(PR_SET_PDEATHSIG, signal.SIGTERM)
        # The command line is still the launcher's. The container's health check looks for this name.
        libc.prctl(PR_SET_NAME, f"pgbr {arguments[0]}".encode())
    signal.pthread_sigmask(signal.SIG_UNBLOCK, WATCHED_SIGNALS)
    if os.getppid() == parent:
        sys.argv[1:] = arguments
        cli.main()
    sys.exit(0)


def exec_launcher(base_url: str, bind: str, home: Path | None, *, stop_database: bool) -> NoReturn:
    """Replace this process with the launcher, keeping its pid, parent and process group."""
    sys.stdout.flush()
    sys.stderr.flush()
    argv = child_argv(SUPERVISE, base_url, bind, str(home or ""), "stop" if stop_database else "keep")
    os.execv(argv[0], argv)  # noqa: S606  # nosec B606


def main(base_url: str, bind: str, home: str, at_exit: str) -> int:
    """Run the web server and the worker, and return the exit code: 0 if a shutdown was requested."""
    host, _, port = bind.rpartition(":")
    code = _supervise(base_url, host, int(port), home)
    if home and at_exit == "stop":
        try:
            server.stop(Path(home))
        except LocalServerError as error:
            notice(str(error), logging.ERROR)
            return 1
    elif home:
        stop = command("embedded-db stop")
        print(f"Stopped. The embedded database is still running. To stop it, run `{stop}`.", flush=True)
    return code


def _supervise(base_url: str, host: str, port: int, home: str) -> int:
    try:
        # Holding the port proves that pgbr is what answers there. It may have been taken since `run` checked.
        listener = socket.create_server((host, port))
    except OSError:
        notice(f"{host}:{port} is already in use. Stop that process, or choose another port.", logging.ERROR)
        return 2
    with ChildProcesses(listener.detach()) as children:
        if children.wait_until_listening(host, port):
            _print_welcome(base_url)
        return children.wait(partial(restart_if_crashed, Path(home)) if home else lambda: None)


def restart_if_crashed(home: Path) -> None:
    """Restart the embedded server if it crashed. Leave it stopped if it was stopped on purpose."""
    if not server.has_crashed(home):
        return
    notice("The embedded database crashed. Restarting it.", logging.ERROR)
    try:
        server.ensure(home)
    except LocalServerError as error:
        notice(f"{error} Retrying shortly.", logging.ERROR)


def _print_welcome(base_url: str) -> None:
    print(flush=True)
    # Use a separate session, so that Ctrl-C reaches only this process. The command prints its own errors.
    subprocess.run(child_argv("login_link"), stdin=subprocess.DEVNULL, start_new_session=True, check=False)
    # The address signals readiness, so it follows `login_link`, which creates the first superuser.
    print(f"Dashboard: {base_url}", flush=True)
    print("Press Ctrl-C to stop the web server and the worker.\n", flush=True)
