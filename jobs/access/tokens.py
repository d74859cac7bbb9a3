"""Creating, checking and revoking API tokens. `jobs.access.roles` enforces their limits."""

from __future__ import annotations

import hashlib
import re
import secrets
from collections.abc import Iterable
from datetime import timedelta
from typing import Any
from uuid import UUID

from django.contrib.auth.models import User
from django.db import IntegrityError, transaction
from django.db.models import Q, QuerySet
from django.utils import timezone

from jobs.access.audit import record_action
from jobs.access.names import refuse_url_as_name
from jobs.access.roles import (
    OWNER_ROLE_NEEDED,
    Role,
    acting_as,
    acting_in,
    is_team_account,
    owner_phrase,
    person_of,
    require_role,
    role_in,
    role_of,
    token_of,
    visible_to,
)
from jobs.errors import Conflict, Forbidden, InvalidValue, NotFound, ServiceError
from jobs.models import ApiToken, Database
from jobs.models.api import TokenRole

PREFIX = "pgbr_"  # Lets people and secret scanners recognize a token.
SECRET_BYTES = 32  # Too many to guess, so a fast hash without a salt is enough.
SECRET_PATTERN = re.compile(rf"{PREFIX}[0-9a-f]{{{2 * SECRET_BYTES}}}")
MAX_NAME_LENGTH = 100
MAX_EXPIRES_DAYS = 3650
LAST_USE_INTERVAL = timedelta(minutes=1)
NOT_A_MEMBER = "The API token's creator is no longer an active member of its team. Create a new token."


class TokenRejected(ServiceError):
    """The token cannot be used."""


class UnknownToken(TokenRejected):
    """No such token exists, so it may be a guess."""


@transaction.atomic
def create(
    owner: User,
    name: str,
    *,
    role: str,
    databases: Iterable[Database] | None = None,
    expires_days: int | None = None,
    by: User,
) -> tuple[ApiToken, str]:
    """Create a token, and return it with its secret, which is not stored.

    `role` is a `TokenRole` value. If `databases` is None, the token covers all that the owner can see, now
    and later. A team's token is bound to the member who creates it.

    Raises `InvalidValue`, `Conflict` or `Forbidden`.
    """
    _require_person(by)
    if by.pk != owner.pk and not by.is_superuser:
        raise Forbidden("Only a superuser can create a token for another user.")
    member = None
    if is_team_account(owner):
        member = person_of(by if person_of(owner) is owner else owner)
        owner = acting_in(member, owner.team)
    require_role(owner, Role.VIEWER)
    name = name.strip()
    _validate(owner, name, role, expires_days)
    chosen = None
    database_ids = None
    if databases is not None:
        chosen = _validate_databases(owner, databases)
        database_ids = [database.pk for database in chosen]
    expires_at = None
    if expires_days is not None:
        expires_at = timezone.now() + timedelta(days=expires_days)
    secret = PREFIX + secrets.token_hex(SECRET_BYTES)
    try:
        with transaction.atomic():
            token = ApiToken.objects.create(
                user=owner,
                member=member,
                name=name,
                sha256=_digest(secret),
                role=str(role),
                database_ids=database_ids,
                expires_at=expires_at,
            )
    except IntegrityError as error:
        raise Conflict(f"A token named {name!r} already exists. Revoke it or choose another name.") from error
    detail: dict[str, Any] = {"role": token.role}
    if chosen is not None:
        detail["databases"] = [database.name for database in chosen]
    if expires_days is not None:
        detail["expires_days"] = expires_days
    record_action(by, "add", token, **detail)
    return token, secret


@transaction.atomic
def revoke(token: ApiToken, *, by: User) -> None:
    """Revoke a token permanently. Revoking it again does nothing. Raises `NotFound` or `Forbidden`."""
    _require_person(by)
    row = visible_to(by, ApiToken.objects.select_for_update().filter(pk=token.pk)).first()
    if row is None:
        raise NotFound(f"There is no token {token.pk}.")
    if row.revoked_at is None:
        row.revoked_at = timezone.now()
        row.save(update_fields=["revoked_at"])  # The signal ends the token's event streams.
        record_action(by, "revoke", row)
    token.revoked_at = row.revoked_at


def authenticate(secret: str) -> User:
    """Return the user that a request with this secret acts as, and note the use. Raises `TokenRejected`."""
    token = None
    if SECRET_PATTERN.fullmatch(secret):
        token = ApiToken.objects.select_related("user__team", "member").filter(sha256=_digest(secret)).first()
    if token is None:
        raise UnknownToken(f"The API token is not valid. Send the whole token, which starts with {PREFIX}.")
    if problem := _problem(token):
        raise TokenRejected(problem)
    now = timezone.now()
    if token.last_used_at is None or token.last_used_at <= now - LAST_USE_INTERVAL:
        stale = Q(last_used_at=None) | Q(last_used_at__lte=now - LAST_USE_INTERVAL)
        ApiToken.objects.filter(stale, pk=token.pk).update(last_used_at=now)
    try:
        return acting_as(token)
    except NotFound as error:  # The member was removed just now.
        raise TokenRejected(NOT_A_MEMBER) from error


