"""A byte stream to a server's SFTP subsystem, through the OpenSSH client."""

from __future__ import annotations

import fcntl
import os
import select
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import IO, cast

from pgbr.postgres.client.programs.parent import die_with_parent_prefix
from pgbr.storage.base import StopCheck, StoreError, StoreInterrupted, never_stop
from pgbr.storage.retry import STOP_POLL_SECONDS
from pgbr.util.ssh.address import METADATA_MESSAGE, parse_address
from pgbr.util.ssh.client import (
    ENVIRONMENT,
    NOT_CONFIRMED,
    SshLogin,
    explain_failure,
    last_message,
    secret_file,
    ssh_command,
)
from pgbr.util.ssh.errors import (
    HostKeyMismatch,
    InvalidSshSetting,
    PasswordRejected,
    SftpUnavailable,
    SshError,
)
from pgbr.util.ssh.host_keys import find_program

PIPE_BYTES = 2**20
MAX_LOG_BYTES = 8192
EXIT_SECONDS = 0.5
ASKPASS = Path(__file__).with_name("askpass.sh")
# AES-GCM costs less CPU time than the client's first choice. Its other ciphers remain allowed.
OPTIONS = ("-T", "-o", "Ciphers=^aes128-gcm@openssh.com,aes256-gcm@openssh.com", "-s")
PASSWORD_OPTIONS = (
    "-o", "BatchMode=no", "-o", "PubkeyAuthentication=no", "-o", "NumberOfPasswordPrompts=1",
    "-o", "PreferredAuthentications=password,keyboard-interactive",
)  # fmt: skip
_PERMANENT_FAILURES = ("Host key verification failed", "Permission denied (", "No user exists", "no matching")


def is_private_key(secret: str) -> bool:
    """Return whether a storage's secret is a private key. Otherwise it is a password."""
    return "PRIVATE KEY-----" in secret


class ConnectionFailed(StoreError):
    """The connection is unusable. The message does not name the storage yet."""


def _caused_by(error: SshError, *, transient: bool = False) -> ConnectionFailed:
    """Return a storage error with the message of `error`, which stays available as its cause."""
    failure = ConnectionFailed(str(error), transient=transient)
    failure.__cause__ = error
    return failure


@dataclass(frozen=True)
class Account:
    """USER@HOST[:PORT], a private key or password, and the fingerprint of the server's host key."""

    address: str
    secret: str = field(repr=False)
    host_key: str


