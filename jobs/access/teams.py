"""Teams and their members.

A team's objects belong to an account that cannot log in. A member works on them as the user that `acting_in`
returns, so ownership is still one id. Superusers create and delete teams, and are admins of all of them.
"""

from __future__ import annotations

from typing import Any

from django.conf import settings
from django.contrib.auth.models import User
from django.db import IntegrityError, transaction
from django.db.models import ProtectedError, QuerySet
from django.db.models.functions import Now

from jobs.access.audit import describe_changes, record_event
from jobs.access.names import refuse_url_as_name
from jobs.access.roles import (
    Role,
    acting_in,
    is_team_account,
    people,
    person_of,
    require_all_databases,
    require_role,
    role_in,
    team_of,
    token_of,
)
from jobs.errors import Conflict, Forbidden, InvalidValue, NotFound, ServiceError
from jobs.models import ApiToken
from jobs.models.team import ACCOUNT_PREFIX, MemberRole, Membership, Team
from pgbr.invocation import command

__all__ = [
    "acting_in", "acting_user", "available_name", "create", "delete", "find", "find_person",
    "is_team_account", "may_manage", "members", "people", "person_of", "remove_member", "rename",
    "require_admin", "role_in", "set_member", "team_of", "teams_needing", "visible_teams",
]  # fmt: skip

MAX_NAME_LENGTH = 100
NAME_TAKEN = "A team named {!r} already exists. Choose another name."


def visible_teams(user: User) -> QuerySet[Team]:
    """Return the teams of the person behind `user`, or all for a superuser. A team's token sees only it."""
    rows, person = Team.objects.select_related("account"), person_of(user)
    if token_of(user) is not None and is_team_account(user):
        return rows.filter(account_id=user.pk)
    return rows if person.is_superuser else rows.filter(memberships__member=person)


def find(name: str, *, by: User) -> Team:
    """Return the team with this name, in any case. Raises `NotFound`, also for a non-member."""
    name = _clean(name)
    found = visible_teams(by).filter(name__iexact=name).first() if name.isprintable() else None
    if found is None:
        raise NotFound(f"There is no team named {name!r}.")
    return found


def find_person(username: str) -> User:
    """Return the user with this name, which is never a team's account. Raises `NotFound`."""
    name = _clean(username)
    found = people().filter(username=name).first() if name.isprintable() else None
    if found is None:
        raise NotFound(f"There is no user named {name!r}. A superuser can add one under Settings > Users.")
    return found


def acting_user(name: str | None, team: str | None = None) -> User:
    """Return the user on whose behalf a command runs: the one called `name`, or the first superuser.

    That is the oldest active one, so that adding another does not change what scripts do. With `team`, return
    that team's account with the user's role in it. Raise `NotFound`, `Forbidden` or `ServiceError`.
    """
    if team is not None:  # An empty name, as from an unset variable, must not widen the command's reach.
        person = acting_user(name)
        return acting_in(person, find(team, by=person))
    if name:
        found = people().filter(username=name).first()
        if found is None:
            hint = " To act in a team, use --team." if name.startswith(ACCOUNT_PREFIX) else ""
            raise NotFound(f"There is no user named {name!r}.{hint}")
        return found
    if first := User.objects.filter(is_superuser=True, is_active=True).order_by("pk").first():
        return first
    raise ServiceError(
        f"There is no superuser yet. If `{command('run')}` is still starting, wait until it has created one. "
        f"Otherwise create one with `{command('user login-link')}`, or pass --user."
    )


def members(team: Team) -> QuerySet[Membership]:
    return Membership.objects.filter(team=team).select_related("member").order_by("member__username")


def teams_needing(user: User) -> list[Team]:
    """Return the teams whose only active admin is this user."""
    led = Team.objects.filter(memberships__member=user, memberships__role=MemberRole.ADMIN)
    return [team for team in led if _is_last_admin(team, user)]


def may_manage(user: User, team: Team) -> bool:
    """Return whether the user may rename the team and change its members."""
    try:
        require_admin(user, team)
    except Forbidden, NotFound:
        return False
    return True


@transaction.atomic
def create(name: str, *, by: User) -> Team:
    """Create a team without members. Raises `Forbidden`, `InvalidValue` or `Conflict`."""
    _require_superuser(by)
    team = Team(account=User())
    team.account.set_unusable_password()
    _save_as(team, name)
    _record(by, "add", team)
    return team


@transaction.atomic
def rename(team: Team, name: str, *, by: User) -> Team:
    """Rename a team. Raises `NotFound`, `Forbidden`, `InvalidValue` or `Conflict`."""
    row = _lock(team)
    require_admin(by, row)
    old = row.name
    if _clean(name) != old:
        _save_as(row, name)
        _keep_group_rules(old, row.name)
        _record(by, "change", row, **describe_changes(["name"], {"name": old}, vars(row), shown=["name"]))
    team.name, team.account = row.name, row.account
    return team


@transaction.atomic
def delete(team: Team, *, by: User) -> None:
    """Delete a team that owns nothing, with its tokens and notification channels.

    Raises `NotFound`, `Forbidden` or `Conflict`.
    """
    row = _lock(team)
    require_admin(by, row)
    _require_superuser(by)
    _record(by, "delete", row)
    try:
        row.account.delete()
    except ProtectedError as error:
        raise Conflict(
            f"The team {row.name} still owns databases, storages or job history. Delete it in the dashboard, "
            "which transfers them to a new owner."
        ) from error


