"""The login form."""

from __future__ import annotations

from django.contrib.admin.forms import AdminAuthenticationForm

WRONG = "Username and password do not belong together. Upper and lower case count in both."


class LoginForm(AdminAuthenticationForm):
    """Django's admin login form without the mention of staff accounts, since all accounts are staff."""

    error_messages = {
        **AdminAuthenticationForm.error_messages,
        "invalid_login": WRONG,
    }
