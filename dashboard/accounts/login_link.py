"""One-time links that let a user set a password and log in.

A link is valid for three days. It carries a Django password reset token, so its lifetime is the setting
PASSWORD_RESET_TIMEOUT (in seconds, in `pgbr.settings`). It stops working earlier if the user logs in or the
password changes, which is why it works only once. A new link also ends it. It does not replace the second
factor: without a code it changes nothing.
"""

from __future__ import annotations

import secrets
from datetime import timedelta
from urllib.parse import urljoin

from django.conf import settings
from django.contrib.auth.models import User
from django.contrib.auth.tokens import PasswordResetTokenGenerator
from django.contrib.sessions.backends.db import SessionStore
from django.contrib.sessions.models import Session
from django.urls import reverse
from django.utils import timezone
from django.utils.encoding import force_bytes
from django.utils.http import urlsafe_base64_encode

from pgbr.util.text import format_duration


class LinkTokenGenerator(PasswordResetTokenGenerator):
    """A generator of tokens that also depend on a random value, which each new link of the user replaces.

    The value is in the session table, so that it expires with the link. No cookie can name its key.
    """

    def renew(self, user: User) -> str:
        """Return a new token, and invalidate the user's earlier ones."""
        data = SessionStore().encode({"nonce": secrets.token_hex()})
        expires = timezone.now() + timedelta(seconds=settings.PASSWORD_RESET_TIMEOUT)
        row = {"session_data": data, "expire_date": expires}
        Session.objects.update_or_create(pk=f"link-{user.pk}", defaults=row)
        return self.make_token(user)

    def _make_hash_value(self, user: User, timestamp: int) -> str:
        row = Session.objects.filter(pk=f"link-{user.pk}").first()
        return super()._make_hash_value(user, timestamp) + (row.session_data if row else "")


link_tokens = LinkTokenGenerator()


def create_login_link(user: User) -> str:
    """Return the absolute URL of a new one-time login link for the user, which ends the older ones."""
    uid = urlsafe_base64_encode(force_bytes(user.pk))
    token = link_tokens.renew(user)
    return urljoin(settings.BASE_URL, reverse("login-link", args=[uid, token]))


def format_link_lifetime() -> str:
    """Return how long a one-time login link is valid, as text such as "3 days"."""
    days, rest = divmod(settings.PASSWORD_RESET_TIMEOUT, 86400)
    return f"{days} days" if days > 1 and not rest else format_duration(settings.PASSWORD_RESET_TIMEOUT)
