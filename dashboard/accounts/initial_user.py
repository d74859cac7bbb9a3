"""The first account of a new instance."""

from __future__ import annotations

from django.contrib.auth.models import User

INITIAL_USERNAME = "admin"


def create_initial_superuser() -> User:
    """Create the initial superuser without a password, so that only a one-time link can log in."""
    return User.objects.create_superuser(INITIAL_USERNAME, password=None)
