"""The command line of the OpenSSH client, and explanations of its failures.

The client reads no configuration, key or agent of the account that runs pgbr.
"""

from __future__ import annotations

import ctypes
import os
import re
import tempfile
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from types import MappingProxyType

from pgbr.util.ssh.address import SshAddress, parse_address, reject_metadata_host
from pgbr.util.ssh.errors import InvalidSshSetting, KeyRejected, SshFailed, SshUnreachable
from pgbr.util.ssh.host_keys import (
    CONNECT_SECONDS,
    FINGERPRINT,
    FINGERPRINT_HINT,
    find_host_key,
    find_program,
    host_key_mismatch,
    normalize_host_key,
)
from pgbr.util.ssh.keys import normalize_private_key

MFD_CLOEXEC = 1
ENVIRONMENT = MappingProxyType({"PATH": os.defpath, "LC_ALL": "C", "SHELL": "/bin/sh"})
HOST_ALIAS = "pgbr"
OPTIONS = (
    "BatchMode=yes", "IdentitiesOnly=yes", "IdentityAgent=none", "PreferredAuthentications=publickey",
    "StrictHostKeyChecking=yes", "GlobalKnownHostsFile=/dev/null", f"HostKeyAlias={HOST_ALIAS}",
    "CheckHostIP=no", "UpdateHostKeys=no", "ServerAliveInterval=15", "ServerAliveCountMax=4",
)  # fmt: skip
MAX_REASON_CHARS = 300
NOT_CONFIRMED = f"The SSH server's host key is not confirmed yet. {FINGERPRINT_HINT}"


@dataclass(frozen=True)
class SshLogin:
    """An account, its private key and the fingerprint of its server's host key."""

    address: SshAddress
    private_key: str = field(repr=False)
    host_key: str

    @classmethod
    def parse(cls, address: str, private_key: str, host_key: str) -> SshLogin:
        """Validate and normalize the three settings without connecting, or raise `InvalidSshSetting`."""
        parsed, key = parse_address(address), normalize_private_key(private_key)
        if not host_key.strip():
            raise InvalidSshSetting(NOT_CONFIRMED)
        return cls(parsed, key, normalize_host_key(host_key))


@contextmanager
def ssh_command(
    login: SshLogin, options: Sequence[str] = (), command: Sequence[str] = (), seconds: int = CONNECT_SECONDS
) -> Iterator[list[str]]:
    """Yield the arguments of an ssh process, to be run with `ENVIRONMENT`. Raise `SshFailed`.

    `options` go before the host and `command` after it. The key is readable only during the block, so leave
    it as soon as ssh has logged in.
    """
    program, address = find_program("ssh"), login.address
    if not login.host_key:
        raise SshFailed(NOT_CONFIRMED)
    reject_metadata_host(address)
    host_key = find_host_key(address, login.host_key, seconds)
    with (
        secret_file(login.private_key) as key_path,
        secret_file(f"{HOST_ALIAS} {host_key.kind} {host_key.data}\n") as known_hosts,
    ):
        settings = (*OPTIONS, f'UserKnownHostsFile="{known_hosts}"', f"ConnectTimeout={seconds}")
        yield [
            program, "-F", "/dev/null", "-i", key_path, *(part for one in settings for part in ("-o", one)),
            *options, "-p", str(address.port), "-l", address.user, "--", address.host, *command,
        ]  # fmt: skip


def explain_failure(login: SshLogin, log: str) -> SshFailed:
    """Return the error for an ssh process that exited before logging in, given its stderr."""
    address = login.address
    if "Host key verification failed" in log:
        offered = FINGERPRINT.search(log)
        return host_key_mismatch(address, login.host_key, offered[0] if offered else "")
    if "Permission denied (" in log:
        return KeyRejected(
            f'The SSH server {address.server} rejected the key for the user "{address.user}". Add the public '
            "key to that user's ~/.ssh/authorized_keys."
        )
    if "No user exists for uid" in log:
        return SshFailed(
            f"The OpenSSH client needs an entry in /etc/passwd for user id {os.getuid()}, which runs pgbr."
        )
    reason = last_message(log) or "ssh exited without a message"
    if re.search(r"connect to host|Could not resolve|timed out", reason):
        return SshUnreachable(
            f"The SSH server {address.server} is unreachable: {reason.rpartition(': ')[2]}. Check its "
            "address and firewall."
        )
    kind = SshUnreachable if re.search("Connection (?:closed|reset) by", reason) else SshFailed
    return kind(f"The login to the SSH server {address.server} failed: {reason}.")


def last_message(log: str) -> str:
    """Return the last line of ssh's stderr, shortened and printable, because the server can write there."""
    line = log.strip().rpartition("\n")[2].strip()[:MAX_REASON_CHARS]
    return "".join(filter(str.isprintable, line)).rstrip(".")


@contextmanager
def secret_file(text: str) -> Iterator[str]:
    """Yield a path from which a child process can read `text` during the block.

    On Linux the file is in memory and has no name, so not even SIGKILL leaves it behind. ssh closes the
    descriptors that it inherits, so the path leads through this process's entry in /proc.
    """
    if descriptors := _own_descriptors():
        with os.fdopen(_create_memory_file(), "w") as memory:
            os.fchmod(memory.fileno(), 0o600)
            memory.write(text)
            memory.flush()
            yield f"{descriptors}/{memory.fileno()}"
    else:
        with tempfile.NamedTemporaryFile("w", prefix="pgbr-ssh-") as file:
            file.write(text)
            file.flush()
            yield file.name


def _create_memory_file() -> int:
    """Return its descriptor. Portable builds of Python, such as conda-forge's, lack `os.memfd_create`."""
    descriptor: int = ctypes.CDLL(None, use_errno=True).memfd_create(b"pgbr-ssh", MFD_CLOEXEC)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))
    return descriptor


def _own_descriptors() -> Path | None:
    """Return this process's /proc/PID/fd if its children can read it, which a change of user prevents."""
    with suppress(OSError):
        directory = Path("/proc/self/fd").resolve()
        if directory.stat().st_uid == os.geteuid():
            return directory
    return None