@transaction.atomic
def set_member(
    team: Team, user: User, role: Role | str, *, by: User | None, from_sso: bool = False
) -> Membership:
    """Add a member or change their role. The member's tokens are limited by the new role at once.

    `by` is None for a change that the identity provider dictates, which may also demote the last admin.
    Raises `NotFound`, `Forbidden`, `InvalidValue` or `Conflict`.
    """
    team = _lock(team)
    if by is not None:
        require_admin(by, team)
    role = role.group if isinstance(role, Role) else str(role)
    if role not in MemberRole.values:
        raise InvalidValue("role", f"The role must be one of {', '.join(MemberRole.values)}.")
    if is_team_account(user):
        raise InvalidValue("user", "A team cannot be a member of a team. Add its members instead.")
    row = Membership.objects.filter(team=team, member=user).first() or Membership(team=team, member=user)
    old, is_detached = row.role, row.from_sso and not from_sso
    if (old, row.from_sso) == (role, from_sso):
        return row
    if by is not None and role != MemberRole.ADMIN:
        _keep_an_admin(team, user)
    row.role, row.from_sso = role, from_sso
    row.save()  # The signal ends the member's event streams.
    if old != role or is_detached:
        detail = {"member": user.get_username(), "role": role} | ({"previous_role": old} if old else {})
        detail |= {"follows_groups": "no"} if is_detached else {}
        _record(by, "change member" if old else "add member", team, **detail)
    return row


@transaction.atomic
def remove_member(team: Team, user: User, *, by: User | None) -> None:
    """Remove a member and revoke their tokens for the team. Any member may remove themselves.

    `by` is None for a change that the identity provider dictates, which may also remove the last admin.
    Raises `NotFound`, `Forbidden` or `Conflict`.
    """
    team = _lock(team)
    if by is not None and (token_of(by) is not None or person_of(by).pk != user.pk):
        require_admin(by, team)
    row = Membership.objects.filter(team=team, member=user).first()
    if row is None:
        raise NotFound(f"{user.get_username()} is not a member of the team {team.name}.")
    if by is not None:
        _keep_an_admin(team, user)
    row.delete()  # The signal ends the member's event streams.
    ApiToken.objects.filter(user=team.account, member=user, revoked_at=None).update(revoked_at=Now())
    _record(by, "remove member", team, member=user.get_username())


def _lock(team: Team) -> Team:
    """Return the team's current row, locked so that two admins cannot remove each other at once."""
    rows = Team.objects.select_for_update(no_key=True, of=("self",)).select_related("account")
    found = rows.filter(pk=team.pk).first()
    if found is None:
        raise NotFound("There is no such team.")
    return found


def _clean(name: str) -> str:
    return name.strip().removeprefix("\ufeff").strip()


def available_name(name: str, team: Team | None = None) -> str:
    """Return the cleaned name for `team` or a new team. Raises `InvalidValue` or `Conflict`."""
    name = _clean(name)
    if not name or len(name) > MAX_NAME_LENGTH or not name.isprintable():
        raise InvalidValue("name", f"A team needs a name of 1 to {MAX_NAME_LENGTH} printable characters.")
    refuse_url_as_name(name, team.name if team else "")
    if Team.objects.filter(name__iexact=name).exclude(pk__in=[team.pk] if team else []).exists():
        raise Conflict(NAME_TAKEN.format(name))
    return name


def _save_as(team: Team, name: str) -> None:
    name = available_name(name, team)
    team.name, team.account.username = name, ACCOUNT_PREFIX + name
    try:
        team.account.save()
        team.save()
    except IntegrityError as error:
        raise Conflict(NAME_TAKEN.format(name)) from error


def _keep_group_rules(old: str, new: str) -> None:
    """Refuse a rename after which single sign-on would remove the members and revoke their tokens."""
    mapped = {rule.team.lower() for rule in settings.OIDC.teams}
    if old.lower() in mapped and new.lower() not in mapped:
        raise Conflict(
            f"OIDC_GROUP_TEAMS names the team {old}, so renaming it would remove the members who joined "
            f"through single sign-on. First add the same rules for {new} to that variable and restart pgbr."
        )


def _is_last_admin(team: Team, user: User) -> bool:
    admins = Membership.objects.filter(team=team, role=MemberRole.ADMIN, member__is_active=True)
    return list(admins.values_list("member_id", flat=True)[:2]) == [user.pk]


def _keep_an_admin(team: Team, user: User) -> None:
    if _is_last_admin(team, user):
        raise Conflict(
            f"{user.get_username()} is the last admin of the team {team.name}. Make another member an admin "
            "first."
        )


def _require_superuser(by: User) -> None:
    user = by if token_of(by) is not None else person_of(by)
    if not (user.is_superuser and user.is_active):
        raise Forbidden("Only a superuser can create or delete teams.")


def require_admin(by: User, team: Team) -> None:
    """Raise `NotFound` or `Forbidden` unless the user may rename the team and change its members."""
    if not visible_teams(by).filter(pk=team.pk).exists():
        raise NotFound("There is no such team.")
    token = token_of(by)
    require_role(acting_in(person_of(by) if token is None else token.member or token.user, team), Role.ADMIN)
    if token is not None:
        require_role(by, Role.ADMIN)
        require_all_databases(by, "manage a team")


def _record(by: User | None, action: str, team: Team, **detail: Any) -> None:
    record_event(action, "team", team.name, by=by, object_id=str(team.pk), owner_id=team.account_id, **detail)
