"""The settings with the fast password hasher of the test process. A real hash takes 0.3 s per login."""

from pgbr.settings import *  # noqa: F403

PASSWORD_HASHERS = ["django.contrib.auth.hashers.MD5PasswordHasher"]
