"""SSH errors. Their messages are suitable for users and never contain a private key."""

from __future__ import annotations


class SshError(Exception):
    """The base class of SSH errors."""


class InvalidSshSetting(SshError):
    """An address, private key or host key is malformed."""


class SshFailed(SshError):
    """The client is missing, or the server is unreachable or rejected the login."""


class SshUnreachable(SshFailed):
    """The server did not answer, or closed the connection before the login."""


class KeyRejected(SshFailed):
    """The server does not accept the user's key."""


class PasswordRejected(SshFailed):
    """The server does not accept the user's password."""


class SftpUnavailable(SshFailed):
    """The login succeeded, but the server does not offer SFTP to the user."""


class HostKeyMismatch(SshFailed):
    """The server does not have the confirmed host key. No user name or credential was sent to it."""
