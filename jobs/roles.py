"""Access control: which objects a user can see, and whether they may view, run or administer them.

Ownership decides what is visible (`visible_to`), and the role decides what is allowed. Superusers and users
without an assigned role are admins.
"""

from __future__ import annotations

from enum import IntEnum
from typing import TypeVar

from django.contrib.auth.models import Group, User
from django.db import models

from jobs.errors import Forbidden

Row = TypeVar("Row", bound=models.Model)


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


def role_of(user: User) -> Role:
    """Return the user's role. It is queried once and cached on the `user` object."""
    known: Role | None = getattr(user, "_pgbr_role", None)
    if known is None:
        known = Role.ADMIN if user.is_superuser else _role_from_groups(user)
        user._pgbr_role = known  # type: ignore[attr-defined]
    return known


def has_role(user: User, needed: Role) -> bool:
    return user.is_active and role_of(user) >= needed


def require_role(by: User, needed: Role) -> None:
    """Raise `Forbidden` unless the user is active and has at least the `needed` role.

    Every service that changes something calls this first.
    """
    if not by.is_active:
        raise Forbidden(f"The user {by.get_username()} is not active.")
    if role_of(by) < needed:
        raise Forbidden(
            f"This action requires {needed.phrase}, but {by.get_username()} has {role_of(by).phrase}. "
            "A superuser can change the role."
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


def visible_to(user: User, rows: models.QuerySet[Row]) -> models.QuerySet[Row]:
    """Filter `rows` to those the user may access: their own, or all of them for a superuser."""
    return rows if user.is_superuser else rows.filter(user_id=user.pk)
