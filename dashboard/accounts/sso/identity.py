"""What the provider says about a person, and the errors that end a login."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any

Claims = Mapping[str, Any]
MAX_EMAIL_LENGTH = 254
MAX_NAME_LENGTH = 140  # Leaves room for a number in a username of 150 characters.


class SsoError(Exception):
    """A refused login. The message is shown to the visitor, so it contains no code, token or secret."""

    status = HTTPStatus.FORBIDDEN


class ProviderError(SsoError):
    """The provider is unreachable or does not follow the protocol."""

    # Some proxies replace the body of a 502.
    status = HTTPStatus.SERVICE_UNAVAILABLE


@dataclass(frozen=True)
class Identity:
    """A person at the configured provider. Only `subject` identifies them."""

    subject: str
    name: str
    verified_email: str  # Empty unless the provider has verified it.
    groups: frozenset[str]

    @property
    def label(self) -> str:
        return self.verified_email or self.name or "an account without a name"


def identity_from(sources: Sequence[Claims], groups_claim: str) -> Identity:
    """Combine the claims of the ID token and the UserInfo response. The first source with a value wins."""
    names = (_text(claims.get(key)) for key in ("preferred_username", "email", "name") for claims in sources)
    return Identity(
        subject=sources[0]["sub"],
        name=next(filter(None, names), "")[:MAX_NAME_LENGTH],
        verified_email=next(filter(None, map(_verified_email, sources)), ""),
        groups=next(filter(None, (_groups(claims, groups_claim) for claims in sources)), frozenset()),
    )


def _text(value: object) -> str:
    return value.strip() if isinstance(value, str) and value.isprintable() else ""


def _verified_email(claims: Claims) -> str:
    email, verified = _text(claims.get("email")), claims.get("email_verified")
    is_address = email.count("@") == 1 and len(email) <= MAX_EMAIL_LENGTH
    # Some providers send the boolean as a string.
    return email if is_address and (verified is True or verified == "true") else ""


def _groups(claims: Claims, name: str) -> frozenset[str]:
    """Return the groups in a claim, whose name may be a dotted path such as realm_access.roles."""
    value: Any = claims
    for key in [name] if name in claims else name.split("."):
        value = value.get(key) if isinstance(value, Mapping) else None
    return frozenset(
        each for each in (value if isinstance(value, list) else [value]) if isinstance(each, str)
    )