def is_valid(token: ApiToken) -> bool:
    """Return whether a token that was accepted earlier would still be accepted. For long responses."""
    current = ApiToken.objects.select_related("user__team", "member").filter(pk=token.pk).first()
    return current is not None and not _problem(current)


def visible_tokens(user: User) -> QuerySet[ApiToken]:
    """Return the user's tokens that are not revoked, or those of all users for a superuser."""
    rows = ApiToken.objects.filter(revoked_at=None).select_related("user__team", "member")
    return visible_to(user, rows).order_by("user__username", "name")


def allowed_roles(owner: User) -> list[TokenRole]:
    """Return the roles that the user's new tokens can have, from lowest to highest."""
    return [role for role in TokenRole if OWNER_ROLE_NEEDED[role] <= role_of(owner)]


def describe(tokens: Iterable[ApiToken]) -> list[dict[str, Any]]:
    """Return tokens as dicts without secrets.

    `databases` is None if there is no limit. It omits databases that the owner can no longer see.
    """
    rows = list(tokens)
    ids = {each for token in rows for each in token.database_ids or ()}
    found = Database.objects.filter(pk__in=ids).values_list("pk", "name", "user_id")
    databases = {pk: (name, user_id) for pk, name, user_id in found}
    return [
        {
            "id": str(token.pk),
            "name": token.name,
            "user": token.user.get_username(),
            **({"member": token.member.get_username()} if token.member else {}),
            "role": token.role,
            "databases": _database_names(token, databases),
            "status": _status(token),
            "created_at": token.created_at,
            "last_used_at": token.last_used_at,
            "expires_at": token.expires_at,
        }
        for token in rows
    ]


def _database_names(token: ApiToken, databases: dict[UUID, tuple[str, int]]) -> list[str] | None:
    if token.database_ids is None:
        return None
    existing = (databases[each] for each in token.database_ids if each in databases)
    return sorted(name for name, user_id in existing if token.user.is_superuser or user_id == token.user_id)


def _status(token: ApiToken) -> str:
    if token.revoked_at is not None:
        return "revoked"
    if token.expires_at is not None and token.expires_at <= timezone.now():
        return "expired"
    member = token.member
    if member is not None and not (member.is_active and role_in(member, token.user.team)):
        return "suspended"
    return "active" if token.user.is_active else "suspended"


def _problem(token: ApiToken) -> str:
    status = _status(token)
    if status == "suspended" and token.member is not None:
        return NOT_A_MEMBER
    return {
        "active": "",
        "revoked": "The API token was revoked. Create a new one.",
        "expired": "The API token has expired. Create a new one.",
        "suspended": "The API token's owner is not active. A superuser can activate the user.",
    }[status]


def _require_person(by: User) -> None:
    """Refuse a token, which could otherwise outlive its own revocation or expiry through a new one."""
    if token_of(by) is not None:
        raise Forbidden("An API token cannot create or revoke tokens. Use the dashboard or a command.")
    require_role(by, Role.VIEWER)


def _validate(owner: User, name: str, role: str, expires_days: int | None) -> None:
    if not name or len(name) > MAX_NAME_LENGTH or not name.isprintable():
        raise InvalidValue("name", f"A token needs a name of 1 to {MAX_NAME_LENGTH} printable characters.")
    refuse_url_as_name(name)
    if role not in TokenRole.values:
        raise InvalidValue("role", f"The role must be one of {', '.join(TokenRole.values)}.")
    if role not in (allowed := allowed_roles(owner)):
        raise InvalidValue(
            "role",
            f"A token cannot exceed its owner's role, and {person_of(owner).get_username()} has "
            f"{role_of(owner).phrase}. Choose one of: {', '.join(allowed)}.",
        )
    if expires_days is not None and not 1 <= expires_days <= MAX_EXPIRES_DAYS:
        raise InvalidValue("expires_days", f"The expiry must be between 1 and {MAX_EXPIRES_DAYS} days.")


def _validate_databases(owner: User, databases: Iterable[Database]) -> list[Database]:
    ids = {database.pk for database in databases}
    found = list(visible_to(owner, Database.objects.filter(pk__in=ids).only("name")))
    if not ids or len(found) != len(ids):
        raise InvalidValue("databases", f"Choose one or more databases that {owner_phrase(owner)} can see.")
    return found


def _digest(secret: str) -> str:
    return hashlib.sha256(secret.encode()).hexdigest()
