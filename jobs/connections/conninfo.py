"""Connection settings of registered databases, and the saved facts about their servers."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any

from django.contrib.auth.models import User
from django.db.models.functions import Now

from jobs.access.secrets import decrypt, encrypt
from jobs.connections import metadata_database
from jobs.metadata.sql import sanitize_text
from jobs.models import Database
from pgbr.crypto.fernet import CannotDecrypt
from pgbr.invocation import command
from pgbr.postgres.client.connection.conninfo import Conninfo
from pgbr.postgres.client.connection.tls import without_private_keys
from pgbr.postgres.client.errors import InvalidConninfo
from pgbr.util.ssh.address import parse_address
from pgbr.util.ssh.client import SshLogin
from pgbr.util.ssh.errors import InvalidSshSetting
from pgbr.util.ssh.keys import authorized_keys_line

FAILURE_KEY = "failure"  # The key of the last connection error in `Database.facts`.
# The stored URL of a database with a tunnel begins with this. Versions without tunnels reject such a URL.
# Otherwise they would connect directly, perhaps to another server on their own localhost.
TUNNEL_MARKER = "ssh+"
NEEDS_SSH_SERVER = "An SSH key or host key needs an SSH server (USER@HOST[:PORT])."


@dataclass(frozen=True)
class CheckFailure:
    """The reason and time of the last failed connection check."""

    reason: str
    at: datetime | None


def conninfo_for(database: Database) -> Conninfo:
    """Return the connection settings of a registered database.

    Raise `pgbr.crypto.fernet.CannotDecrypt` if its secrets are unreadable. Raise
    `InvalidConninfo` if it has no URL, or if validation has become stricter since it was saved.
    """
    what = f"the database {database.name!r}"
    if not database.sealed_url:
        raise InvalidConninfo(
            f"The database {database.name!r} has no URL because it was imported from a storage. "
            f"Enter the URL on the database's page, or run `{command('database add')}`."
        )
    url, login = decrypt(database.sealed_url, f"The URL of {what}"), None
    if database.ssh:
        url = url.removeprefix(TUNNEL_MARKER)
        key = decrypt(database.sealed_ssh_key, f"The SSH key of {what}")
        with _as_invalid_conninfo():  # The key was validated when it was saved, which is slow.
            login = SshLogin(parse_address(database.ssh), key, database.ssh_host_key)
    return parse_connection(
        url,
        ssh=login or "",
        owner=database.user,
        sslmode=database.sslmode,
        ca_certificate=database.ca_certificate,
        client_certificate=database.client_certificate,
        client_key=decrypt(database.sealed_client_key, f"The client key of {what}"),
    )


def usable_conninfo(database: Database | None) -> Conninfo | None:
    """Return the result of `conninfo_for`, or None if there is no database or its settings are unusable."""
    try:
        return conninfo_for(database) if database else None
    except CannotDecrypt, InvalidConninfo:
        return None


def parse_connection(
    url: str,
    *,
    owner: User,
    sslmode: str = "",
    ca_certificate: str = "",
    client_certificate: str = "",
    client_key: str = "",
    ssh: str | SshLogin = "",
    ssh_key: str = "",
    ssh_host_key: str = "",
) -> Conninfo:
    """Validate a URL, TLS material and SSH settings, and return the connection settings.

    Only a superuser's connection may use the worker's files and sockets. Raise `InvalidConninfo`, whose
    message never contains the password. `ssh` is an address, or a login that was validated before.
    """
    login = ssh if isinstance(ssh, SshLogin) else parse_ssh(ssh, ssh_key, ssh_host_key)
    if url.strip() == metadata_database.PLACEHOLDER_URL:
        if login:
            raise InvalidConninfo("pgbr's metadata database cannot use an SSH tunnel.")
        return metadata_database.own_conninfo(trusted=owner.is_superuser)
    return Conninfo.parse(
        url,
        sslmode=sslmode,
        ca_pem=ca_certificate,
        cert_pem=client_certificate,
        key_pem=client_key,
        trusted=owner.is_superuser,
        ssh=login,
    )


def parse_ssh(ssh: str, ssh_key: str, ssh_host_key: str) -> SshLogin | None:
    """Validate the settings of a tunnel, or raise `InvalidConninfo`. Without `ssh` there is no tunnel."""
    if not ssh.strip():
        if ssh_key.strip() or ssh_host_key.strip():
            raise InvalidConninfo(NEEDS_SSH_SERVER)
        return None
    with _as_invalid_conninfo():
        return SshLogin.parse(ssh, ssh_key, ssh_host_key)


def tunnel_key_line(database: Database) -> str:
    """Return the line for the SSH server's authorized_keys, or "" if the database has no usable tunnel."""
    with suppress(CannotDecrypt, InvalidConninfo, InvalidSshSetting):
        if database.ssh and (found := conninfo_for(database)).ssh:
            return authorized_keys_line(found.ssh.private_key, found.forwards)
    return ""


