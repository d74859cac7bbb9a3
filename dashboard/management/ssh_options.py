"""Helpers for commands with SSH options: confirming a host key, and showing the public key."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from dashboard.management.base import PgbrCommand, Refused
from jobs.connections.conninfo import tunnel_key_line
from jobs.models import Database
from pgbr.invocation import command
from pgbr.postgres.client.errors import TunnelNotAuthorized
from pgbr.util.ssh.address import parse_address
from pgbr.util.ssh.errors import SshError
from pgbr.util.ssh.host_keys import FINGERPRINT_HINT, scan_host_keys

SSH_HELP = "connect through an SSH tunnel to this server"
KEY_FILE_HELP = "file that contains a private SSH key without a passphrase"
GENERATE_HELP = "generate an SSH key, print its line for authorized_keys and skip the connection test"
HOST_KEY_HELP = "the SSH server's fingerprint (default: show it and ask)"


def confirm_host_key(caller: PgbrCommand, address: str) -> str:
    """Return the server's fingerprint once the user has confirmed it on a terminal. Raise `Refused`."""
    try:
        preferred, *others = scan_host_keys(parse_address(address))
    except SshError as error:
        raise Refused(f"--ssh: {error}") from None
    # Only the key that will be trusted may be compared, because an impostor can repeat the others.
    for key in others:
        caller.print_notice(f"The server also has {key.fingerprint} ({key.kind}), which pgbr will not use.")
    found = f"The server's host key is {preferred.fingerprint} ({preferred.kind}). {FINGERPRINT_HINT}"
    if not sys.stdin.isatty():
        raise Refused(f"{found} If it matches, pass --ssh-host-key {preferred.fingerprint}")
    caller.stderr.write(f"{found} Type yes if it matches: ", ending="")
    caller.stderr.flush()
    if sys.stdin.readline().strip().lower() != "yes":
        raise Refused("The host key was not confirmed. Nothing was changed.")
    return preferred.fingerprint


def print_generated_key(caller: PgbrCommand, address: str, key_line: str) -> None:
    test = command("doctor")
    caller.print_line(f"Add this line to ~/.ssh/authorized_keys of {address}, then test it with `{test}`:")
    caller.print_line(key_line)


@contextmanager
def suggest_key_line(caller: PgbrCommand, database: Database) -> Iterator[None]:
    """Print the line for authorized_keys if a connection test in the block fails for lack of it."""
    try:
        yield
    except TunnelNotAuthorized:
        caller.print_notice(f"This connection needs the following line in authorized_keys of {database.ssh}:")
        caller.print_notice(tunnel_key_line(database))
        raise
