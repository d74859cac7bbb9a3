"""Access control: which objects a user can see, and whether they may view, run or administer them.

Ownership decides what is visible (`visible_to`), and the role decides what is allowed. Superusers and users
without an assigned role are admins. A request with an API token acts as a user from `acting_as`, for whom the
same functions also apply the token's role and databases. A member of a team acts as a user from `acting_in`,
who owns what the team owns and has the member's role.
"""

from __future__ import annotations

from copy import copy
from enum import IntEnum
from typing import Any, NoReturn
from uuid import UUID

from django.contrib.auth.models import Group, User
from django.db import models
from django.db.models import Q

from jobs.errors import Forbidden, NotFound
from jobs.kinds import UNRESTRICTED
from jobs.models.api import ApiToken, TokenRole
from jobs.models.base import Queue
from jobs.models.team import ACCOUNT_PREFIX, Membership, Team


class Role(IntEnum):
    """A user's role. Each role includes the permissions of the lower ones."""

    VIEWER = 1
    OPERATOR = 2
    ADMIN = 3

    @property
    def group(self) -> str:
        return self.name.lower()

    @property
    def phrase(self) -> str:
        """Return the role's name for use in a sentence, such as "the Operator role"."""
        return f"the {self.group.capitalize()} role"


# Each description follows the word "can".
ROLE_DESCRIPTIONS = {
    Role.VIEWER: "view the user's own objects, but not change or download anything",
    Role.OPERATOR: "view, back up, restore, migrate, download, upload and cancel jobs",
    Role.ADMIN: "run all jobs, and add, change and delete databases, schedules, storages and backups",
}

# The role that a user needs to create a token with each role, and for the token to have its full effect.
OWNER_ROLE_NEEDED: dict[str, Role] = {
    TokenRole.VIEWER: Role.VIEWER,
    TokenRole.BACKUP: Role.OPERATOR,
    TokenRole.OPERATOR: Role.OPERATOR,
    TokenRole.ADMIN: Role.ADMIN,
}
# By model label: the columns that must all name one of a limited token's databases.
DATABASE_COLUMNS = {
    "jobs.Database": ("id",),
    "jobs.BackupJob": ("database_id",),
    "jobs.RestoreJob": ("database_id",),
    "jobs.MigrationJob": ("source_database_id", "target_database_id"),
    "schedules.Schedule": ("database_id",),
    "schedules.SkippedSlot": ("database_id",),
}
# By model label: the only rows that a token with the backup role can see.
BACKUP_ROLE_ROWS = {"jobs.Database": Q(), "jobs.BackupJob": Q(), "jobs.QueuedJob": Q(queue=Queue.BACKUP)}
# These models have jobs of PITR, which exposes a whole server. Owning one is not enough to see it.
JOB_MODELS = ("jobs.BackupJob", "jobs.QueuedJob", "jobs.RestoreJob")


def acting_as(token: ApiToken) -> User:
    """Return a read-only copy of the token's owner that carries the token's limits.

    The copy is a superuser only if the token limits nothing, so that every check of `is_superuser` is safe
    without knowing about tokens. `sees_all_users` tells what it may see. Raises `NotFound` or `Forbidden`
    for a team's token whose member has lost access.
    """
    owner = token.user if token.member is None else acting_in(token.member, token.user.team)
    user: Any = copy(owner)
    user._pgbr_owner = owner
    user.save_base = _refuse_to_save
    user.is_superuser = owner.is_superuser and token.role == TokenRole.ADMIN and token.database_ids is None
    user.is_staff = True  # Downloads and uploads require it.
    user._pgbr_token = token
    granted = Role.VIEWER if token.role == TokenRole.BACKUP else OWNER_ROLE_NEEDED[token.role]
    user._pgbr_role = min(role_of(owner), granted)
    return user  # type: ignore[no-any-return]


