"""Delivery of an email to the SMTP server in EMAIL_URL."""

from __future__ import annotations

import smtplib
import socket
import ssl
from base64 import b64encode
from contextlib import closing, suppress

from django.conf import settings
from django.core.mail import EmailMessage
from django.core.mail.backends.smtp import EmailBackend
from django.core.mail.utils import DNS_NAME

from pgbr.env import SmtpServer
from pgbr.util.http import Deadline, RequestFailed, RequestTimeout

# Shorter than the outbox's lease, and than the gap allowed between problem checks, which share the thread.
SESSION_SECONDS = 120.0
REPLY_SECONDS = 30
AUTH_ACCEPTED, AUTH_CONTINUE = 235, 334
INSECURE_ADVICE = (
    "Enable STARTTLS on the server, and set SSL_CERT_FILE if a private CA signed its certificate. To send "
    "the password without that protection, start EMAIL_URL with smtp+insecure://."
)


def send_email(mail: EmailMessage) -> None:
    """Send an email. Raise `RequestFailed` with the server's error, or `RequestTimeout`."""
    server = settings.SMTP_SERVER
    host = server.host
    with Deadline(SESSION_SECONDS) as deadline:
        try:
            with closing(_Session(server, deadline)) as session:
                session.secure()
                session.authenticate()
                backend = EmailBackend(alias="pgbr", host=host)
                backend.connection = session
                backend.send_messages([mail])
                with suppress(OSError):  # The server has already accepted the message.
                    session.quit()
        except (OSError, ValueError) as error:  # smtplib's exceptions are subclasses of OSError.
            # smtplib reports a timeout as a lost connection.
            if deadline.expired or any(isinstance(one, TimeoutError) for one in (error, error.__context__)):
                seconds = SESSION_SECONDS if deadline.expired else REPLY_SECONDS
                raise RequestTimeout(f"{host} did not respond within {seconds:.0f} s.") from error
            raise RequestFailed(f"{host} did not accept the email: {_error_text(error)}") from error


class _Session(smtplib.SMTP):
    """A connection to the configured server, which is shut down at `deadline`."""

    def __init__(self, server: SmtpServer, deadline: Deadline) -> None:
        self._server = server
        self._deadline = deadline
        super().__init__(server.host, server.port, str(DNS_NAME), REPLY_SECONDS)

    def _get_socket(self, host: str, port: int, timeout: float) -> socket.socket:
        sock = socket.create_connection((host, port), timeout)
        self._deadline.watch(sock)
        sock.settimeout(timeout)
        if self._server.use_ssl:
            return ssl.create_default_context().wrap_socket(sock, server_hostname=host)
        return sock

    def secure(self) -> None:
        """Use STARTTLS if the scheme or a password requires it. With smtp+insecure://, it is optional."""
        self.ehlo_or_helo_if_needed()
        if self._server.use_starttls:
            self.starttls(context=ssl.create_default_context())
        elif self._server.use_ssl or not self._server.has_password:
            return
        elif not self._server.is_insecure:
            self._protect_password(ssl.create_default_context(), INSECURE_ADVICE)
        elif self.has_extn("starttls"):
            self._protect_password(_opportunistic_context(), "Repair or disable STARTTLS on the server.")

    def _protect_password(self, context: ssl.SSLContext, advice: str) -> None:
        try:
            self.starttls(context=context)
        except OSError as error:
            reason = _error_text(error).rstrip(".")
            raise OSError(f"STARTTLS failed, so the password was not sent ({reason}). {advice}") from error

    def authenticate(self) -> None:
        if not self._server.has_password:
            return
        user = self._server.user
        password = self._server.password
        if (user + password).isascii():
            self.login(user, password)
            return
        # smtplib encodes credentials as ASCII, although RFC 4616 specifies UTF-8.
        self.ehlo_or_helo_if_needed()
        responses = {"PLAIN": [f"\0{user}\0{password}"], "LOGIN": [user, password]}
        code, reply = 0, b"A non-ASCII user name or password needs AUTH PLAIN or AUTH LOGIN."
        for mechanism in responses:
            if mechanism in self.esmtp_features.get("auth", "").split():
                code, reply = self.docmd("AUTH", mechanism)
                for response in responses[mechanism]:
                    if code == AUTH_CONTINUE:
                        code, reply = self.docmd(b64encode(response.encode()).decode())
                if code == AUTH_ACCEPTED:
                    return
        raise smtplib.SMTPAuthenticationError(code, reply)


def _opportunistic_context() -> ssl.SSLContext:
    """Accept any certificate and old protocol versions, because the scheme accepts even clear text."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    context.minimum_version = ssl.TLSVersion.MINIMUM_SUPPORTED
    context.set_ciphers("DEFAULT:@SECLEVEL=0")
    return context


def _error_text(error: Exception) -> str:
    response = getattr(error, "smtp_error", None)
    if isinstance(error, smtplib.SMTPRecipientsRefused):
        response = next(iter(error.recipients.values()), (0, b""))[1]
    return response.decode(errors="replace") if isinstance(response, bytes) else str(response or error)
