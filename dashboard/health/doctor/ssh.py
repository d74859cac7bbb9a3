"""Advice for SFTP storages and SSH tunnels that fail a doctor check."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from contextlib import suppress

from jobs.access.roles import team_of
from jobs.access.secrets import decrypt
from jobs.connections.conninfo import tunnel_key_line
from jobs.models import Database, Storage
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.errors import TunnelNotAuthorized
from pgbr.postgres.client.server_errors import exception_chain
from pgbr.storage.sftp.session import Rejected
from pgbr.util.ssh.errors import (
    HostKeyMismatch,
    InvalidSshSetting,
    KeyRejected,
    PasswordRejected,
    SftpUnavailable,
    SshUnreachable,
)
from pgbr.util.ssh.keys import authorized_keys_line

# Returns the fix for an error, or with None for a storage that opens but fails its test. It avoids the
# metadata database and can run in any thread.
Advice = Callable[[Exception | None], str]
# The fix for each class of error. The first that matches an error or one of its causes applies.
Fixes = dict[type[Exception], str]


def sftp_advice(row: Storage) -> Advice:
    edit, key_line = _edit_command("storage edit", row), ""
    with suppress(CannotDecrypt, InvalidSshSetting):  # The secret can be a password.
        key_line = authorized_keys_line(decrypt(row.sealed_secret, ""))
    user, _, server = row.ssh.rpartition("@")
    directory = row.folder or "its home directory"
    permissions = (
        f'On {server}, the user "{user}" must be able to create, rename and delete files in {directory}.'
    )
    fixes = _login_fixes(row.ssh, key_line, edit) | {
        PasswordRejected: f"Enter the password again with `{edit} --ssh-password-file -`.",
        SftpUnavailable: "Add `Subsystem sftp internal-sftp` to sshd_config and reload sshd. If this "
        "account has a ForceCommand, it must be internal-sftp.",
        Rejected: permissions,
    }
    advice = _choose(fixes, "Backups to this storage fail until you fix this.")
    return lambda error: advice(error) if error else permissions


def lost_sftp_secret_advice(row: Storage) -> str:
    edit = _edit_command("storage edit", row)
    return f"Replace it: run `{edit}` with --generate-ssh-key, --ssh-key-file or --ssh-password-file."


def tunnel_advice(row: Database, otherwise: str) -> Advice:
    """Return the advice for a database. `otherwise` applies to errors that are not about a tunnel."""
    if not row.ssh:
        return _choose({}, otherwise)
    key_line = tunnel_key_line(row)
    fixes = _login_fixes(row.ssh, key_line, _edit_command("database edit", row)) | {
        TunnelNotAuthorized: "Set `AllowTcpForwarding yes` in sshd_config. In "
        f"~/.ssh/authorized_keys of {row.ssh}, give this key the following line, and keep the permitopen "
        f"options that other databases need: {key_line}"
    }
    return _choose(fixes, otherwise)


def _login_fixes(address: str, key_line: str, edit: str) -> Fixes:
    server = address.rpartition("@")[2]
    return {
        KeyRejected: f"Add this line to ~/.ssh/authorized_keys of {address}: {key_line}",
        HostKeyMismatch: "Find out why the host key changed. If it was replaced on purpose, compare "
        f"and confirm the new one with `{edit} --unset ssh-host-key`.",
        SshUnreachable: f"Check that sshd is running on {server}, and that no firewall blocks "
        "connections to it from this host.",
    }


def _choose(fixes: Fixes, otherwise: str) -> Advice:
    def advice(error: Exception | None) -> str:
        for kind, fix in fixes.items():
            if any(isinstance(cause, kind) for cause in exception_chain(error)):
                return fix
        return otherwise

    return advice


def _edit_command(name: str, row: Storage | Database) -> str:
    """Return the command that edits this object. Another owner can have one with the same name."""
    words = [row.name]
    if row.user is not None:
        team = team_of(row.user)
        words += ["--team", team.name] if team else ["--user", row.user.get_username()]
    return command(f"{name} {shlex.join(words)}")