def acting_in(user: User, team: Team) -> User:
    """Return a read-only copy of the team's account that carries a member and their current role.

    The copy is never a superuser, so it sees only what the team owns. Raises `NotFound` for a non-member, and
    `Forbidden` for an inactive user or a token, whose limits would be lost.
    """
    if token_of(user) is not None:
        raise Forbidden("An API token cannot switch teams. Use a token that was created in the team.")
    person = person_of(user)
    if not person.is_active:
        raise Forbidden(f"The user {person.get_username()} is not active.")
    role = role_in(person, team)
    if role is None:
        raise NotFound(f"There is no team named {team.name!r}.")
    account: Any = copy(team.account)
    account.save_base = _refuse_to_save
    account.is_superuser, account.is_staff = False, True
    account._pgbr_person, account._pgbr_team, account._pgbr_role = person, team, role
    return account  # type: ignore[no-any-return]


def role_in(person: User, team: Team) -> Role | None:
    """Return a person's role in a team, or None for a non-member. Superusers are admins of every team."""
    if person.is_superuser:
        return Role.ADMIN
    role = Membership.objects.filter(team=team, member=person).values_list("role", flat=True).first()
    return None if role is None else Role[role.upper()]


def person_of(user: User) -> User:
    """Return the member who acts through a team's account. Any other user is returned unchanged."""
    return getattr(user, "_pgbr_person", user)


def team_of(user: object) -> Team | None:
    """Return the team that the user acts in, if any."""
    return getattr(user, "_pgbr_team", None)


def is_team_account(user: User) -> bool:
    return user.get_username().startswith(ACCOUNT_PREFIX)


def owner_label(account: User | str) -> str:
    """Return how lists and fields show an account or its username: "ada", or "team Shop"."""
    name = str(account)
    return f"team {name.removeprefix(ACCOUNT_PREFIX)}" if name.startswith(ACCOUNT_PREFIX) else name


def owner_phrase(account: User | str, *, capital: bool = False) -> str:
    """Return how a sentence names an account: "ada", or "the team Shop". A username is never capitalized."""
    name = str(account)
    return f"{'The' if capital else 'the'} {owner_label(name)}" if name.startswith(ACCOUNT_PREFIX) else name


def people() -> models.QuerySet[User]:
    """Return all users except the accounts of teams."""
    return User.objects.exclude(username__startswith=ACCOUNT_PREFIX)


def _refuse_to_save(*_: Any, **__: Any) -> NoReturn:
    raise TypeError("A user that carries a token's limits or a member's role cannot be saved.")


def _without_token(user: User) -> User:
    return getattr(user, "_pgbr_owner", user)


def token_of(user: object) -> ApiToken | None:
    """Return the API token that the user acts through, if any."""
    return getattr(user, "_pgbr_token", None)


def is_backup_only(user: User) -> bool:
    """Return whether the user acts through a token that can only start and watch backups."""
    token = token_of(user)
    return token is not None and token.role == TokenRole.BACKUP


def is_database_limited(user: User) -> bool:
    """Return whether the user acts through a token that is limited to some databases."""
    token = token_of(user)
    return token is not None and token.database_ids is not None


def sees_all_users(user: User) -> bool:
    """Return whether the user is a superuser or acts through a superuser's token, whatever its limits."""
    return _without_token(user).is_superuser


def role_of(user: User) -> Role:
    """Return the user's role. It is queried once and cached on the `user` object."""
    known: Role | None = getattr(user, "_pgbr_role", None)
    if known is None:
        known = Role.ADMIN if user.is_superuser else _role_from_groups(user)
        user._pgbr_role = known  # type: ignore[attr-defined]
    return known


def has_role(user: User, needed: Role) -> bool:
    return user.is_active and role_of(user) >= needed and not is_backup_only(user)


def may_back_up(user: User) -> bool:
    """Return whether the user may start backups, as an operator or through a token with the backup role."""
    return has_role(_without_token(user) if is_backup_only(user) else user, Role.OPERATOR)


def require_role(by: User, needed: Role) -> None:
    """Raise `Forbidden` unless the user is active and has at least the `needed` role.

    Every service that changes something calls this first.
    """
    if not by.is_active:
        raise Forbidden(f"The user {by.get_username()} is not active.")
    if not has_role(by, needed):
        raise Forbidden(refusal_message(by, needed))


def require_backup_role(by: User) -> None:
    """Raise `Forbidden` unless the user may start backups."""
    if not may_back_up(by):
        require_role(by, Role.OPERATOR)