def set_connection(database: Database, url: str, **tls: str) -> None:
    """Set the URL, TLS material and SSH settings on `database`, without saving it.

    Validate them with `parse_connection` first. As in libpq, the port defaults to
    5432. Certificates are stored unencrypted, so a private key among them is removed.

    Without any SSH argument the tunnel stays, because the same URL means another server without it. `ssh=""`
    removes it.
    """
    if tls.keys() & {"ssh", "ssh_key", "ssh_host_key"}:
        login = parse_ssh(tls.get("ssh", ""), tls.get("ssh_key", ""), tls.get("ssh_host_key", ""))
        database.ssh, database.ssh_host_key = (str(login.address), login.host_key) if login else ("", "")
        database.sealed_ssh_key = encrypt(login.private_key if login else "")
    database.sealed_url = encrypt_url(url, has_tunnel=bool(database.ssh))
    database.sslmode = tls.get("sslmode", "")
    database.ca_certificate = without_private_keys(tls.get("ca_certificate", ""))
    database.client_certificate = without_private_keys(tls.get("client_certificate", ""))
    database.sealed_client_key = encrypt(tls.get("client_key", "").strip())


def encrypt_url(url: str, *, has_tunnel: bool) -> str:
    """Return the value of `Database.sealed_url` for a URL."""
    return encrypt((TUNNEL_MARKER if has_tunnel else "") + url.strip())


def without_marker(stored_url: str) -> str:
    """Return a decrypted `Database.sealed_url` as the user entered it."""
    return stored_url.removeprefix(TUNNEL_MARKER)


@contextmanager
def _as_invalid_conninfo() -> Iterator[None]:
    try:
        yield
    except InvalidSshSetting as error:
        raise InvalidConninfo(str(error)) from error


def server_facts(database: Database) -> dict[str, Any]:
    """Return the details last recorded about a database's server, or {} if it was never checked."""
    facts = database.facts if isinstance(database.facts, dict) else {}
    return {name: value for name, value in facts.items() if name != FAILURE_KEY}


def last_check_failure(database: Database) -> CheckFailure | None:
    """Return the failure of the last connection check, or None if the check succeeded."""
    found = database.facts.get(FAILURE_KEY) if isinstance(database.facts, dict) else None
    if not isinstance(found, dict):
        return None
    try:
        at = datetime.fromisoformat(str(found.get("at")))
    except ValueError:
        at = None
    return CheckFailure(str(found.get("reason") or ""), at if at is not None and at.tzinfo else None)


def save_server_facts(database: Database, facts: Mapping[str, Any]) -> None:
    """Save newly inspected facts about a database's server, and clear its last connection error.

    `facts` (`ServerFacts` as JSON) are merged into the saved ones, which the web pages display.
    """
    known = {name: value for name, value in _saved_facts(database).items() if name != FAILURE_KEY}
    Database.objects.filter(id=database.id).update(facts=known | dict(facts), checked_at=Now())


def save_connection_error(database: Database, reason: str) -> None:
    """Save the reason why the server could not be inspected. The next success clears it."""
    failure = {"reason": sanitize_text(reason[:2000]), "at": datetime.now(UTC).isoformat()}
    Database.objects.filter(id=database.id).update(facts=_saved_facts(database) | {FAILURE_KEY: failure})


def _saved_facts(database: Database) -> dict[str, Any]:
    found = Database.objects.filter(id=database.id).values_list("facts", flat=True).first()
    return found if isinstance(found, dict) else {}