class Transport:
    """An ssh process, for one thread at a time. Received data accumulates in `received`.

    Every wait ends when `stop` returns True, or after `seconds` without progress.
    """

    def __init__(self, account: Account, seconds: int) -> None:
        self.seconds: float = seconds
        self.stop: StopCheck = never_stop
        self.received = bytearray()
        self._account = account
        self._owner = os.getpid()
        self._popen: subprocess.Popen[bytes] | None = None
        self._failure: ConnectionFailed | None = None
        self._log = b""
        self._next_stop_check = 0.0
        self._lock = threading.Lock()
        self._started, self._logged_in, self._closed = (threading.Event() for _ in range(3))
        # The kernel kills ssh when the thread that started it exits, and callers' threads are short-lived.
        self._thread = threading.Thread(target=self._run, args=(seconds,), name="pgbr-sftp", daemon=True)
        self._thread.start()

    def wait_until_started(self) -> None:
        """Wait for ssh to start, which may need a name lookup and a request for the host key."""
        while not self._started.wait(STOP_POLL_SECONDS):
            self._check_stop()
        if self._failure is not None:
            raise self._failure

    def confirm_login(self) -> None:
        """Record that the server has answered, so that the key or password is no longer readable."""
        self._logged_in.set()

    @property
    def is_open(self) -> bool:
        return not self._closed.is_set() and self._popen is not None and self._popen.poll() is None

    def send(self, *parts: bytes, while_blocked: Callable[[], None] | None = None) -> None:
        """Send the parts. `while_blocked` can inspect `received` before each wait for the server."""
        rest = [memoryview(part) for part in parts if part]
        while rest:
            try:
                count = os.writev(self._stdin, rest)
            except BlockingIOError:
                if while_blocked is not None:
                    while_blocked()
                self._wait(to_send=True)
                continue
            except OSError:
                failure = self._explain_exit()
                raise failure from failure.__cause__
            while rest and count >= len(rest[0]):
                count -= len(rest.pop(0))
            if rest:
                rest[0] = rest[0][count:]

    def receive(self, size: int) -> None:
        """Wait until `received` has at least `size` bytes."""
        while len(self.received) < size:
            self._wait(to_send=False)

    def close(self) -> None:
        if self._owner != os.getpid() or self._closed.is_set():
            return
        with self._lock:
            self._closed.set()
        if (popen := self._popen) is not None:
            with popen:
                popen.terminate()
                with suppress(subprocess.TimeoutExpired):
                    popen.wait(EXIT_SECONDS)
                popen.kill()
        self._logged_in.set()

    def _wait(self, *, to_send: bool) -> None:
        """Wait for data, or for room to send. Always reading keeps the two sides from blocking each other."""
        poller = select.poll()
        poller.register(self._stdout, select.POLLIN)
        poller.register(self._stderr, select.POLLIN)
        if to_send:
            poller.register(self._stdin, select.POLLOUT)
        deadline = time.monotonic() + self.seconds
        while True:
            ready = dict(poller.poll(STOP_POLL_SECONDS * 1000))
            self._check_stop()
            if self._stderr in ready and not self._read_log():
                poller.unregister(self._stderr)
            if self._stdout in ready:
                if not (data := os.read(self._stdout, PIPE_BYTES)):
                    raise self._explain_exit()
                self.received += data
                if len(self.received) > 32 * PIPE_BYTES:  # Far more than is ever requested at once.
                    raise ConnectionFailed("The server sent data that was not requested.")
                return
            if self._stdin in ready:
                return
            if time.monotonic() > deadline:
                raise ConnectionFailed(
                    f"The server did not answer within {self.seconds:.0f} s.", transient=True
                )

    def _check_stop(self) -> None:
        now = time.monotonic()
        if not self._next_stop_check:
            self._next_stop_check = now + STOP_POLL_SECONDS
        elif now >= self._next_stop_check:
            self._next_stop_check = now + STOP_POLL_SECONDS
            if self.stop():
                raise StoreInterrupted("Stopped while waiting for the SFTP server.", transient=True)

    def _read_log(self) -> bool:
        """Read what ssh has logged, and return whether more can follow."""
        with suppress(BlockingIOError):
            data = os.read(self._stderr, 1 << 16)
            self._log = (self._log + data)[-MAX_LOG_BYTES:]
            return bool(data)
        return True

    def _explain_exit(self) -> ConnectionFailed:
        with suppress(subprocess.TimeoutExpired):
            cast("subprocess.Popen[bytes]", self._popen).wait(EXIT_SECONDS)
        self._read_log()
        log, address = self._log.decode(errors="replace"), self._login.address
        if self._logged_in.is_set():
            reason = f" ({last_message(log)})" if log.strip() else ""
            return ConnectionFailed(f"The connection to {address.server} was lost{reason}.", transient=True)
        if "subsystem request failed" in log or (self._popen and self._popen.returncode in (0, 1, 126, 127)):
            return _caused_by(
                SftpUnavailable(
                    f'The login succeeded, but {address.server} offers no SFTP to the user "{address.user}". '
                    "Check Subsystem and ForceCommand in sshd_config, and command= in authorized_keys."
                )
            )
        if "Permission denied (" in log and not self._login.private_key:
            return _caused_by(
                PasswordRejected(
                    f'The SSH server {address.server} rejected the password for the user "{address.user}". '
                    "Check the password, and that the server allows password logins."
                )
            )
        transient = not any(text in log for text in _PERMANENT_FAILURES)
        return _caused_by(explain_failure(self._login, log), transient=transient)

    def _run(self, seconds: int) -> None:
        try:
            with self._command(seconds) as (argv, environment):
                with self._lock:
                    if not self._closed.is_set():
                        self._spawn(argv, environment)
                self._started.set()
                if self._popen is not None:
                    self._logged_in.wait()
        except ConnectionFailed as error:
            self._failure = error
        except SshError as error:
            permanent = isinstance(error, HostKeyMismatch | InvalidSshSetting)
            transient = not permanent and str(error) not in (METADATA_MESSAGE, NOT_CONFIRMED)
            self._failure = _caused_by(error, transient=transient)
        except Exception as error:  # noqa: BLE001  # thread boundary; `wait_until_started` raises it
            self._failure = ConnectionFailed(f"ssh could not be started: {error}", transient=True)
        self._started.set()
        if self._popen is not None:
            self._closed.wait()
            with suppress(subprocess.TimeoutExpired):  # Give it time to log out.
                self._popen.wait(2 * EXIT_SECONDS)

    @contextmanager
    def _command(self, seconds: int) -> Iterator[tuple[list[str], dict[str, str]]]:
        """Yield ssh's arguments and environment. The secret is readable only during the block."""
        try:
            find_program("ssh")
        except SshError as error:
            raise ConnectionFailed(str(error)) from error
        secret = self._account.secret
        key = secret if is_private_key(secret) else ""
        self._login = SshLogin(parse_address(self._account.address), key, self._account.host_key)
        with ExitStack() as stack:
            argv = stack.enter_context(ssh_command(self._login, OPTIONS, ["sftp"], min(seconds, 15)))
            environment = dict(ENVIRONMENT)
            if not key:
                argv[1:1] = PASSWORD_OPTIONS  # The first value of an option wins.
                environment |= {
                    "PGBR_PASSWORD_FILE": stack.enter_context(secret_file(secret + "\n")),
                    "SSH_ASKPASS": str(ASKPASS),
                    "SSH_ASKPASS_REQUIRE": "force",
                    "DISPLAY": "none",  # Before version 8.4, ssh asks only if there is a display.
                }
            yield argv, environment

    def _spawn(self, argv: list[str], environment: dict[str, str]) -> None:
        # In its own session, so that it has no terminal to prompt on, and Ctrl-C lets jobs finish.
        popen = subprocess.Popen(
            [*die_with_parent_prefix("KILL"), *argv], env=environment, cwd="/", stdin=subprocess.PIPE,
            stdout=subprocess.PIPE, stderr=subprocess.PIPE, bufsize=0, start_new_session=True,
        )  # fmt: skip
        pipes = [cast("IO[bytes]", pipe).fileno() for pipe in (popen.stdin, popen.stdout, popen.stderr)]
        self._stdin, self._stdout, self._stderr = pipes
        self._popen = popen
        for pipe in pipes:
            os.set_blocking(pipe, False)
        if hasattr(fcntl, "F_SETPIPE_SZ"):
            for pipe in pipes[:2]:
                with suppress(OSError):
                    fcntl.fcntl(pipe, fcntl.F_SETPIPE_SZ, PIPE_BYTES)
