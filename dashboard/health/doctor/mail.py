"""The `doctor` check of the email settings."""

from __future__ import annotations

from collections.abc import Iterator

from django.conf import settings

from dashboard.health.doctor.finding import warning
from jobs.runtime.finding import Finding

SUBJECT = "email"


def check_email() -> Iterator[Finding]:
    server = settings.SMTP_SERVER
    if server.is_insecure and server.has_password:
        yield warning(
            SUBJECT,
            f"EMAIL_URL uses smtp+insecure:// with a password. The certificate of {server.host} is "
            "not verified, and the password is sent in clear text if the server offers no STARTTLS.",
            f"Change the scheme to smtp+tls:// and give the port as :{server.port}. For a private "
            "CA, also set SSL_CERT_FILE. Then send a test message.",
        )
