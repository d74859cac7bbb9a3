"""Password verifiers that make a SCRAM login cheap. Tests open some hundred thousand connections."""

from __future__ import annotations

import hashlib
import hmac
import os
from base64 import b64encode


def cheap_verifier(password: str) -> str:
    """Return a verifier of an ASCII password with one iteration instead of 4,096, for ALTER ROLE."""
    salt = os.urandom(16)
    salted = hashlib.pbkdf2_hmac("sha256", password.encode("ascii"), salt, 1)
    stored = hashlib.sha256(hmac.digest(salted, b"Client Key", "sha256")).digest()
    server = hmac.digest(salted, b"Server Key", "sha256")
    return "SCRAM-SHA-256$1:{}${}:{}".format(*(b64encode(part).decode() for part in (salt, stored, server)))