def require_all_databases(by: User, action: str) -> None:
    """Raise `Forbidden` for a token that is limited to some databases. `action` follows the word "cannot"."""
    if is_database_limited(by):
        raise Forbidden(
            f"The token {str(token_of(by))!r} is limited to some databases, so it cannot {action}. "
            "Use a token without a database limit."
        )


def refusal_message(user: User, needed: Role | None) -> str:
    """Return why the user lacks a role and what to do. `needed` is None for a superuser's action."""
    token, owner = token_of(user), _without_token(user)
    required = "a pgbr superuser" if needed is None else needed.phrase
    if token is None or not (owner.is_superuser if needed is None else has_role(owner, needed)):
        if (team := team_of(owner)) is not None:
            if needed is None:
                return (
                    f"This action requires a pgbr superuser who is not working in a team such as {team.name}."
                )
            return (
                f"This action requires {required}, but {person_of(owner).get_username()} has "
                f"{role_of(owner).phrase} in the team {team.name}. An admin of the team can change the role."
            )
        if needed is None:
            return (
                f"This action requires a pgbr superuser, but {owner.get_username()} is not one. "
                "Ask a superuser."
            )
        return (
            f"This action requires {required}, but {owner.get_username()} has {role_of(owner).phrase}. "
            "A pgbr superuser can change the role."
        )
    if needed is None:
        return "This action requires a pgbr superuser's token with the admin role and no database limit."
    return (
        f"This action requires {required}, but the token {token.name!r} has the {token.role} role. "
        f"Use a token with the {needed.group} role."
    )


def set_role(user: User, role: Role) -> None:
    """Set a user's role, which is stored as membership of the group with that name."""
    names = [each.group for each in Role]
    group, _ = Group.objects.get_or_create(name=role.group)
    user.groups.remove(*user.groups.filter(name__in=names).exclude(pk=group.pk))
    user.groups.add(group)
    user._pgbr_role = Role.ADMIN if user.is_superuser else role  # type: ignore[attr-defined]


def _role_from_groups(user: User) -> Role:
    """Return the role given by the user's groups, or the lowest one if there are several."""
    names = [each.group for each in Role]
    found = user.groups.filter(name__in=names).values_list("name", flat=True)
    return min((Role[name.upper()] for name in found), default=Role.ADMIN)


def visible_to[Row: models.Model](user: User, rows: models.QuerySet[Row]) -> models.QuerySet[Row]:
    """Filter `rows` to those the user may access: their own, or all of them for a superuser.

    A token's limits narrow this further, and hide all rows of a model that has no rule here.
    """
    if not sees_all_users(user):
        rows = rows.filter(user_id=user.pk)
    token, label = token_of(user), rows.model._meta.label
    if not user.is_superuser and label in JOB_MODELS:
        rows = rows.filter(kind__in=UNRESTRICTED)
    if label == "jobs.ApiToken" and team_of(user) is not None and role_of(user) < Role.ADMIN:
        rows = rows.filter(member_id=person_of(user).pk)
    if is_backup_only(user):
        rows = rows.filter(BACKUP_ROLE_ROWS[label]) if label in BACKUP_ROLE_ROWS else rows.none()
    if token is None or token.database_ids is None:
        return rows
    if label == "jobs.QueuedJob":
        return rows.filter(_queued_for(token.database_ids))
    if label not in DATABASE_COLUMNS:
        return rows.none()
    return rows.filter(**{f"{column}__in": token.database_ids for column in DATABASE_COLUMNS[label]})


def _queued_for(database_ids: list[UUID]) -> Q:
    ids = [str(each) for each in database_ids]
    both_sides = Q(payload__source_database_id__in=ids, payload__target_database_id__in=ids)
    migration = Q(queue=Queue.MIGRATION)
    return (migration & both_sides) | (~migration & Q(payload__database_id__in=ids))


def visible_or_all[Row: models.Model](
    viewer: User | None, rows: models.QuerySet[Row]
) -> models.QuerySet[Row]:
    """Return the rows that `viewer` may see. None stands for pgbr itself, as in `doctor` and the metrics."""
    return rows if viewer is None else visible_to(viewer, rows)
