"""Advice for SFTP storages and SSH tunnels that fail a doctor check."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from contextlib import suppress

from jobs.access.roles import team_of
from jobs.access.secrets import decrypt
from jobs.databases.conninfo import tunnel_key_line
from jobs.models import Database, Storage
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.util.ssh.errors import InvalidSshSetting
from pgbr.util.ssh.keys import authorized_keys_line

# Returns the fix for an error message. It avoids the metadata database and can run in any thread.
Advice = Callable[[str], str]


def sftp_advice(row: Storage) -> Advice:
    edit, key_line = _edit_command("storage edit", row), ""
    with suppress(CannotDecrypt, InvalidSshSetting):  # The secret can be a password.
        key_line = authorized_keys_line(decrypt(row.sealed_secret, ""))
    user, _, server = row.ssh.rpartition("@")
    fixes = _login_fixes(row.ssh, key_line, edit) | {
        "rejected the password": f"Enter the password again with `{edit} --ssh-password-file -`.",
        "offers no SFTP": "Add `Subsystem sftp internal-sftp` to sshd_config and reload sshd. If this "
        "account has a ForceCommand, it must be internal-sftp.",
        "the server answered": f'On {server}, the user "{user}" must be able to create, rename and delete '
        f"files in {row.folder or 'its home directory'}.",
    }
    return _choose(fixes, "Backups to this storage fail until you fix this.")


def lost_sftp_secret_advice(row: Storage) -> str:
    edit = _edit_command("storage edit", row)
    return f"Replace it: run `{edit}` with --generate-ssh-key, --ssh-key-file or --ssh-password-file."


def tunnel_advice(row: Database, otherwise: str) -> Advice:
    """Return the advice for a database. `otherwise` applies to errors that are not about a tunnel."""
    if not row.ssh:
        return _choose({}, otherwise)
    key_line = tunnel_key_line(row)
    fixes = _login_fixes(row.ssh, key_line, _edit_command("database edit", row)) | {
        "does not allow a tunnel to": "Set `AllowTcpForwarding yes` in sshd_config. In "
        f"~/.ssh/authorized_keys of {row.ssh}, give this key the following line, and keep the permitopen "
        f"options that other databases need: {key_line}"
    }
    return _choose(fixes, otherwise)


def _login_fixes(address: str, key_line: str, edit: str) -> dict[str, str]:
    server = address.rpartition("@")[2]
    return {
        "rejected the key": f"Add this line to ~/.ssh/authorized_keys of {address}: {key_line}",
        "so pgbr did not log in": "Find out why the host key changed. If it was replaced on purpose, compare "
        f"and confirm the new one with `{edit} --unset ssh-host-key`.",
        f"{server} is unreachable": f"Check that sshd is running on {server}, and that no firewall blocks "
        "connections to it from this host.",
    }


def _choose(fixes: dict[str, str], otherwise: str) -> Advice:
    return lambda error: next((fix for words, fix in fixes.items() if words in error), otherwise)


def _edit_command(name: str, row: Storage | Database) -> str:
    """Return the command that edits this object. Another owner can have one with the same name."""
    words = [row.name]
    if row.user is not None:
        team = team_of(row.user)
        words += ["--team", team.name] if team else ["--user", row.user.get_username()]
    return command(f"{name} {shlex.join(words)}")
